//! Detects times in which the generator itself did not run.
//!
//! A stopped process, a paused virtual machine or a starved runtime reads replies late. Without a correction, that pause would
//! count as the server's latency. A watch task beats every 20 ms. A gap of 250 ms or more is a stall. The service latency of
//! operations in flight excludes the stall. The corrected latency and the generator's lateness include it, because the client did
//! wait.
//!
//! The cause of a stall is not determined.

use std::collections::VecDeque;
use std::time::Duration;

use engine::env::{Env, Instant};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::measure::histogram::nanos;

const BEAT: Duration = Duration::from_millis(20);
/// Far above the normal lateness of a busy runtime, and below any pause that matters in a report.
const STALL: Duration = Duration::from_millis(250);
/// The stalls kept for operations in flight. An operation with more stalls is corrected for the last ones only.
const REMEMBERED: usize = 64;

/// The generator's stalls. Corrected latencies and lateness include their time; service latencies do not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the names are the documentation")]
pub struct Stalls {
    pub count: u64,
    pub total_ns: u64,
    pub longest_ns: u64,
}

/// Instants are nanoseconds since the run's origin.
pub(crate) struct StallWatch {
    origin: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last beat; `None` while nobody watches.
    beat: Option<u64>,
    recent: VecDeque<(u64, u64)>,
    totals: Stalls,
}

impl StallWatch {
    pub(crate) fn new(origin: Instant) -> StallWatch {
        StallWatch { origin, state: Mutex::default() }
    }

    /// Beats until dropped.
    pub(crate) async fn watch(&self, env: &Env) {
        // After the last beat, every later operation would seem stalled.
        struct Unwatched<'a>(&'a Mutex<State>);
        impl Drop for Unwatched<'_> {
            fn drop(&mut self) {
                self.0.lock().beat = None;
            }
        }
        let _unwatched = Unwatched(&self.state);
        loop {
            self.beat(env.now());
            env.sleep(BEAT).await;
        }
    }

    fn beat(&self, now: Instant) {
        let now = nanos(now.since(self.origin));
        let mut state = self.state.lock();
        let last = state.beat.replace(now).unwrap_or(now);
        let stalled = now.saturating_sub(last);
        if stalled >= nanos(STALL) {
            state.totals.count += 1;
            state.totals.total_ns += stalled;
            state.totals.longest_ns = state.totals.longest_ns.max(stalled);
            if state.recent.len() == REMEMBERED {
                state.recent.pop_front();
            }
            state.recent.push_back((last, now));
        }
    }

    /// How long the generator was stalled between `from` and `to`.
    pub(crate) fn within(&self, from: Instant, to: Instant) -> Duration {
        let from = nanos(from.since(self.origin));
        let to = nanos(to.since(self.origin));
        let state = self.state.lock();
        let Some(beat) = state.beat else { return Duration::ZERO };
        // The latest stall may be undetected so far: after a pause, this task may run before the watch.
        let unnoticed = if to.saturating_sub(beat) >= nanos(STALL) { to - beat.max(from) } else { 0 };
        let known = state.recent.iter().map(|(start, end)| (*end).min(to).saturating_sub((*start).max(from)));
        Duration::from_nanos(unnoticed + known.sum::<u64>())
    }

    pub(crate) fn totals(&self) -> Stalls {
        self.state.lock().totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_known_before_and_after_it_was_noticed() {
        let origin = Env::seeded(1).now();
        let at = |ms: u64| origin + Duration::from_millis(ms);
        let ms = Duration::from_millis;
        let stalls = StallWatch::new(origin);
        assert_eq!(stalls.within(at(0), at(9000)), ms(0), "nobody watches");
        for beat in [0, 20, 40, 60] {
            stalls.beat(at(beat));
        }
        // Stopped from 60 to 2,060 ms. An operation sent at 50 is read before the next beat.
        assert_eq!(stalls.within(at(50), at(2061)), ms(2001));
        assert_eq!(stalls.within(at(70), at(2061)), ms(1991));
        stalls.beat(at(2062));
        assert_eq!(stalls.within(at(50), at(2063)), ms(2002));
        assert_eq!(stalls.within(at(2062), at(2070)), ms(0));
        assert_eq!(stalls.totals(), Stalls { count: 1, total_ns: 2_002_000_000, longest_ns: 2_002_000_000 });
        // A second stall, exactly as long as the threshold, and an operation across both.
        stalls.beat(at(2312));
        assert_eq!(stalls.within(at(50), at(2320)), ms(2252));
        // A late beat below the threshold is not a stall.
        stalls.beat(at(2561));
        assert_eq!(stalls.within(at(2312), at(2561)), ms(0));
        assert_eq!(stalls.totals(), Stalls { count: 2, total_ns: 2_252_000_000, longest_ns: 2_002_000_000 });
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_that_ends_leaves_no_endless_stall() {
        let env = Env::seeded(1);
        let stalls = StallWatch::new(env.now());
        let start = env.now();
        env.within(start + Duration::from_secs(1), stalls.watch(&env)).await.unwrap_err();
        env.sleep(Duration::from_secs(100)).await;
        assert_eq!(stalls.within(start, env.now()), Duration::ZERO);
        assert_eq!(stalls.totals(), Stalls::default());
    }
}
