//! Listing a large class by a full scan. When the scan proves nothing, the usual listing answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::Key;
use engine::store::counting::{CountingStore, RequestCounts};
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, ExpectedRevision, Listing, ReadConsistency, Store, WriteContent};
use engine::tasks;
use futures_util::stream::{self, StreamExt};

use super::listings::{barrier, barrier_at, fill, seat_names, seats};
use super::mirrors::costs;
use super::stores::{bucket, bucket_through, key, stored, value};
use crate::{Fixture, class};

/// More keys than one batched direct get can carry.
const LARGE: usize = 1_100;

/// How many listings to try until one uses a full scan. A stale replica makes a full scan unusable.
const ROUNDS: usize = 200;

fn revisions(listing: &Listing) -> BTreeMap<Key, u64> {
    listing.entries.iter().map(|(key, version)| (key.clone(), version.revision)).collect()
}

/// Lists with new handles, which have no mirror, until a full scan answers. Checks every listing, and returns the calls of
/// the last one.
async fn by_a_drain<S: Store>(t: &Fixture<S>, certified: &ReadConsistency, want: &BTreeMap<Key, u64>) -> RequestCounts {
    let counting = CountingStore::new(t.store.clone());
    for _ in 0..ROUNDS {
        let b = bucket_through(t, &counting, None).await;
        let listing = seats(&b, certified).await.expect("nothing is failing");
        let calls = counting.take();
        assert!(listing.entries.windows(2).all(|two| two[0].0 < two[1].0), "in order, each once");
        assert_eq!(revisions(&listing), *want, "{certified:?} {calls:?}");
        if calls.full_scans > 0 && calls.index == 0 {
            return calls;
        }
    }
    panic!("no drain in {ROUNDS} listings");
}

/// A full scan has every change since the last: keys removed, re-created, rewritten and added, and those of another
/// class.
pub async fn a_large_class_is_listed_again_without_an_index<S: Store>(t: Fixture<S>) {
    let counting = CountingStore::new(t.store.clone());
    let b = bucket_through(&t, &counting, None).await;
    let all = seat_names(LARGE);
    let mut want: BTreeMap<Key, u64> = all.iter().map(|name| key(name)).zip(fill(&b, &all).await).collect();
    for round in 0..3 {
        by_a_drain(&t, &ReadConsistency::Leader, &want).await;
        by_a_drain(&t, &ReadConsistency::Quorum(barrier(&b).await), &want).await;
        let inside = barrier_at(&b, &all[7]).await;
        want.insert(inside.key.clone(), inside.revision);
        by_a_drain(&t, &ReadConsistency::Quorum(inside), &want).await;

        stored(&b, &format!("node:n{round}"), value("v"), ExpectedRevision::Any).await;
        want.insert(key(&all[round]), stored(&b, &all[round], value("again"), ExpectedRevision::Any).await);
        let (gone, back) = (&all[100 + round], &all[200 + round]);
        stored(&b, gone, WriteContent::Removal, ExpectedRevision::Any).await;
        want.remove(&key(gone));
        let marker = stored(&b, back, WriteContent::Removal, ExpectedRevision::Any).await;
        assert_eq!(b.purge(&key(back), marker).await.unwrap(), 1);
        want.insert(key(back), stored(&b, back, value("back"), ExpectedRevision::At(0)).await);
        let new = format!("seat:t{round}");
        want.insert(key(&new), stored(&b, &new, value("v"), ExpectedRevision::At(0)).await);
    }
    // The first listing of another class in this bucket uses the index.
    counting.take();
    let nodes = b.list(&class("node").filter(), &ReadConsistency::Leader, b.deadline()).await.unwrap();
    assert_eq!((nodes.entries.len(), counting.take().index), (3, 1));

    // Once the newest record is purged, a full scan proves nothing until the next write. The answer is the same.
    let newest = stored(&b, "node:last", WriteContent::Removal, ExpectedRevision::Any).await;
    assert_eq!(b.purge(&key("node:last"), newest).await.unwrap(), 1);
    counting.take();
    t.lists(want, || async { revisions(&seats(&b, &ReadConsistency::Leader).await.unwrap()) }).await;
    assert!(counting.take().index > 0);
}

