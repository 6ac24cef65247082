//! Reservations in the budget record of one scope: tokens that are held before a call, and settled after it.
//!
//! The record has one sum for each deadline, so its size does not follow the number of calls. `docs/internals/budgets.md` has the reasons.
//! Uses [`crate::batch`] and [`crate::tally`]. Tests: `reserve/tests.rs`.

mod budget_write;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::budget_write::{BudgetWrite, BudgetWriteReply, WriteToCount, count};
use crate::answer::{BadArgument, Cause};
use crate::batch::PendingCharge;
use crate::record::budget::BudgetRecord;
use crate::tally::{self, CeilingRefusal, Ceilings, RecordTally, Usage, WindowUsage};
use crate::window::{Period, Windows};

/// The most tokens of a reservation, and of a charge over HTTP. No ceiling could be raised above a much larger count.
pub const TOKENS_MAX: u64 = 1_000_000_000_000_000;

/// The longest life of a reservation without a renewal.
pub const TTL_MAX: Duration = Duration::from_secs(2 * 3600);

/// Deadlines are multiples of this many seconds.
const DEADLINE_STEP_SECS: i64 = 30;

/// The field of the record. Earlier releases write it back unchanged.
const RESERVATIONS_FIELD: &str = "reservations";

/// Refuses more than [`TOKENS_MAX`].
///
/// # Errors
/// Such a count.
pub fn check_tokens(tokens: u64) -> Result<(), BadArgument> {
    if tokens > TOKENS_MAX {
        return Err(BadArgument::new("tokens", tokens.to_string(), format!("at most {TOKENS_MAX}")));
    }
    Ok(())
}

/// Tokens that are held until a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TokenHold {
    /// How many.
    pub tokens: u64,
    /// From this time on they count as spent, unless the hold is renewed.
    pub due: Timestamp,
}

impl TokenHold {
    /// A hold that was taken earlier.
    pub fn stored(tokens: u64, due: Timestamp) -> TokenHold {
        TokenHold { tokens, due }
    }

    /// A hold that lasts `ttl`, and up to 30 s longer.
    ///
    /// # Errors
    /// Too many tokens, or a TTL below a second or above [`TTL_MAX`].
    pub fn new(tokens: u64, ttl: Duration, now: Timestamp) -> Result<TokenHold, BadArgument> {
        check_tokens(tokens)?;
        if !(Duration::from_secs(1)..=TTL_MAX).contains(&ttl) {
            let rule = format!("from 1000 to {} ms", TTL_MAX.as_millis());
            return Err(BadArgument::new("ttl", format!("{} ms", ttl.as_millis()), rule));
        }
        let ends = now.saturating_add(ttl).unwrap_or(Timestamp::MAX).as_second();
        let due = Timestamp::from_second((ends.div_euclid(DEADLINE_STEP_SECS) + 1) * DEADLINE_STEP_SECS)
            .unwrap_or(Timestamp::MAX);
        Ok(TokenHold { tokens, due })
    }
}

/// Takes, renews or settles a hold. Only a renewal may reach a record more than once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldChange {
    hold: TokenHold,
    action: HoldAction,
    /// The windows, ceilings and time of the change. Its tokens are the real cost in a settlement, and otherwise 0.
    #[serde(rename = "item")]
    charge: PendingCharge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum HoldAction {
    Take,
    RenewUntil(Timestamp),
    Settle,
}

impl HoldChange {
    /// Takes the hold if it fits beside what is spent and reserved.
    pub fn take(hold: TokenHold, windows: &Windows, ceilings: Ceilings, now: Timestamp) -> HoldChange {
        let charge = PendingCharge { tokens: 0, windows: windows.clone(), check: Some((ceilings, now)) };
        HoldChange { hold, action: HoldAction::Take, charge }
    }

    /// Lets a hold last at least `until`, with all others of its first deadline. One that has ended stays so.
    pub fn renew(hold: TokenHold, until: Timestamp, windows: &Windows, now: Timestamp) -> HoldChange {
        let charge = PendingCharge { tokens: 0, windows: windows.clone(), check: Some((Ceilings::default(), now)) };
        HoldChange { hold, action: HoldAction::RenewUntil(until), charge }
    }

    /// Ends a hold that was taken, and counts the real `tokens`.
    pub fn settle(hold: TokenHold, tokens: u64, windows: &Windows, now: Timestamp) -> HoldChange {
        let charge = PendingCharge { tokens, windows: windows.clone(), check: Some((Ceilings::default(), now)) };
        HoldChange { hold, action: HoldAction::Settle, charge }
    }
}

/// The window that a refusal of `tokens` names.
///
/// If the spend alone leaves no room in some windows, it is the one of those that ends last. Otherwise it has the least room.
pub fn tightest(usage: &Usage, ceilings: &Ceilings, tokens: u64) -> Option<CeilingRefusal> {
    let capped = Period::ALL.into_iter().filter_map(|period| {
        Some(CeilingRefusal { window: usage[period].window, used: usage[period].spent, limit: ceilings.of(period)? })
    });
    capped.max_by_key(|candidate| {
        let room = candidate.limit.get().saturating_sub(candidate.used);
        let full_until = (room < tokens).then_some(candidate.window.end);
        (full_until, std::cmp::Reverse(room))
    })
}

