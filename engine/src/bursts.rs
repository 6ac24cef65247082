//! Gathers the requests that no caller waits for into bursts.
//!
//! A broker pays for waking up, so a write in a burst costs a fraction of a lone one. A caller that waits sends at once.
//! Every other caller first awaits [`Bursts::next`]. Uses [`crate::env`]. Tests: in this file.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::env::{Env, Instant};

/// The time between two bursts. A shorter one saves little.
pub const TICK: Duration = Duration::from_millis(100);

/// The time between the writes of a caller that needs several in a row.
const STEP_TICK: Duration = Duration::from_millis(20);

/// After this time without a caller, the next one goes at once. It would be alone in its burst.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The time between two bursts of periodic requests.
const PERIODIC_TICK: Duration = Duration::from_secs(1);

/// A process with this many callers within a second is busy.
const BUSY_CALLERS_MIN: u32 = 8;

/// The bursts of one connection. Clones share them.
#[derive(Clone)]
#[non_exhaustive]
pub struct Bursts(Option<Arc<BurstsInner>>);

struct BurstsInner {
    env: Env,
    /// An instant of a burst. `None` for the wall clock's ticks, which all nodes share.
    origin: Option<Instant>,
    state: Mutex<BurstState>,
}

#[derive(Default)]
struct BurstState {
    /// When a caller last asked for a burst.
    last_asked: Option<Instant>,
    /// The burst that the current callers wait for.
    next_burst: Option<Instant>,
    recent_callers: Option<CallerCount>,
    busy_until: Option<Instant>,
}

/// The callers since an instant. The count begins again after [`QUIET_TIME`].
#[derive(Clone, Copy)]
struct CallerCount {
    since: Instant,
    callers: u32,
}

impl BurstState {
    fn count_caller(&mut self, now: Instant) {
        let mut count = match self.recent_callers {
            Some(count) if now.since(count.since) < QUIET_TIME => count,
            _ => CallerCount { since: now, callers: 0 },
        };
        count.callers += 1;
        self.recent_callers = Some(count);
        if count.callers >= BUSY_CALLERS_MIN {
            self.busy_until = Some(now + QUIET_TIME);
        }
    }
}

impl Bursts {
    /// Bursts at each multiple of [`TICK`] on the wall clock. The nodes of a fleet then wake the brokers together.
    pub fn on_wall_clock(env: Env) -> Bursts {
        Bursts(Some(Arc::new(BurstsInner { env, origin: None, state: Mutex::default() })))
    }

    /// Bursts at each multiple of [`TICK`] from now on, on the monotonic clock.
    pub fn from_now(env: Env) -> Bursts {
        Bursts(Some(Arc::new(BurstsInner { origin: Some(env.now()), env, state: Mutex::default() })))
    }

    /// No caller waits. This fits a store without brokers.
    pub fn none() -> Bursts {
        Bursts(None)
    }

    /// Waits for the next burst, at most one [`TICK`]. The first caller after a quiet second does not wait.
    pub async fn next(&self) {
        let Some(shared) = &self.0 else { return };
        let now = shared.env.now();
        let burst = {
            let mut state = shared.state.lock();
            state.count_caller(now);
            let was_quiet = state.last_asked.is_none_or(|asked| now.since(asked) >= QUIET_TIME);
            state.last_asked = Some(now);
            if was_quiet {
                return;
            }
            // One instant for all callers, so that one turn of the timer wakes them.
            let burst = match state.next_burst {
                Some(burst) if burst > now => burst,
                _ => shared.tick_after(now, TICK),
            };
            state.next_burst = Some(burst);
            burst
        };
        shared.env.sleep_until(burst).await;
    }

    /// As [`Bursts::next`], for a request that may wait longer. In a busy process it waits for the next whole second.
    pub async fn next_second(&self) {
        let shared = match &self.0 {
            Some(shared) if self.is_busy() => shared,
            _ => return self.next().await,
        };
        let now = shared.env.now();
        {
            let mut state = shared.state.lock();
            state.count_caller(now);
            state.last_asked = Some(now);
        }
        shared.env.sleep_until(shared.tick_after(now, PERIODIC_TICK)).await;
    }

    /// Waits at most 20 ms, for a write that follows one of a burst. The replies to that burst have scattered its callers.
    pub async fn next_step(&self) {
        if let Some(shared) = &self.0 {
            shared.env.sleep_until(shared.tick_after(shared.env.now(), STEP_TICK)).await;
        }
    }

