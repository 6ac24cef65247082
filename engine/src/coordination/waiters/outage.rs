//! Lets a wait outlast an outage of the store. A standby must not end because of a lost connection or an election.
//!
//! Uses [`Backoff`]. Tests: in this file, and `engine/tests/engine/waiters.rs`.

use std::time::Duration;

use coordproto::answer::Error;

use crate::backoff::Backoff;
use crate::env::Env;

/// The pauses between two attempts during an outage.
const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(1));

/// The unknown answers that one wait has had in a row.
#[derive(Default)]
pub(in crate::coordination) struct Outage {
    failures: u32,
}

impl Outage {
    /// Logs the first error of an outage, and pauses before the next attempt.
    ///
    /// # Errors
    /// `error`, if no retry can succeed.
    pub(in crate::coordination) async fn pause(&mut self, env: &Env, lease: &str, error: Error) -> Result<(), Error> {
        let Some(unknown) = error.unknown().filter(|unknown| !unknown.cause.is_final()) else { return Err(error) };
        if self.failures == 0 {
            tracing::warn!(lease, %unknown, "lease_wait_interrupted");
        }
        let pause = RETRY_PAUSES.after(self.failures, env);
        self.failures = self.failures.saturating_add(1);
        env.sleep(pause).await;
        Ok(())
    }

    /// Notes a definite answer.
    pub(in crate::coordination) fn end(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use coordproto::answer::{Cause, Unknown};

    use super::*;
    use crate::logged::CapturedLog;

    #[tokio::test(start_paused = true)]
    async fn each_outage_is_logged_once_and_a_final_error_ends_the_wait() {
        let env = Env::seeded(1);
        let error = |cause| Error::from(Unknown::settled("claim", "lock:a", cause));
        let (log, _logged) = CapturedLog::begin();
        let mut outage = Outage::default();
        for _ in 0..2 {
            for _ in 0..10 {
                outage.pause(&env, "lock:a", error(Cause::Disconnected)).await.unwrap();
            }
            assert_eq!(log.take("lease_wait_interrupted").len(), 1);
            outage.end();
        }
        let lost = error(Cause::BucketLost("duties".into()));
        assert_eq!(outage.pause(&env, "lock:a", lost.clone()).await, Err(lost));
    }
}
