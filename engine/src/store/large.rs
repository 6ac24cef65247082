//! Reads a bucket that is full of finished records: only its changes, or only its oldest records.
//!
//! Uses [`super::bulk`]. See "Buckets full of finished records" in `docs/internals/listings.md`. Tests: here, and `engine/tests/engine/finished.rs`.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::backup::Cursor;
use coordproto::key::{Filter, Key};
use coordproto::listing::{Head, Origin, StreamState, Version};
use jiff::Timestamp;

use super::listing::{LIST_WITHIN, describe, timeout};
use super::{Bucket, Listing, ReadConsistency, back_off, bulk};
use crate::env::Instant;
use crate::priority::Priority;

/// From this many records on, a listing of all of them costs too much.
pub(crate) const LARGE: u64 = 16_384;

/// From this many records on, the maintenance reads by sequence. The allocator would keep the memory of its listings.
const MAINTAINED_IN_PAGES: u64 = 2 * bulk::PAGE as u64;

/// Whether the maintenance should read the bucket by sequence.
pub(crate) fn has_pages(bucket: &impl Bucket) -> bool {
    bucket.notes().records() >= MAINTAINED_IN_PAGES
}

/// Whether the bucket was large at the last look.
pub(crate) fn is_large(bucket: &impl Bucket) -> bool {
    bucket.notes().records() >= LARGE
}

/// The state of a bucket that has this size and can be read by sequence. Another bucket costs no request.
pub(crate) async fn head_if<B: Bucket>(bucket: &B, has_size: fn(&B) -> bool) -> Result<Option<Head>, Unknown> {
    if has_size(bucket) { Box::pin(bucket.head(bucket.deadline())).await } else { Ok(None) }
}

/// How far a reader has followed a bucket.
#[derive(Debug, Default)]
pub(super) struct Position {
    pub(super) origin: Origin,
    pub(super) cursor: Cursor,
    /// Whether the last reading came to its end.
    pub(super) is_complete: bool,
}

impl Position {
    pub(super) fn is_at(&self, head: &Head) -> bool {
        self.is_complete && self.cursor.after >= head.stream.last_seq
    }

    /// Begins the first reading in the store's fastest way. [`Position::advance`] reads the rest, and checks the count.
    async fn begin(&mut self, bucket: &impl Bucket, head: &Head, mut take: impl FnMut(Key, Version) + Send) {
        self.cursor.counted = head.stream.records;
        let mut take_page = |page| {
            let mut entries = Vec::new();
            bulk::take(&mut self.cursor, page, &mut entries);
            entries.into_iter().for_each(|(key, version)| take(key, version));
        };
        bucket.first_pages(&mut take_page, bucket.env().now() + LIST_WITHIN).await;
    }

    /// Gives each later record to `take`, up to a new barrier. After an error or a cancellation, the next call goes on.
    pub(super) async fn advance(
        &mut self,
        bucket: &impl Bucket,
        head: &Head,
        mut take: impl FnMut(Key, Version),
    ) -> Result<(), Unknown> {
        // Until a reading is complete, its count of records must go on, or a short replica would pass.
        if std::mem::take(&mut self.is_complete) {
            self.cursor.read = head.stream.records;
            self.cursor.counted = head.stream.records;
        }
        while !self.is_complete {
            let mut cursor = self.cursor.clone();
            let (entries, is_last) = Box::pin(bulk::advance(bucket, &mut cursor)).await?;
            entries.into_iter().for_each(|(key, version)| take(key, version));
            self.cursor = cursor;
            self.is_complete = is_last;
        }
        Ok(())
    }
}

/// The unfinished records of a bucket, as of their last listing.
#[derive(Debug, Default)]
pub(super) struct Unfinished {
    /// How many readings have begun.
    begun: AtomicU64,
    kept: AssertUnwindSafe<tokio::sync::Mutex<Kept>>,
}

#[derive(Debug, Default)]
struct Kept {
    position: Position,
    records: BTreeMap<Key, Version>,
    /// The number of the last complete reading, and of the last one with a barrier.
    by_leader: u64,
    by_quorum: u64,
    clock: Timestamp,
}

impl Kept {
    async fn update(
        &mut self,
        bucket: &impl Bucket,
        head: &Head,
        (number, needs_barrier): (u64, bool),
        is_finished: impl Fn(&Key, &Version) -> bool + Sync,
    ) -> Result<(), Unknown> {
        if !head.origin.has_stream_of(&self.position.origin) {
            *self = Kept::default();
            self.position.origin = head.origin.clone();
        }
        self.records.retain(|key, version| version.revision >= head.first_seq && !is_finished(key, version));
        if needs_barrier || !self.position.is_at(head) {
            let mut take = |key: Key, version: Version| {
                // A slice would keep the connection's whole buffer alive.
                match version.value.as_deref().filter(|_| !is_finished(&key, &version)).map(Bytes::copy_from_slice) {
                    None => self.records.remove(&key),
                    value => self.records.insert(key, Version { value, ..version }),
                };
            };
            if self.position.cursor.after == 0 {
                self.position.begin(bucket, head, &mut take).await;
            }
            let advanced = self.position.advance(bucket, head, take).await;
            if let Err(Unknown { cause: Cause::Garbage(_), .. }) = advanced {
                // An earlier page may have lacked records.
                *self = Kept::default();
            }
            advanced?;
            self.by_quorum = number;
        }
        self.by_leader = number;
        self.clock = head.stream.clock;
        Ok(())
    }
}