    /// Whether many callers have asked for a burst lately.
    pub fn is_busy(&self) -> bool {
        let Some(shared) = &self.0 else { return false };
        shared.state.lock().busy_until.is_some_and(|until| shared.env.now() < until)
    }

    /// Shortens the wait of a periodic request by less than a second, so that it ends at a whole second of the clock.
    ///
    /// The periodic requests of a fleet then wake the brokers once a second. A wait of a second or less stays as it is.
    pub fn align(&self, wait: Duration) -> Duration {
        match &self.0 {
            Some(shared) if wait > PERIODIC_TICK => {
                let ends = shared.clock(shared.env.now()) + wait.as_nanos();
                wait - Duration::from_nanos((ends % PERIODIC_TICK.as_nanos()) as u64)
            }
            Some(_) | None => wait,
        }
    }
}

impl BurstsInner {
    /// The time on the clock of the ticks, in nanoseconds.
    fn clock(&self, now: Instant) -> u128 {
        match self.origin {
            Some(origin) => now.since(origin).as_nanos(),
            None => self.env.wall().as_nanosecond().unsigned_abs(),
        }
    }

    fn tick_after(&self, now: Instant, tick: Duration) -> Instant {
        now + (tick - Duration::from_nanos((self.clock(now) % tick.as_nanos()) as u64))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn callers_within_a_tick_leave_together_and_the_first_after_a_quiet_second_at_once() {
        let env = Env::seeded(1);
        let (bursts, began) = (Bursts::from_now(env.clone()), env.now());
        let left = join_all([5, 10, 60, 99, 100, 130, 1_135, 1_136].map(async |at| {
            env.sleep(MS * at).await;
            bursts.next().await;
            env.now().since(began).as_millis()
        }));
        assert_eq!(left.await, [5, 100, 100, 100, 200, 200, 1_135, 1_200]);
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_replies_have_scattered_leave_together_at_the_next_step() {
        let env = Env::seeded(1);
        let (bursts, began) = (Bursts::from_now(env.clone()), env.now());
        let left = join_all([3, 19, 21].map(async |at| {
            env.sleep(MS * at).await;
            bursts.next_step().await;
            env.now().since(began).as_millis()
        }));
        assert_eq!(left.await, [20, 20, 40]);
    }

    #[tokio::test(start_paused = true)]
    async fn aligned_wait_ends_at_a_whole_second_and_is_never_longer() {
        let env = Env::seeded(1);
        let bursts = Bursts::from_now(env.clone());
        env.sleep(MS * 300).await;
        let aligned = [800, 1_000, 1_001, 4_699, 4_700, 5_000].map(|wait| bursts.align(MS * wait).as_millis());
        assert_eq!(aligned, [800, 1_000, 700, 3_700, 4_700, 4_700]);
        assert_eq!(Bursts::none().align(MS * 5_300), MS * 5_300);
    }

    #[tokio::test(start_paused = true)]
    async fn next_second_waits_for_a_whole_second_only_in_a_busy_process() {
        let env = Env::seeded(1);
        let (bursts, began) = (Bursts::from_now(env.clone()), env.now());
        join_all((1..BUSY_CALLERS_MIN).map(|_| bursts.next_second())).await;
        assert_eq!((env.now().since(began), bursts.is_busy()), (TICK, false));
        bursts.next().await;
        bursts.next_second().await;
        assert_eq!((env.now().since(began), bursts.is_busy()), (PERIODIC_TICK, true));
        env.sleep(QUIET_TIME).await;
        assert!(!bursts.is_busy());
    }

    #[tokio::test(start_paused = true)]
    async fn without_bursts_no_caller_waits() {
        let (env, bursts) = (Env::seeded(1), Bursts::none());
        let began = env.now();
        join_all([(); 3].map(|()| bursts.next())).await;
        assert_eq!(env.now(), began);
    }

    #[tokio::test]
    async fn burst_on_the_wall_clock_leaves_at_a_multiple_of_the_tick() {
        let env = Env::seeded(1);
        let (bursts, tick) = (Bursts::on_wall_clock(env.clone()), TICK.as_nanos().cast_signed());
        let shared = bursts.0.as_ref().unwrap();
        let (before, now) = (env.wall().as_nanosecond(), env.now());
        let wait = shared.tick_after(now, TICK).since(now).as_nanos().cast_signed();
        let after = env.wall().as_nanosecond();
        assert!((1..=tick).contains(&wait) && (after + wait) / tick > (before + wait - 1) / tick);
    }
}
