//! The floor of a restore: a number above every fencing token and epoch that the lost fleet can have issued.
//!
//! A restore lifts the sequences of `config` and `epochs` to the wall clock in microseconds. An epoch is a revision of `config`.
//! In a lifted store, a fencing token follows the revisions of `epochs`. No bucket takes a write in each microsecond, so both
//! stay below the clock. Tests: `tests.rs`.

use std::time::Duration;

use jiff::Timestamp;

/// Only a restore brings a sequence this high. In microseconds it is the year 1978.
const LIFTED: u64 = 1 << 48;

/// How far a token may be below the revision of the write that issues it. A sequence is lifted this far above the floor.
pub const SLACK: u64 = 1 << 16;

/// A waiter commits its token only this long after it has seen the counter, and a restore waits as long after its lift.
pub const LIFT_GRACE: Duration = Duration::from_secs(1);

/// The highest floor. It leaves 2^48 numbers below 2^53, up to which every reader of JSON is exact.
const FLOOR_MAX: u64 = (1 << 53) - LIFTED;

/// The lowest token for a process that has seen this revision of `epochs`; 0 in a store that was never restored.
pub fn token_at(revision: u64) -> u64 {
    if revision >= LIFTED { revision } else { 0 }
}

/// Whether a token that was stored at this revision is certainly above the floor.
pub fn clears(token: u64, revision: u64) -> bool {
    token.saturating_add(SLACK) >= token_at(revision)
}

/// The floor at `now`, for records of the time `copied_at` whose highest token or epoch is `highest`.
///
/// # Errors
/// Why no floor is safe, for people.
pub fn choose(now: Timestamp, copied_at: Timestamp, highest: u64) -> Result<u64, String> {
    let micros = |at: Timestamp| u64::try_from(at.as_microsecond()).unwrap_or_default();
    // An earlier restore with a fast clock left the numbers ahead of the time. They keep that lead.
    let lead = highest.saturating_sub(micros(copied_at));
    let floor = micros(now).saturating_add(lead);
    if floor > FLOOR_MAX {
        Err(format!("the clock shows {now} and the highest fencing token is {highest}, so new tokens would pass 2^53"))
    } else if floor <= highest.max(LIFTED) {
        Err(format!("this node's clock shows {now}, and the records are of {copied_at}. Set the clock"))
    } else {
        Ok(floor)
    }
}
