//! Repeated listings from a mirror: what they cost, and that stale replies hide no key.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::key::Key;
use engine::store::counting::{CountingStore, RequestCounts};
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, ExpectedRevision, ReadConsistency, Store, WriteContent};

use super::listings::{barrier, fill, seat_names, seats};
use super::stores::{bucket, bucket_through, key, stored, value};
use crate::{Fixture, before_it_goes_on, eventually};

/// Enough keys for a mirror, also in a listing by a quorum.
const KEYS: usize = 300;

/// What a listing from a mirror costs at rest.
const AT_REST: RequestCounts = RequestCounts {
    read: 0,
    put: 0,
    purge: 0,
    index: 0,
    key_scans: 0,
    batches: 0,
    full_scans: 0,
    stream_states: 1,
    asked: 0,
};

/// Expects these requests, where no stale replica causes more.
#[track_caller]
pub(super) fn costs<S: Store>(t: &Fixture<S>, made: RequestCounts, want: RequestCounts) {
    assert!(t.lags() || made == want, "{made:?}, not {want:?}");
}

/// A bucket of seats, with a reader and a writer that share no notes.
struct Seats<S: Store> {
    counting: CountingStore<S>,
    faulty: FaultyStore<CountingStore<S>>,
    reader: FaultyStore<CountingStore<S::Bucket>>,
    writer: S::Bucket,
    names: Vec<String>,
    want: BTreeMap<Key, u64>,
}

impl<S: Store> Seats<S> {
    async fn new(t: &Fixture<S>, age: Option<Duration>) -> Seats<S> {
        let counting = CountingStore::new(t.store.clone());
        let faulty = FaultyStore::new(counting.clone(), t.env.clone(), |_| Fault::None);
        let (reader, writer) = (bucket_through(t, &faulty, age).await, bucket(t, age).await);
        let names = seat_names(KEYS);
        let want = names.iter().map(|name| key(name)).zip(fill(&writer, &names).await).collect();
        Seats { counting, faulty, reader, writer, names, want }
    }

    /// Lists until the mirror answers.
    async fn mirrored(t: &Fixture<S>) -> Seats<S> {
        let seats = Seats::new(t, None).await;
        seats.until_at_rest(t).await;
        seats
    }

    async fn until_at_rest(&self, t: &Fixture<S>) {
        eventually(&t.env, "the mirror answers", || async { (self.checked().await == AT_REST).then_some(()) }).await;
    }

    async fn write(&mut self, number: usize) {
        let name = &self.names[number];
        self.want.insert(key(name), stored(&self.writer, name, value("again"), ExpectedRevision::Any).await);
    }

    async fn remove(&mut self, number: usize) {
        stored(&self.writer, &self.names[number], WriteContent::Removal, ExpectedRevision::Any).await;
        self.want.remove(&key(&self.names[number]));
    }

    async fn purge(&mut self, number: usize) {
        self.writer.purge(&key(&self.names[number]), u64::MAX - 1).await.unwrap();
        self.want.remove(&key(&self.names[number]));
    }

    /// Lists, compares the result with what was written, and returns the requests.
    async fn checked_by(&self, certified: &ReadConsistency) -> RequestCounts {
        self.counting.take();
        let listing = seats(&self.reader, certified).await.expect("a listing");
        let listed: Vec<(&Key, &u64)> = listing.entries.iter().map(|(key, at)| (key, &at.revision)).collect();
        assert_eq!(listed, self.want.iter().collect::<Vec<_>>());
        self.counting.take()
    }

    async fn checked(&self) -> RequestCounts {
        self.checked_by(&ReadConsistency::Leader).await
    }

    async fn checked_by_quorum(&self) -> RequestCounts {
        self.checked_by(&ReadConsistency::Quorum(barrier(&self.writer).await)).await
    }
}

/// The second listing loads the mirror. Writes, markers and purges then cost a few requests.
pub async fn repeated_listing_reads_only_the_changes<S: Store>(t: Fixture<S>) {
    let mut s = Seats::new(&t, None).await;
    assert_eq!(s.checked().await.stream_states, 0, "one listing loads no mirror");
    costs(&t, s.checked().await, RequestCounts { batches: 1, ..AT_REST });
    s.until_at_rest(&t).await;
    s.write(7).await;
    costs(&t, s.checked().await, RequestCounts { batches: 1, ..AT_REST });
    let values = seats(&s.reader, &ReadConsistency::Leader).await.unwrap().entries;
    let values: Vec<_> = values[6..9].iter().map(|(_, version)| version.value.as_deref().unwrap()).collect();
    assert_eq!(values, [&b"v"[..], b"again", b"v"]);
    costs(&t, s.checked_by_quorum().await, RequestCounts { batches: 1, ..AT_REST });

    for number in 100..150 {
        s.remove(number).await;
    }
    s.checked().await;
    costs(&t, s.checked().await, RequestCounts { stream_states: 2, batches: 2, ..AT_REST });
    for number in 100..150 {
        s.purge(number).await;
    }
    costs(&t, s.checked().await, RequestCounts { stream_states: 2, index: 1, ..AT_REST });
    s.until_at_rest(&t).await;
    t.env.sleep(Duration::from_millis(100)).await;
    assert_eq!(s.counting.take(), RequestCounts::default(), "no request at rest");
}

