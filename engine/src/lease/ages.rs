//! Guards the leases that end by their bucket's age against a leader with another clock.
//!
//! A clock that jumps ahead deletes live records, so a missing one proves nothing for a TTL. One that jumps back keeps dead
//! records, so this process purges them after a TTL. See `docs/internals/leases.md`. Tests: `engine/tests/engine/clocks.rs`.

use coordproto::clock::{ClockRange, MARGIN};
use coordproto::key::KeyFilter;
use jiff::Timestamp;
use parking_lot::Mutex;

use super::clock::ClockSteps;
use super::{Leases, LeasesInner};
use crate::clocks::{ClockReading, DRIFT};
use crate::env::Instant;
use crate::store::{Bucket, Store};
use crate::tasks;

/// What the readings of the bucket `leases` have shown.
#[derive(Default)]
pub(super) struct ObservedAges(Mutex<AgeReadings>);

#[derive(Default)]
struct AgeReadings {
    steps: ClockSteps,
    last_seq: u64,
    restarts: u64,
    /// Until when a holder may still work although its record is gone.
    early_until: Option<Instant>,
    /// When the last jump ahead was seen.
    jumped: Option<Instant>,
    overdue: Option<OverdueRecords>,
}

/// The records up to the sequence `through` have ended at `ended_by`, although the broker may keep them.
struct OverdueRecords {
    through: u64,
    ended_by: Instant,
}

impl<S: Store> Leases<S> {
    /// When this process last saw the leader's clock jump ahead.
    pub(crate) fn clock_jumped(&self) -> Option<Instant> {
        self.inner.ages.0.lock().jumped
    }
}

impl<B: Bucket> LeasesInner<B> {
    /// Whether a seat without a live record may still have a holder.
    pub(super) fn may_expire_early(&self) -> bool {
        self.ages.0.lock().early_until.is_some_and(|until| self.env.now() < until)
    }

    /// Takes the leader's clock and last sequence from an index or a listing, and the latest time of the listed records.
    pub(super) fn follow_ages(&self, reading: ClockReading, last_seq: u64, written: Option<Timestamp>) {
        let state = &mut *self.ages.0.lock();
        let now = reading.received;
        let restarts = self.leases.notes().restarts();
        if state.restarts != restarts {
            state.restarts = restarts;
            state.overdue = None;
            state.last_seq = 0;
        }
        let mut steps = state.steps;
        let after = |time| now + time + time / DRIFT;
        let step = steps.see(reading);
        if step.is_negative() && last_seq <= state.last_seq {
            // The reply may be stale. A new leader soon has a later sequence.
            return;
        }
        state.steps = steps;
        state.last_seq = last_seq.max(state.last_seq);
        // A machine that slept beside its only broker has merely missed the time.
        let has_slept =
            || self.leases.replicas() == 1 && reading.at(now).is_within(MARGIN, ClockRange::at(self.env.wall()));
        if step.is_positive() && !has_slept() {
            tracing::warn!(ahead_s = step.as_secs_f64(), "broker_clock_jumped");
            self.deadlines_of("node").jumped(reading.clock);
            // A bound seat whose record the jump has deleted had at most the jump's length left.
            let early = after(step.unsigned_abs().max(self.lease_ttl).min(self.age()));
            state.early_until = state.early_until.max(Some(early));
            state.jumped = Some(now);
        }
        let is_future = |written| {
            let ahead = ClockRange::at(written).ahead_of(reading.at(now));
            ahead.is_positive() && ahead.unsigned_abs() > MARGIN
        };
        if let Some(OverdueRecords { through, .. }) =
            state.overdue.take_if(|overdue| overdue.ended_by <= now && overdue.through <= last_seq)
        {
            let leases = self.leases.clone();
            tasks::detach(async move {
                match leases.purge_all(&KeyFilter::every(), through).await {
                    Ok(()) => tracing::info!(through, "overdue_leases_purged"),
                    // The next listing finds the records again.
                    Err(unknown) => tracing::debug!(%unknown, "lapsed_lease_not_released"),
                }
            });
        } else if step.is_negative() || written.is_some_and(is_future) {
            state.overdue.get_or_insert_with(|| OverdueRecords { through: last_seq, ended_by: after(self.age()) });
        }
    }
}
