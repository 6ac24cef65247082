//! Lists a class by a full scan: all records of one replica, without an index of the keys.
//!
//! For a class that fills a large bucket, the index costs more than the values. A scan alone proves nothing, because its replica
//! may be stale. So the scan counts only if its last sequence and its number of records match the leader's. Records that are
//! written during the scan are read as a [mirror](super::mirror) reads them. By a quorum, the mirror's proof always follows.
//!
//! Uses [`Bucket::scan_all`]. Proof: "Full scans of large classes" in `docs/internals/listings.md`. Tests: in this file,
//! `tests/src/cases/drains.rs` and `engine/tests/engine/replicas.rs`.

use std::collections::HashMap;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::KeyFilter;
use coordproto::listing::{BucketMirror, KEYS_MAX, KeyIndex, StreamState, live, prefers_full_scan, prove};
use futures_util::future::try_join;
use parking_lot::Mutex;

use super::mirror::rounds::{self, MirrorFailure};
use super::{ListRequest, REMEMBERED_FILTERS_MAX, timeout, unknown};
use crate::env::Instant;
use crate::store::{Bucket, Listing};

/// How many listings of a filter skip the full scan after a failed one. The number doubles after each further failure, because
/// a bucket under constant writes is rarely quiet enough.
const SKIPPED_LISTINGS_MIN: u32 = 16;

/// The most listings that skip it.
const SKIPPED_LISTINGS_MAX: u32 = 256;

/// A pause also ends after this time for each listing that it would skip. Otherwise a process that rarely lists would stay slow
/// for hours.
const PAUSE_PER_SKIPPED_LISTING: Duration = Duration::from_secs(1);

/// How long a first listing waits for the size of its class.
const CLASS_SIZE_TIMEOUT: Duration = Duration::from_millis(250);

/// The expected time for each key, until a listing has measured it.
const ESTIMATED_TIME_PER_KEY: Duration = Duration::from_micros(10);

/// The filters for which full scans pay, and their results.
//
// The mirror pauses after a failure too, see `coordproto::listing::ListingHistory`, but by other rules. Its pause starts at one listing
// and has no time limit. This one starts longer, because each failure can cost the transfer of a whole bucket.
#[derive(Debug, Default)]
pub struct FullScanPolicy(Mutex<HashMap<Box<str>, ScanHistory>>);

/// What the listings of one filter have shown.
#[derive(Debug)]
struct ScanHistory {
    /// How many listings still skip the full scan.
    skips_left: u32,
    /// When they stop skipping it. `None` before the first failure.
    paused_until: Option<Instant>,
    /// How many listings skip it after the next failure.
    skips_after_failure: u32,
    /// How long the last listing took.
    listing_time: Duration,
}

impl FullScanPolicy {
    /// Whether a listing of `filter` should try a full scan. During a pause, this counts one skipped listing.
    pub(super) fn is_due(&self, filter: &KeyFilter, now: Instant, time_left: Duration) -> bool {
        let mut filters = self.0.lock();
        let Some(history) = filters.get_mut(filter.as_str()) else { return false };
        if history.skips_left > 0 && history.paused_until.is_some_and(|until| now < until) {
            history.skips_left -= 1;
            return false;
        }
        history.skips_left = 0;
        // The scan gets half of the time, and may take twice as long as the last listing.
        history.listing_time * 2 <= time_left / 2
    }

    /// Records a listing: `filter` selected `keys` keys in a bucket of `records` records, in the time `took`.
    pub(super) fn record_listing(&self, filter: &KeyFilter, keys: u64, records: u64, took: Duration) {
        let mut filters = self.0.lock();
        if !prefers_full_scan(keys, records) {
            filters.remove(filter.as_str());
        } else if let Some(history) = filters.get_mut(filter.as_str()) {
            history.listing_time = took;
        } else if filters.len() < REMEMBERED_FILTERS_MAX {
            let history = ScanHistory {
                skips_left: 0,
                paused_until: None,
                skips_after_failure: SKIPPED_LISTINGS_MIN,
                listing_time: took,
            };
            filters.insert(filter.as_str().into(), history);
        }
    }

    /// Records the size of a class that was not listed yet.
    fn record_size(&self, filter: &KeyFilter, keys: u64, records: u64) {
        self.record_listing(filter, keys, records, ESTIMATED_TIME_PER_KEY * keys.min(KEYS_MAX) as u32);
    }

