//! The latest time that the broker's clock can show, from its last reading, and the steps of that clock.
//!
//! Uses [`crate::env`]. Tests: in this file.

use std::time::Duration;

use coordproto::clock::MARGIN;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use super::held::SendTime;
use crate::clocks::{ClockReading, DRIFT};
use crate::env::Env;

/// How far the clocks of two members may differ. The reading may come from another member than a record's time.
const SKEW: Duration = Duration::from_millis(250);

/// The last reading of the broker's clock, and when its request was sent.
#[derive(Default)]
pub(super) struct BrokerClock(Mutex<Option<(Timestamp, SendTime)>>);

impl BrokerClock {
    pub(super) fn read(&self, clock: Timestamp, asked: SendTime) {
        *self.0.lock() = Some((clock, asked));
    }

    /// Whether the broker's clock is certainly before `deadline`.
    pub(super) fn is_before(&self, deadline: Timestamp, env: &Env) -> bool {
        let Some((clock, asked)) = *self.0.lock() else { return false };
        let passed = asked.elapsed(env);
        clock.checked_add(passed + passed / DRIFT + SKEW).is_ok_and(|latest| latest < deadline)
    }
}

/// Finds the steps of a leader's clock against the monotonic one. It keeps the most precise reading since the last step.
#[derive(Clone, Copy, Default)]
pub(super) struct ClockSteps(Option<ClockReading>);

impl ClockSteps {
    /// Returns how far the clock has jumped ahead before this reading. Zero within the margin.
    pub(super) fn see(&mut self, reading: ClockReading) -> SignedDuration {
        let known = self.0.get_or_insert(reading);
        let now = reading.received.max(known.received);
        let seen = reading.at(now);
        let expected = known.at(now);
        let has_stepped = !seen.is_within(MARGIN, expected);
        if has_stepped || seen.width() <= expected.width() {
            *known = reading;
        }
        if has_stepped { seen.ahead_of(expected) } else { SignedDuration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bound_follows_the_reading_and_the_faster_of_the_own_clocks() {
        let (env, clock) = (Env::seeded(1), BrokerClock::default());
        let at = |ms: i64| Timestamp::from_millisecond(ms).unwrap();
        assert!(!clock.is_before(Timestamp::MAX, &env), "there is no reading");
        clock.read(at(0), SendTime::now(&env));
        env.sleep(Duration::from_secs(10)).await;
        assert_eq!([10_260, 10_265].map(|ms| clock.is_before(at(ms), &env)), [false, true]);
        env.set_forward(Duration::from_secs(100));
        assert_eq!([100_340, 200_000].map(|ms| clock.is_before(at(ms), &env)), [false, true]);
    }
}
