//! The places of requests that ended without the lease. A caller that soon asks again gets its place back.
//!
//! Uses no I/O. Tests: `engine/tests/engine/waiters.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::env::Instant;

/// For how long after a request its repeat gets the same place.
const PLACE_LIFETIME: Duration = Duration::from_secs(5);

/// A caller's name, and the arrival of its request. Concurrent requests can share a name.
type CallersPlace = (Arc<str>, i64);

/// Only time limits their number, because any number of waiters can time out together.
#[derive(Default)]
pub(super) struct KeptPlaces {
    /// When each place is given up.
    ends: BTreeMap<CallersPlace, Instant>,
    /// The same in the order of time. It also has places that were taken again.
    by_end: VecDeque<(Instant, CallersPlace)>,
    /// No kept place is later than this one.
    last: Option<i64>,
}

impl KeptPlaces {
    pub(super) fn keep(&mut self, caller: Arc<str>, since: i64, now: Instant) {
        let end = now + PLACE_LIFETIME;
        self.ends.insert((caller.clone(), since), end);
        self.by_end.push_back((end, (caller, since)));
        self.last = self.last.max(Some(since));
    }

    /// Removes the caller's earliest place, and returns it.
    pub(super) fn take(&mut self, caller: &Arc<str>, now: Instant) -> Option<i64> {
        self.forget_old(now);
        let of_caller = (caller.clone(), i64::MIN)..=(caller.clone(), i64::MAX);
        let ((_, since), _) = self.ends.extract_if(of_caller, |_, _| true).next()?;
        Some(since)
    }

    /// A new request lines up behind this place.
    pub(super) fn last(&self) -> Option<i64> {
        self.last
    }

    fn forget_old(&mut self, now: Instant) {
        while let Some((end, place)) = self.by_end.pop_front_if(|(end, _)| *end <= now) {
            if self.ends.get(&place) == Some(&end) {
                self.ends.remove(&place);
            }
        }
        if self.ends.is_empty() {
            self.last = None;
        }
    }
}
