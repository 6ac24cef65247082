//! The process's only clock and only source of randomness, and the runtime of a component's tasks and timers.
//!
//! [`Instant`] never steps; it measures waits and deadlines. Wall time ([`Env::wall`]) is for people and records, and decides
//! nothing about another node's lease.
//!
//! Every wait goes through this module, so a test with a paused tokio clock does not wait. All random numbers come from one
//! seed. Tests: in this file.

use std::future::Future;
use std::ops::Add;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::EngineRuntime;
use crate::tasks::{self, Task};

/// An instant of the process's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(tokio::time::Instant);

impl Instant {
    /// The time from `earlier` to `self`; zero if `earlier` is not before `self`.
    pub fn since(self, earlier: Instant) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }

    /// The instant that lies this long before `self`. It is `self` where the clock does not reach back so far.
    pub(crate) fn earlier_by(self, time: Duration) -> Instant {
        Instant(self.0.checked_sub(time).unwrap_or(self.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, wait: Duration) -> Instant {
        Instant(self.0 + wait)
    }
}

/// The work did not finish before its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not done in the time given")]
pub struct Elapsed;

/// The clock and the randomness of a component. Cheap to clone.
#[derive(Clone)]
pub struct Env {
    rng: Arc<Mutex<fastrand::Rng>>,
    wall: Arc<WallClock>,
    /// `None`: tasks and timers belong to the caller's runtime, whose clock a test can pause.
    runtime: Option<Arc<EngineRuntime>>,
}

#[derive(Default)]
struct WallClock {
    /// How far the wall clock is ahead of the machine's clock, in milliseconds.
    ahead_ms: AtomicI64,
    /// Replaces the machine's clock: an instant, and the time then.
    #[cfg(feature = "simulation")]
    origin: Option<(Instant, jiff::Timestamp)>,
}

impl Env {
    /// The system's clock, and randomness that repeats for the same `seed`.
    pub fn seeded(seed: u64) -> Env {
        Env { rng: Arc::new(Mutex::new(fastrand::Rng::with_seed(seed))), wall: Arc::default(), runtime: None }
    }

    /// A wall clock that shows `time` now, and runs with the clock of the current runtime.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn simulated(seed: u64, time: jiff::Timestamp) -> Env {
        let env = Env::seeded(seed);
        Env { wall: Arc::new(WallClock { origin: Some((env.now(), time)), ..WallClock::default() }), ..env }
    }

    /// The system's clock, and a new seed.
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    pub fn system() -> Env {
        Env::seeded(fastrand::Rng::new().u64(..))
    }

    /// The same clock and randomness, with tasks and timers on the engine's own runtime.
    pub(crate) fn on_engine_runtime(self) -> std::io::Result<Env> {
        Ok(Env { runtime: Some(Arc::new(EngineRuntime::shared()?)), ..self })
    }

    /// Creates a task or a timer that belongs to this component's runtime.
    fn on_runtime<T>(&self, create: impl FnOnce() -> T) -> T {
        let _entered = self.runtime.as_deref().map(EngineRuntime::enter);
        create()
    }

    /// As [`tasks::spawn`], on this component's runtime.
    pub(crate) fn spawn<F>(&self, work: F) -> Task<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.on_runtime(|| tasks::spawn(work))
    }

    /// As [`tasks::detach`], on this component's runtime. On the engine's own, the end of the process waits some seconds for
    /// the work, so it must not sleep while the store answers.
    pub(crate) fn detach(&self, work: impl Future<Output = ()> + Send + 'static) {
        match &self.runtime {
            Some(runtime) => runtime.detach(work),
            None => tasks::detach(work),
        }
    }

    /// The monotonic instant.
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    pub fn now(&self) -> Instant {
        Instant(tokio::time::Instant::now())
    }

    /// The wall clock of this machine.
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    pub fn wall(&self) -> jiff::Timestamp {
        let ahead = jiff::SignedDuration::from_millis(self.wall.ahead_ms.load(Ordering::Relaxed));
        #[cfg(feature = "simulation")]
        if let Some((began, time)) = self.wall.origin {
            return time + self.now().since(began) + ahead;
        }
        jiff::Timestamp::now().saturating_add(ahead).unwrap_or(jiff::Timestamp::MAX)
    }

    /// Sets the wall clock forward. It simulates an operator, or a machine that was suspended while the monotonic clock
    /// stopped.
    pub fn set_forward(&self, by: Duration) {
        self.wall.ahead_ms.fetch_add(i64::try_from(by.as_millis()).unwrap_or(i64::MAX), Ordering::Relaxed);
    }

    /// Sets how far the wall clock is ahead of the machine's clock, or behind it. It simulates a wrong clock.
    pub fn set_offset(&self, offset: jiff::SignedDuration) {
        self.wall.ahead_ms.store(offset.as_millis().clamp(i64::MIN.into(), i64::MAX.into()) as i64, Ordering::Relaxed);
    }

    /// Waits for `wait`.
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    pub async fn sleep(&self, wait: Duration) {
        self.on_runtime(|| tokio::time::sleep(wait)).await;
    }

    /// Waits until `at`; returns at once when it has passed.
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    pub async fn sleep_until(&self, at: Instant) {
        self.on_runtime(|| tokio::time::sleep_until(at.0)).await;
    }

    /// Runs `work`, and drops it unfinished at `at`.
    ///
    /// # Errors
    /// When `at` came first.
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    pub async fn within<F: Future>(&self, at: Instant, work: F) -> Result<F::Output, Elapsed> {
        self.on_runtime(|| tokio::time::timeout_at(at.0, work)).await.map_err(|_| Elapsed)
    }

    /// A random number below `bound`; 0 when `bound` is 0.
    pub fn below(&self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.rng.lock().u64(0..bound) }
    }

    /// A random 64-bit number.
    pub fn random(&self) -> u64 {
        self.rng.lock().u64(..)
    }

    /// A random wait between zero and `most`.
    pub fn jitter(&self, most: Duration) -> Duration {
        Duration::from_nanos(self.below(u64::try_from(most.as_nanos()).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_one_sequence() {
        let (a, b) = (Env::seeded(7), Env::seeded(7));
        let draw = |e: &Env| (0..100).map(|_| e.random()).collect::<Vec<_>>();
        assert_eq!(draw(&a), draw(&b));
        assert_ne!(draw(&a), draw(&Env::seeded(8)));
    }

    #[test]
    fn jitter_stays_within_its_bound() {
        let env = Env::seeded(1);
        for _ in 0..1000 {
            assert!(env.jitter(Duration::from_millis(3)) < Duration::from_millis(3));
        }
        assert_eq!(env.jitter(Duration::ZERO), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn work_past_its_deadline_is_dropped() {
        let env = Env::seeded(1);
        let start = env.now();
        let late = env.within(start + Duration::from_secs(1), env.sleep(Duration::from_secs(2))).await;
        assert_eq!(late, Err(Elapsed));
        assert_eq!(env.now().since(start), Duration::from_secs(1));
    }
}
