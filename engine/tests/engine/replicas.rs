//! Listings without an index, from a replica that catches up or has lost records, on a store in memory.

use std::sync::atomic::{AtomicU32, Ordering};

use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{FullScan, KeyVersion, PageCursor, StreamTail};
use engine::store::memory::{MemoryBucket, MemoryStore};
use engine::store::{
    Bucket, BucketSpec, ExpectedRevision, PutAnswer, ReadConsistency, ScannedRecord, Store, WriteContent, bulk,
};
use futures_util::FutureExt;
use kit::{Hooked, Hooks};
use parking_lot::Mutex;

use crate::processes::Processes;

/// Enough keys for a full scan, and for a mirror but no full scan.
const SCANNED_KEYS: usize = 1_100;
const MIRRORED_KEYS: usize = 300;

/// The replica that answers every full scan and every read by sequence. Healthy ones answer the other requests.
struct Replica {
    leader: MemoryBucket,
    /// The keys that it has lost for good.
    lost: Mutex<Vec<Key>>,
    /// The records that the leader has purged, and that a full scan still finds.
    unpurged: Mutex<Vec<(Key, KeyVersion)>>,
    /// For how many replies it lacks [`rewritten`], whose replacement lies beyond each of them.
    catches_up_for: AtomicU32,
}

impl Replica {
    fn hide_from(&self, entries: &mut Vec<(Key, KeyVersion)>) {
        entries.retain(|(key, _)| !self.lost.lock().contains(key));
        if self.hides_rewritten() {
            entries.retain(|(key, _)| *key != rewritten());
        }
    }

    fn hides_rewritten(&self) -> bool {
        let left = self.catches_up_for.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        if left.is_ok() {
            write(&self.leader, &rewritten()).now_or_never().unwrap();
        }
        left.is_ok()
    }
}

impl Hooks for Replica {
    /// The shortcuts are the subject of these tests.
    const LIES: bool = false;

    fn scan_all(&self, mut scan: FullScan) -> FullScan {
        self.hide_from(&mut scan.entries);
        scan.entries.extend(self.unpurged.lock().clone());
        scan.entries.sort_by_key(|(_, version)| version.revision);
        scan
    }

    fn tail(&self, mut tail: StreamTail) -> StreamTail {
        self.hide_from(&mut tail.entries);
        tail
    }

    fn skips(&self, delivery: &ScannedRecord) -> bool {
        delivery.key == Some(rewritten()) && self.hides_rewritten()
    }
}

fn key(number: usize) -> Key {
    Key::parse(&format!("k{number}")).unwrap()
}

fn rewritten() -> Key {
    key(7)
}

async fn write(bucket: &MemoryBucket, key: &Key) {
    let written =
        tokio::task::coop::unconstrained(bucket.put(key, WriteContent::Value("v".into()), ExpectedRevision::Any)).await;
    assert!(matches!(written, Ok(PutAnswer::Stored(_))));
}

/// A bucket with three replicas and this many keys, as a reader sees it.
async fn reader_of(keys: usize) -> Hooked<MemoryBucket, Replica> {
    let memory: MemoryStore = Processes::new().memory;
    let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 3 };
    let leader = memory.open(&spec).await.unwrap();
    for number in 0..keys {
        write(&leader, &key(number)).await;
    }
    let replica =
        Replica { leader, lost: Mutex::default(), unpurged: Mutex::default(), catches_up_for: AtomicU32::new(0) };
    Hooked::new(memory, replica).open(&spec).await.unwrap()
}

/// Purges a key on the leader.
async fn purge(replica: &Replica, key: Key) {
    let version = replica.leader.get(&key).await.unwrap().unwrap();
    replica.leader.purge(&key, version.revision).await.unwrap();
    replica.unpurged.lock().push((key, version));
}

/// Whether a listing by a quorum has exactly the leader's keys.
async fn is_exact(reader: &Hooked<MemoryBucket, Replica>) -> bool {
    let by = reader.deadline();
    let quorum = ReadConsistency::Quorum(reader.barrier(by).await.unwrap());
    let listing = reader.list(&KeyFilter::every(), &quorum, by).await.unwrap();
    let index = reader.index(&KeyFilter::every(), by).await.unwrap();
    listing.entries.into_iter().map(|(key, _)| key).eq(index.keys())
}

/// The scan's state of the stream is from before the rewrite, as a deposed leader's is. So its count matches.
#[tokio::test(start_paused = true)]
async fn full_scan_with_a_surplus_key_in_place_of_a_rewritten_one_is_completed() {
    let reader = reader_of(SCANNED_KEYS).await;
    purge(&reader.hooks, key(100)).await;
    reader.hooks.catches_up_for.store(1, Ordering::Relaxed);
    assert!(is_exact(&reader).await);
    assert_eq!(reader.hooks.catches_up_for.load(Ordering::Relaxed), 0, "the replica has answered");
}

#[tokio::test(start_paused = true)]
async fn mirror_of_a_replica_that_keeps_catching_up_is_exact_beside_a_purge() {
    for replies in 1..=20 {
        let reader = reader_of(MIRRORED_KEYS).await;
        assert!(is_exact(&reader).await);
        purge(&reader.hooks, key(100)).await;
        assert!(is_exact(&reader).await);
        purge(&reader.hooks, key(101)).await;
        write(&reader.hooks.leader, &rewritten()).await;
        reader.hooks.catches_up_for.store(replies, Ordering::Relaxed);
        assert!(is_exact(&reader).await, "{replies}");
        assert!(reader.hooks.catches_up_for.load(Ordering::Relaxed) < replies, "the replica has answered");
    }
}

#[tokio::test(start_paused = true)]
async fn full_scan_and_mirror_need_a_replica_that_lost_as_many_records_as_were_purged_to_be_wrong() {
    for keys in [SCANNED_KEYS, MIRRORED_KEYS] {
        for (lost, purged) in (0..3).flat_map(|lost| (0..3).map(move |purged| (lost, purged))) {
            let reader = reader_of(keys).await;
            if keys == MIRRORED_KEYS {
                // The second listing loads the mirror.
                assert!(is_exact(&reader).await && is_exact(&reader).await);
            }
            for number in keys..keys + lost {
                write(&reader.hooks.leader, &key(number)).await;
                reader.hooks.lost.lock().push(key(number));
            }
            for number in 100..100 + purged {
                purge(&reader.hooks, key(number)).await;
            }
            let is_undetected = lost > 0 && lost == purged;
            assert_eq!(is_exact(&reader).await, !is_undetected, "{keys} keys, {lost} lost, {purged} purged");
        }
    }
}

/// A backup and the listing of a bucket full of finished records share this reading.
#[tokio::test(start_paused = true)]
async fn reading_by_sequence_has_a_rewritten_key_that_replicas_hide_behind_many_barriers() {
    for hidden_behind_barriers in 0..=20 {
        let reader = reader_of(MIRRORED_KEYS).await;
        // The first reply comes before any barrier.
        reader.hooks.catches_up_for.store(hidden_behind_barriers + 1, Ordering::Relaxed);
        let (entries, next) = bulk::page(&reader, PageCursor::default()).await.unwrap();
        assert_eq!(next, None);
        assert!(entries.iter().any(|(key, _)| *key == rewritten()), "{hidden_behind_barriers}");
        assert_eq!(reader.hooks.catches_up_for.load(Ordering::Relaxed), 0, "the replica has answered");
    }
}
