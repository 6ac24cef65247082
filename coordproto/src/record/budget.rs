//! The record of a scope's token budget: the spend in each window, and the time of the last refusal in it.
//!
//! A JSON object. Counters are integers up to 2^64 − 1. A record without one of the three slots is unknown, not a window
//! without spend. The key names the scope, see [`BudgetScope`].
//!
//! Tests: `budget/tests.rs`.

use std::fmt;
use std::iter::once;

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::answer::{BadArgument, Cause};
use crate::key::Key;
use crate::window::{ByPeriod, Period, WindowLabel};

/// The key of the company's record. No seat's key equals it, since those start with [`SEAT`].
const ORG: &str = "org";

/// The prefix of a seat's key, before escaping.
const SEAT: &str = "seat:";

/// The company or a seat.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BudgetScope {
    /// The company: all seats together, and spend outside any seat.
    Org,
    /// The seat with this handle.
    Seat(Box<str>),
}

impl BudgetScope {
    /// The key of its record: one segment.
    ///
    /// # Errors
    /// A handle that is empty or too long.
    pub fn key(&self) -> Result<Key, BadArgument> {
        match self {
            BudgetScope::Org => Key::from_segments("scope", ORG, once(ORG)),
            BudgetScope::Seat(handle) if handle.is_empty() => {
                Err(BadArgument::new("seat", "", "a name cannot be empty"))
            }
            BudgetScope::Seat(handle) => Key::from_segments("seat", handle, once(&*format!("{SEAT}{handle}"))),
        }
    }

    /// The scope of the record at `key`; `None` for a key that no scope has.
    pub fn of(key: &Key) -> Option<BudgetScope> {
        let name = key.segments().next()?;
        let scope = match name.strip_prefix(SEAT) {
            Some(handle) => BudgetScope::Seat(handle.into()),
            None => BudgetScope::Org,
        };
        scope.key().is_ok_and(|own| own == *key).then_some(scope)
    }
}

impl fmt::Display for BudgetScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BudgetScope::Org => f.write_str(ORG),
            BudgetScope::Seat(handle) => write!(f, "{SEAT}{handle}"),
        }
    }
}

/// A record of the `budgets` bucket: the spend of one scope, the company or a seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "BudgetRecordWire")]
pub struct BudgetRecord {
    /// One slot for each period.
    #[serde(flatten)]
    pub slots: ByPeriod<WindowSpend>,
    /// The batches that the record has counted.
    #[serde(skip_serializing_if = "CountedBatches::is_empty")]
    pub batches: CountedBatches,
    /// The open reservations, which `reserve` decodes when it needs them, and the fields of newer builds, which are written
    /// back unchanged.
    #[serde(flatten)]
    pub newer: Map<String, Value>,
}

/// What has been spent in one window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSpend {
    /// The window that the slot counts.
    pub label: WindowLabel,
    /// Tokens spent in it, refused charges included.
    pub spent: u64,
    /// When the gate last refused a call in it, on that node's clock. Absent once a later charge was admitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_at: Option<Timestamp>,
}

impl WindowSpend {
    /// A window in which nothing has been spent.
    pub fn none(label: WindowLabel) -> WindowSpend {
        WindowSpend { label, spent: 0, refused_at: None }
    }
}

/// Which batches of charges a record contains, so that each counts once. See [`crate::batch`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CountedBatches {
    /// The id of the writer, the process that writes for the others. It is 0 while few processes charge.
    #[serde(rename = "counter", skip_serializing_if = "is_zero")]
    pub writer: u64,
    /// The last batch of each sender.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub last: Vec<CountedBatch>,
    /// A revision. A batch that was written over an earlier one may be missing from `last`.
    #[serde(skip_serializing_if = "is_zero")]
    pub forgotten: u64,
}

impl CountedBatches {
    fn is_empty(&self) -> bool {
        *self == CountedBatches::default()
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A counted batch. It is written as a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64, u64, u64, i64)", into = "(u64, u64, u64, u64, i64)")]
pub struct CountedBatch {
    /// The process that made the batch.
    pub sender: u64,
    /// The batch's number. A sender's later batches have higher ones.
    pub number: u64,
    /// The revision that the write replaced.
    pub over: u64,
    /// The month's spend before the batch.
    pub before: u64,
    /// When the replaced revision was written, in seconds since 1970.
    pub second: i64,
}

impl From<(u64, u64, u64, u64, i64)> for CountedBatch {
    fn from((sender, number, over, before, second): (u64, u64, u64, u64, i64)) -> CountedBatch {
        CountedBatch { sender, number, over, before, second }
    }
}

impl From<CountedBatch> for (u64, u64, u64, u64, i64) {
    fn from(counted: CountedBatch) -> (u64, u64, u64, u64, i64) {
        (counted.sender, counted.number, counted.over, counted.before, counted.second)
    }
}

/// The fields as written, before any check.
#[derive(Deserialize)]
struct BudgetRecordWire {
    day: WindowSpend,
    week: WindowSpend,
    month: WindowSpend,
    #[serde(default)]
    batches: CountedBatches,
    #[serde(flatten)]
    newer: Map<String, Value>,
}

impl TryFrom<BudgetRecordWire> for BudgetRecord {
    type Error = String;

    fn try_from(wire: BudgetRecordWire) -> Result<BudgetRecord, String> {
        let slots = ByPeriod { day: wire.day, week: wire.week, month: wire.month };
        for period in Period::ALL {
            let label = slots[period].label;
            if label.period() != period {
                return Err(format!("{label} labels the slot of the {period}"));
            }
        }
        Ok(BudgetRecord { slots, batches: wire.batches, newer: wire.newer })
    }
}

impl BudgetRecord {
    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode.
    pub fn decode(value: &[u8]) -> Result<BudgetRecord, Cause> {
        serde_json::from_slice(value).map_err(Cause::undecodable)
    }

    /// Writes a record.
    pub fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

/// A stored budget record, ready for a bucket with other revisions. A value that does not decode stays as it is.
pub fn without_batches(value: Bytes) -> Bytes {
    // Batches name old revisions. Every batch from a lower, new revision would count as forgotten.
    match BudgetRecord::decode(&value) {
        Ok(record) => BudgetRecord { batches: CountedBatches::default(), ..record }.encode(),
        Err(_) => value,
    }
}

#[cfg(test)]
mod tests;
