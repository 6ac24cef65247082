//! What this node saw of each API key. It spaces the requests after a short rate limit, because a cooldown stops the whole fleet.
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

/// Short limits without any answer for this long are a long limit.
const LIMITED_MAX: Duration = Duration::from_secs(30);

/// The longest time between two spaced requests. Each limit doubles that time, and each run of answers halves it.
const GAP_MAX: Duration = Duration::from_millis(1050);
const RUN: u32 = 8;

/// A larger request may exceed a key's tokens per minute by itself.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// What this node saw of one key.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// The provider's words about its last cooldown.
    pub(super) words: Option<String>,
    /// When it last failed a test. An answer clears it.
    pub(super) failed: Option<Instant>,
    /// The bytes of the largest request that it served.
    largest: usize,
    /// Set for a minute after a short limit.
    limited: Option<Limited>,
}

#[derive(Debug)]
struct Limited {
    /// The only seat that was refused. Its message may be the cause, so the others do not wait.
    only: Option<String>,
    last: Instant,
    /// The first limit after the last answer.
    since: Instant,
    /// When the next request may leave, and the time to the one after it.
    ready: Instant,
    gap: Duration,
    /// The answers since the last limit.
    answers: u32,
}

/// What follows from a refusal, if its key is the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The key is used again after a short wait.
    Rest,
    /// No node uses the key for a minute at least.
    Cool,
}

impl Seen {
    pub(super) fn served(&mut self, bytes: usize) {
        (self.largest, self.words, self.failed) = (self.largest.max(bytes), None, None);
        if let Some(limited) = &mut self.limited {
            limited.answers += 1;
            if limited.answers.is_multiple_of(RUN) {
                limited.gap /= 2;
            }
        }
    }

    /// Whether the size of a request may be the cause of a rate limit.
    pub(super) fn is_oversized(&self, bytes: usize) -> bool {
        bytes > SMALL_BYTES_MAX.max(self.largest * 2)
    }

    /// Takes note of a refusal. Only a short rate limit changes anything.
    pub(super) fn refused(&mut self, seat: &str, failure: &Failure, now: Instant) -> Next {
        let wait = failure.wait.unwrap_or(WAIT_UNSTATED);
        if !failure.is_rate_limit || wait > SHORT_WAIT_MAX {
            return Next::Cool;
        }
        let known = self.limited.as_ref();
        let since = known.filter(|known| known.answers == 0).map_or(now, |known| known.since);
        let gap = known.map_or(Duration::ZERO, |known| known.gap * 2).max(wait / 8).min(GAP_MAX).min(wait + wait / 20);
        let ready = known.map_or(now, |known| known.ready).max(now + wait);
        let only = known.is_none_or(|known| known.only.as_deref() == Some(seat)).then(|| seat.to_owned());
        self.limited = Some(Limited { only, last: now, since, ready, gap, answers: 0 });
        if now.since(since) < LIMITED_MAX { Next::Rest } else { Next::Cool }
    }

    /// Lets a request leave now, or says when to ask again.
    pub(super) fn admit(&mut self, seat: &str, now: Instant) -> Result<(), Instant> {
        self.limited.take_if(|limited| now.since(limited.last) >= FLOOR);
        match self.limited.as_mut().filter(|limited| limited.only.as_ref().is_none_or(|only| only == seat)) {
            Some(limited) if now < limited.ready => return Err(limited.ready),
            Some(limited) => limited.ready = now + limited.gap,
            None => {}
        }
        Ok(())
    }

    /// A request takes the key with the lowest rank.
    pub(super) fn rank(&self, now: Instant) -> (Option<Instant>, Option<Instant>) {
        let ready = self.limited.as_ref().map(|limited| limited.ready);
        (self.failed.filter(|at| now.since(*at) < FLOOR), ready.filter(|ready| *ready > now))
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn limit(wait: &str) -> Failure {
        let header = |name: &str| (name == "retry-after").then_some(wait);
        coordproto::chat::read(429, header, b"", 0, jiff::Timestamp::UNIX_EPOCH).unwrap_err()
    }

    #[tokio::test]
    async fn short_limits_cool_only_after_half_a_minute_without_an_answer() {
        let (start, mut seen) = (Env::seeded(1).now(), Seen::default());
        let refused = |seen: &mut Seen, second: u32| {
            seen.admit("ada", start + SECOND * second).unwrap();
            seen.refused("ada", &limit("2"), start + SECOND * second)
        };
        assert_eq!([0, 28, 30, 600].map(|at| refused(&mut seen, at)), [Next::Rest, Next::Rest, Next::Cool, Next::Rest]);
        seen.served(10);
        assert_eq!(refused(&mut seen, 640), Next::Rest, "it served in between");
        assert_eq!(Seen::default().refused("ada", &limit("11"), start), Next::Cool);
    }

    #[tokio::test]
    async fn requests_after_a_limit_are_spaced_and_speed_up_with_answers() {
        let (mut now, mut seen) = (Env::seeded(1).now(), Seen::default());
        (0..9).for_each(|_| assert_eq!(seen.refused("ada", &limit("1"), now), Next::Rest));
        let waits = [(); 18].map(|()| {
            let before = now;
            now = seen.admit("ada", now).unwrap_err();
            seen.admit("ada", now).unwrap();
            seen.served(10);
            now.since(before)
        });
        assert_eq!([0, 1, 8, 9, 17].map(|nth| waits[nth]), [SECOND, GAP_MAX, GAP_MAX, GAP_MAX / 2, GAP_MAX / 4]);
    }

    #[tokio::test]
    async fn limit_holds_other_seats_only_after_a_second_one_met_it() {
        let (now, mut seen) = (Env::seeded(1).now(), Seen::default());
        let waits = Err(now + SECOND * 10);
        for (seat, of_eve) in [("ada", Ok(())), ("ada", Ok(())), ("bob", waits), ("bob", waits)] {
            seen.refused(seat, &limit("10"), now);
            assert_eq!([seen.admit("ada", now), seen.admit("eve", now)], [waits, of_eve]);
        }
    }
}
