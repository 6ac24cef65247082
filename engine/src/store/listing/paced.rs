//! Lists many keys in small requests with pauses, so that renewals do not queue behind the replies.
//!
//! Uses the proof of [`by_index`]. Tests: in this file.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::KeyFilter;
use coordproto::listing::{CollectedRecords, KeyIndex};

use super::batches::{self, BATCH_KEYS, RequiredFreshness, SLOW_BATCH_TIME};
use super::{ListRequest, by_index, strategy, within_deadline};
use crate::env::{Env, Instant};
use crate::priority::Priority;
use crate::store::{Bucket, Listing, ReadConsistency};

/// Keys in one batch of a paced listing.
pub(super) const PACED_BATCH_KEYS: usize = 200;

/// The deadline grows by a second for each this many keys in the index.
const KEYS_PER_EXTRA_SECOND: u64 = 5000;

/// The listing must still end before a request to a node's API does.
const EXTRA_TIME_MAX: Duration = Duration::from_secs(15);

/// Gives the same answer as a listing with [`ReadConsistency::Leader`]. An index with many keys extends the deadline.
pub(crate) async fn list<B: Bucket>(bucket: &B, filter: &KeyFilter, by: Instant) -> Result<Listing, Unknown> {
    if bucket.replicas() == 1 {
        // Batches need `allow_direct`, which a bucket with one replica may have off.
        return bucket.list(filter, &ReadConsistency::Leader, by).await;
    }
    // No timeout surrounds the whole listing, because its deadline depends on the index. Each step has its own.
    let request = ListRequest { bucket, filter, barrier: None, is_paced: true, by };
    Priority::Listing.run(Box::pin(strategy::run(&request))).await
}

/// Reads the index by the request's deadline, and then the values by an extended one.
pub(super) async fn list_by_index<B: Bucket>(request: &ListRequest<'_, B>) -> Result<Listing, Unknown> {
    let ListRequest { bucket, filter, by, .. } = *request;
    let index = within_deadline(bucket, filter, by, bucket.paged_index(filter, by)).await?;
    let now = bucket.env().now();
    let keys = index.len() as u64;
    // The policy for full scans learns nothing here: it needs the time of a listing without pauses.
    bucket.notes().mirrors.record_listing(filter, keys, index.stream());
    // The other two thirds are a reserve for stale or silent members.
    let finish_by = now + by.since(now) / 3;
    let by = by + Duration::from_secs(keys / KEYS_PER_EXTRA_SECOND).min(EXTRA_TIME_MAX);
    let listing = Box::pin(async {
        let collected = if index.len() > PACED_BATCH_KEYS {
            read_values_paced(bucket, &index, finish_by, by).await?
        } else {
            batches::read_values(bucket, filter, &index, by).await?
        };
        let finished = by_index::certify(bucket, filter, &index, collected, by).await?;
        Ok(by_index::listing_at(&index, finished.live))
    });
    within_deadline(bucket, filter, by, listing).await
}

/// Reads small batches with pauses, for as long as full batches could still read the rest by `finish_by`.
async fn read_values_paced<B: Bucket>(
    bucket: &B,
    index: &KeyIndex,
    finish_by: Instant,
    by: Instant,
) -> Result<CollectedRecords, Unknown> {
    let env = bucket.env();
    let names = index.names().collect::<Vec<_>>();
    let freshness = RequiredFreshness::Sequence(index.last_seq);
    let mut unread = &names[..];
    let mut entries = Vec::with_capacity(names.len());
    while unread.len() > PACED_BATCH_KEYS {
        let sent = env.now();
        // After a failure, `read_batches` below requests these keys again.
        let Ok(batch) = batches::read_batch(bucket, &unread[..PACED_BATCH_KEYS], freshness, by).await else { break };
        entries.extend(batch);
        unread = &unread[PACED_BATCH_KEYS..];
        let took = env.now().since(sent);
        let full_batches_left = unread.len().div_ceil(BATCH_KEYS) as u32;
        if env.now() + took * full_batches_left >= finish_by {
            break;
        }
        pause_after(env, took).await;
    }
    entries.extend(batches::read_batches(bucket, unread, freshness, by).await?);
    Ok(batches::collect_fresh(entries))
}

