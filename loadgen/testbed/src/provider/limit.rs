//! A limit of tokens a minute: a bucket that holds one minute's tokens, and refills evenly. Tests: in this file.

use std::num::NonZeroU64;
use std::time::Duration;

use engine::env::Instant;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct TokenBucket {
    /// When it is full again.
    full_at: Option<Instant>,
}

impl TokenBucket {
    /// A refusal takes nothing. It has the time until these tokens fit, or `None` if they never do.
    pub(super) fn take(&mut self, tokens: u64, limit: NonZeroU64, now: Instant) -> Result<(), Option<Duration>> {
        if tokens > limit.get() {
            return Err(None);
        }
        let full_at = self.full_at.unwrap_or(now).max(now) + MINUTE.mul_f64(tokens as f64 / limit.get() as f64);
        if full_at > now + MINUTE {
            return Err(Some(full_at.since(now + MINUTE)));
        }
        self.full_at = Some(full_at);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stated_wait_is_true_and_an_idle_bucket_holds_one_minute() {
        let (mut bucket, began) = (TokenBucket::default(), engine::env::Env::seeded(1).now());
        let mut take = |tokens, second| {
            let taken = bucket.take(tokens, 600.try_into().unwrap(), began + Duration::from_secs(second));
            taken.map_err(|wait| wait.map(|wait| wait.as_secs()))
        };
        assert_eq!(
            [take(450, 0), take(300, 0), take(300, 14), take(300, 15)],
            [Ok(()), Err(Some(15)), Err(Some(1)), Ok(())]
        );
        assert_eq!([take(601, 999), take(600, 999), take(150, 999)], [Err(None), Ok(()), Err(Some(15))]);
    }
}