/// Expiry costs no further request.
pub async fn expired_records_leave_the_mirror<S: Store>(t: Fixture<S>) {
    let mut s = Seats::new(&t, Some(Duration::from_secs(3))).await;
    let listed = async |s: &Seats<S>| seats(&s.reader, &ReadConsistency::Leader).await.unwrap().entries;
    let until = t.env.now() + Duration::from_secs(60);
    let mut last = RequestCounts::default();
    while listed(&s).await.iter().any(|(listed, _)| *listed != key(&s.names[0])) {
        assert!(t.env.now() < until, "the others never expire");
        s.write(0).await;
        t.env.sleep(Duration::from_millis(200)).await;
        s.counting.take();
        listed(&s).await;
        last = s.counting.take();
    }
    // A broker deletes the records over some milliseconds.
    assert!(!t.leaps || last == RequestCounts { batches: 1, ..AT_REST }, "{last:?}");
}

/// The replica has dropped a replaced version and lacks its replacement. The mirror's count matches all the same.
pub async fn tail_with_a_hole_leaves_no_old_value<S: Store>(t: Fixture<S>) {
    let mut s = Seats::mirrored(&t).await;
    s.write(5).await;
    s.write(6).await;
    let (writer, name, mut tails) = (s.writer.clone(), s.names[5].clone(), 0);
    s.faulty.choose(move |call| {
        tails += usize::from(call.verb == BucketVerb::FullScan);
        match call.verb {
            BucketVerb::FullScan if tails == 1 => {
                before_it_goes_on(stored(&writer, &name, value("newest"), ExpectedRevision::Any));
                Fault::Stale
            }
            _ => Fault::None,
        }
    });
    let listing = seats(&s.reader, &ReadConsistency::Leader).await.unwrap();
    assert!(listing.entries[5].1.revision >= s.want[&key(&s.names[5])], "{:?}", listing.entries[5]);
}

/// A deposed leader confirms the mirror, in which a key is removed. The key was created again since.
pub async fn old_marker_in_the_mirror_hides_no_key<S: Store>(t: Fixture<S>) {
    for stale_heads in [1, usize::MAX] {
        let mut s = Seats::new(&t, None).await;
        s.remove(9).await;
        for _ in 0..3 {
            s.checked().await;
        }
        s.write(9).await;
        let (mut heads, mut tails) = (0, 0);
        s.faulty.choose(move |call| {
            heads += usize::from(call.verb == BucketVerb::StreamState);
            tails += usize::from(call.verb == BucketVerb::FullScan);
            match call.verb {
                BucketVerb::StreamState if heads <= stale_heads => Fault::Stale,
                // Either only the second head knows better, or only a replica does.
                BucketVerb::FullScan if stale_heads == 1 && tails != 2 => Fault::Stale,
                _ => Fault::None,
            }
        });
        let listed = || async { seats(&s.reader, &ReadConsistency::Leader).await.unwrap().entries.len() };
        t.lists(KEYS, listed).await;
    }
}

/// A deposed leader proves no mirror for a listing by a quorum.
pub async fn quorum_listing_refuses_a_stale_head_and_follows_a_hole_with_a_barrier<S: Store>(t: Fixture<S>) {
    let mut s = Seats::mirrored(&t).await;
    s.write(1).await;
    s.write(1).await;
    let calls = s.checked_by_quorum().await;
    assert!(t.lags() || (calls.put, calls.index) == (1, 0), "{calls:?}");

    let mut s = Seats::mirrored(&t).await;
    s.write(2).await;
    s.faulty.choose(|call| if call.verb == BucketVerb::StreamState { Fault::Stale } else { Fault::None });
    assert!(s.checked_by_quorum().await.index > 0);
}

/// Random writes, removals and purges, with stale and lost replies to the mirror.
pub async fn mirror_under_random_faults_lists_what_was_written<S: Store>(t: Fixture<S>) {
    let mut s = Seats::mirrored(&t).await;
    let env = t.env.clone();
    s.faulty.choose(move |call| match (call.verb, env.below(40)) {
        (BucketVerb::StreamState | BucketVerb::FullScan, 0..=3) => Fault::Stale,
        (BucketVerb::StreamState | BucketVerb::FullScan, 4) => Fault::DropReply,
        _ => Fault::None,
    });
    let (steps, mut from_mirror) = (if t.leaps { 400 } else { 60 }, 0);
    for _ in 0..steps {
        for _ in 0..t.env.below(4) {
            let number = t.env.below(12) as usize;
            match t.env.below(8) {
                0 => s.purge(number).await,
                1 => s.remove(number).await,
                _ => s.write(number).await,
            }
        }
        from_mirror += usize::from(s.checked_by_quorum().await.index == 0);
    }
    assert!(from_mirror > steps / 10, "{from_mirror} of {steps}");
}

/// The mirror ends after two bursts, and returns when the class rests.
pub async fn class_that_always_changes_is_listed_without_a_mirror<S: Store>(t: Fixture<S>) {
    let mut s = Seats::mirrored(&t).await;
    for round in 0..4 {
        s.want = s.names.iter().map(|name| key(name)).zip(fill(&s.writer, &s.names).await).collect();
        let calls = s.checked().await;
        assert!(round < 2 || (calls.stream_states, calls.index) == (0, 1), "{round}: {calls:?}");
    }
    s.until_at_rest(&t).await;
}
