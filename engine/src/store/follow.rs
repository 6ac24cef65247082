//! A watch that never ends: it decodes records, and reopens the underlying watch after a failure.
//!
//! A record that does not decode interrupts the watch until it is corrected. The watch does not report an expiry or a purge,
//! because the broker sends no message for them.
//!
//! Uses [`watch`](super::watch). Events: "How a watch works" in `docs/internals/listings.md`. Tests: in this file.

use std::future::Future;
use std::mem::{Discriminant, discriminant};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::KeyVersion;
use jiff::Timestamp;

use super::listing::LIST_TIMEOUT;
use super::watch::{WatchChanges, watch_by_quorum};
use super::{Bucket, BucketWatch, SlotBucket, sealing};
use crate::backoff::Backoff;
use crate::env::{Env, Instant};

/// The first wait between repeated openings. It doubles from there.
const REOPEN_WAIT_MIN: Duration = Duration::from_millis(50);

/// The longest wait before an opening. A watch that lasted this long counts as a success, and the next one opens at once.
const REOPEN_WAIT_MAX: Duration = Duration::from_secs(2);

/// Decodes a record from its key, revision and value.
pub type RecordDecoder<T> = fn(&Key, u64, &Bytes) -> Result<T, Cause>;

/// An event of a watch.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchEvent<T> {
    /// The bucket's whole content, certified. Replace your copy with it.
    Snapshot {
        /// The live records, sorted and without duplicates.
        entries: Vec<(Key, T)>,
        /// The broker's clock at an instant inside the listing.
        clock: Timestamp,
    },
    /// This key has a new record, or was removed.
    Changed(Key, Option<T>),
    /// Your copy may be stale until the next [`WatchEvent::Snapshot`]. The next call reopens the watch, and returns this event
    /// again if that fails.
    Interrupted(Unknown),
}

type OpeningWatch<P> = Pin<Box<dyn Future<Output = Result<BucketWatch<P>, Unknown>> + Send>>;

/// A watch on a filter of a bucket, reopened for ever. Dropping it removes its consumer.
pub struct RecordWatcher<B: Bucket, T> {
    slot: SlotBucket<B>,
    filter: KeyFilter,
    decode: RecordDecoder<T>,
    /// Whether a quorum certifies each snapshot.
    by_quorum: bool,
    phase: WatchPhase<B::KeyScan>,
    /// Consecutive openings that led to no lasting watch.
    failed_openings: u32,
    /// The last interruption since the last [`WatchEvent::Snapshot`]. A repeat of it is not logged.
    logged_interruption: Option<WatchInterruption>,
}

/// What distinguishes one interruption from another in the log.
#[derive(PartialEq)]
struct WatchInterruption {
    resource: Box<str>,
    cause: Discriminant<Cause>,
}

enum WatchPhase<P> {
    /// The watch is opening. The future is kept between calls, so a cancelled call loses no progress.
    Opening(OpeningWatch<P>),
    /// The watch has delivered its snapshot.
    Open { changes: WatchChanges<P>, since: Instant },
}

impl<B: Bucket, T> RecordWatcher<B, T> {
    /// Watches the keys that `filter` selects. Nothing is sent before the first call of `next`.
    pub fn new(slot: SlotBucket<B>, filter: KeyFilter, decode: RecordDecoder<T>) -> RecordWatcher<B, T> {
        RecordWatcher::opening(slot, filter, decode, false)
    }

    /// As [`RecordWatcher::new`], but every snapshot begins with a barrier. A cut-off leader then hides no key.
    pub(crate) fn by_quorum(slot: SlotBucket<B>, filter: KeyFilter, decode: RecordDecoder<T>) -> RecordWatcher<B, T> {
        RecordWatcher::opening(slot, filter, decode, true)
    }

    fn opening(
        slot: SlotBucket<B>,
        filter: KeyFilter,
        decode: RecordDecoder<T>,
        by_quorum: bool,
    ) -> RecordWatcher<B, T> {
        let phase = WatchPhase::Opening(open(&slot, &filter, by_quorum, slot.env().now()));
        RecordWatcher { slot, filter, decode, by_quorum, phase, failed_openings: 0, logged_interruption: None }
    }

