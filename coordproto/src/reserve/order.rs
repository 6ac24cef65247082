//! A batch of charges with the steps of reservations, and its reply.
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
use crate::tally::{ChargeResult, ChargeVerdict};
use crate::window::{ByPeriod, Windows};

/// What one process writes to a record together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BudgetWrite {
    /// Its name, and its charges.
    pub batch: ChargeBatch,
    /// The steps, which follow the charges.
    pub steps: Vec<HoldChange>,
}

/// The reply to an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BudgetWriteReply {
    /// Whether it is counted.
    pub reply: BatchReply,
    /// The positions of the steps that had no room.
    pub refused: Vec<usize>,
    /// The tokens of the reservations that are open after the write.
    pub reserved: u64,
}

impl BudgetWrite {
    /// An order that no other process has yet, so that no removed name can be about it.
    pub fn new(items: Vec<PendingCharge>, steps: Vec<HoldChange>) -> BudgetWrite {
        BudgetWrite { batch: ChargeBatch { sender: 0, number: 0, since: u64::MAX, items }, steps }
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

    /// As [`batch::find`].
    ///
    /// # Errors
    /// Reservations that do not decode.
    pub fn find(&self, record: &BudgetRecord, revision: u64) -> Result<Option<BudgetWriteReply>, Cause> {
        batch::find(record, revision, &self.batch)
            .map(|reply| Ok(self.replied(reply, &OpenHolds::of(Some(record))?)))
            .transpose()
    }

    fn replied(&self, reply: BatchReply, open: &OpenHolds) -> BudgetWriteReply {
        let own = open
            .refused
            .iter()
            .find(|(sender, number, _)| (*sender, *number) == (self.batch.sender, self.batch.number));
        BudgetWriteReply {
            reply,
            refused: own.map(|(.., refused)| refused.clone()).unwrap_or_default(),
            reserved: open.total(),
        }
    }

    /// The results of the charges, and then of the steps. A step has the counters from before the order.
    pub fn judge(&self, before: Option<ByPeriod<WindowSpend>>, replied: &BudgetWriteReply) -> Vec<ChargeResult> {
        let mut results = batch::judge(before, &self.batch.items);
        let record = before.map(batch::bare);
        results.extend(self.steps.iter().enumerate().map(|(position, HoldChange { hold, item, .. })| {
            let usage = crate::tally::used(record.as_ref(), &item.windows);
            let check = item.check.filter(|_| replied.refused.contains(&position));
            let refusal = check.and_then(|(ceilings, _)| tightest(&usage, &ceilings, hold.tokens));
            ChargeResult { verdict: refusal.map_or(ChargeVerdict::Admitted, ChargeVerdict::Refused), usage }
        }));
        for result in &mut results {
            result.usage = with_reserved(result.usage, replied.reserved);
        }
        results
    }

    fn times(&self) -> impl Iterator<Item = (&Windows, Timestamp)> {
        let items = self.batch.items.iter().chain(self.steps.iter().map(|step| &step.item));
        items.filter_map(|item| Some((&item.windows, item.check?.1)))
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

/// Counts `orders` in the record that stands at `revision` and was written at `written`, after the reservations that have
/// expired. Returns the record to write, if any, and a reply to each order.
///
/// An order that other processes may have too must be named in the record: pass `true` with it.
///
/// # Errors
/// Reservations that do not decode.
pub fn count(
    record: Option<&BudgetRecord>,
    revision: u64,
    written: Timestamp,
    orders: &[(&BudgetWrite, bool)],
) -> Result<(Option<BudgetRecord>, Vec<BudgetWriteReply>), Cause> {
    let mut open = OpenHolds::of(record)?;
    let mut record = record.map(Cow::Borrowed);
    if let Some((windows, now)) = orders.iter().flat_map(|(order, _)| order.times()).max_by_key(|(_, now)| *now) {
        open.expire(&mut record, windows, now);
    }
    let batches = orders.iter().map(|(order, named)| (&order.batch, *named));
    let (mut counted, replies) = batch::count(record.as_deref(), revision, written, batches, |position, tally| {
        let BudgetWrite { batch, steps } = orders[position].0;
        let refused = Vec::from_iter((0..steps.len()).filter(|step| !open.apply(tally, &steps[*step])));
        open.refused.extend((!refused.is_empty()).then_some((batch.sender, batch.number, refused)));
    });
    let replies = orders.iter().zip(replies).map(|((order, _), reply)| order.replied(reply, &open)).collect();
    if let Some(counted) = &mut counted {
        open.store(counted);
    }
    Ok((counted, replies))
}