    /// Begins a pause. Of several concurrent failures, only the first counts.
    pub(super) fn record_failure(&self, filter: &KeyFilter, now: Instant) {
        if let Some(history) = self.0.lock().get_mut(filter.as_str())
            && history.skips_left == 0
        {
            history.skips_left = history.skips_after_failure;
            history.paused_until = Some(now + PAUSE_PER_SKIPPED_LISTING * history.skips_left);
            history.skips_after_failure = (history.skips_left * 2).min(SKIPPED_LISTINGS_MAX);
        }
    }

    /// As [`FullScanPolicy::record_listing`], for a full scan. The next pause is a short one again.
    fn record_success(&self, filter: &KeyFilter, keys: u64, records: u64, took: Duration) {
        if let Some(history) = self.0.lock().get_mut(filter.as_str()) {
            history.skips_after_failure = SKIPPED_LISTINGS_MIN;
        }
        self.record_listing(filter, keys, records, took);
    }
}

/// Whether this listing should try a full scan, see [`FullScanPolicy::is_due`].
pub(super) fn is_due<B: Bucket>(request: &ListRequest<'_, B>) -> bool {
    let now = request.bucket.env().now();
    request.bucket.notes().full_scans.is_due(request.filter, now, request.by.since(now))
}

/// Before the first listing of a filter in a large bucket, finds out whether a full scan pays. Any replica counts the class.
pub(super) async fn estimate_class_size<B: Bucket>(request: &ListRequest<'_, B>) {
    let ListRequest { bucket, filter, by, .. } = *request;
    let env = bucket.env();
    let records = bucket.notes().records();
    let is_large_enough = prefers_full_scan(records.min(KEYS_MAX), 0);
    if !is_large_enough {
        return;
    }
    let keys = if filter.as_str() == KeyFilter::every().as_str() {
        records
    } else {
        let now = env.now();
        let timeout = bucket.notes().distance.allow(CLASS_SIZE_TIMEOUT, 1);
        let by = now + timeout.min(by.since(env.now()) / 8);
        // Without a count, the index shows the size.
        let Ok(Ok(tail)) = env.within(by, bucket.tail(filter, 0, 1, by)).await else { return };
        tail.entries.len() as u64 + tail.pending
    };
    bucket.notes().full_scans.record_size(filter, keys, records);
}

/// Changes to a full scan if the index of a first listing shows a larger class than [`estimate_class_size`] knew of.
pub(super) async fn list_if_class_has_grown<B: Bucket>(
    request: &ListRequest<'_, B>,
    index: &KeyIndex,
) -> Option<Listing> {
    let notes = request.bucket.notes();
    if !notes.mirrors.is_first_listing(request.filter) {
        return None;
    }
    notes.full_scans.record_size(request.filter, index.len() as u64, index.records);
    if is_due(request) { list(request).await } else { None }
}

/// Lists by a full scan. `None` if it failed or proved nothing.
pub(super) async fn list<B: Bucket>(request: &ListRequest<'_, B>) -> Option<Listing> {
    let ListRequest { bucket, filter, .. } = *request;
    let env = bucket.env();
    let request = request.with_half_of_the_time();
    let listed = env.within(request.by, Box::pin(scan_and_prove(&request))).await;
    match listed.unwrap_or_else(|_| Err(timeout())) {
        Ok(listing) => Some(listing),
        Err(unknown) => {
            tracing::debug!(
                target: "engine::store::full_scan", bucket = bucket.name(), %filter, %unknown, "listing_full_scan_refused"
            );
            bucket.notes().full_scans.record_failure(filter, env.now());
            None
        }
    }
}

