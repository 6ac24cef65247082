//! The circuit breaker of one API key and model, on one node. `docs/internals/delivery.md` has the reasons.
//!
//! The caller passes the time. Tests: `turn/tests/breaker.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::chat::Owner;
use coordproto::record::cooldown::FLOOR;
use engine::env::Instant;
use jiff::Timestamp;

use super::NoAnswer;

/// After this many failures in a row, an outage opens the breaker.
const FAILURES_MAX: u32 = 3;

/// The longest time between two probes. After one that may be billed, it is a minute.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The shortest and the longest wait after a rate limit that states none. Between them, it is half of the time that the limit
/// has lasted.
const WAIT_UNSTATED_MIN: Duration = Duration::from_millis(500);
const WAIT_UNSTATED_MAX: Duration = Duration::from_secs(8);

/// How long a limited request shows that the key is busy. It outlasts a wait that holds all requests.
const BUSY_FOR: Duration = Duration::from_secs(120);

/// The longest time between two requests that have waited for the same limit.
const GAP_MAX: Duration = Duration::from_secs(1);

/// A larger request may exceed a key's tokens per minute by itself.
const SMALL_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct Breaker {
    /// The failures since the last answer, without rate limits, and the time of the last one.
    failures: Option<(u32, Instant)>,
    open: Option<Open>,
    /// It has a clone while a probe is under way.
    probe: Arc<()>,
    limits: Vec<Limit>,
    /// The first rate limit since the last answer.
    limited_since: Option<Instant>,
    /// The sizes and times of limited requests of messages. A later one replaces those that are not smaller.
    limited: Vec<(usize, Instant)>,
    /// The bytes of the largest request that was served.
    pub(crate) largest: usize,
}

struct Open {
    since: Instant,
    probe_at: Instant,
    failed_probes: u32,
    cause: NoAnswer,
}

/// A stated wait for the requests of at least `bytes`.
///
/// The largest request so far may never fit, so it holds no smaller one. On a busy key it does, or they would take each refill.
struct Limit {
    bytes: usize,
    /// When the next request may leave. They leave one by one until `ends`.
    ready: Instant,
    gap: Duration,
    ends: Instant,
    /// When the oldest held message was sent. It leaves one gap before the others.
    oldest: Option<Timestamp>,
    cause: NoAnswer,
}

/// What a request may do.
pub(crate) enum Gate {
    Closed,
    /// It sends a probe, and keeps the guard until then. The number counts the failed probes.
    Probe(Arc<()>, u32),
    /// The first probe is under way.
    Undecided(NoAnswer),
    Open(NoAnswer),
    Limited(Duration, NoAnswer),
}

impl Breaker {
    pub(crate) fn admit(&mut self, bytes: usize, sent: Timestamp, now: Instant) -> Gate {
        if let Some(Open { probe_at, failed_probes, cause, .. }) = &self.open {
            return match Arc::strong_count(&self.probe) {
                1 if now >= *probe_at => Gate::Probe(self.probe.clone(), *failed_probes),
                2.. if *failed_probes == 0 => Gate::Undecided(NoAnswer { owner: Owner::Outage, ..cause.clone() }),
                _ => Gate::Open(cause.clone()),
            };
        }
        self.limits.retain(|limit| now < limit.ends);
        if let Some(limit) = self.limits.iter_mut().filter(|it| it.bytes <= bytes).max_by_key(|it| it.ready) {
            let oldest = *limit.oldest.insert(limit.oldest.unwrap_or(sent).min(sent));
            let ready = if sent > oldest { limit.ready + limit.gap } else { limit.ready };
            if now < ready {
                return Gate::Limited(ready.since(now), limit.cause.clone());
            }
            (limit.ready, limit.oldest) = (now + limit.gap, None);
        }
        Gate::Closed
    }

    /// Any answer closes it.
    pub(crate) fn served(&mut self, bytes: usize) {
        (self.failures, self.open, self.limited_since, self.largest) = (None, None, None, self.largest.max(bytes));
    }

