//! The marker of a restore, in the bucket `objects`. While it is unfinished, no node serves. Tests: `engine/node/tests/node/backup.rs`.

use std::collections::BTreeMap;

use bytes::Bytes;
use coordproto::answer::Cause;
use coordproto::key::Key;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The marker's key. A restore keeps its other records below it.
pub const KEY: &str = "restore";

/// The marker's key.
pub fn key() -> Key {
    Key::parse(KEY).expect("it is made of literal bytes")
}

/// How far a restore has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It has changed no record. The store may still turn out to have data.
    #[default]
    Preparing,
    /// The records are incomplete, and belong to the restore. The next attempt replaces them.
    Filling,
    /// The records belong to the fleet.
    Finished,
}

/// The last restore of a store. Each change is a compare-and-set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The attempt that may write.
    pub run: u64,
    /// A random number. It tells a write from every other one.
    pub write: u64,
    /// The checksum of the backup's manifest. `None` for a copy of the broker's files.
    pub backup: Option<String>,
    /// When the backup began. `None` for a copy of the broker's files.
    pub taken_at: Option<Timestamp>,
    /// When the attempt began.
    pub began_at: Timestamp,
    /// How far it has come.
    pub phase: Phase,
    /// See [`floor`](super::floor).
    pub floor: u64,
    /// By part, how many records the backup has.
    pub expected: BTreeMap<String, u64>,
    /// By part, how many of them are stored.
    pub filled: BTreeMap<String, u64>,
    /// The activation pointer, which is written after all other records.
    pub pointer: Option<String>,
}

impl Marker {
    /// Whether nodes must wait for it.
    pub fn is_unfinished(&self) -> bool {
        self.phase != Phase::Finished
    }

    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode. It is then unknown whether the store is complete.
    pub fn decode(value: &[u8]) -> Result<Marker, Cause> {
        serde_json::from_slice(value).map_err(Cause::undecodable)
    }

    /// Writes the record.
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("it has a JSON form").into()
    }
}
