//! What a listing returns, proved by the leader's index or by a quorum: every key once, no older than its start.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coordproto::answer::{Cause, Landing, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::PageCursor;
use engine::lease::RenewAnswer;
use engine::store::counting::CountingStore;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::listing::LIST_TIMEOUT;
use engine::store::{
    Barrier, Bucket, ExpectedRevision, Listing, PutAnswer, ReadConsistency, Store, WriteContent, bulk,
};
use engine::tasks;
use futures_util::{StreamExt, stream};

use super::stores::{bucket, bucket_through, key, stored, value};
use crate::{Fixture, before_it_goes_on, class, eventually, held, terms};

/// Lists the seats with the usual deadline.
pub(super) async fn seats<B: Bucket>(bucket: &B, certified: &ReadConsistency) -> Result<Listing, Unknown> {
    bucket.list(&class("seat").filter(), certified, bucket.env().now() + LIST_TIMEOUT).await
}

pub(super) async fn barrier<B: Bucket>(bucket: &B) -> Barrier {
    bucket.barrier(bucket.deadline()).await.expect("nothing is failing")
}

/// Both kinds of proof, for a listing that starts now.
pub(super) async fn strategies<B: Bucket>(bucket: &B) -> [ReadConsistency; 2] {
    [ReadConsistency::Leader, ReadConsistency::Quorum(barrier(bucket).await)]
}

/// Writes a record to use as a barrier.
pub(super) async fn barrier_at<B: Bucket>(bucket: &B, name: &str) -> Barrier {
    let sent = bucket.env().now();
    let revision = stored(bucket, name, value("barrier"), ExpectedRevision::Any).await;
    Barrier { bucket: bucket.name().into(), key: key(name), revision, sent }
}

pub(super) fn names(listing: &Listing) -> Vec<&str> {
    listing.entries.iter().map(|(key, _)| key.as_str()).collect()
}

pub(super) fn seat_names(n: usize) -> Vec<String> {
    (0..n).map(|i| format!("seat:s{i:04}")).collect()
}

/// Writes these seats concurrently, and returns their revisions.
pub(super) async fn fill<B: Bucket>(bucket: &B, seats: &[String]) -> Vec<u64> {
    let writes: Vec<_> = seats.iter().map(|name| stored(bucket, name, value("v"), ExpectedRevision::Any)).collect();
    stream::iter(writes).buffered(256).collect().await
}

fn standing(seats: &[String], revisions: &[u64]) -> Vec<(Key, u64)> {
    seats.iter().map(|name| key(name)).zip(revisions.iter().copied()).collect()
}

fn revisions(listing: &Listing) -> Vec<(Key, u64)> {
    listing.entries.iter().map(|(key, version)| (key.clone(), version.revision)).collect()
}

/// Expects a listing to fail once its barrier's record is gone. A stale replica with the record still gives a valid proof.
async fn refused<S: Store, B: Bucket>(t: &Fixture<S>, b: &B, gone: &Barrier) -> Unknown {
    let quorum = ReadConsistency::Quorum(gone.clone());
    eventually(&t.env, "no member proves anything by it", || async {
        match seats(b, &quorum).await {
            Ok(listing) => assert!(t.lags(), "{listing:?}"),
            Err(refused) if refused.cause == (Cause::Stale { answered: 0, known: gone.revision }) => {
                return Some(refused);
            }
            // Only a busy machine may time out.
            Err(refused) => assert!(!t.leaps && refused.cause == Cause::Timeout, "{refused}"),
        }
        None
    })
    .await
}

