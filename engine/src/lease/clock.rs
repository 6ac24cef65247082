//! The latest time that the broker's clock can show, from its last reading. It saves a request.
//!
//! Uses [`crate::env`]. Tests: in this file.

use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;

use super::held::Sent;
use crate::env::Env;

/// The broker's clock may gain one second on this machine's in this number of seconds. NTP slews half as fast.
const DRIFT: u32 = 1000;

/// How far the clocks of two members may differ. The reading may come from another member than a record's time.
const SKEW: Duration = Duration::from_millis(250);

/// The last reading of the broker's clock, and when its request was sent.
#[derive(Default)]
pub(super) struct BrokerClock(Mutex<Option<(Timestamp, Sent)>>);

impl BrokerClock {
    pub(super) fn read(&self, clock: Timestamp, asked: Sent) {
        *self.0.lock() = Some((clock, asked));
    }

    /// Whether the broker's clock is certainly before `deadline`.
    pub(super) fn is_before(&self, deadline: Timestamp, env: &Env) -> bool {
        let Some((clock, asked)) = *self.0.lock() else { return false };
        // The monotonic clock stops while the machine sleeps.
        let by_wall = Duration::try_from(asked.wall.duration_until(env.wall())).unwrap_or_default();
        let passed = env.now().since(asked.at).max(by_wall);
        clock.checked_add(passed + passed / DRIFT + SKEW).is_ok_and(|latest| latest < deadline)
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
        clock.read(at(0), Sent::now(&env));
        env.sleep(Duration::from_secs(10)).await;
        assert_eq!([10_260, 10_265].map(|ms| clock.is_before(at(ms), &env)), [false, true]);
        env.set_forward(Duration::from_secs(100));
        assert_eq!([100_340, 200_000].map(|ms| clock.is_before(at(ms), &env)), [false, true]);
    }
}
