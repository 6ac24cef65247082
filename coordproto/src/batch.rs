//! Counts the charges of several processes in one write, and each batch of charges once.
//!
//! Processes send their batches to the process that counts. The record names the last batch of each sender. So any process may
//! write any batch, twice or late, and the compare-and-set makes it count once. See `docs/internals/budgets.md`.
//!
//! Tests: `batch/tests.rs`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Map;

use crate::record::budget::{BudgetRecord, CountedBatch, CountedBatches, WindowSpend};
use crate::tally::{Ceilings, ChargeResult, RecordTally, TokenCharge, charge_all};
use crate::window::{ByPeriod, Period, WindowLabel, Windows};

/// How long a record names a batch, in seconds. It must exceed the time for which a sender waits for the result, and the
/// differences between the clocks of nodes.
pub const NAMED_S: i64 = 600;

/// The most batches that a record names.
pub const NAMED_MAX: usize = 2048;

/// One charge of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "PendingChargeWire", into = "PendingChargeWire")]
pub struct PendingCharge {
    /// The tokens. With ceilings, 0 refuses a call before it is made.
    pub tokens: u64,
    /// The windows to charge.
    pub windows: Windows,
    /// The ceilings and the time of the check. `None` for tokens that were spent already.
    pub check: Option<(Ceilings, Timestamp)>,
}

impl PendingCharge {
    /// Whether it refuses a call, and counts nothing.
    pub fn is_refusal(&self) -> bool {
        self.tokens == 0
    }

    /// The charge to count.
    pub fn charge(&self) -> TokenCharge<'_> {
        let tokens = self.tokens;
        let windows = &self.windows;
        match &self.check {
            Some((ceilings, now)) if tokens == 0 => TokenCharge::Refuse { windows, ceilings, now: *now },
            Some((ceilings, now)) => TokenCharge::Judged { tokens, windows, ceilings, now: *now },
            None => TokenCharge::Post { tokens, windows },
        }
    }
}

/// An item as it is sent. The process that counts needs only the labels of the windows.
#[derive(Serialize, Deserialize)]
struct PendingChargeWire {
    tokens: u64,
    windows: ByPeriod<WindowLabel>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    check: Option<(Ceilings, Timestamp)>,
}

impl From<PendingCharge> for PendingChargeWire {
    fn from(item: PendingCharge) -> PendingChargeWire {
        let windows = ByPeriod::from_fn(|period| item.windows[period].label);
        PendingChargeWire { tokens: item.tokens, windows, check: item.check }
    }
}

impl TryFrom<PendingChargeWire> for PendingCharge {
    type Error = String;

    fn try_from(PendingChargeWire { tokens, windows, check }: PendingChargeWire) -> Result<PendingCharge, String> {
        match Period::ALL.into_iter().find(|period| windows[*period].period() != *period) {
            Some(period) => Err(format!("{} is no {period}", windows[period])),
            None => Ok(PendingCharge { tokens, windows: Windows::labelled(windows), check }),
        }
    }
}

/// The charges that one process sends together. Its content never changes. A sender has one batch at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChargeBatch {
    /// The process that made it: a random number below 2^53, as JSON has them.
    pub sender: u64,
    /// Its number. The sender's next batch has a higher one.
    pub number: u64,
    /// A revision of the record that the sender knew before it sent the batch.
    pub since: u64,
    /// The charges, in order.
    pub items: Vec<PendingCharge>,
}

/// The reply to a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BatchReply {
    /// Counted, at this revision or before.
    Counted {
        /// The record's revision.
        revision: u64,
        /// The spend before the batch; `None` without a record.
        before: Option<ByPeriod<WindowSpend>>,
    },
    /// Another process counts. This one did not count the batch.
    Elsewhere(u64),
    /// The write takes long. Send the same batch again.
    Busy,
    /// The record no longer tells whether the batch was counted, or by which spend it was judged.
    Forgotten,
}

/// Judges the charges of a batch by the spend before it.
pub fn judge(before: Option<ByPeriod<WindowSpend>>, items: &[PendingCharge]) -> Vec<ChargeResult> {
    let record = before.map(bare);
    charge_all(record.as_ref(), items.iter().map(PendingCharge::charge)).1
}

pub(crate) fn bare(slots: ByPeriod<WindowSpend>) -> BudgetRecord {
    BudgetRecord { slots, batches: CountedBatches::default(), newer: Map::new() }
}

