//! Listings with failing key scans, stale replicas and lost replies. The result is complete or unknown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use coordproto::answer::{Cause, Landing, Unknown};
use coordproto::listing::KeyVersion;
use engine::lease::LeaseConfig;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::listing::LIST_TIMEOUT;
use engine::store::{BatchRead, Bucket, BucketSpec, ExpectedRevision, ReadConsistency, Store, WriteContent};
use futures_util::future::{join, join_all};
use tokio::sync::watch as signal;

use super::listings::{barrier, fill, names, seat_names, seats, strategies};
use super::stores::{key, stored, value};
use crate::{Fixture, before_it_goes_on, class, eventually, watch};

/// How long after its deadline a listing may end. The last request needs a moment to report its timeout.
const LAST_WORD: Duration = Duration::from_millis(20);

/// The case's bucket with one replica, where a listing uses a key scan.
async fn bucket<S: Store>(t: &Fixture<S>, age: Option<Duration>) -> S::Bucket {
    bucket_through(t, &t.store, age).await
}

async fn bucket_through<S: Store, T: Store>(t: &Fixture<S>, store: &T, age: Option<Duration>) -> T::Bucket {
    let spec = BucketSpec { name: format!("{}_kv", t.prefix), age, raise_age: false, replicas: 1 };
    store.open(&spec).await.expect("the bucket opens")
}

/// The case's bucket twice: through a store with chosen faults, and directly.
async fn pair<S: Store>(t: &Fixture<S>, age: Option<Duration>) -> (FaultyStore<S>, FaultyStore<S::Bucket>, S::Bucket) {
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let through = bucket_through(t, &faulty, age).await;
    (faulty, through, bucket(t, age).await)
}

/// The default for other calls: only full scans and mirrors fail, because they would bypass what these cases test.
fn otherwise(call: &BucketCall<'_>) -> Fault {
    if call.verb == BucketVerb::FullScan { Fault::DropRequest } else { Fault::None }
}

