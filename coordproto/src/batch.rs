//! Counts the charges of several processes in one write, and each batch of charges once.
//!
//! Processes send their batches to one process, the writer. The record keeps the number of each sender's last batch. So any process
//! may write any batch, twice or late, and the compare-and-set makes it count once. See `docs/internals/budgets.md`.
//!
//! Tests: `batch/tests.rs`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Map;

use crate::record::budget::{BudgetRecord, CountedBatch, CountedBatches, WindowSpend};
use crate::tally::{Ceilings, ChargeResult, RecordTally, TokenCharge, charge_all};
use crate::window::{ByPeriod, Period, WindowLabel, Windows};

/// How long a record keeps a batch's number: far longer than a caller waits, and than the clocks of nodes differ. A sender
/// that asks later, after a long outage, may get [`BatchReply::Forgotten`].
pub const BATCH_RETENTION_SECS: i64 = 600;

/// The most batches whose numbers a record keeps.
pub const KEPT_BATCHES_MAX: usize = 2048;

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
    /// Records a refusal in each window that has no room, and counts nothing.
    pub fn refusal(windows: Windows, ceilings: Ceilings, now: Timestamp) -> PendingCharge {
        PendingCharge { tokens: 0, windows, check: Some((ceilings, now)) }
    }

    /// Whether it is a [refusal](PendingCharge::refusal). A caller's charge of 0 tokens is a read, and never joins a batch.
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

/// A charge as it is sent. The writer needs only the labels of the windows.
#[derive(Serialize, Deserialize)]
struct PendingChargeWire {
    tokens: u64,
    windows: ByPeriod<WindowLabel>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    check: Option<(Ceilings, Timestamp)>,
}

