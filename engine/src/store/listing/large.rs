//! Tells when a bucket is too large to list, and reads only the oldest records of such a bucket.
//!
//! Uses [`cursor`](super::cursor). See "Buckets full of finished records" in `docs/internals/listings.md`. Tests:
//! `engine/tests/engine/finished.rs`.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::Key;
use coordproto::listing::{KeyVersion, StreamHead, StreamState};
use jiff::Timestamp;

use super::cursor::{PAGE_RECORDS, PageRequests};
use crate::store::Bucket;

/// From this many records on, a listing of all of them costs too much.
pub(crate) const LARGE: u64 = 16_384;

/// From this many records on, the maintenance reads in pages. The allocator would keep the memory of its listings.
const PAGED_MAINTENANCE_RECORDS_MIN: u64 = 2 * PAGE_RECORDS as u64;

/// Whether the maintenance should read the bucket in pages.
pub(crate) fn has_pages(bucket: &impl Bucket) -> bool {
    bucket.notes().records() >= PAGED_MAINTENANCE_RECORDS_MIN
}

/// Whether the bucket was large when the leader last described it.
pub(crate) fn is_large(bucket: &impl Bucket) -> bool {
    bucket.notes().records() >= LARGE
}

/// The leader's head, if the bucket `has_size` and can be read by sequence. Any other bucket costs no request.
pub(crate) async fn head_if<B: Bucket>(bucket: &B, has_size: fn(&B) -> bool) -> Result<Option<StreamHead>, Unknown> {
    if has_size(bucket) { Box::pin(bucket.head(bucket.deadline())).await } else { Ok(None) }
}

/// Whether a record had this age at the broker's time `clock`.
pub(crate) fn has_age(written: Timestamp, age: Duration, clock: Timestamp) -> bool {
    Duration::try_from(written.duration_until(clock)).unwrap_or_default() >= age
}

/// Gives `take` the records after sequence `after` that had this age at the leader's `head`.
///
/// Records are in the order of their age, so it stops at the young ones. Unlike [`next_page`](super::cursor::next_page), it
/// ignores holes, because the replacement of a record is young. It needs a barrier only if a replica ends before the head.
pub(crate) async fn scan_old(
    bucket: &impl Bucket,
    mut after: u64,
    age: Duration,
    head: &StreamHead,
    mut take: impl FnMut(Key, KeyVersion),
) -> Result<(), Unknown> {
    let StreamState { clock, last_seq, .. } = head.stream;
    // The barrier's round trip takes the place of the first wait.
    let mut requests = PageRequests::new(bucket, "list", 1);
    loop {
        let tail = requests.page_after(after).await?;
        let is_empty = tail.entries.is_empty();
        let has_more = tail.pending > 0;
        let mut old_may_follow = false;
        let mut ends_young = false;
        for (key, version) in tail.entries {
            let is_old = has_age(version.written, age, clock);
            after = version.revision;
            ends_young = !is_old;
            // A record from the future had a leader with a wrong clock, and old records can follow it.
            old_may_follow |= is_old || version.written > clock;
            if is_old && key != Key::barrier() {
                take(key, version);
            }
        }
        let has_passed_old_records = ends_young && !(has_more && old_may_follow);
        if after >= last_seq || has_passed_old_records {
            return Ok(());
        }
        if has_more && !is_empty {
            continue;
        }
        if requests.has_written_barrier() {
            requests.wait_for_replica(after, last_seq).await?;
        } else {
            // The head's last record may be purged, so only a new one can show that a replica has caught up.
            requests.write_barrier().await?;
        }
    }
}

/// Whether [`scan_old`] has failed in a bucket that is small enough to list.
pub(crate) fn needs_listing(bucket: &impl Bucket, scanned: &Result<(), Unknown>) -> bool {
    scanned.is_err() && !is_large(bucket)
}
