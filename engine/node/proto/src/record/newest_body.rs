//! The newest body of a source whose deliveries have no id. Only a repeat of that body is a retry.
//!
//! A JSON object in the bucket of the claims, under `bodies of SOURCE|newest`. Tests: in this file.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::BadArgument;
use coordproto::key::Key;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The arrival of a body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    digest: String,
    position: u64,
    at: Timestamp,
}

impl Arrival {
    /// `position` grows with each arrival, and stays the same when an arrival is judged again.
    pub fn new(digest: String, position: u64, at: Timestamp) -> Arrival {
        Arrival { digest, position, at }
    }

    /// An arrival never repeats itself or a later one, so an interrupted caller loses none. The two times may come from two clocks.
    fn repeats(&self, newest: &Arrival, within: Duration) -> bool {
        let apart = self.at.duration_since(newest.at).unsigned_abs();
        self.digest == newest.digest && self.position > newest.position && apart < within
    }
}

/// Says for each arrival whether it is new, and gives the value to store if one is. An unreadable `stored` counts as none.
pub fn judge(stored: Option<&[u8]>, arrivals: &[Arrival], within: Duration) -> (Vec<bool>, Option<Bytes>) {
    let stored: Option<Arrival> = stored.and_then(|value| serde_json::from_slice(value).ok());
    let mut are_new = Vec::new();
    let mut newest = None;
    for arrival in arrivals {
        let is_new = newest.or(stored.as_ref()).is_none_or(|newest| !arrival.repeats(newest, within));
        if is_new {
            newest = Some(arrival);
        }
        are_new.push(is_new);
    }
    (are_new, newest.map(coordproto::record::encode))
}

/// The key of a source's record.
///
/// # Errors
/// As [`coordproto::record::claim::key`].
pub fn key(source: &str) -> Result<Key, BadArgument> {
    coordproto::record::claim::key(&format!("bodies of {source}"), "newest")
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Duration = Duration::from_secs(300);

    fn arrival((digest, position, second): (&str, u64, i64)) -> Arrival {
        Arrival::new(digest.to_owned(), position, Timestamp::from_second(second).unwrap())
    }

    #[test]
    fn arrivals_judged_again_keep_their_answers() {
        let arrivals = [("a", 1, 0), ("a", 2, 0), ("b", 3, 0), ("a", 4, 0)].map(arrival);
        let (are_new, stored) = judge(None, &arrivals, WITHIN);
        assert_eq!(are_new, [true, false, true, true]);
        assert_eq!(judge(stored.as_deref(), &arrivals, WITHIN), (are_new, stored));
    }

    #[test]
    fn repeat_within_the_time_of_either_clock_is_a_retry_and_stores_nothing() {
        let stored = judge(Some(b"damaged"), &[arrival(("a", 1, 1000))], WITHIN).1;
        for (second, is_new) in [(700, true), (701, false), (1299, false), (1300, true)] {
            let (are_new, value) = judge(stored.as_deref(), &[arrival(("a", 2, second))], WITHIN);
            assert_eq!((are_new, value.is_some()), (vec![is_new], is_new), "{second}");
        }
    }
}
