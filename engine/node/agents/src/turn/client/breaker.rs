//! The circuit breaker of one API key and model, on one node. `docs/internals/delivery.md` has the reasons.
//!
//! The caller passes the time. Tests: `turn/tests/breaker.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::record::cooldown::FLOOR;
use engine::env::Instant;
use jiff::Timestamp;
use nodeproto::chat::{LimitNotice, Owner};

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
const BUSY_DURATION: Duration = Duration::from_secs(120);

/// A node tells the others this often that its requests are limited.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

/// A request that never fits would hold all others again and again. So such holds get one part in this many of the time.
const HOLD_PARTS: u32 = 5;

/// The longest time between two requests that have waited for the same limit.
const GAP_MAX: Duration = Duration::from_secs(1);

/// A larger request may exceed a key's tokens per minute by itself.
const SMALL_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct CircuitBreaker {
    failures: Option<FailureStreak>,
    open: Option<OpenCircuit>,
    /// It has a clone while a probe is under way.
    probe: Arc<()>,
    limits: Vec<StatedLimit>,
    /// The first rate limit since the last answer.
    limited_since: Option<Instant>,
    /// The limited requests of messages. A later one replaces those that are not smaller.
    limited: Vec<LimitedRequest>,
    /// Until when the earlier holds for large requests have used up their part of the time.
    holds_paid_at: Option<Instant>,
    /// What the other nodes have yet to hear, and when they last heard of a limit.
    notice: Option<LimitNotice>,
    noticed_at: Option<Instant>,
    /// The bytes of the largest request that was served.
    pub largest: usize,
}

/// The failures since the last answer, without rate limits.
#[derive(Clone, Copy)]
struct FailureStreak {
    count: u32,
    last_at: Instant,
}

/// A request that met a rate limit.
struct LimitedRequest {
    bytes: usize,
    at: Instant,
}

impl LimitedRequest {
    fn is_recent_and_below(&self, bytes: usize, now: Instant) -> bool {
        self.bytes < bytes && now.since(self.at) < BUSY_DURATION
    }
}

struct OpenCircuit {
    since: Instant,
    probe_at: Instant,
    failed_probes: u32,
    cause: NoAnswer,
}

/// A stated wait for the requests of at least `bytes`.
///
/// The largest request so far may never fit, so it holds no smaller one. On a busy key it does, on all nodes. Otherwise they
/// would take each refill.
struct StatedLimit {
    bytes: usize,
    /// When the next request may leave. They leave one by one until `ends`.
    ready: Instant,
    gap: Duration,
    ends: Instant,
    /// When the oldest held message was sent. It leaves one gap before the others.
    oldest: Option<Timestamp>,
    cause: NoAnswer,
}

impl StatedLimit {
    fn new(bytes: usize, wait: Duration, cause: &NoAnswer, now: Instant) -> StatedLimit {
        let ready = now + wait;
        let ends = ready + wait.min(FLOOR);
        StatedLimit { bytes, ready, gap: GAP_MAX.min(wait / 8), ends, oldest: None, cause: cause.clone() }
    }
}

/// Orders the keys for a request, by its fields in their order. `None` is best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyRank {
    failed_at: Option<Instant>,
    ready_at: Option<Instant>,
}

/// What a request may do.
pub(crate) enum BreakerDecision {
    /// It may leave.
    Closed,
    /// It must send a probe. No other request does while it keeps the guard.
    Probe {
        guard: Arc<()>,
        failed_probes: u32,
    },
    /// The first probe is under way.
    Undecided(NoAnswer),
    Open(NoAnswer),
    /// It must wait this long for a rate limit.
    Limited(Duration, NoAnswer),
}

