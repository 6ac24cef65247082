//! Decides whether a lease with its own deadline has ended, although another member's clock may have stamped its record.
//!
//! The leader's clock counts only from its election or its last step. The monotonic clock counts from the first reading that
//! included the record. See `docs/internals/leases.md`. Tests: `engine/tests/engine/clocks.rs`.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::clock::MARGIN;
use coordproto::lease::ends_by_age;
use coordproto::listing::{StreamOrigin, StreamState};
use jiff::Timestamp;
use parking_lot::Mutex;

use super::LeasesInner;
use super::clock::ClockSteps;
use crate::clocks::{ClockReading, DRIFT};
use crate::env::Instant;
use crate::store::Bucket;

/// At this number, the marks are thinned out to gaps of a sixteenth of their age.
const MARKS_MAX: usize = 512;

/// What the readings of one bucket prove.
#[derive(Default)]
pub(super) struct KnownDeadlines(Mutex<DeadlineReadings>);

#[derive(Default)]
struct DeadlineReadings {
    origin: StreamOrigin,
    steps: ClockSteps,
    /// Since when the leader's clock has stamped all records, without a step.
    steady_since: Option<Timestamp>,
    last: Option<LastReading>,
    /// In the order of their sequences.
    marks: Vec<SequenceMark>,
    /// The leader's time at the last reading or mark.
    clock_of_marks: Timestamp,
    /// How often the store had gone back to an older copy.
    restarts: u64,
    reconnect: Option<LastReconnect>,
}

#[derive(Clone, Copy)]
struct LastReading {
    reading: ClockReading,
    /// The latest time that it proves.
    proved: Timestamp,
}

/// The bucket had reached the sequence `seq` at this instant. So every record up to it is at least that old.
struct SequenceMark {
    seq: u64,
    reached_by: Instant,
}

/// The last loss of the connection. The store may have gone back unnoticed meanwhile, and reused the marks' sequences.
#[derive(Clone, Copy)]
struct LastReconnect {
    /// The leader's last known time before it. The earlier marks count only for records up to this time.
    clock_before: Timestamp,
    /// The first reading after it.
    at: Instant,
}

impl KnownDeadlines {
    fn read(&self, origin: StreamOrigin, restarts: u64, last_seq: u64, reading: ClockReading, wall: Timestamp) {
        let state = &mut *self.0.lock();
        if !origin.has_stream_of(&state.origin) {
            let is_behind = state.marks.last().is_some_and(|mark| last_seq < mark.seq);
            if is_behind || restarts != state.restarts || origin.created() != state.origin.created() {
                state.marks.clear();
                state.reconnect = None;
            } else {
                // The death of a leader also ends the connections to it. Without the marks, that would double a TTL.
                state.note_reconnect(reading.received);
            }
        }
        state.restarts = restarts;
        match state.marks.last() {
            Some(mark) if last_seq < mark.seq => return,
            Some(mark) if last_seq == mark.seq => {}
            Some(_) | None => state.mark(last_seq, reading.received),
        }
        if origin.leader_since() != state.origin.leader_since() {
            state.steps = ClockSteps::default();
            state.steady_since = origin.leader_since();
        }
        if state.steps.see(reading).is_positive() {
            state.steady_since = Some(reading.clock);
        }
        // A new process has seen no step, so in a cluster its own clock must agree.
        let own = origin.leader_since().map(|_| wall.checked_add(MARGIN).unwrap_or(Timestamp::MAX));
        state.origin = origin;
        state.clock_of_marks = reading.clock;
        let proved = own.map_or(reading.clock, |own| own.min(reading.clock));
        state.last = Some(LastReading { reading, proved });
    }

    /// Notes that another reply has shown a jump of the leader's clock, to this time.
    pub(super) fn jumped(&self, clock: Timestamp) {
        self.0.lock().steady_since = Some(clock);
    }

    /// Notes a sequence that the bucket had reached at the leader's time `clock`, which is before `now`.
    /// `resets` counts the losses of the connection and of the store, as a [`StreamOrigin`] does.
    pub(super) fn reached(&self, last_seq: u64, clock: Timestamp, resets: u64, now: Instant) {
        let state = &mut *self.0.lock();
        if state.marks.last().is_some_and(|mark| mark.seq < last_seq) {
            state.mark(last_seq, now);
            if state.origin.resets() == resets {
                state.clock_of_marks = clock;
            }
        }
    }

