//! What this node saw of each API key. It decides whether a refusal is worth a cooldown, which stops the whole fleet.
//!
//! The caller passes the time. Tests: in this file, and `turn/tests/providers.rs`.

use std::time::Duration;

use coordproto::chat::Failure;
use coordproto::record::cooldown::FLOOR;
use engine::env::Instant;

/// The longest wait that a request sits out on its node.
const SHORT_WAIT_MAX: Duration = Duration::from_secs(10);

/// The wait after a rate limit that states none.
const WAIT_UNSTATED: Duration = Duration::from_millis(500);

/// A larger request may exceed a key's tokens per minute by itself.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// What this node saw of one key.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// When the wait after a rate limit ends. An answer clears it.
    pub(super) rests_until: Option<Instant>,
    /// The provider's words about its last cooldown.
    pub(super) words: Option<String>,
    /// The bytes of the largest request that it served.
    largest: usize,
}

/// What follows from a refusal of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The key is used again after a short wait.
    Rest,
    /// Only this request avoids the key, because its size may be the cause.
    Skip,
    /// No node uses the key for a minute at least.
    Cool,
}

impl Seen {
    pub(super) fn served(&mut self, bytes: usize) {
        *self = Seen { largest: self.largest.max(bytes), ..Seen::default() };
    }

    /// Takes note that a request of `bytes`, sent at `sent_at`, was refused for its key.
    pub(super) fn refused(&mut self, failure: &Failure, bytes: usize, sent_at: Instant, now: Instant) -> Next {
        if !failure.is_rate_limit {
            return Next::Cool;
        }
        // Requests that were under way together count as one refusal.
        let repeats = self.rests_until.is_some_and(|until| until <= sent_at && sent_at < until + FLOOR);
        let wait = failure.wait.unwrap_or(WAIT_UNSTATED);
        if !repeats && wait <= SHORT_WAIT_MAX {
            self.rests_until = self.rests_until.max(Some(now + wait));
            return Next::Rest;
        }
        if bytes > self.largest.max(SMALL_BYTES_MAX) {
            self.rests_until = None;
            return Next::Skip;
        }
        Next::Cool
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;

    fn limit(wait: &str) -> Failure {
        let header = |name: &str| (name == "retry-after").then_some(wait);
        coordproto::chat::read(429, header, b"", 0, jiff::Timestamp::UNIX_EPOCH).unwrap_err()
    }

    #[tokio::test]
    async fn short_limit_cools_only_when_it_repeats_after_its_wait() {
        let start = Env::seeded(1).now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut seen = Seen::default();
        assert_eq!(seen.refused(&limit("2"), 10, at(0), at(1)), Next::Rest);
        assert_eq!(seen.refused(&limit("2"), 10, at(0), at(4)), Next::Rest, "it was under way");
        assert_eq!(seen.refused(&limit("2"), 10, at(6), at(6)), Next::Cool);
        assert_eq!(seen.refused(&limit("2"), 10, at(600), at(600)), Next::Rest, "the last one was long ago");
        seen.served(10);
        assert_eq!(seen.refused(&limit("2"), 10, at(603), at(603)), Next::Rest, "it served in between");
        assert_eq!(Seen::default().refused(&limit("11"), 10, at(0), at(0)), Next::Cool);
    }

    #[tokio::test]
    async fn limit_of_a_large_request_cools_only_a_key_that_has_served_that_size() {
        let (now, mut seen) = (Env::seeded(1).now(), Seen::default());
        assert_eq!(seen.refused(&limit("60"), 130_000, now, now), Next::Skip);
        seen.served(130_000);
        assert_eq!(seen.refused(&limit("60"), 130_000, now, now), Next::Cool);
    }
}
