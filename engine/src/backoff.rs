//! The growing waits between attempts.
//!
//! Uses [`crate::env`]. Tests: in this file.

use std::time::Duration;

use crate::env::Env;

/// Waits whose limit doubles up to a maximum. Each is random in the upper half of its limit, so processes do not retry together.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    waits: u32,
}

impl Default for Backoff {
    /// From 1 s to 30 s.
    fn default() -> Backoff {
        Backoff::new(Duration::from_secs(1), Duration::from_secs(30))
    }
}

impl Backoff {
    /// Limits from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { first, max, waits: 0 }
    }

    /// The limit after this many waits.
    pub fn limit(&self, waits: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(waits)).min(self.max)
    }

    /// The wait after this many waits, for a caller that counts them itself.
    pub fn after(&self, waits: u32, env: &Env) -> Duration {
        self.limit(waits) / 2 + env.jitter(self.limit(waits) / 2)
    }

    /// Repeats `attempt` until it succeeds, and passes each error to `on_error`.
    pub async fn retry<T, E, F>(mut self, env: &Env, attempt: impl Fn() -> F, on_error: impl Fn(E)) -> T
    where
        F: Future<Output = Result<T, E>>,
    {
        loop {
            match attempt().await {
                Ok(done) => return done,
                Err(error) => on_error(error),
            }
            self.wait(env).await;
        }
    }

    /// Sleeps for the next wait.
    pub async fn wait(&mut self, env: &Env) {
        self.waits = self.waits.saturating_add(1);
        env.sleep(self.after(self.waits - 1, env)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wait_doubles_up_to_its_limit_and_is_random() {
        let (env, mut backoff) = (Env::seeded(1), Backoff::default());
        for limit in [1, 2, 4, 8, 16].into_iter().chain([30; 40]).map(Duration::from_secs) {
            let began = env.now();
            backoff.wait(&env).await;
            assert!((limit / 2..=limit).contains(&env.now().since(began)), "{limit:?}");
        }
        assert_ne!(backoff.after(u32::MAX, &env), backoff.after(u32::MAX, &env));
    }
}
