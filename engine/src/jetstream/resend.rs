//! Limits how many requests a connection sends again.
//!
//! A dead leader and an overloaded one are both silent. Resends find the new leader, but they prolong an overload. So a stream
//! earns resends with fast replies, and all silent streams share a fixed rate. See `docs/internals/architecture.md`.
//!
//! Tests: in this file, and `engine/tests/engine/jetstream.rs`.

use std::collections::HashMap;
use std::time::Duration;

use crate::env::Instant;

/// The shortest silence before a resend. A reply within this time is fast.
pub(super) const RESEND_AFTER: Duration = Duration::from_millis(100);

/// How many resends a fast reply earns. With more than one, the pending requests follow quickly after an election.
const EARNED_PER_REPLY: u32 = 2;

/// The most resends that a stream saves. Each stream starts with this number.
const STREAM_BURST: u32 = 8;

/// The mean time between shared resends. It matches the mean interval of one pending request.
const SHARED_INTERVAL: Duration = Duration::from_millis(200);

/// The most shared resends at once.
const SHARED_BURST: u32 = 16;

/// A stream without a resend for this long may borrow one. Otherwise a stream with many pending requests would take all.
const STARVED_AFTER: Duration = Duration::from_secs(1);

/// The resends that one connection has left.
#[derive(Default)]
pub(super) struct ResendLimit {
    streams: HashMap<Box<str>, StreamResends>,
    /// When all shared resends are available again.
    restored_at: Option<Instant>,
}

struct StreamResends {
    /// How many of its own resends the stream has spent.
    spent: u32,
    /// The time of its last resend.
    last: Instant,
}

impl ResendLimit {
    /// Takes a resend for a request about `stream`. Returns whether there was one.
    pub(super) fn take(&mut self, stream: &str, now: Instant) -> bool {
        let own = match self.streams.get_mut(stream) {
            Some(own) => own,
            None => self.streams.entry(stream.into()).or_insert(StreamResends { spent: 0, last: now }),
        };
        if own.spent < STREAM_BURST {
            *own = StreamResends { spent: own.spent + 1, last: now };
            return true;
        }
        // The shared resends are a token bucket, stored as the time at which it is full again.
        let burst = if now.since(own.last) >= STARVED_AFTER { SHARED_BURST * 2 } else { SHARED_BURST };
        let restored_at = self.restored_at.map_or(now, |at| at.max(now)) + SHARED_INTERVAL;
        let is_available = restored_at <= now + SHARED_INTERVAL * burst;
        if is_available {
            self.restored_at = Some(restored_at);
            own.last = now;
        }
        is_available
    }

    /// Records a usable reply, which arrived `took` after the last send of its request.
    pub(super) fn record_reply(&mut self, stream: &str, took: Duration) {
        if took < RESEND_AFTER
            && let Some(own) = self.streams.get_mut(stream)
        {
            own.spent = own.spent.saturating_sub(EARNED_PER_REPLY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Env;

    fn take_all(limit: &mut ResendLimit, stream: &str, now: Instant) -> usize {
        (0..1_000).filter(|_| limit.take(stream, now)).count()
    }

    #[tokio::test]
    async fn resends_of_silent_streams_share_five_a_second() {
        let mut limit = ResendLimit::default();
        let now = Env::seeded(1).now();
        let mut after = |seconds| ["a", "b"].map(|name| take_all(&mut limit, name, now + Duration::from_secs(seconds)));
        assert_eq!(after(0), [8 + 16, 8], "one stream cannot spend the resends of another");
        assert_eq!(after(1), [5, 1], "the starved stream borrows one");
        assert_eq!(after(2), [4, 1], "the busy stream repays it");
        assert_eq!(after(3_600), [16, 1]);
    }

    #[tokio::test]
    async fn resends_are_earned_only_by_fast_replies_of_the_same_stream() {
        let mut limit = ResendLimit::default();
        let now = Env::seeded(1).now();
        take_all(&mut limit, "a", now);
        for (stream, took_ms, replies, earned) in [("a", 100, 9, 0), ("b", 1, 9, 0), ("a", 99, 1, 2), ("a", 1, 9, 8)] {
            (0..replies).for_each(|_| limit.record_reply(stream, Duration::from_millis(took_ms)));
            assert_eq!(take_all(&mut limit, "a", now), earned, "{replies} of {stream} after {took_ms} ms");
        }
    }
}