/// Injects a fault into every call of one verb.
fn every(verb: BucketVerb, fault: Fault) -> impl FnMut(&BucketCall<'_>) -> Fault + Send + 'static {
    move |call| if call.verb == verb { fault } else { otherwise(call) }
}

/// Injects a fault into the first `times` calls of one verb.
fn first(times: usize, verb: BucketVerb, fault: Fault) -> impl FnMut(&BucketCall<'_>) -> Fault + Send + 'static {
    let mut met = 0;
    move |call| {
        met += usize::from(call.verb == verb);
        if call.verb == verb && met <= times { fault } else { otherwise(call) }
    }
}

/// Checks that the error names this listing, and that no write is in doubt.
fn told(unknown: &Unknown, bucket: &impl Bucket) {
    assert_eq!((unknown.op, unknown.landing), ("list", Landing::Settled), "{unknown}");
    assert_eq!(*unknown.resource, *format!("{} seat.>", bucket.name()), "{unknown}");
}

/// The listing is complete under every key scan fault. A quorum listing uses no key scan.
pub async fn a_pass_that_goes_wrong_costs_no_key<S: Store>(t: Fixture<S>) {
    let (faulty, b, _) = pair(&t, None).await;
    let all = seat_names(6);
    let mut want = fill(&b, &all).await;
    // The scan also delivers a removal marker, which is no live key.
    stored(&b, &all[5], WriteContent::Removal, ExpectedRevision::Any).await;
    want.pop();
    let moment = Duration::from_millis(3);
    for fault in [
        Fault::None,
        Fault::Split(0),
        Fault::Split(1),
        Fault::Split(5),
        Fault::Split(6),
        Fault::Broken(0),
        Fault::Broken(3),
        Fault::Replay,
        Fault::Slow(moment),
        Fault::Delay(moment),
        Fault::DropRequest,
        Fault::DropReply,
    ] {
        for certified in strategies(&b).await {
            faulty.choose(every(BucketVerb::KeyScan, fault));
            let revisions = || async {
                let listing = seats(&b, &certified).await.unwrap();
                (fault, listing.entries.iter().map(|(_, version)| version.revision).collect::<Vec<u64>>())
            };
            t.lists((fault, want.clone()), revisions).await;
            faulty.choose(|_| Fault::None);
        }
    }
}

/// A replica that catches up may have the barrier and lack live keys. If no replica has them, the listing is unknown.
pub async fn what_a_copy_lacks_is_nobodys_word<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    let all = seat_names(1_100);
    let mut revisions: Vec<u64> = Vec::new();
    for n in [12, 1_100] {
        revisions.extend(fill(&direct, &all[revisions.len()..n]).await);
        for (times, held) in [(1, 0), (2, 0), (2, 5), (4, 5)] {
            let quorum = ReadConsistency::Quorum(barrier(&direct).await);
            faulty.choose(first(times, BucketVerb::ReadBatch, Fault::Split(held)));
            let listing = seats(&b, &quorum).await.unwrap();
            let listed: Vec<u64> = listing.entries.iter().map(|(_, version)| version.revision).collect();
            assert_eq!(listed, revisions, "{n} keys, {times} copies with {held}");
        }
        let quorum = ReadConsistency::Quorum(barrier(&direct).await);
        faulty.choose(every(BucketVerb::ReadBatch, Fault::Split(0)));
        let short = seats(&b, &quorum).await.unwrap_err();
        assert!(
            matches!(&short.cause, Cause::Garbage(what) if what.ends_with("that an index names and no copy holds"))
        );
        told(&short, &b);
    }
    // The same holds for keys requested by name, one of which is gone.
    let keys: Vec<_> = all[..12].iter().map(|name| key(name)).collect();
    assert_eq!(direct.purge(&keys[3], revisions[3]).await.unwrap(), 1);
    let (seats, seq) = (class("seat").filter(), revisions[1_099]);
    faulty.choose(first(2, BucketVerb::ReadBatch, Fault::Split(0)));
    let mut found = b.since(&seats, &keys, seq, b.deadline()).await.unwrap();
    found.sort_unstable_by_key(|(_, version)| version.revision);
    let found: Vec<u64> = found.into_iter().map(|(_, version)| version.revision).collect();
    assert_eq!(found, [&revisions[..3], &revisions[4..12]].concat());
    faulty.choose(every(BucketVerb::ReadBatch, Fault::Split(0)));
    let short = b.since(&seats, &keys, seq, b.deadline()).await.unwrap_err();
    assert!(matches!(short.cause, Cause::Garbage(_)), "{short}");
}

/// Of three missing keys, one is proved gone and reappears during the search for another. The watcher is notified.
pub async fn what_comes_back_while_another_is_looked_for_is_told<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    let names = ["seat:a", "seat:b", "seat:c"];
    for write in [value("v"), WriteContent::Removal] {
        for name in names {
            stored(&direct, name, write.clone(), ExpectedRevision::Any).await;
        }
    }
    let (below, mut indexes, mut copies) = (direct, 0, 0);
    faulty.choose(move |call| {
        indexes += usize::from(call.verb == BucketVerb::Index);
        copies += usize::from(call.verb == BucketVerb::ReadBatch);
        match call.verb {
            // Only the newest key is proved gone. Another is erased before the index is read.
            BucketVerb::ReadBatch if copies == 1 => return Fault::Split(0),
            BucketVerb::Index if indexes == 2 => drop(before_it_goes_on(below.purge(&key(names[0]), u64::MAX - 1))),
            // The last one is erased after the first reappeared.
            BucketVerb::ReadBatch if copies == 2 => before_it_goes_on(async {
                stored(&below, names[0], value("again"), ExpectedRevision::Any).await;
                drop(below.purge(&key(names[1]), u64::MAX - 1).await);
            }),
            _ => {}
        }
        otherwise(call)
    });
    let mut watch = watch(&b, "seat").await.unwrap();
    let listed = watch.listing.entries.iter().any(|(found, _)| *found == key(names[0]));
    let told = async {
        loop {
            let (found, version) = watch.changes.next().await.expect("it goes on");
            if found == key(names[0]) && version.value.is_some() {
                return;
            }
        }
    };
    let by = t.env.now() + LIST_TIMEOUT;
    assert!(listed || t.env.within(by, told).await.is_ok(), "nobody is told of a live key");
}