    /// Waits for the next event. The first is [`WatchEvent::Snapshot`], or [`WatchEvent::Interrupted`] with its cause.
    ///
    /// The future may be dropped in a `select` and called again; no event is lost.
    pub async fn next(&mut self) -> WatchEvent<T> {
        let event = match &mut self.phase {
            WatchPhase::Opening(opening) => match opening.await {
                Ok(watch) => self.snapshot_of(watch),
                Err(unknown) => Err(unknown),
            },
            WatchPhase::Open { changes, .. } => match changes.next().await {
                Ok((key, version)) => self.decode(&key, &version).map(|record| WatchEvent::Changed(key, record)),
                Err(unknown) => Err(unknown),
            },
        };
        event.unwrap_or_else(|unknown| self.interrupt(unknown))
    }

    /// Decodes the listing of a watch that has just opened, and continues with its changes.
    fn snapshot_of(&mut self, watch: BucketWatch<B::KeyScan>) -> Result<WatchEvent<T>, Unknown> {
        let BucketWatch { listing, changes } = watch;
        let mut entries = Vec::with_capacity(listing.entries.len());
        for (key, version) in listing.entries {
            if let Some(record) = self.decode(&key, &version)? {
                entries.push((key, record));
            }
        }
        self.phase = WatchPhase::Open { changes, since: self.env().now() };
        if self.logged_interruption.take().is_some() {
            tracing::info!(bucket = self.bucket_name(), filter = %self.filter, "watch_restored");
        }
        Ok(WatchEvent::Snapshot { entries, clock: listing.clock })
    }

    /// Ends the current watch, and schedules the next opening.
    fn interrupt(&mut self, unknown: Unknown) -> WatchEvent<T> {
        let now = self.env().now();
        if let WatchPhase::Open { since, .. } = &self.phase
            && now.since(*since) >= REOPEN_WAIT_MAX
        {
            self.failed_openings = 0;
        }
        let wait = reopen_wait(self.env(), self.failed_openings);
        self.failed_openings = self.failed_openings.saturating_add(1);
        self.phase = WatchPhase::Opening(open(&self.slot, &self.filter, self.by_quorum, now + wait));
        let interruption =
            WatchInterruption { resource: unknown.resource.clone(), cause: discriminant(&unknown.cause) };
        if self.logged_interruption.as_ref() != Some(&interruption) {
            tracing::warn!(%unknown, "watch_ended");
            self.logged_interruption = Some(interruption);
        }
        WatchEvent::Interrupted(unknown)
    }

    fn decode(&self, key: &Key, version: &KeyVersion) -> Result<Option<T>, Unknown> {
        let Some(value) = &version.value else { return Ok(None) };
        let record = if let Some(bucket) = self.slot.opened().filter(|bucket| sealing::is_installed(*bucket)) {
            sealing::open(bucket, key, value).and_then(|value| (self.decode)(key, version.revision, &value))
        } else {
            (self.decode)(key, version.revision, value)
        };
        let resource = || format!("{} {key}", self.bucket_name());
        record.map(Some).map_err(|cause| Unknown::settled("watch", resource(), cause))
    }

    fn env(&self) -> &Env {
        self.slot.env()
    }

    fn bucket_name(&self) -> &str {
        self.slot.opened().map_or_else(|| self.slot.slot().name, Bucket::name)
    }
}

/// A future that opens the watch at the instant `at`.
fn open<B: Bucket>(slot: &SlotBucket<B>, filter: &KeyFilter, by_quorum: bool, at: Instant) -> OpeningWatch<B::KeyScan> {
    let slot = slot.clone();
    let filter = filter.clone();
    Box::pin(async move {
        slot.env().sleep_until(at).await;
        let bucket = slot.bucket().await?;
        let by = bucket.env().now() + LIST_TIMEOUT;
        if by_quorum { watch_by_quorum(bucket, &filter, by).await } else { bucket.watch(&filter, by).await }
    })
}

