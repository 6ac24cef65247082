//! Judges from the times of replies how busy the brokers are.
//!
//! It judges whole periods, so one slow burst or one frozen broker counts once. Reads no clock. Tests: `flow/tests.rs`.

use std::ops::Range;
use std::time::Duration;

use crate::distance::BrokerDistance;
use crate::env::Instant;

/// A request that takes longer is slow, unless the distance explains it.
pub(super) const SLOW_AFTER: Duration = Duration::from_millis(250);

/// The same where a part of the requests is judged alone. An idle broker may need [`SLOW_AFTER`] for a large index.
pub(super) const STARVED_AFTER: Duration = Duration::from_millis(750);

/// A period has at least this length, and this many requests.
const PERIOD_MIN: Duration = Duration::from_secs(1);
const SAMPLES_MIN: u32 = 4;

/// The highest level.
const LEVEL_MAX: u32 = 4;

/// From this level of late replies on, the brokers are overloaded.
const OVERLOADED_LEVEL: u32 = 3;

/// How long a judgement lasts without new requests. It spans the usual time between two bursts of renewals.
pub(super) const LEVEL_LIFETIME: Duration = Duration::from_secs(20);

/// After a longer pause between two failures, any reply in between shows that they belong to different outages.
const SERIES_GAP_MAX: Duration = Duration::from_secs(5);

/// A level that rises after a period with mostly slow requests, and falls after any other.
#[derive(Default)]
struct PressureLevel {
    level: u32,
    /// When the period began.
    since: Option<Instant>,
    samples: u32,
    slow_samples: u32,
}

impl PressureLevel {
    fn at(&self, now: Instant) -> u32 {
        if self.since.is_some_and(|since| now.since(since) < LEVEL_LIFETIME) { self.level } else { 0 }
    }

    fn sample(&mut self, is_slow: bool, now: Instant) {
        self.samples += 1;
        self.slow_samples += u32::from(is_slow);
        let length = now.since(*self.since.get_or_insert(now));
        if length >= PERIOD_MIN && self.samples >= SAMPLES_MIN {
            // A quiet connection has long periods, and recovers in as many seconds as a busy one.
            let fall = u32::try_from(length.as_secs()).unwrap_or(u32::MAX);
            let is_mostly_slow = self.slow_samples * 2 > self.samples;
            let level = if is_mostly_slow { self.at(now) + 1 } else { self.at(now).saturating_sub(fall) };
            *self = PressureLevel { level: level.min(LEVEL_MAX), since: Some(now), samples: 0, slow_samples: 0 };
        }
    }
}

/// Requests to one stream that have failed in a row.
#[derive(Default)]
pub(super) struct FailureSeries {
    /// When the last series ended.
    ended_at: Option<Instant>,
    /// From the first failed request to the last failure. `None` between two series.
    span: Option<Range<Instant>>,
    /// When the first request after the last failure was sent.
    retried_at: Option<Instant>,
}

impl FailureSeries {
    pub(super) fn end(&mut self, now: Instant) {
        *self = FailureSeries { ended_at: Some(now), span: None, retried_at: None };
    }

    /// Whether its last failure was just before `sent`.
    pub(super) fn is_recent(&self, sent: Instant) -> bool {
        self.span.as_ref().is_some_and(|span| sent.since(span.end) < SERIES_GAP_MAX)
    }

    /// Adds a request that was `sent` and has failed now, and returns how long the series has lasted. `any_reply_at` is the time
    /// of the connection's last reply from any leader.
    pub(super) fn add(&mut self, sent: Instant, any_reply_at: Option<Instant>, now: Instant) -> Duration {
        let sent = self.ended_at.map_or(sent, |ended| ended.max(sent));
        let continues = |span: &Range<Instant>| sent.since(span.end) < SERIES_GAP_MAX || any_reply_at < Some(span.end);
        let began = match self.span.take() {
            Some(span) if continues(&span) => span.start,
            Some(_) | None => sent,
        };
        self.span = Some(began..now);
        self.retried_at = None;
        now.since(began)
    }

    /// Notes a new request. Returns how long the series has lasted, if an earlier retry has not ended it in good time.
    pub(super) fn note_retry(&mut self, now: Instant) -> Option<Duration> {
        if !self.is_recent(now) {
            return None;
        }
        let began = self.span.as_ref()?.start;
        let retried_at = *self.retried_at.get_or_insert(now);
        (now.since(retried_at) >= STARVED_AFTER).then(|| now.since(began))
    }
}

/// The replies of one stream's leader. It has its own queue, so it can fall behind while the other streams are fast.
#[derive(Default)]
pub(super) struct LeaderPressure {
    pub(super) answered_at: Option<Instant>,
    /// A leader that is cut off still answers reads and refuses writes for a while, so only a stored write ends this series.
    pub(super) failed_writes: FailureSeries,
    pub(super) failed_reads: FailureSeries,
    work: PressureLevel,
}

impl LeaderPressure {
    pub(super) fn note_reply(&mut self, now: Instant) {
        self.answered_at = Some(now);
        self.failed_reads.end(now);
    }

    pub(super) fn note_reply_to_work(&mut self, took: Duration, now: Instant) {
        self.work.sample(took >= STARVED_AFTER, now);
    }

    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.work.at(now) >= OVERLOADED_LEVEL
    }
}

#[derive(Default)]
pub(super) struct ConnectionPressure {
    /// By the time at the brokers, with or without a reply. The limits follow it. The wait for a permit is left out, because
    /// lower limits would raise it.
    sent: PressureLevel,
    /// By the time until a reply. Brokers without a quorum give none, so they do not count as overloaded.
    answered: PressureLevel,
    /// By `STREAM.INFO` alone. A broker serves it only while no other API request waits, so it starves while most requests are fast.
    info: PressureLevel,
    /// When a leader of any stream last replied.
    pub(super) replied_at: Option<Instant>,
    distance: BrokerDistance,
}

impl ConnectionPressure {
    pub(super) fn new(distance: BrokerDistance) -> ConnectionPressure {
        ConnectionPressure { distance, ..ConnectionPressure::default() }
    }

    fn slow_threshold(&self) -> Duration {
        self.distance.slow_after(SLOW_AFTER, 1)
    }

    pub(super) fn note_reply(&mut self, queued: Duration, took: Duration, now: Instant) {
        self.replied_at = Some(now);
        self.sent.sample(took >= self.slow_threshold(), now);
        self.answered.sample(queued + took >= self.slow_threshold(), now);
    }

    /// Notes how long a live leader has kept a `STREAM.INFO` waiting.
    pub(super) fn note_info(&mut self, took: Duration, now: Instant) {
        self.info.sample(took >= STARVED_AFTER, now);
    }

    pub(super) fn note_timeout(&mut self, took: Duration, now: Instant) {
        // A short deadline says nothing about the brokers.
        if took >= self.slow_threshold() {
            self.sent.sample(true, now);
        }
    }

    /// How many times the limits of work are halved.
    pub(super) fn level(&self, now: Instant) -> u32 {
        self.sent.at(now).max(self.info.at(now))
    }

    /// How many times the wait before a resend is doubled.
    pub(super) fn patience(&self, now: Instant) -> u32 {
        self.sent.at(now).min(self.answered.at(now)).max(self.info.at(now))
    }

    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.answered.at(now).max(self.info.at(now)) >= OVERLOADED_LEVEL
    }
}
