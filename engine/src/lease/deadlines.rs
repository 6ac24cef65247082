//! Decides whether a lease with its own deadline has ended, although another member's clock may have stamped its record.
//!
//! The leader's clock counts only from its election or its last step. The monotonic clock counts from the first reading that
//! included the record. See `docs/internals/leases.md`. Tests: `engine/tests/engine/clocks.rs`.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::clock::MARGIN;
use coordproto::lease::ends_by_age;
use coordproto::listing::Origin;
use jiff::Timestamp;
use parking_lot::Mutex;

use super::LeasesInner;
use super::clock::Steps;
use crate::clocks::{DRIFT, Reading};
use crate::env::Instant;
use crate::store::Bucket;

/// At this number, the marks are thinned out to gaps of a sixteenth of their age.
const MARKS_MAX: usize = 512;

/// What the readings of one bucket prove.
#[derive(Default)]
pub(super) struct Deadlines(Mutex<State>);

#[derive(Default)]
struct State {
    origin: Origin,
    steps: Steps,
    /// Since when the leader's clock has stamped all records, without a step.
    steady_since: Option<Timestamp>,
    /// The last reading, and the latest time that it proves.
    last: Option<(Reading, Timestamp)>,
    /// Rising sequences, each with an instant at which the bucket had reached it.
    marks: Vec<(u64, Instant)>,
}

impl Deadlines {
    fn read(&self, origin: Origin, last_seq: u64, reading: Reading, wall: Timestamp) {
        let state = &mut *self.0.lock();
        if !origin.has_stream_of(&state.origin) {
            state.marks.clear();
        }
        match state.marks.last() {
            Some((known, _)) if last_seq < *known => return,
            Some((known, _)) if last_seq == *known => {}
            Some(_) | None => state.mark(last_seq, reading.received),
        }
        if origin.leader_since() != state.origin.leader_since() {
            state.steps = Steps::default();
            state.steady_since = origin.leader_since();
        }
        if state.steps.see(reading).is_positive() {
            state.steady_since = Some(reading.clock);
        }
        // A new process has seen no step, so in a cluster its own clock must agree.
        let own = origin.leader_since().map(|_| wall.checked_add(MARGIN).unwrap_or(Timestamp::MAX));
        state.origin = origin;
        state.last = Some((reading, own.map_or(reading.clock, |own| own.min(reading.clock))));
    }

    /// Notes that another reply has shown a jump of the leader's clock, to this time.
    pub(super) fn jumped(&self, clock: Timestamp) {
        self.0.lock().steady_since = Some(clock);
    }

    /// Notes a sequence that the bucket has reached by now.
    pub(super) fn reached(&self, last_seq: u64, now: Instant) {
        let state = &mut *self.0.lock();
        if state.marks.last().is_some_and(|(known, _)| *known < last_seq) {
            state.mark(last_seq, now);
        }
    }

    /// Whether a record had certainly outlived its TTL when the leader's clock showed `clock`.
    pub(super) fn has_ended(&self, (revision, written): (u64, Timestamp), ttl: Duration, clock: Timestamp) -> bool {
        let state = self.0.lock();
        let mark = state.marks.get(state.marks.partition_point(|(seq, _)| *seq < revision));
        let (Some((_, stored_by)), Some((last, proved))) = (mark, state.last) else { return false };
        let between =
            |from: Timestamp, to: Timestamp| Duration::try_from(from.duration_until(to)).unwrap_or(Duration::ZERO);
        let began = state.steady_since.map_or(written, |since| since.max(written));
        between(began, clock.min(proved)) >= ttl
            || last.asked.since(*stored_by) >= ttl + ttl / DRIFT + between(clock, last.clock)
    }

    /// The milliseconds that a record has certainly lived: the longest TTL with which it would have ended.
    pub(super) fn age_ms(&self, version: (u64, Timestamp), clock: Timestamp) -> u64 {
        (0..u32::BITS).rev().fold(0, |age, bit| {
            let longer = age | (1 << bit);
            if self.has_ended(version, Duration::from_millis(longer), clock) { longer } else { age }
        })
    }
}

impl State {
    fn mark(&mut self, seq: u64, now: Instant) {
        if self.marks.len() >= MARKS_MAX {
            self.marks.dedup_by(|(_, at), (_, before)| at.since(*before) < (now.since(*at) + MARGIN) / 16);
        }
        self.marks.push((seq, now));
    }
}

impl<B: Bucket> LeasesInner<B> {
    pub(super) fn deadlines_of(&self, class: &str) -> &Deadlines {
        &self.deadlines[usize::from(ends_by_age(class))]
    }

    /// Reads the clock of the leader of a class's bucket, in one request.
    pub(super) async fn clock_of(&self, class: &str) -> Result<Timestamp, Unknown> {
        let bucket = self.bucket_of(class);
        let asked = self.env.now();
        let by = bucket.deadline();
        let (stream, origin) = match bucket.head(by).await? {
            Some(head) => (head.stream, head.origin),
            None => {
                let stream = bucket.standing(by).await?;
                (stream, Origin::new(Timestamp::UNIX_EPOCH, None, bucket.notes().restarts()))
            }
        };
        self.deadlines_of(class).read(
            origin,
            stream.last_seq,
            Reading::new(stream.clock, asked, &self.env),
            self.env.wall(),
        );
        Ok(stream.clock)
    }
}
