//! A full scan: one member's records, read until it has no more.
//!
//! A bucket keeps one revision per key, so a cursor walks the member's store in the order of sequences. The leader then reports
//! its last sequence and its number of records, and [`FullScan::whole`] compares them.
//!
//! Not detected: a member that lacks as many keys as it has too many.
//!
//! Proof: "Full scans of large classes" in `docs/internals/listings.md`. Tests: `listing/tests/drains.rs`.

use super::{KEYS_MAX, KeyVersion, StreamState};
use crate::answer::Cause;
use crate::key::Key;

/// The smallest large class. One batched direct get proves a smaller class, and its index is cheap.
const LARGE_CLASS_KEYS_MIN: u64 = 1_024;

/// Whether a full scan is the cheaper listing: for a large class that fills most of its bucket.
pub fn prefers_full_scan(keys: u64, records: u64) -> bool {
    (LARGE_CLASS_KEYS_MIN..=KEYS_MAX).contains(&keys) && records <= keys + keys / 8
}

/// Checks that a full scan may continue after `delivered` records, of `counted` at its start. Constant rewrites could keep it
/// from ending, and all records stay in memory.
///
/// # Errors
/// When it must stop: the bucket holds too many records, or more than twice the counted records arrived.
pub fn check_progress(delivered: u64, counted: u64) -> Result<(), Cause> {
    let most = KEYS_MAX + KEYS_MAX / 8;
    if counted > most {
        return Err(Cause::TooMany { keys: counted, most });
    }
    if delivered > counted.saturating_mul(2) {
        return Err(Cause::Garbage(format!("{delivered} records of a copy of {counted}, and no end").into()));
    }
    Ok(())
}

/// What one member delivered of a whole bucket, and the leader's report afterwards.
#[derive(Clone, Debug)]
pub struct FullScan {
    /// The delivered records in the order of revisions, removal markers included. A key written during the scan appears again.
    pub entries: Vec<(Key, KeyVersion)>,
    /// Delivered records whose keys are not valid here. Another writer made them.
    pub others: u64,
    /// The last sequence delivered; 0 for none.
    pub last: u64,
    /// The stream's state, as its leader reported it after the scan.
    pub after: StreamState,
}

impl FullScan {
    /// Every key the leader held after the scan, sorted, each at its newest revision, removal markers included.
    ///
    /// # Errors
    /// Stale, when the member had not reached `since` or the leader's last sequence. Garbage, when the number of keys differs
    /// from the leader's.
    pub fn whole(mut self, since: u64) -> Result<Vec<(Key, KeyVersion)>, Cause> {
        // A write during the scan, or a leader that is behind: the two replies describe different states.
        for known in [since, self.after.last_seq] {
            if self.last < known {
                return Err(Cause::Stale { answered: self.last, known });
            }
        }
        if self.after.last_seq < self.last {
            return Err(Cause::Stale { answered: self.after.last_seq, known: self.last });
        }
        self.entries.sort_unstable_by(|(a, x), (b, y)| a.cmp(b).then_with(|| y.revision.cmp(&x.revision)));
        self.entries.dedup_by(|older, newest| older.0 == newest.0);
        let keys = self.entries.len() as u64 + self.others;
        let records = self.after.records;
        if keys != records {
            return Err(Cause::Garbage(format!("a copy with {keys} keys of a stream with {records}").into()));
        }
        Ok(self.entries)
    }
}
