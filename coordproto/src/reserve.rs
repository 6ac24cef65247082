//! Reservations in the budget record of one scope: tokens that are held before a call, and settled after it.
//!
//! The record has one sum for each deadline, so its size does not follow the number of calls. `docs/internals/budgets.md` has the reasons.
//! Uses [`crate::batch`] and [`crate::tally`]. Tests: `reserve/tests.rs`.

mod order;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::order::{Order, Replied, count};
use crate::answer::{BadArgument, Cause};
use crate::batch::Item;
use crate::record::budget::BudgetRecord;
use crate::tally::{self, Ceilings, Refusal, Tally, Usage};
use crate::window::{Period, Windows};

/// The most tokens of a reservation, and of a charge over HTTP. No ceiling could be raised above a much larger count.
pub const TOKENS_MAX: u64 = 1_000_000_000_000_000;

/// The longest life of a reservation.
pub const TTL_MAX: Duration = Duration::from_secs(2 * 3600);

/// Deadlines are multiples of this many seconds.
const DUE_EVERY: i64 = 30;

/// The field of the record. Earlier releases write it back unchanged.
const FIELD: &str = "reservations";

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
pub struct Hold {
    /// How many.
    pub tokens: u64,
    /// From this time on they count as spent.
    pub due: Timestamp,
}

impl Hold {
    /// A hold that was taken earlier.
    pub fn stored(tokens: u64, due: Timestamp) -> Hold {
        Hold { tokens, due }
    }

    /// A hold that lasts `ttl`, and up to 30 s longer.
    ///
    /// # Errors
    /// Too many tokens, or a TTL below a second or above [`TTL_MAX`].
    pub fn new(tokens: u64, ttl: Duration, now: Timestamp) -> Result<Hold, BadArgument> {
        check_tokens(tokens)?;
        if !(Duration::from_secs(1)..=TTL_MAX).contains(&ttl) {
            let rule = format!("from 1000 to {} ms", TTL_MAX.as_millis());
            return Err(BadArgument::new("ttl", format!("{} ms", ttl.as_millis()), rule));
        }
        let ends = now.saturating_add(ttl).unwrap_or(Timestamp::MAX).as_second();
        let due = Timestamp::from_second((ends.div_euclid(DUE_EVERY) + 1) * DUE_EVERY).unwrap_or(Timestamp::MAX);
        Ok(Hold { tokens, due })
    }
}

/// Takes or settles a hold. Each step must reach a record at most once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    hold: Hold,
    settles: bool,
    item: Item,
}

impl Step {
    /// Takes the hold if it fits beside what is spent and reserved.
    pub fn take(hold: Hold, windows: &Windows, ceilings: Ceilings, now: Timestamp) -> Step {
        Step { hold, settles: false, item: Item { tokens: 0, windows: windows.clone(), check: Some((ceilings, now)) } }
    }

    /// Ends a hold that was taken, and counts the real `tokens`.
    pub fn settle(hold: Hold, tokens: u64, windows: &Windows, now: Timestamp) -> Step {
        let item = Item { tokens, windows: windows.clone(), check: Some((Ceilings::default(), now)) };
        Step { hold, settles: true, item }
    }
}

/// The window to name for refused `tokens`: of those too spent for them the last to end, or else the one with the least room.
pub fn tightest(usage: &Usage, ceilings: &Ceilings, tokens: u64) -> Option<Refusal> {
    let capped = Period::ALL.into_iter().filter_map(|period| {
        Some(Refusal { window: usage[period].window, used: usage[period].spent, limit: ceilings.of(period)? })
    });
    capped.max_by_key(|one| {
        let room = one.limit.get().saturating_sub(one.used);
        ((room < tokens).then_some(one.window.end), std::cmp::Reverse(room))
    })
}

/// What a scope has spent and reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Meter {
    /// The spend, with the reservations that have expired.
    pub usage: Usage,
    /// The open reservations. They take room in every window.
    pub reserved: u64,
}

impl Meter {
    /// Reads a record at the time `now`.
    ///
    /// # Errors
    /// Reservations that do not decode.
    pub fn of(record: Option<&BudgetRecord>, windows: &Windows, now: Timestamp) -> Result<Meter, Cause> {
        let mut open = Open::of(record)?;
        let mut record = record.map(Cow::Borrowed);
        open.expire(&mut record, windows, now);
        Ok(Meter { usage: tally::used(record.as_deref(), windows), reserved: open.total() })
    }
}

/// The reservations of a record.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Open {
    /// The held tokens, by their deadline.
    due: BTreeMap<Timestamp, u64>,
    /// The sender, the number and the refused steps of each batch that the record names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    refused: Vec<(u64, u64, Vec<usize>)>,
}

impl Open {
    fn of(record: Option<&BudgetRecord>) -> Result<Open, Cause> {
        let field = record.and_then(|record| record.newer.get(FIELD));
        field.map_or_else(|| Ok(Open::default()), |field| Open::deserialize(field).map_err(Cause::undecodable))
    }

    fn store(mut self, record: &mut BudgetRecord) {
        let named = &record.batches.last;
        self.refused.retain(|(sender, number, _)| named.iter().any(|it| (it.sender, it.number) == (*sender, *number)));
        self.due.retain(|_, tokens| *tokens > 0);
        if self == Open::default() {
            record.newer.remove(FIELD);
        } else {
            record.newer.insert(FIELD.to_owned(), serde_json::to_value(self).expect("numbers and texts"));
        }
    }

    fn total(&self) -> u64 {
        self.due.values().fold(0, |sum, tokens| sum.saturating_add(*tokens))
    }

    /// Counts what is due as spent, in the windows of its deadline.
    fn expire(&mut self, record: &mut Option<Cow<'_, BudgetRecord>>, windows: &Windows, now: Timestamp) {
        while let (Some(record), Some(first)) =
            (&mut *record, self.due.first_entry().filter(|first| *first.key() <= now))
        {
            let record = record.to_mut();
            let (due, tokens) = first.remove_entry();
            for period in Period::ALL.into_iter().filter(|period| windows[*period].start < due) {
                record.slots[period] = tally::current(&record.slots[period], &windows[period]);
            }
            tally::count(record, tokens);
        }
    }

    /// Returns `false` for a hold without room. That is written too, so that no refusal rests on a stale record.
    fn apply(&mut self, tally: &mut Tally, Step { hold, settles, item }: &Step) -> bool {
        let record = tally.rolled(&item.windows);
        let reserved = self.total();
        let held = self.due.entry(hold.due).or_default();
        if *settles {
            // What is no longer held has expired, and is counted already.
            let expired = hold.tokens.saturating_sub(*held);
            *held -= hold.tokens - expired;
            tally::count(record, item.tokens.saturating_sub(expired));
            return true;
        }
        let (ceilings, now) = item.check.unwrap_or_default();
        let mut fits = true;
        for period in Period::ALL {
            let (slot, Some(ceiling)) = (&mut record.slots[period], ceilings.of(period)) else { continue };
            let room = ceiling.get().saturating_sub(slot.spent);
            slot.refused_at = (room < hold.tokens).then_some(now);
            fits &= reserved.saturating_add(hold.tokens) <= room;
        }
        *held = held.saturating_add(if fits { hold.tokens } else { 0 });
        fits
    }
}