/// Whether a record contains a batch: `None` if it does not.
pub fn find(record: &BudgetRecord, revision: u64, batch: &ChargeBatch) -> Option<BatchReply> {
    let last = record.batches.last.iter().find(|last| last.sender == batch.sender);
    known(&record.batches, last, &record.slots, revision, batch)
}

/// Counts `batches`, in order, in the record that stands at `revision` and was written at `written`. Returns the record to write,
/// if any, and a reply to each batch.
///
/// A batch that other processes may have too must be `named` in the record. `also` is called after the charges of each new
/// batch, with its position.
pub(crate) fn count<'a>(
    record: Option<&BudgetRecord>,
    revision: u64,
    written: Timestamp,
    batches: impl IntoIterator<Item = (&'a ChargeBatch, bool)>,
    mut also: impl FnMut(usize, &mut RecordTally),
) -> (Option<BudgetRecord>, Vec<BatchReply>) {
    let mut tally = RecordTally { record: record.cloned(), changed: false };
    let mut names = tally.record.as_mut().map(|record| std::mem::take(&mut record.batches)).unwrap_or_default();
    let mut replies = Vec::new();
    for (batch, named) in batches {
        let place = names.last.iter().position(|last| last.sender == batch.sender);
        let before = tally.record.as_ref().map(|record| record.slots);
        if let Some(slots) = &before
            && let Some(reply) = known(&names, place.map(|place| &names.last[place]), slots, revision, batch)
        {
            replies.push(reply);
            continue;
        }
        replies.push(BatchReply::Counted { revision, before });
        for item in &batch.items {
            tally.take(&item.charge());
        }
        also(replies.len() - 1, &mut tally);
        let Some(after) = tally.record.as_ref().filter(|_| named && tally.changed) else { continue };
        let month = before.map(|slots| slots.month).filter(|month| month.label == after.slots.month.label);
        let counted = CountedBatch {
            sender: batch.sender,
            number: batch.number,
            over: revision,
            before: month.map_or(0, |month| month.spent),
            second: written.as_second(),
        };
        match place {
            Some(place) => names.last[place] = counted,
            None => names.last.push(counted),
        }
    }
    forget(&mut names, written);
    (tally.into_written().map(|record| BudgetRecord { batches: names, ..record }), replies)
}

fn known(
    names: &CountedBatches,
    last: Option<&CountedBatch>,
    slots: &ByPeriod<WindowSpend>,
    revision: u64,
    batch: &ChargeBatch,
) -> Option<BatchReply> {
    match last {
        Some(last) if last.number == batch.number => Some(match before(last, slots, &batch.items) {
            Some(before) => BatchReply::Counted { revision, before: Some(before) },
            None => BatchReply::Forgotten,
        }),
        // An old copy. Its sender has the result, or no longer waits for it.
        Some(last) if last.number > batch.number => Some(BatchReply::Forgotten),
        None if batch.since < names.forgotten => Some(BatchReply::Forgotten),
        _ => None,
    }
}

/// The spend before a batch, from the spend now: later charges added the same tokens to every slot. `None` if a window has ended
/// since.
fn before(
    last: &CountedBatch,
    slots: &ByPeriod<WindowSpend>,
    items: &[PendingCharge],
) -> Option<ByPeriod<WindowSpend>> {
    if items.is_empty() {
        return Some(*slots);
    }
    if items.iter().any(|item| item.windows[Period::Month].label != slots.month.label) {
        return None;
    }
    let since = slots.month.spent.checked_sub(last.before)?;
    let earlier = |slot: WindowSpend| Some(WindowSpend { spent: slot.spent.checked_sub(since)?, ..slot });
    Some(ByPeriod { day: earlier(slots.day)?, week: earlier(slots.week)?, month: earlier(slots.month)? })
}

/// Removes the names of old batches, and remembers how far they reached.
fn forget(names: &mut CountedBatches, now: Timestamp) {
    let oldest = now.as_second() - NAMED_S;
    if names.last.len() > NAMED_MAX {
        names.last.sort_by_key(|last| std::cmp::Reverse(last.over));
    }
    let mut place = 0;
    names.last.retain(|last| {
        place += 1;
        let keep = last.second >= oldest && place <= NAMED_MAX;
        if !keep {
            names.forgotten = names.forgotten.max(last.over + 1);
        }
        keep
    });
}

#[cfg(test)]
mod tests;
