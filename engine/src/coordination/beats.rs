//! When the keeper renews a lease.
//!
//! Uses [`crate::bursts`]. Tests: `tests/src/cases/coordination.rs` and `lease_bound.rs`.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use crate::bursts::Bursts;
use crate::env::Instant;
use crate::lease::Lease;

/// How often a lease is renewed within its TTL.
const BEATS: u32 = 3;

/// A presence with bound seats and a shorter TTL than this is renewed at least this often, so that it outlasts two elections.
const SHORT_TTL: Duration = Duration::from_secs(30);
const SHORT_BEAT: Duration = Duration::from_secs(3);

/// How many bound seats of a process are renewed together.
const BURST: u64 = 512;

/// The beats of one process.
pub(super) struct Beats {
    /// The first beat of every lease.
    pub(super) first: Instant,
    pub(super) bursts: Bursts,
}

impl Beats {
    /// The renewal of the lease with this number that follows a write at `sent`.
    pub(super) fn next(&self, (id, lease): (u64, &Lease), ttl: Duration, sent: Instant, now: Instant) -> Instant {
        if let Some(seat_ttl) = lease.seat_ttl() {
            // The owner is random, so the bursts of a fleet that started together still spread over the interval.
            let drawn = BuildHasherDefault::<DefaultHasher>::default().hash_one((lease.owner(), id / BURST));
            let phase = (seat_ttl / BEATS).mul_f64(drawn as f64 / u64::MAX as f64);
            return after(self.first + phase, seat_ttl / BEATS, sent);
        }
        if lease.has_seats() {
            let interval = if ttl < SHORT_TTL { SHORT_BEAT.min(ttl / BEATS) } else { ttl / BEATS };
            return now + self.bursts.align((sent + interval).since(now));
        }
        after(self.first, ttl / BEATS, sent)
    }
}

/// The first beat that is at least a quarter of the interval after `at`. A lease that was just granted needs no renewal.
fn after(first: Instant, interval: Duration, at: Instant) -> Instant {
    let (from, interval) = (at + interval / 4, interval.as_nanos().max(1));
    let (since, until) = (from.since(first).as_nanos() % interval, first.since(from).as_nanos() % interval);
    let wait = if since > 0 { interval - since } else { until };
    from + Duration::from_nanos(u64::try_from(wait).unwrap_or(u64::MAX))
}
