//! Lists and follows a class with many ended leases. Their records stay for hours, and a process reads each only once.
//!
//! Uses [`unfinished`]. Tests: `engine/tests/engine/finished.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::lease::LeaseExpiry;
use coordproto::listing::KeyVersion;
use coordproto::record::lease::LeaseRecord;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use parking_lot::Mutex;

use super::LeasesInner;
use crate::env::Instant;
use crate::store::listing::large::{self, LARGE};
use crate::store::listing::{LIST_TIMEOUT, unfinished};
use crate::store::{Bucket, BucketWatch, Listing, ReadConsistency};

/// Any class in the bucket `duties`. They share their clock.
const DUTY_CLASS: &str = "worker";

/// How often a crowded class is asked for changes, and for how many.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_RECORDS: usize = 1000;

/// The filters of the classes that were found crowded since the bucket became large.
#[derive(Default)]
pub(super) struct CrowdedClasses(Mutex<BTreeSet<String>>);

type CrowdedChanges<'a> = BoxStream<'a, Result<(Key, KeyVersion), Unknown>>;

/// All records of a filter, and their changes on some replica.
pub(super) async fn watch_all<'a>(
    bucket: &impl Bucket,
    filter: &KeyFilter,
) -> Result<(Listing, CrowdedChanges<'a>), Unknown> {
    let BucketWatch { listing, changes } = bucket.watch(filter, bucket.deadline()).await?;
    Ok((listing, stream::unfold(changes, |mut changes| async { Some((changes.next().await, changes)) }).boxed()))
}

impl<B: Bucket> LeasesInner<B> {
    /// The records of a crowded class in `duties` that may be live. `None` for another class.
    pub(super) async fn list_crowded(
        &self,
        filter: &KeyFilter,
        consistency: &ReadConsistency,
        by: Instant,
    ) -> Result<Option<Listing>, Unknown> {
        if !self.is_crowded(filter, by).await? {
            return Ok(None);
        }
        let clock = self.clock_of(DUTY_CLASS).await?;
        let has_ended = |_: &Key, version: &KeyVersion| match LeaseRecord::of(version).transpose() {
            Some(Ok(record)) if record.owner.is_some() => {
                self.has_deadline(&record, LeaseExpiry::ByDeadline)
                    && self.deadlines_of(DUTY_CLASS).has_ended((version.revision, version.written), record.ttl(), clock)
            }
            Some(Ok(_)) | None => true,
            // It makes the listing of its class unknown.
            Some(Err(_)) => false,
        };
        unfinished::list(&self.duties, filter, consistency, has_ended, by).await
    }

    async fn is_crowded(&self, filter: &KeyFilter, by: Instant) -> Result<bool, Unknown> {
        if !large::is_large(&self.duties) {
            self.crowded.0.lock().clear();
            return Ok(false);
        }
        if self.crowded.0.lock().contains(filter.as_str()) {
            return Ok(true);
        }
        let is_crowded = match self.duties.tail(filter, 0, 1, by).await {
            Ok(tail) => tail.pending >= LARGE,
            // The bucket cannot be read by sequence.
            Err(Unknown { cause: Cause::NoResponders, .. }) => false,
            Err(unknown) => return Err(unknown),
        };
        if is_crowded {
            self.crowded.0.lock().insert(filter.as_str().to_owned());
        }
        Ok(is_crowded)
    }

    /// The leases of a filter in `duties`, and their changes on some replica. A consumer would deliver all ended ones first.
    pub(super) async fn watch_duties<'a>(
        &'a self,
        filter: &'a KeyFilter,
    ) -> Result<(Listing, CrowdedChanges<'a>), Unknown> {
        let bucket = &self.duties;
        let by = self.env.now() + LIST_TIMEOUT;
        let Some(listing) = self.list_crowded(filter, &ReadConsistency::Leader, by).await? else {
            return watch_all(bucket, filter).await;
        };
        let origin = bucket.head(by).await?.map(|head| head.origin).unwrap_or_default();
        let polls = stream::try_unfold((listing.last_seq, origin), move |(after, origin)| async move {
            self.env.sleep(POLL_INTERVAL).await;
            let head = bucket.head(bucket.deadline()).await?.filter(|head| head.origin.has_stream_of(&origin));
            let head = head.ok_or_else(|| Unknown::settled("watch", filter.as_str(), Cause::Disconnected))?;
            let mut entries = Vec::new();
            if head.stream.last_seq > after {
                entries = bucket.page_after(after, POLL_RECORDS, bucket.deadline()).await?.entries;
            }
            let after = entries.last().map_or(after, |(_, version)| version.revision);
            entries.retain(|(key, _)| filter.selects(key.as_str()) && *key != Key::barrier());
            Ok::<_, Unknown>(Some((stream::iter(entries).map(Ok), (after, origin))))
        });
        Ok((listing, polls.try_flatten().boxed()))
    }
}
