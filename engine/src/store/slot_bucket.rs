//! The bucket of one slot, which opens at its first use, and the counts of the slot's operations.
//!
//! Each bucket is a stream, and an account may have a limit of those. So a program creates only the buckets that it uses.
//!
//! Uses [`Store`]. Tests: in this file, `engine/src/slots/buckets.rs`, `engine/tests/engine/connect.rs`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use coordproto::answer::{Cause, Landing, Unknown};
use coordproto::slot::Slot;
use futures_util::future::BoxFuture;

use super::operation::OperationCounts;
use super::{Bucket, BucketSpec, OpenError, Store};
use crate::env::{Elapsed, Env};
use crate::failover;
use crate::jetstream::Jetstream;
use crate::shared_check::SharedCheck;

/// How long an operation waits for its bucket: longer than an election, or than one lost request and its repeat.
const FIRST_USE_TIMEOUT: Duration = Duration::from_secs(12);

/// Sends the requests that open one bucket.
type BucketOpener<B> = Box<dyn Fn() -> BoxFuture<'static, Result<B, OpenError>> + Send + Sync>;

/// The bucket of a slot. Clones share the bucket and the counts.
pub struct SlotBucket<B>(Arc<SlotBucketInner<B>>);

impl<B> Clone for SlotBucket<B> {
    fn clone(&self) -> Self {
        SlotBucket(self.0.clone())
    }
}

struct SlotBucketInner<B> {
    env: Env,
    slot: &'static Slot,
    opened: OnceLock<B>,
    opener: BucketOpener<B>,
    /// The connection that the opener uses. `None` for a store without one.
    connection: Option<Jetstream>,
    /// A thousand first calls at once share one opening, and its failure too.
    opening: SharedCheck<Result<B, OpenError>>,
    counts: OperationCounts,
}

impl<B: Bucket> SlotBucket<B> {
    /// A bucket that `store` opens or creates at its first use. It sends nothing.
    pub(crate) fn unopened<S: Store<Bucket = B>>(env: &Env, store: &S, slot: &'static Slot, spec: BucketSpec) -> Self {
        let connection = store.connection().cloned();
        let store = store.clone();
        let opener: BucketOpener<B> = Box::new(move || {
            let store = store.clone();
            let spec = spec.clone();
            Box::pin(async move { store.open_or_create(slot, &spec).await })
        });
        SlotBucket::new(env.clone(), slot, opener, connection, OnceLock::new())
    }

    /// A bucket that is open already.
    pub fn of_opened(slot: &'static Slot, bucket: B) -> Self {
        let opener: BucketOpener<B> = Box::new(|| unreachable!("the bucket is open"));
        SlotBucket::new(bucket.env().clone(), slot, opener, None, OnceLock::from(bucket))
    }

    fn new(
        env: Env,
        slot: &'static Slot,
        opener: BucketOpener<B>,
        connection: Option<Jetstream>,
        opened: OnceLock<B>,
    ) -> Self {
        let opening = SharedCheck::default();
        let counts = OperationCounts::default();
        SlotBucket(Arc::new(SlotBucketInner { env, slot, opened, opener, connection, opening, counts }))
    }

    /// Opens or creates the bucket, unless it is open. After an error, the next call tries again.
    ///
    /// # Errors
    /// As [`Store::open_or_create`].
    pub async fn open(&self) -> Result<&B, OpenError> {
        if let Some(bucket) = self.opened() {
            return Ok(bucket);
        }
        // Boxed, so that the rare opening does not enlarge the future of every operation.
        #[expect(
            clippy::redundant_pattern_matching,
            reason = "a tidy test forbids `is_ok` in the store; `?` keeps the error"
        )]
        let bucket = Box::pin(self.0.opening.run(|opened| matches!(opened, Ok(_)), &self.0.opener)).await?;
        Ok(self.0.opened.get_or_init(|| bucket))
    }

    /// As [`SlotBucket::open`], for an operation that has not sent its own request yet.
    ///
    /// # Errors
    /// Unknown. Its cause is final if the bucket's settings or the account's limits forbid the use.
    pub async fn bucket(&self) -> Result<&B, Unknown> {
        match self.opened() {
            Some(bucket) => Ok(bucket),
            None => Box::pin(self.open_for_operation()).await,
        }
    }

    /// A start waits for the brokers. An operation must not, because its caller may serve a request.
    async fn open_for_operation(&self) -> Result<&B, Unknown> {
        let SlotBucketInner { env, slot, connection, .. } = &*self.0;
        let not_opened = |cause| Unknown::settled("open", slot.name, cause);
        if let Some(connection) = connection
            && !connection.connected_after_move().await
        {
            return Err(not_opened(Cause::Disconnected));
        }
        match env.within(failover::deadline(env.now() + FIRST_USE_TIMEOUT), self.open()).await {
            Ok(Ok(bucket)) => Ok(bucket),
            // Only the creation of the bucket can be in doubt, and not the operation.
            Ok(Err(OpenError::Unknown(unknown))) => Err(Unknown { landing: Landing::Settled, ..unknown }),
            Ok(Err(refusal)) => Err(not_opened(Cause::BucketUnusable(refusal.to_string().into()))),
            Err(Elapsed) => Err(not_opened(Cause::Timeout)),
        }
    }

    /// The bucket, if it is open.
    pub fn opened(&self) -> Option<&B> {
        self.0.opened.get()
    }

    /// The slot's row in the table of slots.
    pub fn slot(&self) -> &'static Slot {
        self.0.slot
    }

    /// The clock and the randomness of the bucket.
    pub fn env(&self) -> &Env {
        &self.0.env
    }

    pub(crate) fn counts(&self) -> &OperationCounts {
        &self.0.counts
    }
}

#[cfg(test)]
mod tests {
    use coordproto::slot::LEDGER;
    use futures_util::future::join_all;

    use super::*;
    use crate::store::memory::MemoryBucket;

    #[tokio::test(start_paused = true)]
    async fn operations_that_share_an_opening_without_an_answer_all_end_in_time() {
        let env = Env::seeded(1);
        let opener: BucketOpener<MemoryBucket> = Box::new(|| Box::pin(std::future::pending()));
        let slot = SlotBucket::new(env.clone(), &LEDGER, opener, None, OnceLock::new());
        let calls = join_all((0..20).map(|_| slot.bucket()));
        for answer in env.within(env.now() + FIRST_USE_TIMEOUT * 3 / 2, calls).await.unwrap() {
            assert_eq!(answer.err(), Some(Unknown::settled("open", "ledger", Cause::Timeout)));
        }
    }
}