    /// Notes a failure. Returns whether it doubts the key: only a failed probe may cool that for the whole fleet.
    ///
    /// `sent` is when the request's message was sent, and `None` for a probe.
    pub(crate) fn failed(&mut self, none: &NoAnswer, bytes: usize, sent: Option<Timestamp>, now: Instant) -> bool {
        let failures = self.failures.map_or(1, |(count, _)| count.saturating_add(1));
        let doubts_key = if none.is_rate_limit {
            let lasts = now.since(*self.limited_since.get_or_insert(now)) >= FLOOR;
            (lasts || none.cools() && self.limits.is_empty()) && !self.is_oversized(bytes)
        } else {
            self.failures = Some((failures, now));
            none.cools()
        };
        // A probe may be limited only because the refused request before it has used the tokens.
        if none.is_rate_limit && sent.is_some() {
            self.limited.retain(|(earlier, at)| *earlier < bytes && now.since(*at) < BUSY_FOR);
            self.limited.push((bytes, now));
        }
        if let Some(wait) = none.wait.or_else(|| none.is_rate_limit.then(|| self.unstated_wait(now))) {
            let waits_in_line = none.is_rate_limit && wait <= FLOOR && self.limits_smaller_than(bytes, now);
            self.limits.push(Limit {
                bytes: if bytes > self.largest && !waits_in_line { bytes } else { 0 },
                ready: now + wait,
                gap: GAP_MAX.min(wait / 8),
                ends: now + wait + wait.min(FLOOR),
                oldest: sent.filter(|_| waits_in_line),
                cause: none.clone(),
            });
        }
        if doubts_key || none.owner == Owner::Outage && failures >= FAILURES_MAX {
            self.trip(none, now);
        }
        doubts_key
    }

    fn unstated_wait(&self, now: Instant) -> Duration {
        let lasted = self.limited_since.map_or(Duration::ZERO, |since| now.since(since));
        (lasted / 2).clamp(WAIT_UNSTATED_MIN, WAIT_UNSTATED_MAX)
    }

    /// Whether a smaller request was limited lately. Size then explains no rate limit.
    pub(crate) fn limits_smaller_than(&self, bytes: usize, now: Instant) -> bool {
        self.limited.iter().any(|(smaller, at)| *smaller < bytes && now.since(*at) < BUSY_FOR)
    }

    /// Lets no request pass before a probe has.
    pub(crate) fn trip(&mut self, none: &NoAnswer, now: Instant) {
        let probe_at = now + none.wait.filter(|_| none.owner == Owner::Outage).unwrap_or_default();
        let open =
            self.open.get_or_insert_with(|| Open { since: now, probe_at, failed_probes: 0, cause: none.clone() });
        open.probe_at = open.probe_at.max(probe_at);
    }

    pub(crate) fn probe_failed(&mut self, none: &NoAnswer, now: Instant) {
        self.failures = Some((FAILURES_MAX, now));
        let Some(open) = &mut self.open else { return };
        let pause = (now.since(open.since) / 4).min(if none.tokens > 0 { FLOOR } else { PROBE_INTERVAL_MAX });
        open.probe_at = now + none.wait.unwrap_or_default().max(pause);
        (open.failed_probes, open.cause) = (open.failed_probes.saturating_add(1), none.clone());
    }

    pub(crate) fn cause(&self) -> Option<String> {
        self.open.as_ref().map(|open| open.cause.why.clone())
    }

    /// Whether the size of a request may be the cause of a rate limit.
    pub(crate) fn is_oversized(&self, bytes: usize) -> bool {
        bytes > SMALL_BYTES_MAX.max(self.largest * 2)
    }

    /// A request takes the key with the lowest rank. One that keeps failing comes last for a minute.
    pub(crate) fn rank(&self, bytes: usize, now: Instant) -> (Option<Instant>, Option<Instant>) {
        let failed = self.failures.filter(|(count, at)| *count > 1 && now.since(*at) < FLOOR).map(|(_, at)| at);
        let ready = self.limits.iter().filter(|limit| limit.bytes <= bytes).map(|limit| limit.ready).max();
        (failed, ready.filter(|ready| *ready > now))
    }
}