/// A silent scan ends five seconds after the index reply or the last delivery. The rest is read key by key.
pub async fn a_silent_pass_is_ended_and_the_rest_is_read<S: Store>(t: Fixture<S>) {
    let s = Duration::from_secs(1);
    let all = seat_names(5);
    let revisions = fill(&bucket(&t, None).await, &all).await;
    // Delay of the index, delay of each delivery, deliveries before the silence, and the time of the last event.
    let passes = [
        (Fault::None, Fault::None, 0, Duration::ZERO),
        (Fault::None, Fault::None, 3, Duration::ZERO),
        (Fault::Delay(s * 3), Fault::None, 0, s * 3),
        (Fault::Delay(s * 3), Fault::None, 3, s * 3),
        (Fault::Delay(s * 3), Fault::Slow(s * 2), 1, s * 3),
        (Fault::None, Fault::Slow(s * 4), 1, s * 4),
        (Fault::None, Fault::Slow(s * 2), 2, s * 4),
    ];
    let listed = passes.map(async |(index, each, delivered, last)| {
        let silent =
            FaultyStore::new(t.store.clone(), t.env.clone(), every(BucketVerb::KeyScan, Fault::Silent(delivered)));
        let misled = move |call: &BucketCall<'_>| match call.verb {
            BucketVerb::Index => index,
            BucketVerb::KeyScan => each,
            // No batch get may replace the consumer, even if it is slow.
            BucketVerb::ReadBatch => Fault::DropRequest,
            _ => Fault::None,
        };
        let b = bucket_through(&t, &FaultyStore::new(silent, t.env.clone(), misled), None).await;
        let began = t.env.now();
        let listing = b.list(&class("seat").filter(), &ReadConsistency::Leader, began + s * 60).await.unwrap();
        let took = t.env.now().since(began);
        let listed: Vec<u64> = listing.entries.iter().map(|(_, version)| version.revision).collect();
        assert_eq!(listed, revisions, "{index:?} {each:?} {delivered}");
        let quiet = last + s * 5;
        // The listing must not wait for its deadline, when it would fail.
        let when = if t.leaps { took == quiet } else { took >= quiet };
        assert!(when, "{index:?} {each:?} {delivered}: {took:?}, and {last:?} was the last of it");
    });
    join_all(listed).await;
}

/// A scan also ends when its records expire before delivery. The listing is complete without them.
pub async fn a_pass_whose_records_age_out_is_ended<S: Store>(t: Fixture<S>) {
    let age = Duration::from_millis(1_500);
    let (silent, aged_silently, direct) = pair(&t, Some(age)).await;
    let (slow, aged_slowly, _) = pair(&t, Some(age)).await;
    fill(&direct, &seat_names(3)).await;
    // Allows a batch get only after a read, to prove that a key is gone. It may not replace a slow consumer.
    let by_its_pass = |fault: Fault| {
        let mut read = false;
        move |call: &BucketCall<'_>| {
            read |= call.verb == BucketVerb::Read;
            match call.verb {
                BucketVerb::KeyScan => fault,
                BucketVerb::ReadBatch if !read => Fault::DropRequest,
                _ => Fault::None,
            }
        }
    };
    silent.choose(by_its_pass(Fault::Silent(0)));
    // On the in-memory store the records expire before the first delivery, and the scan waits in vain.
    slow.choose(by_its_pass(Fault::Slow(age + age / 2)));
    let (one, other) =
        join(seats(&aged_silently, &ReadConsistency::Leader), seats(&aged_slowly, &ReadConsistency::Leader)).await;
    assert_eq!(one.unwrap().entries, [], "the leader says that they have gone");
    assert!(matches!(other.unwrap().entries.len(), 0 | 3), "gone, or delivered while they stood");
    // A barrier expires too, and a replica may keep expired records a moment longer.
    let proved =
        || async { Some(seats(&direct, &ReadConsistency::Quorum(barrier(&direct).await)).await.ok()?.entries) };
    t.lists(Some(vec![]), proved).await;
}

