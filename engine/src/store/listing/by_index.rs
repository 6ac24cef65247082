//! Lists by the leader's index: the index says which keys exist, and a scan or batches deliver their values.
//!
//! Either source of values can miss a live key. So each key of the index without a value is read again, until its value arrives
//! or its absence is proved.
//!
//! Uses [`batches`] and [`key_scan`]. Proof: "How a listing works" in `docs/internals/listings.md`. Tests: in this file, and those
//! of [`super`].

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{CertifiedListing, CollectedRecords, KeyIndex, KeyVersion, live};
use futures_util::future::{join, try_join};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::sync::watch;

use super::batches::{self, RequiredFreshness};
use super::{ListRequest, full_scan, key_scan, unknown};
use crate::env::Instant;
use crate::store::{Barrier, BatchRead, Bucket, Listing};

/// How long a listing waits for its consumer after the index has arrived. Then it uses batches.
const CONSUMER_CREATE_TIMEOUT: Duration = Duration::from_millis(500);

/// The most concurrent reads from the leader in one listing.
const CONCURRENT_LEADER_READS: usize = 64;

/// Reads the index, and then the values from replicas that have reached it.
pub(super) async fn list_with_batches<B: Bucket>(request: &ListRequest<'_, B>) -> Result<Listing, Unknown> {
    let ListRequest { bucket, filter, by, .. } = *request;
    let began = bucket.env().now();
    let index = bucket.paged_index(filter, by).await?;
    if let Some(listing) = full_scan::list_if_class_has_grown(request, &index).await {
        return Ok(listing);
    }
    let collected = batches::read_values(bucket, filter, &index, by).await?;
    remember_listing(request, &index, began);
    let finished = certify(bucket, filter, &index, collected, by).await?;
    Ok(listing_at(&index, finished.live))
}

/// Reads the index, and at the same time the values from a scan.
pub(super) async fn list_with_scan<B: Bucket>(request: &ListRequest<'_, B>) -> Result<Listing, Unknown> {
    let ListRequest { bucket, filter, by, .. } = *request;
    let began = bucket.env().now();
    let shared_index = watch::Sender::new(None);
    let read_index = async {
        let index = Arc::new(bucket.paged_index(filter, by).await?);
        shared_index.send_replace(Some(index.clone()));
        Ok(index)
    };
    let (index, collected) = try_join(read_index, scan_values(request, &shared_index)).await?;
    remember_listing(request, &index, began);
    let finished = certify(bucket, filter, &index, collected, by).await?;
    Ok(listing_at(&index, finished.live))
}

/// Reads the index and the values at the same time, and accepts only replies that have reached the barrier.
pub(super) async fn list_by_quorum<B: Bucket>(
    request: &ListRequest<'_, B>,
    barrier: &Barrier,
) -> Result<Listing, Unknown> {
    let ListRequest { bucket, filter, by, .. } = *request;
    let freshness = RequiredFreshness::Barrier(barrier);
    let mut names = vec![filter.as_str()];
    if !filter.selects(barrier.key.as_str()) {
        names.push(barrier.key.as_str());
    }
    let began = bucket.env().now();
    let read_index = batches::index_since(bucket, filter, barrier.revision, by);
    let read_class = batches::request_fresh(bucket, &names, freshness, by);
    let (index, reply) = try_join(read_index, read_class).await?;
    let mut entries = match reply {
        BatchRead::Whole(snapshot) => snapshot.entries,
        BatchRead::TooMuch => {
            if let Some(listing) = full_scan::list_if_class_has_grown(request, &index).await {
                return Ok(listing);
            }
            batches::read_batches(bucket, &index.names().collect::<Vec<_>>(), freshness, by).await?
        }
    };
    remember_listing(request, &index, began);
    let missing = index.missing_from(&entries);
    if !missing.is_empty() {
        entries.extend(batches::resolve_missing(bucket, filter, missing, freshness, by).await?.found);
    }
    Ok(Listing { entries: live(entries, filter), clock: index.clock, last_seq: barrier.revision })
}