/// Lists the records that are not finished. `None` if the bucket cannot be read by sequence.
///
/// All callers of one bucket need the same `is_finished`, and a finished version must stay so. A purged record may be listed.
pub(crate) async fn unfinished<B: Bucket>(
    bucket: &B,
    (filter, certified): (&Filter, &ReadConsistency),
    is_finished: impl Fn(&Key, &Version) -> bool + Sync,
    by: Instant,
) -> Result<Option<Listing>, Unknown> {
    let listing = Box::pin(async {
        let Unfinished { begun, kept } = &*bucket.notes().unfinished;
        let needs_barrier = *certified != ReadConsistency::Leader;
        let earlier = begun.load(Ordering::SeqCst);
        let mut kept = kept.lock().await;
        // All calls that wait share the first reading that began after them.
        if earlier >= if needs_barrier { kept.by_quorum } else { kept.by_leader } {
            let number = begun.fetch_add(1, Ordering::SeqCst) + 1;
            let Some(head) = bucket.head(by).await? else { return Ok(None) };
            bucket.notes().release_mirror(filter);
            kept.update(bucket, &head, (number, needs_barrier), is_finished).await?;
        }
        let selected = kept.records.iter().filter(|(key, _)| filter.selects(key.as_str()));
        let entries = selected.map(|(key, version)| (key.clone(), version.clone())).collect();
        Ok(Some(Listing { entries, clock: kept.clock, last_seq: kept.position.cursor.after }))
    });
    let listed = bucket.env().within(by, Priority::Listing.run(listing)).await.unwrap_or_else(|_| Err(timeout()));
    listed.map_err(|unknown| unknown.during("list", describe(bucket, filter)))
}

/// Whether a record had this age at the broker's time `clock`.
pub(crate) fn has_age(written: Timestamp, (age, clock): (Duration, Timestamp)) -> bool {
    Duration::try_from(written.duration_until(clock)).unwrap_or_default() >= age
}

/// Gives the records after a sequence that have this age to `take`. They come from any replica that has reached the leader's `head`.
pub(crate) async fn scan_old(
    bucket: &impl Bucket,
    mut after: u64,
    (age, head): (Duration, &Head),
    mut take: impl FnMut(Key, Version),
) -> Result<(), Unknown> {
    let StreamState { clock, last_seq, .. } = head.stream;
    let mut stale_until = None;
    let mut waits = 0;
    loop {
        let tail = bucket.page_after(after, bulk::PAGE, bucket.deadline()).await?;
        let is_empty = tail.entries.is_empty();
        let mut goes_on = false;
        let mut ends_young = false;
        for (key, version) in tail.entries {
            let is_old = has_age(version.written, (age, clock));
            // Old records can follow those that a leader with a wrong clock has stamped.
            after = version.revision;
            ends_young = !is_old;
            goes_on = goes_on || is_old || version.written > clock;
            if is_old && key != Key::barrier() {
                take(key, version);
            }
        }
        if after >= last_seq || ends_young && (tail.pending == 0 || !goes_on) {
            return Ok(());
        }
        if tail.pending > 0 && !is_empty {
            continue;
        }
        match stale_until {
            // The last record may be purged, so only a new one can show that a replica has caught up.
            None => stale_until = bucket.barrier(bucket.deadline()).await.map(|_| Some(bucket.deadline()))?,
            Some(by) if bucket.env().now() < by => back_off(bucket.env(), waits, 0).await,
            Some(_) => {
                return Err(Unknown::settled("list", bucket.name(), Cause::Stale { answered: after, known: last_seq }));
            }
        }
        waits += 1;
    }
}

/// Whether [`scan_old`] has failed in a bucket that is small enough to list.
pub(crate) fn needs_listing(bucket: &impl Bucket, scanned: &Result<(), Unknown>) -> bool {
    scanned.is_err() && !is_large(bucket)
}

#[cfg(test)]
mod tests {
    use super::super::faulty::{Fault, Verb};
    use super::super::scripted::Scripted;
    use super::super::{Expect, Write};
    use super::*;

    async fn count(b: &Scripted, certified: &ReadConsistency) -> Result<usize, Unknown> {
        let listed = unfinished(&b.faulty, (&Filter::every(), certified), |_, _| false, b.raw.deadline()).await;
        listed.map(|listing| listing.unwrap().entries.len())
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_listings_share_the_next_reading_but_not_the_one_under_way() {
        let b = Scripted::new().await;
        let certified = ReadConsistency::Quorum(b.raw.barrier(b.raw.deadline()).await.unwrap());
        b.befalls(Verb::Put, [Fault::Delay(Duration::from_millis(30))]);
        futures_util::future::try_join_all((0..20).map(|_| count(&b, &certified))).await.unwrap();
        assert_eq!(b.calls.lock().iter().filter(|verb| **verb == Verb::Put).count(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn interrupted_reading_that_missed_records_is_unknown_and_begins_again() {
        let b = Scripted::new().await;
        for key in ["a", "b", "c"] {
            let _stored = b.raw.put(&Key::parse(key).unwrap(), Write::Value("v".into()), Expect::Any).await.unwrap();
        }
        b.faulty.notes().unfinished.kept.lock().await.position.cursor.after = 2;
        count(&b, &ReadConsistency::Leader).await.unwrap_err();
        assert_eq!(count(&b, &ReadConsistency::Leader).await, Ok(3));
    }
}
