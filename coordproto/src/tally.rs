//! Counts a charge in the budget record of one scope, and admits or refuses it.
//!
//! - A charge is admitted while every capped window has room for all of it. A refused charge is counted too, because the tokens
//!   are already billed.
//! - A refusal stamps every window without room, and names the one that ends last.
//! - An admitted charge clears every stamp in the record.
//! - A record never goes back to an earlier window, even for a node with a slow clock.
//!
//! Sums stop at 2^64 − 1, where every capped window refuses. The caller charges company and seat, and requires both to admit.
//!
//! Tests: `tally/tests.rs`.

mod spent;

use std::borrow::Borrow;
use std::num::NonZeroU64;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Map;

use crate::answer::BadArgument;
use crate::record::budget::{BudgetRecord, CountedBatches, WindowSpend};
use crate::window::{ByPeriod, Period, Window, Windows};

/// A scope's ceilings in tokens. A period without one is uncapped, and its spend is counted too. A ceiling of 0 is refused,
/// because readers could take it for "no ceiling".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Ceilings(ByPeriod<Option<NonZeroU64>>);

impl Ceilings {
    /// Whether every capped window has room for a token.
    pub fn has_room(&self, usage: &Usage) -> bool {
        Period::ALL.into_iter().all(|period| self.of(period).is_none_or(|ceiling| usage[period].spent < ceiling.get()))
    }

    /// Reads ceilings from a setting: names of periods, and tokens.
    ///
    /// # Errors
    /// An unknown period, a period listed twice, or a ceiling below one token.
    pub fn parse<'a>(listed: impl IntoIterator<Item = (&'a str, u64)>) -> Result<Ceilings, BadArgument> {
        let mut ceilings = Ceilings::default();
        for (name, tokens) in listed {
            let period: Period = name.parse()?;
            let refuse = |rule: &str| Err(BadArgument::new("ceiling", format!("{period}: {tokens}"), rule));
            let Some(limit) = NonZeroU64::new(tokens) else {
                return refuse("at least 1 token; leave the period out to have no ceiling");
            };
            if ceilings.0[period].replace(limit).is_some() {
                return refuse("the period has a ceiling already");
            }
        }
        Ok(ceilings)
    }

    /// The ceiling of a period.
    pub fn of(&self, period: Period) -> Option<NonZeroU64> {
        self.0[period]
    }
}

/// Tokens to be counted.
#[derive(Clone, Copy, Debug)]
pub enum TokenCharge<'a> {
    /// A charge to be admitted or refused.
    Judged {
        /// How many; 0 writes nothing.
        tokens: u64,
        /// The windows to charge.
        windows: &'a Windows,
        /// The ceilings.
        ceilings: &'a Ceilings,
        /// The time of the charge, on the clock of the node that asks.
        now: Timestamp,
    },
    /// Spend recorded after the fact. It is never refused and changes no stamp.
    Post {
        /// How many; 0 writes nothing.
        tokens: u64,
        /// The windows to charge.
        windows: &'a Windows,
    },
    /// A call to be refused before it is made, as by [`refuse`]. It counts nothing.
    Refuse {
        /// The current windows.
        windows: &'a Windows,
        /// The ceilings.
        ceilings: &'a Ceilings,
        /// The time of the call, on the clock of the node that asks.
        now: Timestamp,
    },
}

/// The answer to a charge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChargeResult {
    /// Admitted or refused.
    pub verdict: ChargeVerdict,
    /// The counters after the charge.
    pub usage: Usage,
}

/// The verdict on a charge. All of its tokens are counted in every case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChargeVerdict {
    /// Every capped window had room.
    Admitted,
    /// At least one window had no room.
    Refused(CeilingRefusal),
    /// A post-charge, which is never judged.
    Unjudged,
}

/// Why a call was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CeilingRefusal {
    /// The window without room. Of several, the one that ends last; of those that end together, the longest.
    pub window: Window,
    /// Tokens spent in it, the refused charge included.
    pub used: u64,
    /// Its ceiling in tokens.
    pub limit: NonZeroU64,
}

