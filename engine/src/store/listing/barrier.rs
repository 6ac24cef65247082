//! Writes a barrier: a record whose only purpose is to be acknowledged by a quorum.
//!
//! A leader that is cut off still answers reads, but it cannot store a write. A reply that has reached the barrier's revision is
//! therefore newer than everything that was acknowledged before the barrier was sent.
//!
//! Uses [`Bucket::put`]. Tests: in this file.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::backoff::Backoff;
use crate::env::Instant;
use crate::store::{Barrier, Bucket, ExpectedRevision, PutAnswer, WriteContent};

/// How long a barrier waits for its acknowledgement before it is sent again.
const BARRIER_RESEND_AFTER: Duration = Duration::from_millis(500);

/// The first wait after a barrier that failed.
const BARRIER_BACKOFF_MIN: Duration = Duration::from_millis(40);

/// Implements [`Bucket::barrier`].
pub(in crate::store) async fn write<B: Bucket>(bucket: &B, by: Instant) -> Result<Barrier, Unknown> {
    let env = bucket.env();
    let unknown = |cause| Unknown::settled("barrier", bucket.name(), cause);
    let send = || async {
        let sent = env.now();
        (sent, bucket.put(&Key::barrier(), WriteContent::Value(Bytes::new()), ExpectedRevision::Any).await)
    };
    // A repeated or late barrier is harmless, so it is sent again like a read. Earlier writes stay pending, because on a slow
    // store the first one is still the first to be acknowledged.
    let mut pending = FuturesUnordered::new();
    let mut resend_at = env.now();
    let mut last_cause = Cause::Timeout;
    let mut failures = 0;
    while env.now() < by {
        if env.now() >= resend_at {
            pending.push(send());
            resend_at = env.now() + bucket.notes().distance.allow(BARRIER_RESEND_AFTER, 2);
        }
        match env.within(resend_at.min(by), pending.next()).await {
            Ok(Some((sent, Ok(PutAnswer::Stored(revision))))) => {
                return Ok(Barrier { bucket: bucket.name().into(), key: Key::barrier(), revision, sent });
            }
            Ok(Some((_, Ok(PutAnswer::Conflict(_))))) => unreachable!("it has no condition"),
            Ok(Some((_, Err(Error::Unknown(failure))))) if failure.cause.is_final() => {
                return Err(unknown(failure.cause));
            }
            Ok(Some((_, Err(Error::Unknown(failure))))) => {
                let wait = Backoff::new(BARRIER_BACKOFF_MIN, BARRIER_RESEND_AFTER).after(failures, env);
                last_cause = failure.cause;
                resend_at = resend_at.min(env.now() + wait);
                failures += 1;
            }
            // The headers alone exceed the broker's limit, so a retry cannot help.
            Ok(Some((_, Err(Error::BadArgument(error))))) => {
                return Err(unknown(Cause::TooLarge(error.to_string().into())));
            }
            // Every write so far has failed.
            Ok(None) => env.sleep_until(resend_at.min(by)).await,
            Err(_elapsed) => last_cause = Cause::Timeout,
        }
    }
    Err(unknown(last_cause))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::faulty::{BucketVerb, Fault};
    use crate::store::scripted::ScriptedBucket;

    #[tokio::test(start_paused = true)]
    async fn barrier_on_a_slow_store_counts_its_first_write() {
        let b = ScriptedBucket::new().await;
        b.inject(BucketVerb::Put, [Fault::Delay(BARRIER_RESEND_AFTER * 3); 12]);
        let began = b.faulty.env().now();
        assert_eq!(write(&b.faulty, b.faulty.deadline()).await.unwrap().sent, began);
    }
}