/// A stale replica says that a re-created key was removed. The listing still has the key.
pub async fn a_marker_from_the_past_hides_no_key<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    stored(&direct, "seat:kept", value("1"), ExpectedRevision::At(0)).await;
    stored(&direct, "seat:a", value("1"), ExpectedRevision::At(0)).await;
    stored(&direct, "seat:a", WriteContent::Removal, ExpectedRevision::Any).await;
    // The faulty store has now seen these values, by key and by batch get, and can return them later.
    faulty.choose(every(BucketVerb::KeyScan, Fault::DropRequest));
    assert_eq!(names(&seats(&b, &ReadConsistency::Leader).await.unwrap()), ["seat.kept"]);
    for name in ["seat:a", "seat:kept"] {
        b.get(&key(name)).await.unwrap();
    }
    let again = stored(&direct, "seat:a", value("2"), ExpectedRevision::Any).await;
    let later = stored(&direct, "seat:kept", value("2"), ExpectedRevision::Any).await;
    for name in ["seat:a", "seat:kept"] {
        b.get(&key(name)).await.unwrap();
    }
    let known = strategies(&b).await;
    seats(&b, &known[1]).await.unwrap();
    let stale_pass = |call: &BucketCall<'_>| if call.verb == BucketVerb::KeyScan { Fault::Stale } else { Fault::None };
    let stale_copies = |call: &BucketCall<'_>| match call.verb {
        BucketVerb::KeyScan => Fault::DropRequest,
        BucketVerb::ReadBatch => Fault::Stale,
        _ => Fault::None,
    };
    for (copies, behind) in [(false, stale_pass as fn(&BucketCall<'_>) -> Fault), (true, stale_copies)] {
        faulty.choose(behind);
        match seats(&b, &ReadConsistency::Leader).await {
            // Batch gets that replace a scan are as recent as the index, or the listing is unknown.
            Err(unknown) => assert!(copies && matches!(unknown.cause, Cause::Stale { .. }), "{unknown}"),
            Ok(listing) => {
                assert_eq!(names(&listing), ["seat.a", "seat.kept"]);
                assert_eq!(listing.entries[0].1.revision, again, "read from the leader");
                let kept = listing.entries[1].1.revision;
                assert!(!copies && kept < later, "a value is taken as it comes, which is what a quorum mends");
            }
        }
        faulty.choose(|_| Fault::None);
        let barrier = barrier(&b).await;
        faulty.choose(behind);
        // A quorum listing uses no key scan, and rejects replicas from before its barrier.
        match seats(&b, &ReadConsistency::Quorum(barrier)).await {
            Ok(listing) => {
                let listed: Vec<u64> = listing.entries.iter().map(|(_, version)| version.revision).collect();
                assert_eq!((listed, copies), (vec![again, later], false));
            }
            Err(unknown) => assert!(copies && matches!(unknown.cause, Cause::Stale { .. }), "{unknown}"),
        }
    }
}

/// After half a second without a consumer the listing uses batch gets, proved by the index.
pub async fn without_a_consumer_a_listing_is_made_of_copies<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    let all = seat_names(5);
    let written = fill(&direct, &all).await;
    for fault in [Fault::DropRequest, Fault::Delay(Duration::from_secs(60)), Fault::Broken(0)] {
        let (asked, copies) = signal::channel(0);
        let mut chosen = every(BucketVerb::KeyScan, fault);
        faulty.choose(move |call| {
            asked.send_modify(|copies| *copies += usize::from(call.verb == BucketVerb::ReadBatch));
            chosen(call)
        });
        let listing = seats(&b, &ReadConsistency::Leader).await.unwrap();
        let listed: Vec<u64> = listing.entries.iter().map(|(_, version)| version.revision).collect();
        assert_eq!(listed.len(), written.len(), "{fault:?}");
        // A stale replica causes a second batch get. So does a consumer that arrives late and is then lost.
        let asked = *copies.borrow();
        assert!(if t.leaps { asked == 1 } else { asked >= 1 }, "{fault:?}: {asked}");
        // Without batch gets the listing is unknown.
        faulty.choose(move |call| match call.verb {
            BucketVerb::KeyScan if fault != Fault::Delay(Duration::from_secs(60)) => fault,
            BucketVerb::KeyScan | BucketVerb::ReadBatch => Fault::DropRequest,
            _ => Fault::None,
        });
        told(&seats(&b, &ReadConsistency::Leader).await.unwrap_err(), &b);
    }
}

/// Without the index the listing is unknown, even if the scan or the batch get was complete.
pub async fn without_an_index_there_is_no_listing<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    let all = seat_names(1_100);
    for n in [3, 1_100] {
        fill(&direct, &all[..n]).await;
        for fault in [Fault::DropRequest, Fault::DropReply] {
            for certified in strategies(&direct).await {
                faulty.choose(every(BucketVerb::Index, fault));
                let refused = seats(&b, &certified).await.unwrap_err();
                assert_eq!(refused.cause, Cause::Timeout, "{n} {certified:?}");
                told(&refused, &b);
                faulty.choose(|_| Fault::None);
            }
        }
    }
}

