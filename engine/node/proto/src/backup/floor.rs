//! The floor of a restore: a number above every fencing token and epoch that the lost fleet can have issued.
//!
//! A restore lifts the sequence of `config`, whose revisions are the epochs, and raises the bases of the fencing tokens. The
//! floor is the wall clock in microseconds. No bucket takes a write in each microsecond, so both kinds of numbers stay below the
//! clock. Tests: `tests.rs`.

use coordproto::record::token_base::{BASE_MIN, START_MAX};
use jiff::Timestamp;

/// The floor at `now`, for records of the time `copied_at` whose highest token or epoch is `highest`.
///
/// # Errors
/// Why no floor is safe, for people.
pub fn choose(now: Timestamp, copied_at: Timestamp, highest: u64) -> Result<u64, String> {
    let micros = |at: Timestamp| u64::try_from(at.as_microsecond()).unwrap_or_default();
    // An earlier restore with a fast clock left the numbers ahead of the time. They keep that lead.
    let lead = highest.saturating_sub(micros(copied_at));
    let floor = micros(now).saturating_add(lead);
    // Tokens follow the clock, so the lost fleet's next base was above `copied_at`. An earlier release's counters did not.
    let reached = if highest >= BASE_MIN { highest.max(micros(copied_at)) } else { BASE_MIN };
    if floor > START_MAX {
        Err(format!("the clock shows {now} and the highest fencing token is {highest}, so new tokens would pass 2^53"))
    } else if floor <= reached {
        Err(format!("this node's clock shows {now}, and the records are of {copied_at}. Set the clock"))
    } else {
        Ok(floor)
    }
}