/// Rewrites each seat until the result is dropped, and notes its last acknowledged revision.
fn keep_rewriting<B: Bucket>(bucket: &B, seats: &[String], acked: &Arc<Vec<AtomicU64>>) -> Vec<tasks::Task<()>> {
    let rewrite = |(place, name): (usize, &String)| {
        let (bucket, acked, name) = (bucket.clone(), acked.clone(), name.clone());
        tasks::spawn(async move {
            loop {
                let revision = stored(&bucket, &name, value("v"), ExpectedRevision::Any).await;
                acked[place].store(revision, Ordering::SeqCst);
                tokio::task::yield_now().await;
            }
        })
    };
    seats.iter().enumerate().map(rewrite).collect()
}

/// A backup and the listing of a bucket full of finished records share this reading.
pub async fn a_copy_under_rewrites_has_every_key_and_no_old_value<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    let seats = seat_names(20);
    let acked: Arc<Vec<AtomicU64>> = Arc::new(fill(&b, &seats).await.into_iter().map(AtomicU64::new).collect());
    let _rewriting = keep_rewriting(&b, &seats[..10], &acked);
    for round in 0..50 {
        let known: Vec<u64> = acked.iter().map(|revision| revision.load(Ordering::SeqCst)).collect();
        let mut copy = BTreeMap::new();
        let mut next = Some(PageCursor::default());
        while let Some(cursor) = next {
            let entries;
            (entries, next) = Box::pin(bulk::page(&b, cursor)).await.expect("nothing is failing");
            copy.extend(entries);
        }
        assert_eq!(copy.len(), seats.len(), "round {round}");
        for ((key, version), known) in copy.iter().zip(known) {
            assert!(version.revision >= known, "round {round}: {key} at {}, {known} is known", version.revision);
        }
    }
}

/// Under constant rewrites every listing has each key once. A quorum listing has every write acknowledged before its
/// barrier.
pub async fn a_listing_under_rewrites_is_never_short_and_never_old<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    let seats_of_five = seat_names(5);
    let first = fill(&b, &seats_of_five).await;
    let acked: Arc<Vec<AtomicU64>> = Arc::new(first.into_iter().map(AtomicU64::new).collect());
    let rewriting = keep_rewriting(&b, &seats_of_five[..3], &acked);
    let mut unknown = [0; 3];
    for round in 0..900 {
        let known: Vec<u64> = acked.iter().map(|revision| revision.load(Ordering::SeqCst)).collect();
        let certified = match round % 3 {
            0 => ReadConsistency::Leader,
            1 => ReadConsistency::Quorum(barrier(&b).await),
            _ => ReadConsistency::Quorum(barrier_at(&b, &seats_of_five[4]).await),
        };
        let listing = match seats(&b, &certified).await {
            Ok(listing) => listing,
            // Under these writes, every replica that replies may be older than the barrier.
            Err(Unknown { cause: Cause::Stale { .. }, .. })
                if certified != ReadConsistency::Leader && t.replicas > 1 =>
            {
                unknown[round % 3] += 1;
                continue;
            }
            Err(unknown) => panic!("nothing is failing: {unknown}"),
        };
        assert_eq!(names(&listing), ["seat.s0000", "seat.s0001", "seat.s0002", "seat.s0003", "seat.s0004"], "{round}");
        if let ReadConsistency::Quorum(barrier) = &certified {
            for ((key, version), known) in listing.entries.iter().zip(known) {
                assert!(version.revision >= known, "round {round}: {key} at {}, {known} is known", version.revision);
                assert!(*key != barrier.key || version.revision == barrier.revision);
            }
        }
    }
    drop(rewriting);
    println!("unknown of 300 each, by the leader, by a barrier, by a record: {unknown:?}");
    assert!(unknown[0] == 0 && unknown.iter().all(|unknown| *unknown < 150), "most are answered: {unknown:?}");
}