/// An index from before the barrier lacks keys. The listing requests it again, and is unknown if it stays stale.
pub async fn an_index_from_before_the_barrier_is_refused<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    let all = seat_names(1_200);
    fill(&direct, &all[..1_100]).await;
    let past = b.index(&class("seat").filter(), b.deadline()).await.unwrap();
    fill(&direct, &all[1_100..]).await;
    let barrier = barrier(&direct).await;
    let quorum = ReadConsistency::Quorum(barrier.clone());
    faulty.choose(first(1, BucketVerb::Index, Fault::Stale));
    assert_eq!(seats(&b, &quorum).await.unwrap().entries.len(), 1_200);
    faulty.choose(every(BucketVerb::Index, Fault::Stale));
    let refused = seats(&b, &quorum).await.unwrap_err();
    assert_eq!(refused.cause, Cause::Stale { answered: past.last_seq, known: barrier.revision });
    told(&refused, &b);
}

/// The listing rejects replicas from before the barrier, for one batch get and for several. If all are stale, it is
/// unknown.
pub async fn a_member_behind_is_asked_again_and_never_believed<S: Store>(t: Fixture<S>) {
    let all = seat_names(1_100);
    for n in [3, 1_100] {
        let (faulty, b, direct) = pair(&t, None).await;
        faulty.choose(otherwise);
        fill(&direct, &all[..n]).await;
        let past = barrier(&direct).await;
        seats(&b, &ReadConsistency::Quorum(past.clone())).await.unwrap();
        let rewritten = fill(&direct, &all[..n]).await;
        let barrier = barrier(&direct).await;
        let quorum = ReadConsistency::Quorum(barrier.clone());
        for times in [1, 4] {
            faulty.choose(first(times, BucketVerb::ReadBatch, Fault::Stale));
            let listing = seats(&b, &quorum).await.unwrap();
            let listed: Vec<u64> = listing.entries.iter().map(|(_, version)| version.revision).collect();
            assert_eq!(listed, rewritten, "behind {times} times");
        }
        faulty.choose(every(BucketVerb::ReadBatch, Fault::Stale));
        let refused = seats(&b, &quorum).await.unwrap_err();
        assert_eq!(refused.cause, Cause::Stale { answered: past.revision, known: barrier.revision });
        told(&refused, &b);
        // For the older barrier the same replicas are recent enough.
        let listing = seats(&b, &ReadConsistency::Quorum(past)).await.unwrap();
        assert!(listing.entries.iter().all(|(_, version)| version.revision < barrier.revision));
        assert_eq!(listing.entries.len(), n);
        faulty.choose(every(BucketVerb::ReadBatch, Fault::DropRequest));
        let refused = seats(&b, &quorum).await.unwrap_err();
        assert_eq!(refused.cause, Cause::Timeout);
        told(&refused, &b);
        faulty.choose(|_| Fault::None);
    }
}

/// A former leader may report a key of the index as missing. The listing then asks a replica as recent as the index.
pub async fn what_is_named_and_not_found_is_asked_again<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    fill(&direct, &seat_names(3)).await;
    let lost = |then: Fault, times: usize| {
        let mut reads = 0;
        move |call: &BucketCall<'_>| match call.verb {
            BucketVerb::KeyScan => Fault::Split(1),
            BucketVerb::Read => {
                reads += 1;
                if reads > times { Fault::None } else { then }
            }
            _ => Fault::None,
        }
    };
    for times in 1..=2 {
        faulty.choose(lost(Fault::Before, times));
        assert_eq!(seats(&b, &ReadConsistency::Leader).await.unwrap().entries.len(), 3, "{times} reads");
    }
    // The former leader keeps saying so. A replica as recent as the index has the key.
    faulty.choose(lost(Fault::Before, usize::MAX));
    assert_eq!(seats(&b, &ReadConsistency::Leader).await.unwrap().entries.len(), 3);
    faulty.choose(lost(Fault::DropRequest, 1));
    let refused = seats(&b, &ReadConsistency::Leader).await.unwrap_err();
    assert_eq!(refused.cause, Cause::Timeout);
    told(&refused, &b);
}