impl CircuitBreaker {
    pub(crate) fn admit(&mut self, bytes: usize, sent: Timestamp, now: Instant) -> BreakerDecision {
        if let Some(OpenCircuit { probe_at, failed_probes, cause, .. }) = &self.open {
            let is_probing = Arc::strong_count(&self.probe) > 1;
            return if !is_probing && now >= *probe_at {
                BreakerDecision::Probe { guard: self.probe.clone(), failed_probes: *failed_probes }
            } else if is_probing && *failed_probes == 0 {
                BreakerDecision::Undecided(NoAnswer { owner: Owner::Outage, ..cause.clone() })
            } else {
                BreakerDecision::Open(cause.clone())
            };
        }
        self.limits.retain(|limit| now < limit.ends);
        if let Some(limit) = self.limits.iter_mut().filter(|limit| limit.bytes <= bytes).max_by_key(|limit| limit.ready)
        {
            let oldest = limit.oldest.map_or(sent, |oldest| oldest.min(sent));
            limit.oldest = Some(oldest);
            let ready = if sent > oldest { limit.ready + limit.gap } else { limit.ready };
            if now < ready {
                return BreakerDecision::Limited(ready.since(now), limit.cause.clone());
            }
            limit.ready = now + limit.gap;
            limit.oldest = None;
        }
        BreakerDecision::Closed
    }

    /// Any answer closes it.
    pub(crate) fn served(&mut self, bytes: usize) {
        self.failures = None;
        self.open = None;
        self.limited_since = None;
        self.largest = self.largest.max(bytes);
    }

    /// Notes a failure. Returns whether it doubts the key: only a failed probe may cool that for the whole fleet.
    ///
    /// `sent` is when the request's message was sent, and `None` for a probe.
    pub(crate) fn failed(&mut self, failure: &NoAnswer, bytes: usize, sent: Option<Timestamp>, now: Instant) -> bool {
        let failures = self.failures.map_or(1, |streak| streak.count.saturating_add(1));
        let doubts_key = if failure.is_rate_limit {
            let lasts = now.since(*self.limited_since.get_or_insert(now)) >= FLOOR;
            (lasts || (failure.cools() && self.limits.is_empty())) && !self.is_oversized(bytes)
        } else {
            self.failures = Some(FailureStreak { count: failures, last_at: now });
            failure.cools()
        };
        if let Some(wait) = failure.wait.or_else(|| failure.is_rate_limit.then(|| self.unstated_wait(now))) {
            // A probe may be limited only because the refused request before it has used the tokens.
            let holds_all = failure.is_rate_limit && sent.is_some() && self.message_limited(bytes, wait, now);
            let held_from = if bytes > self.largest && !holds_all { bytes } else { 0 };
            self.limits.push(StatedLimit {
                oldest: sent.filter(|_| holds_all),
                ..StatedLimit::new(held_from, wait, failure, now)
            });
        }
        if doubts_key || (failure.owner == Owner::Outage && failures >= FAILURES_MAX) {
            self.trip(failure, now);
        }
        doubts_key
    }

    /// Notes that the request of a message was limited. Returns whether all requests of the fleet should wait for it.
    fn message_limited(&mut self, bytes: usize, wait: Duration, now: Instant) -> bool {
        self.note_limited(bytes, now);
        let holds_all = self.is_crowded(bytes, now) && self.allows_hold(wait, now);
        if holds_all || self.noticed_at.is_none_or(|at| now.since(at) >= NOTICE_INTERVAL) {
            let notice = self.notice.insert(LimitNotice::default());
            notice.bytes = bytes;
            notice.hold_ms = holds_all.then_some(wait.as_millis() as u64);
            if !holds_all {
                self.noticed_at = Some(now);
            }
        }
        holds_all
    }

    fn note_limited(&mut self, bytes: usize, now: Instant) {
        self.limited.retain(|earlier| earlier.is_recent_and_below(bytes, now));
        self.limited.push(LimitedRequest { bytes, at: now });
    }

