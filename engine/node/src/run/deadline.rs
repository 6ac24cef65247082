//! The deadline of a node's start. The time that a copy of the store takes does not count, because it grows with the
//! store.
//!
//! Uses the service manager's socket. Tests: in this file.

use std::time::Duration;

use engine::env::{Env, Instant};
use parking_lot::Mutex;

use super::{BOOT_WITHIN, extend_timeout, notify_manager};

/// How often a copy asks the service manager for more time.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct BootDeadline {
    env: Env,
    at: Mutex<Instant>,
}

impl BootDeadline {
    pub(super) fn new(env: &Env) -> BootDeadline {
        BootDeadline { env: env.clone(), at: Mutex::new(env.now() + BOOT_WITHIN) }
    }

    pub(super) fn at(&self) -> Instant {
        *self.at.lock()
    }

    pub(super) fn is_over(&self) -> bool {
        self.env.now() >= self.at()
    }

    /// Extends the deadline by the time since `began`, during which another node has copied the store.
    pub(super) fn exclude_since(&self, began: Instant) {
        self.add_since(began);
        notify_manager(&[extend_timeout(BOOT_WITHIN)]);
    }

    /// Waits for a copy, and extends the deadline by its time.
    /// A failed copy extends nothing, or its retries would never end.
    pub(super) async fn excluding<T, E>(&self, mut copy: impl Future<Output = Result<T, E>> + Unpin) -> Result<T, E> {
        let began = self.env.now();
        loop {
            if let Ok(copied) = self.env.within(self.env.now() + EXTEND_INTERVAL, &mut copy).await {
                return copied.inspect(|_| self.add_since(began));
            }
            notify_manager(&[extend_timeout(BOOT_WITHIN + EXTEND_INTERVAL)]);
        }
    }

    fn add_since(&self, began: Instant) {
        let mut at = self.at.lock();
        *at = *at + self.env.now().since(began);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn long_copy_counts_only_when_it_fails() {
        let env = Env::seeded(1);
        for (result, left) in [(Ok(()), BOOT_WITHIN / 2), (Err(()), Duration::ZERO)] {
            let deadline = BootDeadline::new(&env);
            env.sleep(BOOT_WITHIN / 2).await;
            let copy = Box::pin(async {
                env.sleep(BOOT_WITHIN * 3).await;
                result
            });
            assert_eq!(deadline.excluding(copy).await, result);
            assert_eq!((deadline.at().since(env.now()), deadline.is_over()), (left, left.is_zero()));
        }
    }
}