/// A key purged between the index and its read is left out. If it reappears before the second request, it is listed.
pub async fn a_key_purged_meanwhile_is_asked_about_once_more<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    for comes_back in [false, true] {
        eventually(&t.env, "a round in which no copy is from before the purge", || async {
            for name in ["seat:a", "seat:b"] {
                stored(&direct, name, value("v"), ExpectedRevision::Any).await;
            }
            let asked = Arc::new(AtomicUsize::new(0));
            let (below, steps) = (direct.clone(), asked.clone());
            // The scan delivers nothing. The key is purged before its read, and reappears before the second index request.
            faulty.choose(move |call| {
                let is_step = match call.verb {
                    BucketVerb::KeyScan => return Fault::Split(0),
                    BucketVerb::Read => call.about == "seat.a",
                    BucketVerb::Index => steps.load(Ordering::Relaxed) > 0,
                    _ => false,
                };
                if is_step {
                    match steps.fetch_add(1, Ordering::Relaxed) {
                        0 => assert_eq!(before_it_goes_on(below.purge(&key("seat:a"), u64::MAX - 1)).unwrap(), 1),
                        1 if comes_back => {
                            before_it_goes_on(stored(&below, "seat:a", value("again"), ExpectedRevision::At(0)));
                        }
                        _ => {}
                    }
                }
                Fault::None
            });
            let listing = seats(&b, &ReadConsistency::Leader).await.unwrap();
            faulty.choose(|_| Fault::None);
            // A replica from before the purge still had the key, so the listing needed no second request. Repeats the
            // round.
            if t.lags() && asked.load(Ordering::Relaxed) == 1 {
                return None;
            }
            assert_eq!(names(&listing), if comes_back { vec!["seat.a", "seat.b"] } else { vec!["seat.b"] });
            Some(())
        })
        .await;
    }
}

/// A former leader may report an old removal of a key that was written again. The listing still has the key.
pub async fn a_removal_from_the_past_hides_no_key<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    stored(&direct, "seat:a", value("1"), ExpectedRevision::At(0)).await;
    stored(&direct, "seat:a", WriteContent::Removal, ExpectedRevision::Any).await;
    b.get(&key("seat:a")).await.unwrap();
    let again = stored(&direct, "seat:a", value("2"), ExpectedRevision::Any).await;
    b.get(&key("seat:a")).await.unwrap();
    for pass in [Fault::Split(0), Fault::Stale] {
        faulty.choose(move |call| match call.verb {
            BucketVerb::KeyScan => pass,
            BucketVerb::Read => Fault::Stale,
            _ => Fault::None,
        });
        let listing = seats(&b, &ReadConsistency::Leader).await.unwrap();
        assert_eq!((names(&listing), listing.entries[0].1.revision), (vec!["seat.a"], again), "{pass:?}");
    }
}

/// A reply older than what was seen of a key is not the leader's. It cannot bring a removed key back.
pub async fn a_read_behind_the_pass_is_not_believed<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    stored(&direct, "seat:a", value("v"), ExpectedRevision::At(0)).await;
    b.get(&key("seat:a")).await.unwrap();
    stored(&direct, "seat:a", WriteContent::Removal, ExpectedRevision::Any).await;
    b.get(&key("seat:a")).await.unwrap();
    faulty.choose(every(BucketVerb::Read, Fault::Stale));
    assert_eq!(seats(&b, &ReadConsistency::Leader).await.unwrap().entries, []);
}

/// One deadline covers every request of a listing.
pub async fn a_listing_ends_at_its_deadline<S: Store>(t: Fixture<S>) {
    let (faulty, b, direct) = pair(&t, None).await;
    let all = seat_names(1_100);
    fill(&direct, &all[..3]).await;
    let within = Duration::from_secs(1);
    let long = Fault::Delay(LIST_TIMEOUT * 2);
    let large = [BucketVerb::Index, BucketVerb::ReadBatch].map(|verb| (verb, 1_100));
    for (verb, n) in [BucketVerb::KeyScan, BucketVerb::Index, BucketVerb::Read, BucketVerb::ReadBatch]
        .map(|verb| (verb, 3))
        .into_iter()
        .chain(large)
    {
        fill(&direct, &all[..n]).await;
        for certified in strategies(&direct).await {
            let leader = certified == ReadConsistency::Leader;
            // Which requests each strategy depends on.
            let asks = match verb {
                BucketVerb::KeyScan | BucketVerb::Read => leader,
                BucketVerb::Index => true,
                _ => !leader,
            };
            faulty.choose(move |call| match call.verb {
                asked if asked == verb && verb != BucketVerb::KeyScan => long,
                BucketVerb::KeyScan if verb == BucketVerb::KeyScan => Fault::Silent(1),
                // Forces single reads, or delays the batch gets that would replace a silent scan.
                BucketVerb::KeyScan if verb == BucketVerb::Read => Fault::Split(0),
                BucketVerb::ReadBatch if verb == BucketVerb::KeyScan && leader => long,
                _ => otherwise(call),
            });
            let began = t.env.now();
            let by = began + if asks { within } else { LIST_TIMEOUT };
            let answer = b.list(&class("seat").filter(), &certified, by).await;
            let took = t.env.now().since(began);
            faulty.choose(|_| Fault::None);
            if !asks {
                assert_eq!(answer.unwrap().entries.len(), n, "{verb:?} {certified:?}");
                continue;
            }
            let unknown = answer.expect_err("a question without an answer");
            assert_eq!(unknown.cause, Cause::Timeout, "{verb:?} {certified:?}");
            told(&unknown, &b);
            // The listing does not wait for the slow reply.
            let most = if t.leaps { within + LAST_WORD } else { LIST_TIMEOUT };
            assert!(took >= within && took <= most, "{verb:?} {certified:?}: {took:?}");
        }
    }
}