    /// Whether a record had certainly outlived its TTL when the leader's clock showed `clock`.
    pub(super) fn has_ended(&self, (revision, written): (u64, Timestamp), ttl: Duration, clock: Timestamp) -> bool {
        let state = self.0.lock();
        let mark = state.marks.get(state.marks.partition_point(|mark| mark.seq < revision));
        let Some(mark) = mark else { return false };
        let Some(LastReading { reading: last, proved }) = state.last else { return false };
        let stored_by = match state.reconnect {
            Some(reconnect) if written > reconnect.clock_before => reconnect.at.max(mark.reached_by),
            Some(_) | None => mark.reached_by,
        };
        let between =
            |from: Timestamp, to: Timestamp| Duration::try_from(from.duration_until(to)).unwrap_or(Duration::ZERO);
        let began = state.steady_since.map_or(written, |since| since.max(written));
        // Either proof is enough: a TTL on the leader's clock, or a TTL on this process's monotonic clock.
        between(began, clock.min(proved)) >= ttl
            || last.asked.since(stored_by) >= ttl + ttl / DRIFT + between(clock, last.clock)
    }

    /// The milliseconds that a record has certainly lived: the longest TTL with which it would have ended.
    pub(super) fn age_ms(&self, version: (u64, Timestamp), clock: Timestamp) -> u64 {
        // A binary search, from the highest bit down.
        (0..u32::BITS).rev().fold(0, |age, bit| {
            let longer = age | (1 << bit);
            if self.has_ended(version, Duration::from_millis(longer), clock) { longer } else { age }
        })
    }
}

impl DeadlineReadings {
    fn note_reconnect(&mut self, at: Instant) {
        // Only the last reconnect is remembered, so the marks from before an earlier one count from its end.
        if let Some(earlier) = self.reconnect {
            for mark in &mut self.marks {
                mark.reached_by = earlier.at.max(mark.reached_by);
            }
        }
        let clock_before = self.clock_of_marks;
        self.reconnect = Some(LastReconnect { clock_before, at });
    }

    fn mark(&mut self, seq: u64, now: Instant) {
        if self.marks.len() >= MARKS_MAX {
            self.marks.dedup_by(|mark, before| {
                let gap_min = (now.since(mark.reached_by) + MARGIN) / 16;
                mark.reached_by.since(before.reached_by) < gap_min
            });
        }
        self.marks.push(SequenceMark { seq, reached_by: now });
    }
}

impl<B: Bucket> LeasesInner<B> {
    pub(super) fn deadlines_of(&self, class: &str) -> &KnownDeadlines {
        &self.deadlines[usize::from(ends_by_age(class))]
    }

    /// Reads the clock of the leader of a class's bucket, in one request.
    pub(super) async fn clock_of(&self, class: &str) -> Result<Timestamp, Unknown> {
        let bucket = self.bucket_of(class);
        let asked = self.env.now();
        if let Some(head) = bucket.head(bucket.deadline()).await? {
            return Ok(self.note_reading(class, head.origin, head.stream, asked));
        }
        let stream = bucket.stream_state(bucket.deadline()).await?;
        let origin = StreamOrigin::new(Timestamp::UNIX_EPOCH, None, self.resets());
        Ok(self.note_reading(class, origin, stream, asked))
    }

    /// How often the connection was lost, or the store went back to an older copy.
    pub(super) fn resets(&self) -> u64 {
        self.base_of_duties.connection_losses() + self.duties.notes().restarts()
    }

    fn note_reading(&self, class: &str, origin: StreamOrigin, stream: StreamState, asked: Instant) -> Timestamp {
        let restarts = self.bucket_of(class).notes().restarts();
        let reading = ClockReading::new(stream.clock, asked, &self.env);
        self.deadlines_of(class).read(origin, restarts, stream.last_seq, reading, self.env.wall());
        stream.clock
    }
}