impl From<PendingCharge> for PendingChargeWire {
    fn from(charge: PendingCharge) -> PendingChargeWire {
        let windows = ByPeriod::from_fn(|period| charge.windows[period].label);
        PendingChargeWire { tokens: charge.tokens, windows, check: charge.check }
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
    /// A revision of the record that the sender knew before it sent the batch. The batch cannot be in that revision or an
    /// earlier one, so it does not matter which batches the record had forgotten by then.
    pub since: u64,
    /// The charges, in order.
    #[serde(rename = "items")]
    pub charges: Vec<PendingCharge>,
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
    /// The process with this id is the writer. The one that replies did not count the batch.
    Elsewhere(u64),
    /// The write takes long. Send the same batch again.
    Busy,
    /// The record no longer tells whether the batch was counted, or by which spend it was judged.
    Forgotten,
}

/// Judges the charges of a batch by the spend before it.
pub fn judge(before: Option<ByPeriod<WindowSpend>>, charges: &[PendingCharge]) -> Vec<ChargeResult> {
    let record = before.map(record_with_spend);
    charge_all(record.as_ref(), charges.iter().map(PendingCharge::charge)).1
}

/// A record with this spend, and nothing else.
pub(crate) fn record_with_spend(slots: ByPeriod<WindowSpend>) -> BudgetRecord {
    BudgetRecord { slots, batches: CountedBatches::default(), newer: Map::new() }
}

/// The reply to a batch that the record contains, or may contain. `None` if the batch is certainly not counted.
pub fn find(record: &BudgetRecord, revision: u64, batch: &ChargeBatch) -> Option<BatchReply> {
    let last = record.batches.last.iter().find(|last| last.sender == batch.sender);
    reply_to_repeat(&record.batches, last, &record.slots, revision, batch)
}

/// Counts `batches`, in order, in the record that has `revision` and was written at `written`. Returns the record to write, if
/// any, and a reply to each batch.
///
/// Each batch comes with whether it was sent between processes. Only then can it be written twice, so only then does the record
/// keep its number. `after_charges` is called after the charges of each new batch, with its position.
pub(crate) fn count<'a>(
    record: Option<&BudgetRecord>,
    revision: u64,
    written: Timestamp,
    batches: impl IntoIterator<Item = (&'a ChargeBatch, bool)>,
    mut after_charges: impl FnMut(usize, &mut RecordTally),
) -> (Option<BudgetRecord>, Vec<BatchReply>) {
    let mut tally = RecordTally { record: record.cloned(), changed: false };
    let mut counted = match &mut tally.record {
        Some(record) => std::mem::take(&mut record.batches),
        None => CountedBatches::default(),
    };
    let mut replies = Vec::new();
    for (batch, was_sent) in batches {
        let sender_index = counted.last.iter().position(|last| last.sender == batch.sender);
        let senders_last = sender_index.map(|index| &counted.last[index]);
        let before = tally.record.as_ref().map(|record| record.slots);
        if let Some(slots) = &before
            && let Some(reply) = reply_to_repeat(&counted, senders_last, slots, revision, batch)
        {
            replies.push(reply);
            continue;
        }
        replies.push(BatchReply::Counted { revision, before });
        for charge in &batch.charges {
            tally.apply(&charge.charge());
        }
        after_charges(replies.len() - 1, &mut tally);

        if !was_sent || !tally.changed {
            continue;
        }
        let Some(after) = &tally.record else { continue };
        let month_spent_before = match &before {
            Some(before) if before.month.label == after.slots.month.label => before.month.spent,
            // The batch began a new record or a new month.
            _ => 0,
        };
        let entry = CountedBatch {
            sender: batch.sender,
            number: batch.number,
            over: revision,
            before: month_spent_before,
            second: written.as_second(),
        };
        match sender_index {
            Some(index) => counted.last[index] = entry,
            None => counted.last.push(entry),
        }
    }
    forget_old_batches(&mut counted, written);
    let new_record = tally.into_written().map(|record| BudgetRecord { batches: counted, ..record });
    (new_record, replies)
}

/// The reply to a batch that must not be counted now, because it may be counted already. `None` for a new batch.
fn reply_to_repeat(
    counted: &CountedBatches,
    senders_last: Option<&CountedBatch>,
    slots: &ByPeriod<WindowSpend>,
    revision: u64,
    batch: &ChargeBatch,
) -> Option<BatchReply> {
    match senders_last {
        Some(last) if last.number == batch.number => Some(match spend_before(last, slots, &batch.charges) {
            Some(before) => BatchReply::Counted { revision, before: Some(before) },
            None => BatchReply::Forgotten,
        }),
        // An old copy. Its sender has the result, or no longer waits for it.
        Some(last) if last.number > batch.number => Some(BatchReply::Forgotten),
        // The batch is old enough to be one of those that the record has forgotten.
        None if batch.since < counted.forgotten => Some(BatchReply::Forgotten),
        _ => None,
    }
}

/// The spend before a counted batch. `None` if a window has ended since.
///
/// The record keeps only the month's spend before it. That is enough, because later charges added the same tokens to every window.
fn spend_before(
    counted: &CountedBatch,
    slots: &ByPeriod<WindowSpend>,
    charges: &[PendingCharge],
) -> Option<ByPeriod<WindowSpend>> {
    if charges.is_empty() {
        return Some(*slots);
    }
    if charges.iter().any(|charge| charge.windows[Period::Month].label != slots.month.label) {
        return None;
    }
    let spent_since = slots.month.spent.checked_sub(counted.before)?;
    let earlier = |slot: WindowSpend| Some(WindowSpend { spent: slot.spent.checked_sub(spent_since)?, ..slot });
    Some(ByPeriod { day: earlier(slots.day)?, week: earlier(slots.week)?, month: earlier(slots.month)? })
}

/// Removes old batches from the record. It notes up to which revision, so that a late copy of one is not taken for new.
fn forget_old_batches(counted: &mut CountedBatches, now: Timestamp) {
    let oldest_kept = now.as_second() - BATCH_RETENTION_SECS;
    if counted.last.len() > KEPT_BATCHES_MAX {
        // Newest first, so that the limit removes the oldest.
        counted.last.sort_by_key(|last| std::cmp::Reverse(last.over));
    }
    let mut seen = 0;
    counted.last.retain(|last| {
        seen += 1;
        let keep = last.second >= oldest_kept && seen <= KEPT_BATCHES_MAX;
        if !keep {
            counted.forgotten = counted.forgotten.max(last.over + 1);
        }
        keep
    });
}

#[cfg(test)]
mod tests;
