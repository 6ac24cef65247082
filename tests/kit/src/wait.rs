//! Waits for a condition, with a deadline. Tests: in this file.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use engine::env::{Env, Instant};
use testbed::process::is_alive;

/// How long a step may take on a busy machine.
pub const SOON: Duration = Duration::from_secs(90);

/// Repeats an attempt, and fails the test when the time is over.
#[must_use]
pub struct Wait {
    env: Env,
    within: Duration,
    pause: Duration,
    log: Option<PathBuf>,
}

impl Wait {
    pub fn new(env: &Env, within: Duration) -> Wait {
        Wait { env: env.clone(), within, pause: Duration::from_millis(20), log: None }
    }

    /// Sets the pause between two attempts.
    pub fn every_ms(self, milliseconds: u64) -> Wait {
        Wait { pause: Duration::from_millis(milliseconds), ..self }
    }

    /// Lets a failure show this file.
    pub fn with_log(self, file: PathBuf) -> Wait {
        Wait { log: Some(file), ..self }
    }

    /// The first success of `attempt`. A failure shows its last error.
    pub async fn get<T>(self, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
        let by = self.env.now() + self.within;
        loop {
            match attempt().await {
                Ok(found) => return found,
                Err(error) => self.pause_or_fail(by, &error).await,
            }
        }
    }

    /// The first value of `probe`. The compiler can prove this future `Send`, which it cannot for an async closure.
    pub async fn some<T, F: Future<Output = Option<T>>>(self, what: &str, mut probe: impl FnMut() -> F) -> T {
        let by = self.env.now() + self.within;
        loop {
            if let Some(found) = probe().await {
                return found;
            }
            self.pause_or_fail(by, what).await;
        }
    }

    async fn pause_or_fail(&self, by: Instant, error: &str) {
        let log = || self.log.iter().flat_map(fs::read_to_string).collect::<String>();
        assert!(self.env.now() < by, "not within {:?}: {error}\n{}", self.within, log());
        self.env.sleep(self.pause).await;
    }

    /// Waits until `holds`.
    pub async fn until(self, what: &str, holds: impl AsyncFnMut() -> bool) {
        self.until_or(holds, || what.to_owned()).await;
    }

    /// Waits until `holds`. `context` explains a failure.
    pub async fn until_or(self, mut holds: impl AsyncFnMut() -> bool, context: impl Fn() -> String) {
        self.get(async || holds().await.then_some(()).ok_or_else(&context)).await;
    }
}

/// As [`Wait::until_or`], on the system's clock and within [`SOON`].
pub async fn until(holds: impl Fn() -> bool, context: impl Fn() -> String) {
    Wait::new(&Env::system(), SOON).until_or(async || holds(), context).await;
}

/// Waits until these processes have ended.
pub async fn until_gone(pids: &[u32]) {
    let wait = Wait::new(&Env::system(), Duration::from_secs(20));
    wait.until(&format!("{pids:?} have ended"), async || !pids.iter().copied().any(is_alive)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "not within 1s: attempt 5")]
    async fn wait_without_a_success_fails_at_its_deadline_with_the_last_error() {
        let mut attempts = 1..;
        let wait = Wait::new(&Env::seeded(1), Duration::from_secs(1)).every_ms(250);
        wait.get::<()>(async || Err(format!("attempt {}", attempts.next().unwrap()))).await;
    }
}