/// Reads the values from a scan. If the scan's consumer is late or lost, it reads batches, which need no consumer.
async fn scan_values<B: Bucket>(
    request: &ListRequest<'_, B>,
    shared_index: &watch::Sender<Option<Arc<KeyIndex>>>,
) -> Result<CollectedRecords, Unknown> {
    let ListRequest { bucket, filter, by, .. } = *request;
    let has_consumer = watch::Sender::new(false);
    let mut from_scan = pin!(async {
        let (mut collected, scan) =
            key_scan::collect(bucket, filter, shared_index.subscribe(), &has_consumer, by).await?;
        // Sort while the broker deletes the consumer.
        join(key_scan::end(bucket, scan, by), async { collected.arrange() }).await;
        Ok::<_, Unknown>(collected)
    });
    let mut from_batches = pin!(async {
        let index = wait_for_index(shared_index).await;
        bucket.env().sleep(bucket.notes().distance.allow(CONSUMER_CREATE_TIMEOUT, 2)).await;
        if *has_consumer.borrow() {
            // The scan provides the values.
            std::future::pending::<()>().await;
        }
        tracing::debug!(target: "engine::store::listing", bucket = bucket.name(), %filter, "listing_without_consumer");
        batches::read_values(bucket, filter, &index, by).await
    });
    tokio::select! {
        biased;
        scanned = &mut from_scan => match scanned {
            Ok(collected) => Ok(collected),
            Err(unknown) => {
                tracing::debug!(
                    target: "engine::store::listing", bucket = bucket.name(), %filter, %unknown, "listing_scan_lost"
                );
                let index = wait_for_index(shared_index).await;
                batches::read_values(bucket, filter, &index, by).await
            }
        },
        batched = &mut from_batches => match batched {
            Ok(collected) => Ok(collected),
            Err(_) => from_scan.await,
        },
    }
}

/// Waits for the index. If the index fails, the listing ends and cancels this wait.
async fn wait_for_index(shared_index: &watch::Sender<Option<Arc<KeyIndex>>>) -> Arc<KeyIndex> {
    loop {
        let mut receiver = shared_index.subscribe();
        if let Ok(index) = receiver.wait_for(Option::is_some).await
            && let Some(index) = &*index
        {
            return index.clone();
        }
    }
}

/// Settles each key that the index names and that `collected` has no live value for.
///
/// It reads the key from the leader. That finds a value, but does not prove a removal, because a frozen leader repeats its old
/// state. So a replica that has reached the index must confirm each removal.
pub(in crate::store) async fn certify<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    index: &KeyIndex,
    mut collected: CollectedRecords,
    by: Instant,
) -> Result<CertifiedListing, Unknown> {
    let leader_replies: Vec<(Key, Option<KeyVersion>)> = stream::iter(collected.to_read(index))
        .map(async |key| {
            let version = bucket.read(&key, by).await?;
            Ok::<_, Unknown>((key, version))
        })
        .buffer_unordered(CONCURRENT_LEADER_READS)
        .try_collect()
        .await?;
    let mut unconfirmed = Vec::new();
    for (key, version) in leader_replies {
        let is_settled = collected.settle(&key, version, index).map_err(unknown)?;
        if !is_settled {
            unconfirmed.push(key);
        }
    }
    if !unconfirmed.is_empty() {
        let freshness = RequiredFreshness::Sequence(index.last_seq);
        let resolved = batches::resolve_missing(bucket, filter, unconfirmed.clone(), freshness, by).await?;
        let mut found: HashMap<Key, KeyVersion> = resolved.found.into_iter().collect();
        for key in unconfirmed {
            let version = found.remove(&key);
            collected.prove(key, version, resolved.absent_through);
        }
    }
    Ok(collected.finish(index))
}

/// The listing of the live entries that [`certify`] found for this index.
pub(in crate::store) fn listing_at(index: &KeyIndex, entries: Vec<(Key, KeyVersion)>) -> Listing {
    Listing { entries, clock: index.clock, last_seq: index.last_seq }
}

/// Records the class's size and the listing's time, from which later listings choose their strategy.
fn remember_listing<B: Bucket>(request: &ListRequest<'_, B>, index: &KeyIndex, began: Instant) {
    let ListRequest { bucket, filter, .. } = *request;
    let notes = bucket.notes();
    let keys = index.len() as u64;
    notes.full_scans.record_listing(filter, keys, index.stream().records, bucket.env().now().since(began));
    notes.mirrors.record_listing(filter, keys, index.stream());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::faulty::{BucketVerb, Fault};
    use crate::store::listing::list;
    use crate::store::scripted::ScriptedBucket;
    use crate::store::{ReadConsistency, WriteContent};

    #[tokio::test(start_paused = true)]
    async fn listing_rereads_a_marker_from_a_scan_and_from_a_batched_direct_get() {
        let b = ScriptedBucket::new().await;
        b.put(WriteContent::Removal).await;
        for scan in [Fault::None, Fault::DropRequest] {
            b.inject(BucketVerb::KeyScan, [scan]);
            let listing = list(&b.faulty, &KeyFilter::every(), &ReadConsistency::Leader, b.faulty.deadline()).await;
            assert_eq!(listing.unwrap().entries, []);
            assert_eq!(b.calls.lock().drain(..).filter(|verb| *verb == BucketVerb::Read).count(), 1, "{scan:?}");
        }
    }
}
