//! When the keeper renews a lease. A *beat* is a recurring time at which the leases of one burst are renewed together.
//!
//! Uses [`crate::bursts`]. Tests: `tests/src/cases/coordination.rs`, `lease_bound.rs`, and `engine/tests/engine/renewals.rs`.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use crate::bursts::Bursts;
use crate::env::Instant;
use crate::lease::Tenure;

/// How often a lease is renewed within its TTL.
const RENEWALS_PER_TTL: u32 = 3;

/// A presence with bound seats and a shorter TTL than this is renewed at least this often, so that it outlasts two elections.
const SHORT_TTL: Duration = Duration::from_secs(30);
const SHORT_TTL_INTERVAL: Duration = Duration::from_secs(3);

/// How many bound seats of a process are renewed together.
const BOUND_SEATS_PER_BURST: u64 = 512;

/// How many unbound seats fill a group, and the most groups. Each group's burst makes the keeper check all leases.
const GROUP_SEATS: usize = 128;
const GROUPS_MAX: usize = 32;

/// How many of its unbound seats a [`Coordination`](super::Coordination) renews together, if it holds this many.
pub fn seats_per_burst(seats: usize) -> usize {
    seats.min(GROUP_SEATS).max(seats.div_ceil(GROUPS_MAX))
}

/// How many unbound seats each group has. A group is renewed in one burst.
#[derive(Default)]
pub(super) struct RenewalGroups([usize; GROUPS_MAX]);

impl RenewalGroups {
    /// Adds a seat to the first group with room, or else to the smallest.
    pub(super) fn join(&mut self) -> u8 {
        // All groups with room compare as equal, so the first of them wins.
        let (group, seats) =
            (0..).zip(&mut self.0).min_by_key(|(_, seats)| (**seats).max(GROUP_SEATS - 1)).expect("there are groups");
        *seats += 1;
        group
    }

    pub(super) fn leave(&mut self, group: u8) {
        self.0[usize::from(group)] -= 1;
    }

    /// Whether some seats have another beat than the presence.
    pub(super) fn are_spread(&self) -> bool {
        self.0[1..].iter().any(|seats| *seats > 0)
    }
}

/// The beats of one process.
pub(super) struct RenewalSchedule {
    /// The first beat of every lease.
    pub(super) first: Instant,
    pub(super) bursts: Bursts,
    /// Whether unbound seats form [`RenewalGroups`].
    pub(super) has_groups: bool,
}

impl RenewalSchedule {
    /// The renewal of the lease with this number and group that follows a write at `sent`.
    pub(super) fn next(
        &self,
        id: u64,
        group: Option<u8>,
        tenure: &Tenure,
        ttl: Duration,
        sent: Instant,
        now: Instant,
    ) -> Instant {
        if let Some(seat_ttl) = tenure.seat_ttl() {
            // The owner is random, so the bursts of a fleet that started together still spread over the interval.
            let hash =
                BuildHasherDefault::<DefaultHasher>::default().hash_one((tenure.owner(), id / BOUND_SEATS_PER_BURST));
            let phase = (seat_ttl / RENEWALS_PER_TTL).mul_f64(hash as f64 / u64::MAX as f64);
            return next_beat(self.first + phase, seat_ttl / RENEWALS_PER_TTL, sent);
        }
        if tenure.has_seats() {
            let interval =
                if ttl < SHORT_TTL { SHORT_TTL_INTERVAL.min(ttl / RENEWALS_PER_TTL) } else { ttl / RENEWALS_PER_TTL };
            return now + self.bursts.align((sent + interval).since(now));
        }
        // Each further group halves one of the widest gaps.
        let phase = ttl / RENEWALS_PER_TTL * u32::from(group.unwrap_or(0).reverse_bits()) / 256;
        next_beat(self.first + phase, ttl / RENEWALS_PER_TTL, sent)
    }
}

/// The first beat that is at least a quarter of the interval after `at`. A lease that was just granted needs no renewal.
fn next_beat(first: Instant, interval: Duration, at: Instant) -> Instant {
    let from = at + interval / 4;
    let interval = interval.as_nanos().max(1);
    // At most one of these is above zero: the time since the last beat, or the time until the next if `first` is ahead.
    let since = from.since(first).as_nanos() % interval;
    let until = first.since(from).as_nanos() % interval;
    let wait = if since > 0 { interval - since } else { until };
    from + Duration::from_nanos(u64::try_from(wait).unwrap_or(u64::MAX))
}
