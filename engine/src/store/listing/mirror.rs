//! Lists from a mirror: the process keeps a copy of a bucket, and each listing reads only what has changed.
//!
//! A watch could keep such a copy current, but it costs heartbeats at rest, and reports neither expiry nor purges. So nothing
//! runs between two listings, and each listing proves the copy again. This file decides when a mirror is kept, and [`rounds`]
//! proves it.
//!
//! Uses [`ListingHistory`]. Proof: "Listings from a mirror" in `docs/internals/listings.md`. Tests: in this file,
//! `tests/src/cases/mirrors.rs` and `tests/tests/cluster/mirrors.rs`.

pub(super) mod rounds;

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::KeyFilter;
use coordproto::listing::{BucketMirror, ListingHistory, StreamOrigin, StreamState};
use parking_lot::Mutex;

use self::rounds::{MirrorFailure, MirrorListing};
use super::{ListRequest, REMEMBERED_FILTERS_MAX, timeout};
use crate::env::Instant;
use crate::store::{Bucket, Listing};

/// A mirror of this age is loaded again. That limits the life of an error that the count of records cannot show.
const MIRROR_AGE_MAX: Duration = Duration::from_secs(600);

/// A bucket's mirror, and which filters use it.
#[derive(Debug, Default)]
pub(in crate::store) struct Mirrors {
    /// What the listings of each filter have shown.
    histories: Mutex<HashMap<Box<str>, ListingHistory>>,
    /// Locked for a whole listing, because the proof must request the leader's head after the mirror's last records arrived.
    kept: AssertUnwindSafe<tokio::sync::Mutex<Option<KeptMirror>>>,
}

#[derive(Debug)]
struct KeptMirror {
    mirror: BucketMirror,
    /// The stream, the leader and the connection for which it is valid.
    origin: StreamOrigin,
    loaded: Instant,
}

impl Mirrors {
    /// Whether no listing of `filter` is recorded, and there is room to record one.
    pub(super) fn is_first_listing(&self, filter: &KeyFilter) -> bool {
        let histories = self.histories.lock();
        histories.len() < REMEMBERED_FILTERS_MAX && !histories.contains_key(filter.as_str())
    }

    /// Records a listing: `filter` selected `keys` keys, removal markers included.
    pub(super) fn record_listing(&self, filter: &KeyFilter, keys: u64, stream: StreamState) {
        let mut histories = self.histories.lock();
        if let Some(history) = histories.get_mut(filter.as_str()) {
            history.listed(keys, stream);
        } else if histories.len() < REMEMBERED_FILTERS_MAX {
            histories.insert(filter.as_str().into(), ListingHistory::new(keys, stream));
        }
        self.drop_if_unwanted(&histories);
    }

    /// If `filter` uses the mirror, makes its next listing a first one.
    pub(in crate::store) fn forget(&self, filter: &KeyFilter) {
        let mut histories = self.histories.lock();
        if histories.get(filter.as_str()).is_some_and(ListingHistory::wants_mirror) {
            histories.remove(filter.as_str());
            self.drop_if_unwanted(&histories);
        }
    }

    fn drop_if_unwanted(&self, histories: &HashMap<Box<str>, ListingHistory>) {
        if !histories.values().any(ListingHistory::wants_mirror)
            && let Ok(mut kept) = self.kept.try_lock()
        {
            *kept = None;
        }
    }

    /// Calls `work` with the history of `filter`, if it has one.
    fn with_history<T>(&self, filter: &KeyFilter, work: impl FnOnce(&mut ListingHistory) -> T) -> Option<T> {
        self.histories.lock().get_mut(filter.as_str()).map(work)
    }
}

/// Whether this listing should try the mirror. During a pause, this counts one skipped listing.
pub(super) fn is_due<B: Bucket>(request: &ListRequest<'_, B>) -> bool {
    let by_quorum = request.barrier.is_some();
    request.bucket.notes().mirrors.with_history(request.filter, |history| history.is_due(by_quorum)) == Some(true)
}

/// Lists from the mirror. `None` if it does not pay any more, or proved nothing.
pub(super) async fn list<B: Bucket>(request: &ListRequest<'_, B>) -> Option<Listing> {
    let ListRequest { bucket, filter, .. } = *request;
    let mirrors = &bucket.notes().mirrors;
    let request = request.with_half_of_the_time();
    let listed = bucket.env().within(request.by, Box::pin(load_and_prove(&request))).await;
    match listed.unwrap_or_else(|_| Err(timeout())) {
        Ok(Some(proved)) => {
            mirrors.record_listing(filter, proved.keys, proved.stream);
            return Some(proved.listing);
        }
        Ok(None) => {}
        Err(unknown) => {
            tracing::debug!(
                target: "engine::store::mirror", bucket = bucket.name(), %filter, %unknown, "listing_mirror_refused"
            );
        }
    }
    mirrors.with_history(filter, ListingHistory::failed);
    None
}