/// Classes that fit one batch get, and classes that need several. The barrier is a record of the class, or outside it.
pub async fn a_class_of_any_size_is_listed_whole<S: Store>(t: Fixture<S>) {
    let counting = CountingStore::new(t.store.clone());
    // Full scans and mirrors have their own cases.
    let by_index =
        |call: &BucketCall<'_>| if call.verb == BucketVerb::FullScan { Fault::DropRequest } else { Fault::None };
    let faulty = FaultyStore::new(counting.clone(), t.env.clone(), by_index);
    let b = bucket_through(&t, &faulty, None).await;
    let all = seat_names(2_500);
    let mut revisions_of: Vec<u64> = Vec::new();
    for n in [1, 1_023, 1_024, 1_025, 2_500] {
        revisions_of.extend(fill(&b, &all[revisions_of.len()..n]).await);
        let inside = barrier_at(&b, &all[n - 1]).await;
        revisions_of[n - 1] = inside.revision;
        let want = standing(&all[..n], &revisions_of);
        let beside = barrier(&b).await;
        // One batch get carries 1,024 records, the barrier included.
        for (barrier, one_answer) in [(inside, n <= 1_024), (beside, n < 1_024)] {
            counting.take();
            let listing = seats(&b, &ReadConsistency::Quorum(barrier)).await.unwrap();
            assert_eq!(revisions(&listing), want, "{n}");
            let calls = counting.take();
            assert_eq!((calls.key_scans, calls.read, calls.put), (0, 0, 0), "{n}: {calls:?}");
            assert!(calls.index > 0 && (one_answer || calls.batches > 1), "{n}: {calls:?}");
        }
        t.lists(want.clone(), || async { revisions(&seats(&b, &ReadConsistency::Leader).await.unwrap()) }).await;
        // No consumer can be created.
        faulty.choose(|call| match call.verb {
            BucketVerb::KeyScan | BucketVerb::FullScan => Fault::DropRequest,
            _ => Fault::None,
        });
        let listing = seats(&b, &ReadConsistency::Leader).await.unwrap();
        let read: Vec<Key> = listing.entries.iter().map(|(key, _)| key.clone()).collect();
        assert_eq!(read, want.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>(), "{n}");
        faulty.choose(by_index);
    }
}

/// With names this long, one request carries fewer keys than one reply could.
pub async fn a_class_of_the_longest_names_is_listed_whole<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    let all: Vec<String> = (0..1_100).map(|i| format!("seat:{i:04}{}", "x".repeat(1_000))).collect();
    let written = fill(&b, &all).await;
    for certified in strategies(&b).await {
        assert_eq!(revisions(&seats(&b, &certified).await.unwrap()), standing(&all, &written));
    }
}

/// A listing of the whole bucket has the records of every class, and no barriers.
pub async fn every_record_is_listed_and_no_barrier<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    for name in ["seat:a", "node:n1", "worker:w:1", "seat:team.lead", "seat:é"] {
        stored(&b, name, value("v"), ExpectedRevision::At(0)).await;
    }
    stored(&b, "seat:gone", value("v"), ExpectedRevision::At(0)).await;
    stored(&b, "seat:gone", WriteContent::Removal, ExpectedRevision::Any).await;
    let mut all: Vec<Key> = ["seat:a", "node:n1", "worker:w:1", "seat:team.lead", "seat:é"].map(key).into();
    all.sort_unstable();
    for certified in strategies(&b).await {
        let every = b.list(&KeyFilter::every(), &certified, b.deadline()).await.unwrap();
        assert_eq!(every.entries.into_iter().map(|(key, _)| key).collect::<Vec<_>>(), all, "{certified:?}");
        let listing = seats(&b, &certified).await.unwrap();
        let of_class: Vec<_> = all.iter().map(Key::as_str).filter(|key| key.starts_with("seat.")).collect();
        assert_eq!(names(&listing), of_class, "{certified:?}");
    }
    let index = b.index(&KeyFilter::every(), b.deadline()).await.unwrap();
    assert!(index.keys().all(|key| key != Key::barrier()));
}

