//! The record of a fleet's newest complete backup, in the bucket `objects`. Tests: `engine/node/cluster/src/backup/last.rs`.

use bytes::Bytes;
use coordproto::answer::Cause;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The record's key.
pub const KEY: &str = "backup";

/// The newest complete backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// When its copy began. It has all that was stored before.
    pub began_at: Timestamp,
}

impl LastBackup {
    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode.
    pub fn decode(value: &[u8]) -> Result<LastBackup, Cause> {
        serde_json::from_slice(value).map_err(Cause::undecodable)
    }

    /// Writes the record.
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("it has a JSON form").into()
    }
}