/// A barrier without an acknowledgement is unknown.
pub async fn an_unanswered_barrier_is_unknown<S: Store>(t: Fixture<S>) {
    let (faulty, b, _) = pair(&t, None).await;
    for fault in [Fault::DropRequest, Fault::DropReply, Fault::Delay(LIST_TIMEOUT)] {
        faulty.choose(every(BucketVerb::Put, fault));
        let unknown = b.barrier(t.env.now() + Duration::from_millis(200)).await.unwrap_err();
        assert_eq!((unknown.op, &*unknown.resource, unknown.cause), ("barrier", b.name(), Cause::Timeout), "{fault:?}");
    }
    // After one lost reply the barrier is written again, and uses the acknowledged write.
    for fault in [Fault::DropRequest, Fault::DropReply, Fault::Delay(LIST_TIMEOUT)] {
        let lost = AtomicBool::new(false);
        faulty.choose(move |call| match call.verb {
            BucketVerb::Put if !lost.swap(true, Ordering::Relaxed) => fault,
            _ => Fault::None,
        });
        let began = t.env.now();
        let barrier = b.barrier(began + LIST_TIMEOUT).await.unwrap();
        assert!(barrier.sent > began, "{fault:?}");
        assert_eq!(b.get(&barrier.key).await.unwrap().expect("written").revision, barrier.revision);
    }
}

/// An unknown listing of leases names their class, whichever request failed.
pub async fn an_unknown_listing_of_leases_names_the_class<S: Store>(t: Fixture<S>) {
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let leases = t.leases_on(&faulty, LeaseConfig { ..t.config() }).await;
    let node = crate::held(&leases, &crate::terms(&leases, "node:n1", "n1:1")).await;
    for verb in [BucketVerb::Index, BucketVerb::ReadBatch] {
        faulty.choose(every(verb, Fault::DropRequest));
        let certified = if verb == BucketVerb::Index {
            ReadConsistency::Leader
        } else {
            ReadConsistency::Quorum(leases.barrier(&node))
        };
        let unknown = leases.list(&class("seat"), &certified).await.unwrap_err();
        assert_eq!((unknown.op, &*unknown.resource, unknown.cause), ("list", "seat", Cause::Timeout));
        assert_eq!(unknown.landing, Landing::Settled);
    }
}

/// A key is removed and written again, then a barrier is written. Every replica that has the barrier returns the new value.
pub async fn a_proved_copy_is_never_from_before_the_barrier<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    for round in 0..100 {
        let text = round.to_string();
        stored(&b, "seat:a", WriteContent::Removal, ExpectedRevision::Any).await;
        let again = stored(&b, "seat:a", value(&text), ExpectedRevision::Any).await;
        let barrier = barrier(&b).await;
        let listing = seats(&b, &ReadConsistency::Quorum(barrier)).await.unwrap();
        let [(_, KeyVersion { revision, value, .. })] = &listing.entries[..] else { panic!("{listing:?}") };
        assert_eq!((*revision, value.as_deref()), (again, Some(text.as_bytes())));
    }
    assert!(matches!(b.read_batch(&["seat.>"], b.deadline()).await.unwrap(), BatchRead::Whole(_)));
}