/// Lists from the kept mirror, or from a new one if that is outdated. `None` if a mirror does not pay.
async fn load_and_prove<B: Bucket>(request: &ListRequest<'_, B>) -> Result<Option<MirrorListing>, Unknown> {
    let ListRequest { bucket, filter, by, .. } = *request;
    let env = bucket.env();
    let mirrors = &bucket.notes().mirrors;
    let mut kept = mirrors.kept.lock().await;
    let Some(head) = bucket.head(by).await? else { return Ok(None) };
    let Some(history) = mirrors.with_history(filter, |history| history.clone()).filter(|history| history.admits(&head))
    else {
        *kept = None;
        return Ok(None);
    };
    if let Some(current) = &*kept {
        let cursor = current.mirror.cursor();
        // A head below the cursor is stale. That is no reason to drop the mirror: the rounds ask for another head.
        let has_few_changes = history.is_few(cursor, head.stream.last_seq.max(cursor));
        if current.origin != head.origin || env.now().since(current.loaded) >= MIRROR_AGE_MAX || !has_few_changes {
            *kept = None;
        }
    }
    let is_reused = kept.is_some();
    let origin = head.origin.clone();
    let mut new_mirror = BucketMirror::default();
    let mut head = Some(head);
    let full_scans = &bucket.notes().full_scans;
    // A full scan loads a large mirror faster. Its policy expects the time of the whole listing, of which `by` leaves half.
    if !is_reused && !request.is_paced && full_scans.is_due(filter, env.now(), by.since(env.now()) * 2) {
        let scan = bucket.scan_all(by).await.inspect_err(|_| full_scans.record_failure(filter, env.now()))?;
        new_mirror.take(&scan.entries);
        // The proof needs a head from after these records.
        head = None;
    }
    let current = kept.get_or_insert_with(|| KeptMirror { mirror: new_mirror, origin, loaded: env.now() });
    match rounds::list(request, &mut current.mirror, Some(&current.origin), head).await {
        Ok(proved) => {
            if is_reused {
                mirrors.with_history(filter, ListingHistory::worked);
            }
            Ok(Some(proved))
        }
        Err(MirrorFailure::Unproved(unknown)) => Err(unknown),
        Err(MirrorFailure::Unusable(unknown)) => {
            *kept = None;
            Err(unknown)
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use coordproto::key::Key;
    use coordproto::listing::MIRROR_BYTES_MAX;

    use super::*;
    use crate::store::scripted::ScriptedBucket;
    use crate::store::{ExpectedRevision, PutAnswer, ReadConsistency, WriteContent};

    const KEYS: usize = 64;

    async fn fill(b: &ScriptedBucket, bytes: usize) {
        let value = WriteContent::Value(Bytes::from(vec![0; bytes]));
        for number in 0..KEYS {
            let key = Key::parse(&format!("k{number}")).unwrap();
            assert!(matches!(b.raw.put(&key, value.clone(), ExpectedRevision::Any).await, Ok(PutAnswer::Stored(_))));
        }
    }

    /// Lists, and returns when the kept mirror was loaded.
    async fn loaded(b: &ScriptedBucket) -> Option<Instant> {
        let listing = b.raw.list(&KeyFilter::every(), &ReadConsistency::Leader, b.raw.deadline()).await.unwrap();
        assert_eq!(listing.entries.len(), KEYS);
        b.raw.notes().mirrors.kept.lock().await.as_ref().map(|kept| kept.loaded)
    }

    #[tokio::test(start_paused = true)]
    async fn mirror_is_kept_from_the_second_listing_and_loaded_again_when_old() {
        let b = ScriptedBucket::new().await;
        let env = b.raw.env();
        let began = b.raw.env().now();
        fill(&b, 1).await;
        assert_eq!([loaded(&b).await, loaded(&b).await], [None, Some(began)]);
        env.sleep(MIRROR_AGE_MAX / 2).await;
        assert_eq!(loaded(&b).await, Some(began));
        env.sleep(MIRROR_AGE_MAX / 2).await;
        assert_eq!(loaded(&b).await, Some(env.now()));
    }

    #[tokio::test(start_paused = true)]
    async fn mirror_is_dropped_when_only_unfinished_records_are_listed() {
        let b = ScriptedBucket::new().await;
        fill(&b, 1).await;
        assert!([loaded(&b).await, loaded(&b).await][1].is_some());
        crate::store::listing::unfinished::list(
            &b.raw,
            &KeyFilter::every(),
            &ReadConsistency::Leader,
            |_, _| true,
            b.raw.deadline(),
        )
        .await
        .unwrap();
        assert!(b.raw.notes().mirrors.kept.lock().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn mirror_is_dropped_when_its_bucket_grows_too_large() {
        let b = ScriptedBucket::new().await;
        fill(&b, 1).await;
        assert!([loaded(&b).await, loaded(&b).await][1].is_some());
        fill(&b, MIRROR_BYTES_MAX as usize / KEYS).await;
        for _ in 0..5 {
            assert_eq!(loaded(&b).await, None);
        }
    }
}