    /// Takes this wait from the time that holds may have, unless that is used up. A minute's limit never needs a longer one.
    fn allows_hold(&mut self, wait: Duration, now: Instant) -> bool {
        let paid_at = self.holds_paid_at.map_or(now, |at| at.max(now));
        let is_allowed = wait <= FLOOR && paid_at.since(now) <= FLOOR * 2;
        if is_allowed {
            self.holds_paid_at = Some(paid_at + wait * HOLD_PARTS);
        }
        is_allowed
    }

    /// The size and the hold of a limit that the other nodes should hear of.
    pub(crate) fn take_notice(&mut self) -> Option<LimitNotice> {
        self.notice.take()
    }

    /// Notes a limit that another node has met.
    pub(crate) fn hear(&mut self, notice: &LimitNotice, now: Instant) {
        self.note_limited(notice.bytes, now);
        if let Some(wait) = notice.hold_ms.map(Duration::from_millis)
            && self.allows_hold(wait, now)
        {
            let why = "a large request on another node waits for the rate limit".to_owned();
            let cause = NoAnswer { status: 429, is_rate_limit: true, ..NoAnswer::new(Owner::Key, why, 0) };
            // That request goes first.
            self.limits.push(StatedLimit::new(0, wait + GAP_MAX, &cause, now));
        }
    }

    fn unstated_wait(&self, now: Instant) -> Duration {
        let lasted = self.limited_since.map_or(Duration::ZERO, |since| now.since(since));
        (lasted / 2).clamp(WAIT_UNSTATED_MIN, WAIT_UNSTATED_MAX)
    }

    /// Whether much smaller requests compete with one of this size for the key's tokens.
    pub(crate) fn is_crowded(&self, bytes: usize, now: Instant) -> bool {
        self.limits_smaller_than(bytes / 2, now)
    }

    /// Whether a smaller request was limited lately. Size then explains no rate limit.
    pub(crate) fn limits_smaller_than(&self, bytes: usize, now: Instant) -> bool {
        self.limited.iter().any(|limited| limited.is_recent_and_below(bytes, now))
    }

    /// Lets no request pass before a probe has.
    pub(crate) fn trip(&mut self, failure: &NoAnswer, now: Instant) {
        let probe_at = now + failure.wait.filter(|_| failure.owner == Owner::Outage).unwrap_or_default();
        let open = self.open.get_or_insert_with(|| OpenCircuit {
            since: now,
            probe_at,
            failed_probes: 0,
            cause: failure.clone(),
        });
        open.probe_at = open.probe_at.max(probe_at);
    }

    pub(crate) fn probe_failed(&mut self, failure: &NoAnswer, now: Instant) {
        self.failures = Some(FailureStreak { count: FAILURES_MAX, last_at: now });
        let Some(open) = &mut self.open else { return };
        let pause = (now.since(open.since) / 4).min(if failure.tokens > 0 { FLOOR } else { PROBE_INTERVAL_MAX });
        open.probe_at = now + failure.wait.unwrap_or_default().max(pause);
        open.failed_probes = open.failed_probes.saturating_add(1);
        open.cause = failure.clone();
    }

    pub(crate) fn cause(&self) -> Option<String> {
        self.open.as_ref().map(|open| open.cause.why.clone())
    }

    /// Whether the size of a request may be the cause of a rate limit.
    pub(crate) fn is_oversized(&self, bytes: usize) -> bool {
        bytes > SMALL_BYTES_MAX.max(self.largest * 2)
    }

    /// A request takes the key with the lowest rank. One that keeps failing comes last for a minute.
    pub(crate) fn rank(&self, bytes: usize, now: Instant) -> KeyRank {
        let recent_streak = self.failures.filter(|streak| streak.count > 1 && now.since(streak.last_at) < FLOOR);
        let ready = self.limits.iter().filter(|limit| limit.bytes <= bytes).map(|limit| limit.ready).max();
        KeyRank { failed_at: recent_streak.map(|streak| streak.last_at), ready_at: ready.filter(|ready| *ready > now) }
    }
}