/// An empty class is a definite answer. The barrier distinguishes it from a replica without data.
pub async fn an_empty_class_is_an_answer<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    assert_eq!(seats(&b, &ReadConsistency::Leader).await.unwrap().entries, [], "nothing was ever written");
    for certified in strategies(&b).await {
        assert_eq!(seats(&b, &certified).await.unwrap().entries, []);
    }
    stored(&b, "seat:a", value("v"), ExpectedRevision::At(0)).await;
    stored(&b, "seat:a", WriteContent::Removal, ExpectedRevision::Any).await;
    stored(&b, "node:a", value("v"), ExpectedRevision::At(0)).await;
    for certified in strategies(&b).await {
        assert_eq!(seats(&b, &certified).await.unwrap().entries, [], "a marker and another class's key");
    }
}

/// A barrier stays valid when it is overwritten or removed to a marker. Once its record is gone, the listing is unknown.
pub async fn a_barrier_proves_as_long_as_its_record_stands<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    for n in [3, 1_100] {
        let all = seat_names(n);
        for name in [all[0].as_str(), "node:n1"] {
            fill(&b, &all).await;
            let barrier = barrier_at(&b, name).await;
            let quorum = ReadConsistency::Quorum(barrier.clone());
            assert_eq!(seats(&b, &quorum).await.unwrap().entries.len(), n);
            let over = barrier_at(&b, name).await;
            assert_eq!(seats(&b, &quorum).await.unwrap().entries.len(), n);
            let removed = stored(&b, name, WriteContent::Removal, ExpectedRevision::At(over.revision)).await;
            let rest = n - usize::from(name == all[0]);
            // A marker is a record too. A replica without the marker or the purge still has a valid barrier.
            t.lists(rest, || async { seats(&b, &quorum).await.unwrap().entries.len() }).await;
            assert_eq!(b.purge(&key(name), removed).await.unwrap(), 1);
            let gone = refused(&t, &b, &barrier).await;
            assert_eq!((gone.op, gone.landing), ("list", Landing::Settled));
            assert_eq!(*gone.resource, *format!("{} seat.>", b.name()));
        }
    }
}

/// An expired barrier proves nothing. The records that it should prove have expired too.
pub async fn a_barrier_that_has_aged_away_proves_nothing<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, Some(Duration::from_millis(1_200))).await;
    stored(&b, "seat:a", value("v"), ExpectedRevision::At(0)).await;
    let old = barrier(&b).await;
    eventually(&t.env, "the barrier is gone", || async {
        let copy = b.read_batch(&[Key::barrier().as_str()], b.deadline()).await.unwrap();
        (copy == engine::store::BatchRead::Whole(engine::store::ReplicaSnapshot::default())).then_some(())
    })
    .await;
    refused(&t, &b, &old).await;
    // This record is older than the barrier, and a stale replica may keep it a moment longer.
    t.lists(vec![], || async { seats(&b, &ReadConsistency::Quorum(barrier(&b).await)).await.unwrap().entries }).await;
}