/// The counters of a scope.
pub type Usage = ByPeriod<WindowUsage>;

/// One counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowUsage {
    /// The window counted: the requested one, or a later one that the record has reached.
    pub window: Window,
    /// Tokens spent in it.
    pub spent: u64,
    /// The tokens of open reservations. They take room in every window.
    pub reserved: u64,
    /// When the gate last refused a call in it.
    pub refused_at: Option<Timestamp>,
}

/// Charges a scope. Returns the record to write, if any, and the answer that holds once it is written.
pub fn charge(
    record: Option<&BudgetRecord>,
    windows: &Windows,
    ceilings: &Ceilings,
    tokens: u64,
    now: Timestamp,
) -> (Option<BudgetRecord>, ChargeResult) {
    apply_one(record, TokenCharge::Judged { tokens, windows, ceilings, now })
}

/// Several charges in one write, judged in order. Returns the record to write, if any, and an answer for each. The result
/// equals that of separate writes.
pub fn charge_all<'a>(
    record: Option<&BudgetRecord>,
    charges: impl IntoIterator<Item: Borrow<TokenCharge<'a>>>,
) -> (Option<BudgetRecord>, Vec<ChargeResult>) {
    let mut tally = RecordTally { record: record.cloned(), changed: false };
    let answers = charges.into_iter().map(|charge| tally.apply(charge.borrow())).collect();
    (tally.into_written(), answers)
}

/// Refuses a call before it is made. Returns the record to write and the refusal, or neither if every capped window has room.
///
/// Every window without room is stamped, and nothing is counted.
pub fn refuse(
    record: Option<&BudgetRecord>,
    windows: &Windows,
    ceilings: &Ceilings,
    now: Timestamp,
) -> (Option<BudgetRecord>, Option<CeilingRefusal>) {
    // Without a record there is no spend, and a ceiling is never 0.
    let Some(record) = record else { return (None, None) };
    let exceeded = ByPeriod::from_fn(|period| {
        let spent = window_usage(Some(record), windows, period).spent;
        ceilings.of(period).filter(|limit| spent >= limit.get())
    });
    let Some(refusal) = refusal_to_report(record, windows, &exceeded) else { return (None, None) };
    let mut stamped = record.clone();
    stamp_refusal(&mut stamped, &exceeded, now);
    let to_write = if stamped == *record { None } else { Some(stamped) };
    (to_write, Some(refusal))
}

/// The counters of a record, without its reservations. [`reserve::used`](crate::reserve::used) has those too.
pub fn used(record: Option<&BudgetRecord>, windows: &Windows) -> Usage {
    ByPeriod::from_fn(|period| window_usage(record, windows, period))
}

fn apply_one(record: Option<&BudgetRecord>, charge: TokenCharge<'_>) -> (Option<BudgetRecord>, ChargeResult) {
    let mut tally = RecordTally { record: record.cloned(), changed: false };
    let charged = tally.apply(&charge);
    (tally.into_written(), charged)
}

/// A record during a series of charges.
pub(crate) struct RecordTally {
    pub(crate) record: Option<BudgetRecord>,
    /// Whether the record has to be written.
    pub(crate) changed: bool,
}

impl RecordTally {
    pub(crate) fn apply(&mut self, charge: &TokenCharge<'_>) -> ChargeResult {
        match *charge {
            TokenCharge::Judged { tokens, windows, ceilings, now } => {
                let verdict = if tokens == 0 {
                    ChargeVerdict::Admitted
                } else {
                    judge(self.advance_to(windows), windows, ceilings, tokens, now)
                };
                ChargeResult { verdict, usage: used(self.record.as_ref(), windows) }
            }
            TokenCharge::Post { tokens, windows } => {
                if tokens > 0 {
                    add_tokens(self.advance_to(windows), tokens);
                }
                ChargeResult { verdict: ChargeVerdict::Unjudged, usage: used(self.record.as_ref(), windows) }
            }
            TokenCharge::Refuse { windows, ceilings, now } => {
                let (stamped, refusal) = refuse(self.record.as_ref(), windows, ceilings, now);
                if stamped.is_some() {
                    self.record = stamped;
                    self.changed = true;
                }
                let verdict = refusal.map_or(ChargeVerdict::Admitted, ChargeVerdict::Refused);
                ChargeResult { verdict, usage: used(self.record.as_ref(), windows) }
            }
        }
    }

