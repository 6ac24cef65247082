//! Limits how many requests a connection sends again.
//!
//! A dead leader and an overloaded one are both silent. Resends find the new leader, but they prolong an overload. So a stream
//! earns resends with fast replies, and all silent streams share a fixed rate. See decision 29 in `docs/decisions`.
//!
//! Tests: in this file, and `engine/tests/jetstream.rs`.

use std::collections::HashMap;
use std::time::Duration;

use crate::env::Instant;

/// The shortest silence before a resend. A reply within this time is fast.
pub(super) const RESEND: Duration = Duration::from_millis(100);

/// How many resends a fast reply earns. With more than one, the pending requests follow quickly after an election.
const EARNED: u32 = 2;

/// The most resends that a stream saves. It starts with as many.
const SAVED_MOST: u32 = 8;

/// The mean time between shared resends. It is enough for one pending request.
const SHARED_EVERY: Duration = Duration::from_millis(200);

/// The most shared resends at once.
const SHARED_MOST: u32 = 16;

/// The resends that one connection has left.
#[derive(Default)]
pub(super) struct ResendLimit {
    /// How many of its own resends each stream has spent.
    spent: HashMap<Box<str>, u32>,
    /// When all shared resends are available again.
    restored_at: Option<Instant>,
}

impl ResendLimit {
    /// Takes a resend for a request about `stream`. Returns whether there was one.
    pub(super) fn take(&mut self, stream: &str, now: Instant) -> bool {
        let spent = match self.spent.get_mut(stream) {
            Some(spent) => spent,
            None => self.spent.entry(stream.into()).or_default(),
        };
        if *spent < SAVED_MOST {
            *spent += 1;
            return true;
        }
        let restored_at = self.restored_at.map_or(now, |at| at.max(now)) + SHARED_EVERY;
        let is_available = restored_at <= now + SHARED_EVERY * SHARED_MOST;
        if is_available {
            self.restored_at = Some(restored_at);
        }
        is_available
    }

    /// Records a usable reply, which arrived `took` after the last send of its request.
    pub(super) fn replied(&mut self, stream: &str, took: Duration) {
        if took < RESEND
            && let Some(spent) = self.spent.get_mut(stream)
        {
            *spent = spent.saturating_sub(EARNED);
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
        let (mut limit, now) = (ResendLimit::default(), Env::seeded(1).now());
        let mut after = |seconds| ["a", "b"].map(|name| take_all(&mut limit, name, now + Duration::from_secs(seconds)));
        assert_eq!(after(0), [8 + 16, 8], "one stream cannot spend the resends of another");
        assert_eq!(after(1), [5, 0]);
        assert_eq!(after(3_600), [16, 0]);
    }

    #[tokio::test]
    async fn resends_are_earned_only_by_fast_replies_of_the_same_stream() {
        let (mut limit, now) = (ResendLimit::default(), Env::seeded(1).now());
        take_all(&mut limit, "a", now);
        for (stream, took_ms, replies, earned) in [("a", 100, 9, 0), ("b", 1, 9, 0), ("a", 99, 1, 2), ("a", 1, 9, 8)] {
            (0..replies).for_each(|_| limit.replied(stream, Duration::from_millis(took_ms)));
            assert_eq!(take_all(&mut limit, "a", now), earned, "{replies} of {stream} after {took_ms} ms");
        }
    }
}
