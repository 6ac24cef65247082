//! Judges from the times of replies how busy the brokers are.
//!
//! It judges whole periods, so one slow burst or one frozen broker counts once. Reads no clock. Tests: `flow/tests.rs`.

use std::time::Duration;

use crate::distance::Distance;
use crate::env::Instant;

/// A request that takes longer is slow, unless the distance explains it.
pub(super) const SLOW: Duration = Duration::from_millis(250);

/// The same where a part of the requests is judged alone. An idle broker may need [`SLOW`] for a large index.
pub(super) const STARVED: Duration = Duration::from_millis(750);

/// A period has at least this length, and this many requests.
const PERIOD: Duration = Duration::from_secs(1);
const SAMPLES_MIN: u32 = 4;

/// The highest level.
const LEVEL_MAX: u32 = 4;

/// From this level of late replies on, the brokers are overloaded.
const OVERLOADED: u32 = 3;

/// How long a judgement lasts without new requests. It spans the usual time between two bursts of renewals.
pub(super) const REMEMBERED: Duration = Duration::from_secs(20);

/// After a longer time without a write, the next failure begins a new series.
const SERIES_GAP_MAX: Duration = Duration::from_secs(5);

/// A level that rises after a period with mostly slow requests, and falls after any other.
#[derive(Default)]
struct Level {
    level: u32,
    /// When the period began.
    since: Option<Instant>,
    samples: u32,
    slow: u32,
}

impl Level {
    fn at(&self, now: Instant) -> u32 {
        if self.since.is_some_and(|since| now.since(since) < REMEMBERED) { self.level } else { 0 }
    }

    fn sample(&mut self, is_slow: bool, now: Instant) {
        self.samples += 1;
        self.slow += u32::from(is_slow);
        let length = now.since(*self.since.get_or_insert(now));
        if length >= PERIOD && self.samples >= SAMPLES_MIN {
            // A quiet connection has long periods, and recovers in as many seconds as a busy one.
            let fall = u32::try_from(length.as_secs()).unwrap_or(u32::MAX);
            let level = if self.slow * 2 > self.samples { self.at(now) + 1 } else { self.at(now).saturating_sub(fall) };
            *self = Level { level: level.min(LEVEL_MAX), since: Some(now), samples: 0, slow: 0 };
        }
    }
}

/// The replies of one stream's leader. It has its own queue, so it can fall behind while the other streams are fast.
#[derive(Default)]
pub(super) struct Leader {
    pub(super) answered_at: Option<Instant>,
    written_at: Option<Instant>,
    /// The beginning and the end so far of a series of failed writes.
    pub(super) failing: Option<(Instant, Instant)>,
    work: Level,
}

impl Leader {
    pub(super) fn write_answered(&mut self, now: Instant) {
        self.written_at = Some(now);
        self.failing = None;
    }

    /// Returns how long all writes have failed.
    pub(super) fn write_failed(&mut self, sent: Instant, now: Instant) -> Duration {
        let sent = self.written_at.map_or(sent, |written| written.max(sent));
        let since =
            self.failing.filter(|(_, last)| sent.since(*last) < SERIES_GAP_MAX).map_or(sent, |(since, _)| since);
        self.failing = Some((since, now));
        now.since(since)
    }

    pub(super) fn reply_to_work(&mut self, took: Duration, now: Instant) {
        self.work.sample(took >= STARVED, now);
    }

    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.work.at(now) >= OVERLOADED
    }
}

#[derive(Default)]
pub(super) struct Pressure {
    /// By the time at the brokers, with or without a reply. The limits follow it. The wait for a permit is left out, because
    /// lower limits would raise it.
    sent: Level,
    /// By the time until a reply. Brokers without a quorum give none, so they do not count as overloaded.
    answered: Level,
    /// By `STREAM.INFO` alone. A broker serves it only while no other API request waits, so it starves while most requests are fast.
    info: Level,
    distance: Distance,
}

impl Pressure {
    pub(super) fn at(distance: Distance) -> Pressure {
        Pressure { distance, ..Pressure::default() }
    }

    fn slow(&self) -> Duration {
        self.distance.slow_after(SLOW, 1)
    }

    pub(super) fn reply(&mut self, queued: Duration, took: Duration, now: Instant) {
        self.sent.sample(took >= self.slow(), now);
        self.answered.sample(queued + took >= self.slow(), now);
    }

    /// Notes how long a live leader has kept a `STREAM.INFO` waiting.
    pub(super) fn info(&mut self, took: Duration, now: Instant) {
        self.info.sample(took >= STARVED, now);
    }

    pub(super) fn timeout(&mut self, took: Duration, now: Instant) {
        // A short deadline says nothing about the brokers.
        if took >= self.slow() {
            self.sent.sample(true, now);
        }
    }

    /// How often the limits of work are halved.
    pub(super) fn level(&self, now: Instant) -> u32 {
        self.sent.at(now).max(self.info.at(now))
    }

    /// How often the wait before a resend is doubled.
    pub(super) fn patience(&self, now: Instant) -> u32 {
        self.sent.at(now).min(self.answered.at(now)).max(self.info.at(now))
    }

    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.answered.at(now).max(self.info.at(now)) >= OVERLOADED
    }
}