    /// Moves the record on to `windows`, or creates it, and marks it as changed. Every charge begins with this.
    pub(crate) fn advance_to(&mut self, windows: &Windows) -> &mut BudgetRecord {
        self.changed = true;
        let record = self.record.get_or_insert_with(|| BudgetRecord {
            slots: ByPeriod::from_fn(|period| WindowSpend::none(windows[period].label)),
            batches: CountedBatches::default(),
            newer: Map::new(),
        });
        record.slots = ByPeriod::from_fn(|period| spend_in(&record.slots[period], &windows[period]));
        record
    }

    pub(crate) fn into_written(self) -> Option<BudgetRecord> {
        self.record.filter(|_| self.changed)
    }
}

/// Counts `tokens`, and admits or refuses them by the spend before.
fn judge(
    record: &mut BudgetRecord,
    windows: &Windows,
    ceilings: &Ceilings,
    tokens: u64,
    now: Timestamp,
) -> ChargeVerdict {
    let exceeded = ByPeriod::from_fn(|period| {
        let total = record.slots[period].spent.checked_add(tokens);
        ceilings.of(period).filter(|limit| total.is_none_or(|total| total > limit.get()))
    });
    add_tokens(record, tokens);
    stamp_refusal(record, &exceeded, now);
    if let Some(refusal) = refusal_to_report(record, windows, &exceeded) {
        return ChargeVerdict::Refused(refusal);
    }
    for period in Period::ALL {
        record.slots[period].refused_at = None;
    }
    ChargeVerdict::Admitted
}

pub(crate) fn add_tokens(record: &mut BudgetRecord, tokens: u64) {
    for period in Period::ALL {
        let slot = &mut record.slots[period];
        slot.spent = slot.spent.saturating_add(tokens);
    }
}

/// Stamps every window that has a ceiling in `exceeded`. Of two refusals, the later time stays.
fn stamp_refusal(record: &mut BudgetRecord, exceeded: &ByPeriod<Option<NonZeroU64>>, now: Timestamp) {
    for period in Period::ALL {
        if exceeded[period].is_some() {
            let slot = &mut record.slots[period];
            slot.refused_at = slot.refused_at.max(Some(now));
        }
    }
}

/// The refusal to report, among the windows that have a ceiling in `exceeded`.
fn refusal_to_report(
    record: &BudgetRecord,
    windows: &Windows,
    exceeded: &ByPeriod<Option<NonZeroU64>>,
) -> Option<CeilingRefusal> {
    let refusal = |period: Period| {
        let used = window_usage(Some(record), windows, period);
        exceeded[period].map(|limit| CeilingRefusal { window: used.window, used: used.spent, limit })
    };
    let end = |refusal: &CeilingRefusal| (refusal.window.end, refusal.window.label.period());
    Period::ALL.into_iter().filter_map(refusal).max_by_key(end)
}

/// The stored spend as the caller's window sees it: unchanged, or empty if it belongs to an earlier window.
pub(crate) fn spend_in(slot: &WindowSpend, window: &Window) -> WindowSpend {
    if slot.label < window.label { WindowSpend::none(window.label) } else { *slot }
}

fn window_usage(record: Option<&BudgetRecord>, windows: &Windows, period: Period) -> WindowUsage {
    let asked = windows[period];
    let slot = record.map_or_else(|| WindowSpend::none(asked.label), |record| spend_in(&record.slots[period], &asked));
    // A node whose clock is ahead may have moved the record to a later window.
    let window = if slot.label == asked.label { asked } else { windows.zone().window(slot.label) };
    WindowUsage { window, spent: slot.spent, reserved: 0, refused_at: slot.refused_at }
}

#[cfg(test)]
mod tests;
