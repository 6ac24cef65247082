//! The watch: a certified listing, then every change after it, from the same scan.
//!
//! A listing and a separate subscription could lose a change between them. So one consumer delivers both: first the current
//! records, which the leader's index certifies, and then each new write.
//!
//! A watch that may have missed a change ends with an error; open it again. It detects a dead consumer by missing heartbeats,
//! and a lost message by its number. It does not report an expiry.
//!
//! Uses the scan and the index of [`listing`](super::listing). Tests: `tests/src/cases/stores.rs`.

use std::collections::HashMap;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{CertifiedListing, KeyVersion, is_news};
use futures_util::future::try_join;
use tokio::sync::watch;

use super::listing::batches::index_since;
use super::listing::by_index::{certify, listing_at};
use super::listing::{describe, key_scan, timeout};
use super::{Bucket, KeyScan, Listing};
use crate::env::{Env, Instant};

/// A scan needs a deadline for each delivery. When this one passes without a change, the watch waits again.
const CHANGE_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// A watched bucket.
pub struct BucketWatch<P> {
    /// The bucket's content when the watch began.
    pub listing: Listing,
    /// The changes after the listing.
    pub changes: WatchChanges<P>,
}

/// The changes of a watched bucket, in order.
pub struct WatchChanges<P> {
    scan: P,
    env: Env,
    /// The name of the watch in its errors.
    description: String,
    /// The revisions in the listing, removed keys included. The scan may still deliver these versions, or older ones from a
    /// stale replica.
    listed_revisions: HashMap<Key, u64>,
    /// The stream's last sequence in the leader's index.
    index_seq: u64,
    /// The revision of the last change that was returned. The scan may deliver a record twice.
    last_reported: u64,
}

impl<P: KeyScan> WatchChanges<P> {
    /// The next change: a key and its new version.
    ///
    /// # Errors
    /// When a change may have been missed. The watch has ended; open it again.
    pub async fn next(&mut self) -> Result<(Key, KeyVersion), Unknown> {
        loop {
            let by = self.env.now() + CHANGE_WAIT;
            let delivery = match self.scan.next(by).await {
                Ok(delivery) => delivery,
                // A day without a change is normal. A silent consumer causes an error long before that.
                Err(unknown) if unknown.cause == Cause::Timeout && self.env.now() >= by => continue,
                Err(unknown) => return Err(unknown.during("watch", self.description.as_str())),
            };
            let Some(key) = delivery.key else { continue };
            let revision = delivery.version.revision;
            if revision > self.last_reported
                && is_news(revision, self.listed_revisions.get(&key).copied(), self.index_seq)
            {
                self.last_reported = revision;
                return Ok((key, delivery.version));
            }
        }
    }
}

/// Implements [`Bucket::watch`].
pub(super) async fn watch<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    by: Instant,
) -> Result<BucketWatch<B::KeyScan>, Unknown> {
    watch_since(bucket, filter, 0, by).await
}

/// A watch whose listing has every key that was live at a new barrier. A cut-off leader cannot certify it.
pub(super) async fn watch_by_quorum<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    by: Instant,
) -> Result<BucketWatch<B::KeyScan>, Unknown> {
    let barrier = bucket.barrier(by).await.map_err(|unknown| unknown.during("watch", describe(bucket, filter)))?;
    watch_since(bucket, filter, barrier.revision, by).await
}

/// A watch that begins with an index at `revision` or later.
async fn watch_since<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    revision: u64,
    by: Instant,
) -> Result<BucketWatch<B::KeyScan>, Unknown> {
    let opening = Box::pin(async {
        let has_index = watch::Sender::new(None);
        let has_consumer = watch::Sender::new(false);
        let read_index = async {
            let index = index_since(bucket, filter, revision, by).await?;
            has_index.send_replace(Some(()));
            Ok(index)
        };
        let read_records = key_scan::collect(bucket, filter, has_index.subscribe(), &has_consumer, by);
        let (index, (collected, scan)) = try_join(read_index, read_records).await?;
        let CertifiedListing { live, gone } = certify(bucket, filter, &index, collected, by).await?;
        let mut listed_revisions: HashMap<Key, u64> = gone.into_iter().collect();
        listed_revisions.extend(live.iter().map(|(key, version)| (key.clone(), version.revision)));
        let listing = listing_at(&index, live);
        let changes = WatchChanges {
            scan,
            env: bucket.env().clone(),
            description: describe(bucket, filter),
            listed_revisions,
            index_seq: index.last_seq,
            last_reported: 0,
        };
        Ok(BucketWatch { listing, changes })
    });
    let opened = bucket.env().within(by, opening).await.unwrap_or_else(|_| Err(timeout()));
    opened.map_err(|unknown| unknown.during("watch", describe(bucket, filter)))
}
