//! Lists the few unfinished records of a bucket that is full of finished ones, such as released locks.
//!
//! An index would name them all, and a [mirror](super::mirror) would hold them all. So the process reads each record once, keeps
//! only the unfinished ones, and from then on reads the changes. The mirror's proof does not apply, because it counts every
//! record. This one relies on the barriers of the [page cursor](super::cursor), and does not notice a purge.
//!
//! Uses [`KeptCursor`]. See "Buckets full of finished records" in `docs/internals/listings.md`. Tests: in this file, and
//! `engine/tests/engine/finished.rs`.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{KeyVersion, StreamHead};
use jiff::Timestamp;

use super::cursor::KeptCursor;
use super::run_until;
use crate::env::Instant;
use crate::store::{Bucket, Listing, ReadConsistency};

/// The unfinished records of a bucket, shared by all its listings.
#[derive(Debug, Default)]
pub(in crate::store) struct UnfinishedCache {
    /// How many readings have begun. This also numbers them, from 1.
    readings_begun: AtomicU64,
    kept: AssertUnwindSafe<tokio::sync::Mutex<UnfinishedRecords>>,
}

#[derive(Debug, Default)]
struct UnfinishedRecords {
    position: KeptCursor,
    records: BTreeMap<Key, KeyVersion>,
    /// The number of the last complete reading.
    last_reading: u64,
    /// The number of the last complete reading that wrote a barrier.
    last_reading_by_quorum: u64,
    /// The broker's clock at the last complete reading.
    clock: Timestamp,
}

impl UnfinishedRecords {
    /// Reads the changes up to the leader's `head`, as the reading with this number.
    async fn update(
        &mut self,
        bucket: &impl Bucket,
        head: &StreamHead,
        reading: u64,
        needs_barrier: bool,
        is_finished: impl Fn(&Key, &KeyVersion) -> bool + Sync,
    ) -> Result<(), Unknown> {
        if !head.origin.has_stream_of(&self.position.origin) {
            *self = UnfinishedRecords::default();
            self.position.origin = head.origin.clone();
        }
        self.records.retain(|key, version| version.revision >= head.first_seq && !is_finished(key, version));
        if needs_barrier || !self.position.has_reached(head) {
            let mut take = |key: Key, version: KeyVersion| match version.value.as_deref() {
                Some(value) if !is_finished(&key, &version) => {
                    // A slice would keep the connection's whole buffer alive.
                    let value = Some(Bytes::copy_from_slice(value));
                    self.records.insert(key, KeyVersion { value, ..version });
                }
                Some(_) | None => {
                    self.records.remove(&key);
                }
            };
            if self.position.cursor.after == 0 {
                self.position.read_first_pages(bucket, head, &mut take).await;
            }
            let result = self.position.read_to_end(bucket, head, take).await;
            if let Err(Unknown { cause: Cause::Garbage(_), .. }) = result {
                // An earlier page may have lacked records, so the next reading starts from the beginning.
                *self = UnfinishedRecords::default();
            }
            result?;
            self.last_reading_by_quorum = reading;
        }
        self.last_reading = reading;
        self.clock = head.stream.clock;
        Ok(())
    }
}

/// Lists the records that are not finished. `None` if the bucket cannot be read by sequence.
///
/// All callers of one bucket need the same `is_finished`, and a finished version must stay so. A purged record may be listed.
pub(crate) async fn list<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    consistency: &ReadConsistency,
    is_finished: impl Fn(&Key, &KeyVersion) -> bool + Sync,
    by: Instant,
) -> Result<Option<Listing>, Unknown> {
    let listing = Box::pin(async {
        let cache = &bucket.notes().unfinished;
        let needs_barrier = *consistency != ReadConsistency::Leader;
        let begun_before_call = cache.readings_begun.load(Ordering::SeqCst);
        let mut kept = cache.kept.lock().await;
        // Calls that waited for the lock share one reading. It must have begun after them, or it could miss their writes.
        let last_usable_reading = if needs_barrier { kept.last_reading_by_quorum } else { kept.last_reading };
        if last_usable_reading <= begun_before_call {
            let reading = cache.readings_begun.fetch_add(1, Ordering::SeqCst) + 1;
            let Some(head) = bucket.head(by).await? else { return Ok(None) };
            bucket.notes().release_mirror(filter);
            kept.update(bucket, &head, reading, needs_barrier, is_finished).await?;
        }
        let selected = kept.records.iter().filter(|(key, _)| filter.selects(key.as_str()));
        let entries = selected.map(|(key, version)| (key.clone(), version.clone())).collect();
        Ok(Some(Listing { entries, clock: kept.clock, last_seq: kept.position.cursor.after }))
    });
    // Unlike other listings, it has no grace after `by`. Its pages have their own deadlines, and do not end at `by`.
    run_until(bucket, filter, by, listing).await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store::faulty::{BucketVerb, Fault};
    use crate::store::scripted::ScriptedBucket;
    use crate::store::{ExpectedRevision, WriteContent};

    async fn count(b: &ScriptedBucket, consistency: &ReadConsistency) -> Result<usize, Unknown> {
        let listed = list(&b.faulty, &KeyFilter::every(), consistency, |_, _| false, b.raw.deadline()).await;
        listed.map(|listing| listing.unwrap().entries.len())
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_listings_share_the_next_reading_but_not_the_one_under_way() {
        let b = ScriptedBucket::new().await;
        let consistency = ReadConsistency::Quorum(b.raw.barrier(b.raw.deadline()).await.unwrap());
        b.inject(BucketVerb::Put, [Fault::Delay(Duration::from_millis(30))]);
        futures_util::future::try_join_all((0..20).map(|_| count(&b, &consistency))).await.unwrap();
        assert_eq!(b.calls.lock().iter().filter(|verb| **verb == BucketVerb::Put).count(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn interrupted_reading_that_missed_records_is_unknown_and_begins_again() {
        let b = ScriptedBucket::new().await;
        for key in ["a", "b", "c"] {
            let _stored = b
                .raw
                .put(&Key::parse(key).unwrap(), WriteContent::Value("v".into()), ExpectedRevision::Any)
                .await
                .unwrap();
        }
        b.faulty.notes().unfinished.kept.lock().await.position.cursor.after = 2;
        count(&b, &ReadConsistency::Leader).await.unwrap_err();
        assert_eq!(count(&b, &ReadConsistency::Leader).await, Ok(3));
    }
}