async fn scan_and_prove<B: Bucket>(request: &ListRequest<'_, B>) -> Result<Listing, Unknown> {
    let ListRequest { bucket, filter, barrier, by, .. } = *request;
    let began = bucket.env().now();
    let (required_seq, scan) = match barrier {
        Some(barrier) => (barrier.revision, bucket.scan_all(by).await?),
        None => {
            // Every key that is live throughout the listing is in the leader's state at its start.
            let (at_start, scan) = try_join(bucket.stream_state(by), bucket.scan_all(by)).await?;
            (at_start.last_seq, scan)
        }
    };
    let record_success = |keys, stream: StreamState| {
        bucket.notes().full_scans.record_success(filter, keys, stream.records, bucket.env().now().since(began));
        bucket.notes().mirrors.record_listing(filter, keys, stream);
    };
    let stream = scan.after;
    let lacks_later_writes = scan.last < required_seq.max(stream.last_seq);
    // A replica that catches up can lack a key that a new leader has rewritten, and the state can be the deposed leader's. The
    // counts then match if the replica still has an expired record. Only a barrier after the scan rules that out.
    let needs_later_barrier = barrier.is_some() && bucket.replicas() > 1;
    if needs_later_barrier && scan.others > 0 {
        return Err(unknown(Cause::Garbage("a record of another writer's format".into())));
    }
    if (lacks_later_writes || needs_later_barrier) && scan.others == 0 {
        // A temporary mirror reads the later writes, and proves the result.
        let mut mirror = BucketMirror::default();
        mirror.require(required_seq);
        mirror.take(&scan.entries);
        drop(scan);
        let proved = rounds::list(request, &mut mirror, None, None).await.map_err(MirrorFailure::into_unknown)?;
        record_success(proved.keys, proved.stream);
        return Ok(proved.listing);
    }
    let entries = scan.whole(required_seq).map_err(unknown)?;
    if let Some(barrier) = barrier {
        prove(&entries, &barrier.key, barrier.revision).map_err(unknown)?;
    }
    let keys = entries.iter().filter(|(key, _)| filter.selects(key.as_str())).count() as u64;
    if keys > KEYS_MAX {
        return Err(unknown(Cause::TooMany { keys, most: KEYS_MAX }));
    }
    record_success(keys, stream);
    Ok(Listing { entries: live(entries, filter), clock: stream.clock, last_seq: required_seq })
}

#[cfg(test)]
mod tests {
    use coordproto::key::KeyClass;

    use super::*;
    use crate::env::Env;

    #[tokio::test]
    async fn full_scan_of_a_large_class_is_due_except_after_a_failure() {
        let policy = FullScanPolicy::default();
        let filter = KeyClass::seat().filter();
        let now = Env::seeded(1).now();
        let learn = |records| policy.record_listing(&filter, 5_000, records, Duration::from_secs(1));
        let is_due = || policy.is_due(&filter, now, Duration::from_secs(4));
        assert!(!is_due(), "nothing is known");
        learn(5_001);
        assert!(is_due() && is_due());
        assert!(!policy.is_due(&filter, now, Duration::from_millis(3_999)), "there is no time for two");
        let paused = || {
            policy.record_failure(&filter, now);
            learn(5_001);
            (0..1_000).take_while(|_| !is_due()).count()
        };
        assert_eq!([paused(), paused(), paused()], [16, 32, 64]);
        assert_eq!([paused(), paused(), paused()], [128, 256, 256]);
        policy.record_success(&filter, 5_000, 5_001, Duration::from_secs(1));
        policy.record_failure(&filter, now);
        policy.record_failure(&filter, now);
        assert_eq!((0..1_000).take_while(|_| !is_due()).count(), 16, "two at once are one");
        policy.record_failure(&filter, now);
        let is_due_after =
            |seconds| policy.is_due(&filter, now + PAUSE_PER_SKIPPED_LISTING * seconds, Duration::from_secs(4));
        assert_eq!([31, 32].map(is_due_after), [false, true], "rare listings wait for the time");
        learn(50_000);
        assert!(!is_due(), "a small part of its bucket");
    }

    #[tokio::test]
    async fn policy_remembers_a_bounded_number_of_filters() {
        let policy = FullScanPolicy::default();
        let now = Env::seeded(1).now();
        let filters: Vec<KeyFilter> = (0..=REMEMBERED_FILTERS_MAX)
            .map(|i| KeyClass::parse(&format!("c{i}")).expect("a class").filter())
            .collect();
        filters.iter().for_each(|filter| policy.record_listing(filter, 5_000, 5_000, Duration::ZERO));
        assert_eq!(
            filters.iter().filter(|filter| policy.is_due(filter, now, Duration::ZERO)).count(),
            REMEMBERED_FILTERS_MAX
        );
    }
}