/// No full scan reads a small class, or a large one in a bucket with many records of other classes.
pub async fn what_is_small_or_one_of_many_is_not_drained<S: Store>(t: Fixture<S>) {
    let counting = CountingStore::new(t.store.clone());
    let b = bucket_through(&t, &counting, None).await;
    let all = seat_names(1_024);
    let nodes: Vec<String> = (0..129).map(|i| format!("node:n{i}")).collect();
    for (seats_of, new) in [(1_023, &all[..1_023]), (1_024, &[&all[1_023..], &nodes].concat())] {
        fill(&b, new).await;
        let b = bucket_through(&t, &counting, None).await;
        for _ in 0..3 {
            assert_eq!(seats(&b, &ReadConsistency::Leader).await.unwrap().entries.len(), seats_of);
            assert_eq!(counting.take().full_scans, 0, "{seats_of}");
        }
    }
}

/// While every record of a class is rewritten, each listing is complete. One proved by a barrier has every write from
/// before it.
pub async fn a_large_class_under_rewrites_is_never_short<S: Store>(t: Fixture<S>) {
    let counting = CountingStore::new(t.store.clone());
    let b = bucket_through(&t, &counting, None).await;
    let all = Arc::new(seat_names(LARGE));
    let acked: Arc<Vec<AtomicU64>> = Arc::new(fill(&b, &all).await.into_iter().map(AtomicU64::new).collect());
    let rewriting: Vec<_> = (0..4)
        .map(|writer| {
            let (b, all, acked) = (b.clone(), all.clone(), acked.clone());
            tasks::spawn(async move {
                for i in (0..LARGE).cycle().skip(writer * LARGE / 4) {
                    let revision = stored(&b, &all[i], value("v"), ExpectedRevision::Any).await;
                    acked[i].fetch_max(revision, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                }
            })
        })
        .collect();
    let (mut drained, mut unknown) = (0, 0);
    for round in 0..120 {
        let known: Vec<u64> = acked.iter().map(|revision| revision.load(Ordering::SeqCst)).collect();
        let certified = match round % 2 {
            0 => ReadConsistency::Leader,
            _ => ReadConsistency::Quorum(barrier(&b).await),
        };
        counting.take();
        let listing = match seats(&b, &certified).await {
            Ok(listing) => listing,
            Err(Unknown { cause: Cause::Stale { .. }, .. })
                if certified != ReadConsistency::Leader && t.replicas > 1 =>
            {
                unknown += 1;
                continue;
            }
            Err(unknown) => panic!("nothing is failing: {unknown}"),
        };
        let calls = counting.take();
        drained += u64::from(calls.full_scans > 0 && calls.index == 0);
        let want: Vec<Key> = all.iter().map(|name| key(name)).collect();
        assert!(listing.entries.iter().map(|(key, _)| key).eq(&want), "{round}: {} of {LARGE}", listing.entries.len());
        if certified != ReadConsistency::Leader {
            for ((key, version), known) in listing.entries.iter().zip(known) {
                assert!(version.revision >= known, "{round}: {key} at {}, {known} is known", version.revision);
            }
        }
    }
    drop(rewriting);
    println!("of 120 listings, {drained} by a drain, {unknown} unknown");
    assert!(unknown < 30, "most of the 60 that a barrier proves are answered: {unknown}");
}

/// After any failed full scan, another kind of listing returns the complete answer.
pub async fn a_drain_that_proves_nothing_is_followed_by_what_does<S: Store>(t: Fixture<S>) {
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let (direct, all) = (bucket(&t, None).await, seat_names(LARGE));
    let want: BTreeMap<Key, u64> = all.iter().map(|name| key(name)).zip(fill(&direct, &all).await).collect();
    let drains = Arc::new(AtomicU64::new(0));
    let faults =
        [Fault::Replay, Fault::Split(10), Fault::DropRequest, Fault::DropReply, Fault::Silent(0), Fault::Broken(0)];
    for (n, fault) in faults.into_iter().enumerate() {
        let counted = drains.clone();
        faulty.choose(move |call| match call.verb {
            BucketVerb::FullScan if call.about.is_empty() => {
                counted.fetch_add(1, Ordering::SeqCst);
                fault
            }
            _ => Fault::None,
        });
        let certified = match n % 2 {
            0 => ReadConsistency::Leader,
            _ => ReadConsistency::Quorum(barrier(&direct).await),
        };
        let b = bucket_through(&t, &faulty, None).await;
        let list = async || {
            let listed = b.list(&class("seat").filter(), &certified, b.env().now() + Duration::from_secs(20)).await;
            assert_eq!(revisions(&listed.expect("there is time left")), want, "{fault:?}");
        };
        list().await;
        assert_eq!(drains.swap(0, Ordering::SeqCst), 1, "{fault:?}");
        // Duplicate deliveries do not spoil a full scan.
        if fault != Fault::Replay {
            list().await;
            assert_eq!(drains.load(Ordering::SeqCst), 0, "{fault:?}: for some time none is tried");
        }
    }
}

/// A handle knows the size of its bucket from opening it. A handle that was opened earlier learns it from the index.
pub async fn first_listing_of_a_large_class_needs_no_index<S: Store>(t: Fixture<S>) {
    let counting = CountingStore::new(t.store.clone());
    let (early, all) = (bucket_through(&t, &counting, None).await, seat_names(LARGE));
    let want = all.iter().map(|name| key(name)).zip(fill(&early, &all).await).collect();
    let counted = RequestCounts { batches: 1, full_scans: 1, ..RequestCounts::default() };
    costs(&t, by_a_drain(&t, &ReadConsistency::Leader, &want).await, RequestCounts { stream_states: 1, ..counted });
    let quorum = ReadConsistency::Quorum(barrier(&early).await);
    // With several replicas, a mirror's proof follows the scan.
    let counted = RequestCounts { stream_states: u64::from(early.replicas() > 1), ..counted };
    costs(&t, by_a_drain(&t, &quorum, &want).await, counted);
    counting.take();
    assert_eq!(revisions(&seats(&early, &quorum).await.unwrap()), want);
    costs(&t, counting.take(), RequestCounts { index: 1, ..counted });
}

/// A full scan that ends before the leader's last record needs no index.
pub async fn write_during_a_full_scan_is_read_afterwards<S: Store>(t: Fixture<S>) {
    let (direct, all) = (bucket(&t, None).await, seat_names(LARGE));
    let want: BTreeMap<Key, u64> = all.iter().map(|name| key(name)).zip(fill(&direct, &all).await).collect();
    let counting = CountingStore::new(t.store.clone());
    let faulty = FaultyStore::new(counting.clone(), t.env.clone(), |call| match call.verb {
        // The scan ends before the newest record.
        BucketVerb::FullScan if call.about.is_empty() => Fault::Stale,
        _ => Fault::None,
    });
    let b = bucket_through(&t, &faulty, None).await;
    assert_eq!(revisions(&seats(&b, &ReadConsistency::Leader).await.unwrap()), want);
    costs(
        &t,
        counting.take(),
        RequestCounts { batches: 2, full_scans: 1, stream_states: 2, ..RequestCounts::default() },
    );
}

/// Handles to one bucket share what they know. Many concurrent listings are all complete.
pub async fn many_list_a_large_class_at_once<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    fill(&b, &seat_names(LARGE)).await;
    assert_eq!(seats(&b, &ReadConsistency::Leader).await.unwrap().entries.len(), LARGE);
    let listed =
        stream::iter(0..32).map(async |_| seats(&b.clone(), &ReadConsistency::Leader).await.map(|l| l.entries.len()));
    let listed: Vec<_> = listed.buffer_unordered(8).collect().await;
    assert!(listed.iter().all(|listed| *listed == Ok(LARGE)), "{listed:?}");
}
