//! The changes that one process makes to a budget record in one write: its charges, and then its changes of reservations.
//!
//! The process that writes calls [`count`]. The process that made the changes calls [`BudgetWrite::judge`] with the reply.
//!
//! Uses [`crate::batch`]. Tests: `reserve/tests.rs`.

use std::borrow::Cow;

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{HoldChange, OpenHolds, tightest, with_reserved};
use crate::answer::Cause;
use crate::batch::{self, BatchReply, ChargeBatch, PendingCharge};
use crate::record::budget::{BudgetRecord, WindowSpend};
use crate::tally::{ChargeResult, ChargeVerdict, RecordTally};
use crate::window::{ByPeriod, Windows};

/// What one process writes to a record together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BudgetWrite {
    /// Its sender, its number and its charges.
    pub batch: ChargeBatch,
    /// They are applied after the charges.
    #[serde(rename = "steps")]
    pub hold_changes: Vec<HoldChange>,
}

/// An argument of [`count`].
#[derive(Clone, Copy, Debug)]
pub struct WriteToCount<'a> {
    /// The changes.
    pub write: &'a BudgetWrite,
    /// Whether it was sent between processes. Then another one may write it too, and the record must keep its number.
    pub was_sent: bool,
}

/// The reply to a [`BudgetWrite`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BudgetWriteReply {
    /// Whether it is counted.
    pub reply: BatchReply,
    /// The positions of the hold changes that had no room.
    pub refused: Vec<usize>,
    /// The tokens of the reservations that are open after the write.
    pub reserved: u64,
}

impl BudgetWrite {
    /// A write that no other process has yet. So it cannot be among the batches that a record has forgotten.
    pub fn new(charges: Vec<PendingCharge>, hold_changes: Vec<HoldChange>) -> BudgetWrite {
        BudgetWrite { batch: ChargeBatch { sender: 0, number: 0, since: u64::MAX, charges }, hold_changes }
    }

    /// Writes it as a message.
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("numbers and texts").into()
    }

    /// Reads a message.
    ///
    /// # Errors
    /// One that does not decode.
    pub fn decode(message: &[u8]) -> serde_json::Result<BudgetWrite> {
        serde_json::from_slice(message)
    }

    /// Whether one of its charges is a refusal to record.
    #[inline]
    pub fn has_refusal(&self) -> bool {
        self.batch.charges.iter().any(PendingCharge::is_refusal)
    }

    /// As [`batch::find`].
    ///
    /// # Errors
    /// Reservations that do not decode.
    pub fn find(&self, record: &BudgetRecord, revision: u64) -> Result<Option<BudgetWriteReply>, Cause> {
        let Some(reply) = batch::find(record, revision, &self.batch) else { return Ok(None) };
        let open = OpenHolds::of(Some(record))?;
        Ok(Some(self.reply_with_holds(reply, &open)))
    }

    fn reply_with_holds(&self, reply: BatchReply, open: &OpenHolds) -> BudgetWriteReply {
        let own = open
            .refused
            .iter()
            .find(|(sender, number, _)| *sender == self.batch.sender && *number == self.batch.number);
        let refused = match own {
            Some((.., positions)) => positions.clone(),
            None => Vec::new(),
        };
        BudgetWriteReply { reply, refused, reserved: open.total() }
    }

    /// The results of the charges, and then of the hold changes. A hold change has the counters from `before` the write.
    pub fn judge(&self, before: Option<ByPeriod<WindowSpend>>, reply: &BudgetWriteReply) -> Vec<ChargeResult> {
        let mut results = batch::judge(before, &self.batch.charges);
        let record = before.map(batch::record_with_spend);
        results.extend(self.hold_changes.iter().enumerate().map(|(position, HoldChange { hold, charge, .. })| {
            let usage = crate::tally::used(record.as_ref(), &charge.windows);
            // Only the writer knew the other reservations, so its reply decides. The spend only selects the window to name.
            let refusal = match &charge.check {
                Some((ceilings, _)) if reply.refused.contains(&position) => tightest(&usage, ceilings, hold.tokens),
                _ => None,
            };
            ChargeResult { verdict: refusal.map_or(ChargeVerdict::Admitted, ChargeVerdict::Refused), usage }
        }));
        for result in &mut results {
            result.usage = with_reserved(result.usage, reply.reserved);
        }
        results
    }

    /// The windows and the caller's time of each change that has a time.
    fn times(&self) -> impl Iterator<Item = (&Windows, Timestamp)> {
        let charges = self.batch.charges.iter().chain(self.hold_changes.iter().map(|change| &change.charge));
        charges.filter_map(|charge| {
            let (_, now) = charge.check?;
            Some((&charge.windows, now))
        })
    }
}

impl From<BatchReply> for BudgetWriteReply {
    fn from(reply: BatchReply) -> BudgetWriteReply {
        BudgetWriteReply { reply, refused: Vec::new(), reserved: 0 }
    }
}

impl BudgetWriteReply {
    /// Writes it as a message.
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("numbers and texts").into()
    }

    /// Reads a message.
    ///
    /// # Errors
    /// One that does not decode.
    pub fn decode(message: &[u8]) -> serde_json::Result<BudgetWriteReply> {
        serde_json::from_slice(message)
    }
}

/// Counts `writes` in the record that has `revision` and was written at `written`. Returns the record to write, if any, and a
/// reply to each write.
///
/// # Errors
/// Reservations that do not decode.
pub fn count(
    record: Option<&BudgetRecord>,
    revision: u64,
    written: Timestamp,
    writes: &[WriteToCount<'_>],
) -> Result<(Option<BudgetRecord>, Vec<BudgetWriteReply>), Cause> {
    let mut open = OpenHolds::of(record)?;
    let mut record = record.map(Cow::Borrowed);
    // Expired reservations become spend first, so that the charges are judged with them.
    let latest = writes.iter().flat_map(|to_count| to_count.write.times()).max_by_key(|(_, now)| *now);
    if let Some((windows, now)) = latest {
        open.expire(&mut record, windows, now);
    }

    let batches = writes.iter().map(|to_count| (&to_count.write.batch, to_count.was_sent));
    let apply_hold_changes = |write_index: usize, tally: &mut RecordTally| {
        let BudgetWrite { batch, hold_changes } = writes[write_index].write;
        let mut refused = Vec::new();
        for (position, change) in hold_changes.iter().enumerate() {
            let has_room = open.apply(tally, change);
            if !has_room {
                refused.push(position);
            }
        }
        if !refused.is_empty() {
            open.refused.push((batch.sender, batch.number, refused));
        }
    };
    let (mut new_record, replies) = batch::count(record.as_deref(), revision, written, batches, apply_hold_changes);

    let replies = writes.iter().zip(replies).map(|(to_count, reply)| to_count.write.reply_with_holds(reply, &open));
    let replies = replies.collect();
    if let Some(new_record) = &mut new_record {
        open.store(new_record);
    }
    Ok((new_record, replies))
}