/// Leaves the brokers to other requests for as long as the last one took, up to [`SLOW_BATCH_TIME`].
pub(super) async fn pause_after(env: &Env, took: Duration) {
    env.sleep(took.min(SLOW_BATCH_TIME)).await;
}

#[cfg(test)]
mod tests {
    use coordproto::key::Key;

    use super::*;
    use crate::store::faulty::{BucketVerb, Fault};
    use crate::store::scripted::ScriptedBucket;
    use crate::store::{ExpectedRevision, PutAnswer, WriteContent};

    async fn fill(b: &ScriptedBucket, keys: usize) {
        for number in 0..keys {
            let key = Key::parse(&format!("k{number}")).unwrap();
            assert!(matches!(
                b.raw.put(&key, WriteContent::Value("v".into()), ExpectedRevision::Any).await,
                Ok(PutAnswer::Stored(_))
            ));
        }
    }

    /// Lists six batches, and checks that all keys are there. Returns the number of batched direct gets, and the time.
    async fn listed(replicas: u8, faults: Vec<Fault>) -> (usize, Duration) {
        let b = ScriptedBucket::with_replicas(replicas).await;
        let keys = PACED_BATCH_KEYS * 6;
        fill(&b, keys).await;
        b.inject(BucketVerb::ReadBatch, faults);
        let began = b.raw.env().now();
        let listing = list(&b.faulty, &KeyFilter::every(), began + Duration::from_secs(10)).await.unwrap();
        assert_eq!(listing.entries.len(), keys);
        let requests = b.calls.lock().iter().filter(|verb| **verb == BucketVerb::ReadBatch).count();
        (requests, b.raw.env().now().since(began))
    }

    #[tokio::test(start_paused = true)]
    async fn listing_pauses_while_its_deadline_allows() {
        let ms = Duration::from_millis;
        for (delay, requests, pauses) in [(10, 6, 5 * 10), (200, 6, 5 * 50), (3_000, 2, 0)] {
            let expected = (requests as usize, ms(delay * requests + pauses));
            assert_eq!(listed(3, vec![Fault::Delay(ms(delay)); 6]).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_keys_extend_the_deadline_only_after_the_index() {
        let b = ScriptedBucket::with_replicas(3).await;
        let second = Duration::from_secs(1);
        fill(&b, KEYS_PER_EXTRA_SECOND as usize * 2).await;
        let delayed = async |verb| {
            b.inject(verb, [Fault::Delay(second * 2)]);
            list(&b.faulty, &KeyFilter::every(), b.raw.env().now() + second).await.map(|all| all.entries.len() as u64)
        };
        delayed(BucketVerb::Index).await.unwrap_err();
        assert_eq!(delayed(BucketVerb::ReadBatch).await, Ok(KEYS_PER_EXTRA_SECOND * 2));
    }

    #[tokio::test(start_paused = true)]
    async fn listing_after_a_short_or_lost_reply_is_complete() {
        assert_eq!(listed(3, vec![Fault::Split(5)]).await.0, 6);
        assert_eq!(listed(3, vec![Fault::None, Fault::DropRequest]).await.0, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_listing_loads_the_mirror_in_small_requests_and_then_needs_one() {
        let b = ScriptedBucket::with_replicas(3).await;
        let delay = Duration::from_millis(10);
        fill(&b, PACED_BATCH_KEYS * 6).await;
        let listed = async || {
            b.calls.lock().clear();
            let began = b.raw.env().now();
            let listing = list(&b.faulty, &KeyFilter::every(), began + Duration::from_secs(10)).await.unwrap();
            assert_eq!(listing.entries.len(), PACED_BATCH_KEYS * 6);
            (b.calls.lock().len(), b.raw.env().now().since(began))
        };
        listed().await;
        b.inject(BucketVerb::FullScan, [Fault::Delay(delay); 6]);
        assert_eq!(listed().await, (1 + 6, delay * (6 + 5)), "a head, six tails and five pauses");
        assert_eq!(listed().await, (1, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn listing_on_one_replica_needs_no_direct_get() {
        assert_eq!(listed(1, Vec::new()).await.0, 0);
    }
}