/// Every batch get of a large class returns the barrier's record. If it changes between two, the later revision is listed.
pub async fn a_barrier_that_moves_meanwhile_is_listed_as_it_was_read_last<S: Store>(t: Fixture<S>) {
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let direct = bucket(&t, None).await;
    let b = bucket_through(&t, &faulty, None).await;
    let all = seat_names(4_200);
    fill(&direct, &all).await;
    for (n, then) in [value("later"), WriteContent::Removal].into_iter().enumerate() {
        let at = &all[1_500 + n];
        eventually(&t.env, "a listing whose last part has what was written", || async {
            let before = barrier_at(&direct, at).await;
            let moved = Arc::new(AtomicU64::new(0));
            let (below, write, stands, moves) = (direct.clone(), then.clone(), before.clone(), moved.clone());
            let (mut asked, at) = (HashSet::new(), at.clone());
            // One request for all keys, then five parts, four at a time. The fifth starts after another was answered.
            faulty.choose(move |call| {
                match call.verb {
                    BucketVerb::FullScan => return Fault::DropRequest,
                    BucketVerb::ReadBatch => asked.insert(call.about.to_owned()),
                    _ => return Fault::None,
                };
                if asked.len() == 6 && moves.load(Ordering::Relaxed) == 0 {
                    let after =
                        before_it_goes_on(stored(&below, &at, write.clone(), ExpectedRevision::At(stands.revision)));
                    moves.store(after, Ordering::Relaxed);
                }
                Fault::None
            });
            // A class this large takes long on a busy machine.
            let (quorum, by) = (ReadConsistency::Quorum(before.clone()), t.env.now() + LIST_TIMEOUT * 6);
            let listing = b.list(&class("seat").filter(), &quorum, by).await.unwrap();
            faulty.choose(|_| Fault::None);
            let after = moved.load(Ordering::Relaxed);
            assert_ne!(after, 0, "it takes five parts");
            let found: Vec<u64> =
                listing.entries.iter().filter(|(key, _)| *key == before.key).map(|(_, v)| v.revision).collect();
            // A stale replica answered the fifth part.
            if t.lags() && found == [before.revision] {
                return None;
            }
            let want = if then == WriteContent::Removal { vec![] } else { vec![after] };
            assert_eq!(found, want, "{then:?}, {} before", before.revision);
            assert_eq!(listing.entries.len(), 4_200 - n);
            Some(())
        })
        .await;
    }
}

/// A holder's last renewal serves as the barrier for listing leases, so the listing writes nothing.
pub async fn a_renewal_carries_a_listing_of_the_leases<S: Store>(t: Fixture<S>) {
    let counting = CountingStore::new(t.store.clone());
    let leases = t.leases_on(&counting, t.config()).await;
    let node = held(&leases, &terms(&leases, "node:n1", "n1:1")).await;
    let seat = held(&leases, &terms(&leases, "seat:a", "n1:1")).await;
    let duty = held(&leases, &terms(&leases, "worker:a", "n1:1")).await;
    // The seat was claimed after the node's last renewal, so only the next renewal proves it.
    assert_eq!(leases.renew(&node).await.unwrap(), RenewAnswer::Extended);
    counting.take();
    for (barrier, class_name, name) in [
        (leases.barrier(&node), "seat", "seat:a"),
        (leases.barrier(&seat), "node", "node:n1"),
        (leases.barrier(&duty), "worker", "worker:a"),
    ] {
        let views = leases.list(&class(class_name), &ReadConsistency::Quorum(barrier)).await.unwrap();
        assert_eq!(views.iter().map(|view| view.resource.name()).collect::<Vec<_>>(), [name]);
    }
    let calls = counting.take();
    assert_eq!((calls.put, calls.key_scans, calls.read, calls.stream_states), (0, 0, 0, 0), "{calls:?}");
    // A lease of another bucket proves nothing here, so the listing writes its own barrier.
    let views = leases.list(&class("worker"), &ReadConsistency::Quorum(leases.barrier(&node))).await.unwrap();
    assert_eq!(views.iter().map(|view| view.resource.name()).collect::<Vec<_>>(), ["worker:a"]);
    let barriers = counting.take().put;
    // A barrier with a late acknowledgement is written again.
    assert!(if t.leaps { barriers == 1 } else { barriers >= 1 }, "{barriers}");
}

/// Concurrent listings write the same barrier key without a conflict.
pub async fn a_barrier_is_written_whatever_stands_there<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    let (one, other) = futures_util::future::join(barrier(&b), barrier(&b)).await;
    assert_ne!(one.revision, other.revision);
    for barrier in [one, other] {
        assert_eq!(seats(&b, &ReadConsistency::Quorum(barrier)).await.unwrap().entries, []);
    }
    let seat = b.put(&key("seat:a"), value("v"), ExpectedRevision::At(0)).await.unwrap();
    assert!(matches!(seat, PutAnswer::Stored(_)));
}