/// Of the windows without room for a single token, the last to end.
pub fn spent_window(usage: &Usage, ceilings: &Ceilings) -> Option<CeilingRefusal> {
    tightest(usage, ceilings, 1).filter(|window| window.used >= window.limit.get())
}

/// The counters by which a call at the time `now` would be judged. Reservations that have expired are part of the spend.
///
/// # Errors
/// Reservations that do not decode.
pub fn used(record: Option<&BudgetRecord>, windows: &Windows, now: Timestamp) -> Result<Usage, Cause> {
    let mut open = OpenHolds::of(record)?;
    let mut record = record.map(Cow::Borrowed);
    open.expire(&mut record, windows, now);
    Ok(with_reserved(tally::used(record.as_deref(), windows), open.total()))
}

fn with_reserved(usage: Usage, reserved: u64) -> Usage {
    Usage::from_fn(|period| WindowUsage { reserved, ..usage[period] })
}

/// The reservations of a record.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct OpenHolds {
    /// The held tokens, by their first deadline.
    due: BTreeMap<Timestamp, u64>,
    /// The later deadlines of the sums that were renewed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    renewed: BTreeMap<Timestamp, Timestamp>,
    /// The sender, the number and the positions of the refused holds, for each batch whose number the record keeps. A repeat of
    /// the batch must get the same refusals.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    refused: Vec<(u64, u64, Vec<usize>)>,
}

impl OpenHolds {
    fn of(record: Option<&BudgetRecord>) -> Result<OpenHolds, Cause> {
        match record.and_then(|record| record.newer.get(RESERVATIONS_FIELD)) {
            Some(field) => OpenHolds::deserialize(field).map_err(Cause::undecodable),
            None => Ok(OpenHolds::default()),
        }
    }

    /// Writes the reservations into `record`, without the entries that are no longer needed.
    fn store(mut self, record: &mut BudgetRecord) {
        let kept_batches = &record.batches.last;
        self.refused.retain(|(sender, number, _)| {
            kept_batches.iter().any(|kept| kept.sender == *sender && kept.number == *number)
        });
        self.due.retain(|_, tokens| *tokens > 0);
        self.renewed.retain(|first_deadline, _| self.due.contains_key(first_deadline));
        if self == OpenHolds::default() {
            record.newer.remove(RESERVATIONS_FIELD);
        } else {
            record.newer.insert(RESERVATIONS_FIELD.to_owned(), serde_json::to_value(self).expect("numbers and texts"));
        }
    }

    fn total(&self) -> u64 {
        self.due.values().fold(0, |sum, tokens| sum.saturating_add(*tokens))
    }

    /// Counts what is due as spent, in the windows of its deadline.
    fn expire(&mut self, record: &mut Option<Cow<'_, BudgetRecord>>, windows: &Windows, now: Timestamp) {
        let Some(record) = record else { return };
        let deadline = |first_deadline: &Timestamp| *self.renewed.get(first_deadline).unwrap_or(first_deadline);
        let expired = self.due.extract_if(..=now, |first_deadline, _| deadline(first_deadline) <= now);
        let mut expired = Vec::from_iter(expired.map(|(first_deadline, tokens)| (deadline(&first_deadline), tokens)));
        // Earliest first, because the record never goes back to an earlier window.
        expired.sort_unstable();
        for (due, tokens) in expired {
            let record = record.to_mut();
            for period in Period::ALL.into_iter().filter(|period| windows[*period].start < due) {
                record.slots[period] = tally::spend_in(&record.slots[period], &windows[period]);
            }
            tally::add_tokens(record, tokens);
        }
    }

    /// Returns `false` for a hold without room. That is written too, so that no refusal rests on a stale record.
    fn apply(&mut self, tally: &mut RecordTally, HoldChange { hold, action, charge }: &HoldChange) -> bool {
        let record = tally.advance_to(&charge.windows);
        match *action {
            HoldAction::Take => return self.take(record, *hold, charge),
            HoldAction::RenewUntil(until) => {
                let deadline = self.renewed.entry(hold.due).or_insert(hold.due);
                *deadline = until.max(*deadline);
            }
            HoldAction::Settle => {
                let held = self.due.entry(hold.due).or_default();
                // What is no longer held has expired, and is counted already.
                let expired = hold.tokens.saturating_sub(*held);
                *held -= hold.tokens - expired;
                tally::add_tokens(record, charge.tokens.saturating_sub(expired));
            }
        }
        true
    }

    fn take(&mut self, record: &mut BudgetRecord, hold: TokenHold, charge: &PendingCharge) -> bool {
        let reserved = self.total();
        let (ceilings, now) = charge.check.unwrap_or_default();
        let mut fits = true;
        for period in Period::ALL {
            let Some(ceiling) = ceilings.of(period) else { continue };
            let slot = &mut record.slots[period];
            let room = ceiling.get().saturating_sub(slot.spent);
            slot.refused_at = (room < hold.tokens).then_some(now);
            fits &= reserved.saturating_add(hold.tokens) <= room;
        }
        if fits {
            let held = self.due.entry(hold.due).or_default();
            *held = held.saturating_add(hold.tokens);
        }
        fits
    }
}