/// The wait after this many consecutive failures: none at first, then jittered and doubling.
fn reopen_wait(env: &Env, failed_openings: u32) -> Duration {
    if failed_openings == 0 {
        return Duration::ZERO;
    }
    Backoff::new(REOPEN_WAIT_MIN, REOPEN_WAIT_MAX).after(failed_openings - 1, env)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use coordproto::key::{KeyClass, Resource};
    use futures_util::FutureExt;

    use super::super::faulty::{BucketVerb, Fault, FaultyStore};
    use super::super::memory::{MemoryBucket, MemoryStore};
    use super::super::{BucketSpec, ExpectedRevision, PutAnswer, Store, WriteContent};
    use super::*;

    type FaultyBucket = FaultyStore<MemoryBucket>;

    fn text(_: &Key, _: u64, value: &Bytes) -> Result<String, Cause> {
        String::from_utf8(value.to_vec()).map_err(|error| Cause::Undecodable(error.to_string().into()))
    }

    async fn bucket(env: &Env) -> (FaultyStore<MemoryStore>, FaultyBucket) {
        let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 1 };
        let bucket = store.open(&spec).await.unwrap();
        (store, bucket)
    }

    async fn put(bucket: &FaultyBucket, name: &str, value: &'static [u8]) -> Key {
        let key = Resource::parse(name).unwrap().key().clone();
        let put =
            bucket.put(&key, WriteContent::Value(Bytes::from_static(value)), ExpectedRevision::Any).await.unwrap();
        assert!(matches!(put, PutAnswer::Stored(_)));
        key
    }

    fn follow(bucket: &FaultyBucket) -> RecordWatcher<FaultyBucket, String> {
        RecordWatcher::new(
            SlotBucket::of_opened(&coordproto::slot::LEASES, bucket.clone()),
            KeyClass::seat().filter(),
            text,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_is_told_at_every_look_ever_more_seldom_and_ends_by_itself() {
        let env = Env::seeded(1);
        let (store, bucket) = bucket(&env).await;
        let key = put(&bucket, "seat:a", b"1").await;
        store.choose(|call| if call.verb == BucketVerb::Index { Fault::DropRequest } else { Fault::None });
        let mut follow = follow(&bucket);
        let mut waits = Vec::new();
        for _ in 0..12 {
            let began = env.now();
            let WatchEvent::Interrupted(unknown) = follow.next().await else { panic!("nobody answers") };
            assert_eq!((unknown.op, &*unknown.resource, unknown.cause), ("watch", "b seat.>", Cause::Timeout));
            waits.push(env.now().since(began));
        }
        assert_eq!(waits[..2], [Duration::ZERO; 2], "at once the first time");
        let bound = |n: u32| (REOPEN_WAIT_MIN * (1 << n)).min(REOPEN_WAIT_MAX);
        for (n, wait) in (0..).zip(&waits[2..]) {
            assert!(bound(n) / 2 <= *wait && *wait <= bound(n) + Duration::from_millis(1), "{waits:?}");
        }
        store.choose(|_| Fault::None);
        let is_snapshot =
            |event| matches!(event, WatchEvent::Snapshot { entries, .. } if entries == [(key.clone(), "1".to_owned())]);
        assert!(is_snapshot(follow.next().await));

        // A watch that ends at once counts as a failed opening. One that lasted reopens at once.
        for (life, at_once) in [(Duration::ZERO, false), (REOPEN_WAIT_MAX, true)] {
            env.sleep(life).await;
            put(&bucket, "seat:a", b"\xff").await;
            assert!(matches!(follow.next().await, WatchEvent::Interrupted(_)));
            put(&bucket, "seat:a", b"1").await;
            let began = env.now();
            assert!(is_snapshot(follow.next().await));
            assert_eq!(env.now().since(began) < REOPEN_WAIT_MAX / 2, at_once, "after a life of {life:?}");
        }
    }

    /// A caller in a `select` that cancels the call more often than an opening finishes.
    #[tokio::test(start_paused = true)]
    async fn looks_that_are_given_up_lose_nothing() {
        let env = Env::seeded(1);
        let (store, bucket) = bucket(&env).await;
        put(&bucket, "seat:a", b"1").await;
        let opened = Arc::new(AtomicUsize::new(0));
        let count = opened.clone();
        store.choose(move |call| match call.verb {
            BucketVerb::KeyScan => {
                count.fetch_add(1, Ordering::Relaxed);
                Fault::Slow(Duration::from_secs(1))
            }
            _ => Fault::None,
        });
        let mut follow = follow(&bucket);
        let mut next_event = async || {
            for cancellations in 0.. {
                match env.within(env.now() + Duration::from_millis(300), follow.next()).await {
                    Ok(event) => return (cancellations, event),
                    Err(_) => assert!(cancellations < 100, "it never comes"),
                }
            }
            unreachable!("it counts for ever")
        };
        let (cancellations, event) = next_event().await;
        assert!(cancellations > 0 && matches!(event, WatchEvent::Snapshot { entries, .. } if entries.len() == 1));
        assert_eq!(opened.load(Ordering::Relaxed), 1, "it goes on where it was");
    }

    #[tokio::test(start_paused = true)]
    async fn a_day_without_a_change_is_no_end() {
        let env = Env::seeded(1);
        let (_store, bucket) = bucket(&env).await;
        let mut follow = follow(&bucket);
        assert!(matches!(follow.next().await, WatchEvent::Snapshot { .. }));
        let quiet = env.within(env.now() + Duration::from_secs(50 * 60 * 60), follow.next()).await;
        assert!(quiet.is_err(), "{quiet:?}");
        let key = put(&bucket, "seat:a", b"1").await;
        assert_eq!(follow.next().await, WatchEvent::Changed(key, Some("1".to_owned())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_told_once_however_often_it_is_delivered() {
        let env = Env::seeded(1);
        let (store, bucket) = bucket(&env).await;
        put(&bucket, "seat:a", b"1").await;
        store.choose(|call| if call.verb == BucketVerb::KeyScan { Fault::Replay } else { Fault::None });
        let mut follow = follow(&bucket);
        assert!(matches!(follow.next().await, WatchEvent::Snapshot { entries, .. } if entries.len() == 1));
        for name in ["seat:b", "seat:c"] {
            let key = put(&bucket, name, b"1").await;
            assert_eq!(follow.next().await, WatchEvent::Changed(key, Some("1".to_owned())));
        }
    }

    /// The leader reports a removal later than the index, and the scan delivers the same removal afterwards.
    #[tokio::test(start_paused = true)]
    async fn what_the_answer_tells_already_is_no_change() {
        let env = Env::seeded(1);
        let memory = MemoryStore::new(env.clone());
        let store = FaultyStore::new(memory.clone(), env.clone(), |_| Fault::None);
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 1 };
        let bucket = store.open(&spec).await.unwrap();
        let below = memory.open(&spec).await.unwrap();
        let gone = put(&bucket, "seat:a", b"1").await;
        store.choose(move |call| match call.verb {
            BucketVerb::KeyScan => Fault::Split(0),
            BucketVerb::Read => {
                let removed = below
                    .put(&gone, WriteContent::Removal, ExpectedRevision::Any)
                    .now_or_never()
                    .expect("the twin does not wait");
                assert!(matches!(removed, Ok(PutAnswer::Stored(_))));
                Fault::None
            }
            _ => Fault::None,
        });
        let mut follow = follow(&bucket);
        assert!(matches!(follow.next().await, WatchEvent::Snapshot { entries, .. } if entries.is_empty()));
        store.choose(|_| Fault::None);
        let next = put(&bucket, "seat:b", b"1").await;
        assert_eq!(follow.next().await, WatchEvent::Changed(next, Some("1".to_owned())));
    }
}
