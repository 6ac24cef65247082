//! The sweep of removal markers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Landing};
use coordproto::key::{Key, KeyFilter};
use coordproto::slot::{BucketAge, EPOCHS, RemovedBy, RetentionSettings, SECRETS, SLOTS, Slot};
use engine::store::counting::CountingStore;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::sweep::{SweepResult, coordination_markers, sweep};
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, Store, WriteContent};

use crate::{Fixture, before_it_goes_on, eventually, list, resource};

/// A slot whose markers are swept.
const LOCAL: Slot = Slot { name: "local", ..SECRETS };

const WITHIN: Duration = Duration::from_secs(60);

async fn open<S: Store, T>(t: &Fixture<T>, store: &S, slot: &Slot) -> S::Bucket {
    // Long enough that no marker expires before the sweep, even on a slow machine.
    let hour = Duration::from_secs(3600);
    let retention = RetentionSettings { lease_ttl: hour, rate_window: hour, reconcile_interval: hour };
    let spec = BucketSpec::of(slot, &t.prefix, retention, t.replicas);
    store.open(&spec).await.expect("the bucket opens")
}

fn key(name: &str) -> Key {
    resource(name).key().clone()
}

fn value(text: &'static str) -> WriteContent {
    WriteContent::Value(Bytes::from_static(text.as_bytes()))
}

async fn stored<B: Bucket>(bucket: &B, key: &Key, write: WriteContent) -> u64 {
    match bucket.put(key, write, ExpectedRevision::Any).await.expect("a definite answer") {
        PutAnswer::Stored(revision) => revision,
        PutAnswer::Conflict(found) => panic!("{key}: {found:?}"),
    }
}

/// Writes and removes records, which leaves a marker for each.
async fn removed<B: Bucket>(bucket: &B, names: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Key> {
    let mut keys = Vec::new();
    for name in names {
        let key = key(name.as_ref());
        stored(bucket, &key, value("was")).await;
        stored(bucket, &key, WriteContent::Removal).await;
        keys.push(key);
    }
    keys
}

async fn swept<B: Bucket>(bucket: &B, older_than: Duration) -> SweepResult {
    sweep(bucket, older_than, bucket.env().now() + WITHIN).await.expect("a sweep")
}

async fn swept_of_all<B: Bucket>(bucket: &B) -> SweepResult {
    swept(bucket, Duration::ZERO).await
}

/// Repeats the sweep until `done` accepts the total. A scan on a stale replica misses some markers, or has some that are
/// gone.
async fn sweep_until<B: Bucket>(bucket: &B, done: impl Fn(&SweepResult) -> bool) -> SweepResult {
    let until = bucket.env().now() + WITHIN;
    let mut all = SweepResult { found: 0, removed: 0, failed: 0, trouble: None };
    loop {
        let swept = swept_of_all(bucket).await;
        assert!(swept.removed + swept.failed <= swept.found, "{swept:?}");
        all.found += swept.found;
        all.removed += swept.removed;
        all.failed += swept.failed;
        all.trouble = all.trouble.or(swept.trouble);
        if done(&all) {
            return all;
        }
        assert!(bucket.env().now() < until, "not within {WITHIN:?}: {all:?}");
    }
}

/// Sweeps until this many markers have gone, without a failure.
async fn sweep_away<B: Bucket>(bucket: &B, markers: u64) {
    let all = sweep_until(bucket, |all| all.removed >= markers).await;
    assert_eq!((all.removed, all.failed, all.trouble), (markers, 0, None));
}

/// Every key known to the leader, markers included.
async fn named<B: Bucket>(bucket: &B) -> Vec<Key> {
    bucket.index(&KeyFilter::every(), bucket.deadline()).await.unwrap().keys().collect()
}

/// A store without faults until the test calls `choose`.
fn faulty<S: Store>(t: &Fixture<S>) -> FaultyStore<S> {
    FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None)
}

/// A marker is swept once it has the requested age by the broker's clock, and never before.
pub async fn a_marker_goes_when_it_is_old_enough<S: Store>(t: Fixture<S>) {
    let b = open(&t, &t.store, &LOCAL).await;
    let retention = Duration::from_secs(2);
    let old = removed(&b, ["seat:old"]).await;
    assert_eq!(swept(&b, Duration::from_secs(3600)).await.found, 0, "an hour has not passed");
    let young = key("seat:young");
    eventually(&t.env, "the old one is gone and a young one was spared", || async {
        let revision = stored(&b, &young, WriteContent::Removal).await;
        let written = b.get(&young).await.unwrap().expect("a marker").written;
        let swept = swept(&b, retention).await;
        assert!(swept.trouble.is_none() && swept.removed <= swept.found, "{swept:?}");
        // If the marker is still too young now, the sweep must have spared it.
        let still_young = b.clock().await.unwrap() < written + retention;
        if still_young {
            assert_eq!(b.get(&young).await.unwrap().expect("too young to go").revision, revision);
        }
        (still_young && b.get(&old[0]).await.unwrap().is_none()).then_some(())
    })
    .await;
}

/// Live records stay unchanged among the swept markers, empty ones included.
pub async fn what_lives_is_left_alone<S: Store>(t: Fixture<S>) {
    let b = open(&t, &t.store, &LOCAL).await;
    let mut before = Vec::new();
    for (i, text) in ["a value", "", "another"].into_iter().enumerate() {
        removed(&b, (0..20).map(|m| format!("seat:m{i}-{m}"))).await;
        let key = key(&format!("seat:live{i}"));
        stored(&b, &key, value(text)).await;
        before.push((key.clone(), b.get(&key).await.unwrap().expect("there")));
    }
    sweep_away(&b, 60).await;
    for (key, version) in &before {
        assert_eq!(b.get(key).await.unwrap().as_ref(), Some(version));
    }
    assert_eq!(named(&b).await, before.into_iter().map(|(key, _)| key).collect::<Vec<_>>(), "and no marker is left");
    sweep_away(&b, 0).await;
}

/// A marker whose key no name encodes to is left alone.
pub async fn a_key_that_does_not_decode_is_skipped<S: Store>(t: Fixture<S>) {
    let b = open(&t, &t.store, &LOCAL).await;
    let foreign = Key::barrier();
    assert!(Key::parse(foreign.as_str()).is_err());
    let revision = stored(&b, &foreign, WriteContent::Removal).await;
    removed(&b, ["seat:a"]).await;
    sweep_away(&b, 1).await;
    assert_eq!(b.get(&foreign).await.unwrap().expect("its marker").revision, revision);
}

/// A record created again after the scan saw its marker is not removed.
pub async fn what_is_created_again_meanwhile_stays<S: Store>(t: Fixture<S>) {
    let (store, below) = (faulty(&t), open(&t, &t.store, &LOCAL).await);
    let b = open(&t, &store, &LOCAL).await;
    let keys = removed(&b, ["seat:a", "seat:b"]).await;
    let (again, direct) = (keys[0].clone(), below.clone());
    let seen = Arc::new(AtomicBool::new(false));
    let purged = seen.clone();
    store.choose(move |call| {
        let first =
            call.verb == BucketVerb::Purge && call.about == again.as_str() && !purged.swap(true, Ordering::AcqRel);
        if first {
            before_it_goes_on(stored(&direct, &again, value("again")));
        }
        Fault::None
    });
    let all = sweep_until(&b, |all| all.removed > 0 && seen.load(Ordering::Acquire)).await;
    assert_eq!((all.removed, all.failed, all.trouble), (1, 0, None));
    let read = below.get(&keys[0]).await.unwrap().expect("created again");
    assert_eq!(read.value.as_deref(), Some(&b"again"[..]));
    assert_eq!(named(&below).await, keys[..1]);
}

/// The count is the broker's: a marker that another client purged is found, but not counted.
pub async fn the_count_is_the_brokers<S: Store>(t: Fixture<S>) {
    let (store, below) = (faulty(&t), open(&t, &t.store, &LOCAL).await);
    let b = open(&t, &store, &LOCAL).await;
    let keys = removed(&b, ["seat:a", "seat:b", "seat:c"]).await;
    let gone = keys[1].clone();
    let seen = Arc::new(AtomicBool::new(false));
    let purged = seen.clone();
    store.choose(move |call| {
        let first =
            call.verb == BucketVerb::Purge && call.about == gone.as_str() && !purged.swap(true, Ordering::AcqRel);
        if first {
            let gone = before_it_goes_on(below.purge(&gone, u64::MAX - 1));
            assert_eq!(gone.unwrap(), 1);
        }
        Fault::None
    });
    let all = sweep_until(&b, |all| all.removed >= 2 && seen.load(Ordering::Acquire)).await;
    assert_eq!((all.removed, all.failed, &all.trouble), (2, 0, &None));
    assert!(all.found >= 3, "{all:?}");
    assert_eq!(named(&b).await, []);
}

/// One purge without a reply does not stop the others, and is reported. The next sweep repeats it if needed.
pub async fn a_purge_that_fails_stops_no_other<S: Store>(t: Fixture<S>) {
    let store = faulty(&t);
    let b = open(&t, &store, &LOCAL).await;
    for fault in [Fault::DropRequest, Fault::DropReply] {
        let keys = removed(&b, (0..40).map(|i| format!("seat:s{i:02}"))).await;
        let failing = keys[7].clone();
        store.choose(move |call| {
            if call.verb == BucketVerb::Purge && call.about == failing.as_str() { fault } else { Fault::None }
        });
        let all = sweep_until(&b, |all| all.removed >= 39 && all.failed > 0).await;
        assert_eq!(all.removed, 39);
        let trouble = all.trouble.expect("it is told");
        assert_eq!((trouble.op, &trouble.cause, trouble.landing), ("sweep", &Cause::Timeout, Landing::InFlight));
        assert!(trouble.resource.contains(b.name()) && trouble.resource.contains(keys[7].as_str()), "{trouble}");
        store.choose(|_| Fault::None);
        let left = u64::from(fault == Fault::DropRequest);
        assert_eq!(named(&b).await, keys[7..][..usize::try_from(left).unwrap()]);
        sweep_away(&b, left).await;
    }
}

/// Without a clock or a key scan the sweep is unknown, by the bucket's name, and removes nothing.
pub async fn a_sweep_that_cannot_begin_is_unknown<S: Store>(t: Fixture<S>) {
    let store = faulty(&t);
    let b = open(&t, &store, &LOCAL).await;
    let keys = removed(&b, ["seat:a"]).await;
    for verb in [BucketVerb::StreamState, BucketVerb::KeyScan] {
        store.choose(move |call| if call.verb == verb { Fault::DropRequest } else { Fault::None });
        let unknown = sweep(&b, Duration::ZERO, t.env.now() + WITHIN).await.unwrap_err();
        assert_eq!((unknown.op, &*unknown.resource, unknown.landing), ("sweep", b.name(), Landing::Settled));
        assert_eq!(named(&b).await, keys);
    }
}

/// After its deadline a sweep sends no more purges, and reports how many markers are left.
pub async fn a_sweep_out_of_time_tells_what_is_left<S: Store>(t: Fixture<S>) {
    let store = faulty(&t);
    let b = open(&t, &store, &LOCAL).await;
    let keys = removed(&b, (0..40).map(|i| format!("seat:s{i:02}"))).await;
    store.choose(|call| if call.verb == BucketVerb::Purge { Fault::Delay(2 * WITHIN) } else { Fault::None });
    eventually(&t.env, "a sweep of which the pass sees all", || async {
        let swept = sweep(&b, Duration::ZERO, t.env.now() + Duration::from_secs(2)).await.ok()?;
        assert_eq!((swept.removed, swept.failed), (0, swept.found));
        (swept.found == 40 && swept.trouble.expect("it is told").cause == Cause::Timeout).then_some(())
    })
    .await;
    assert_eq!(named(&b).await, keys);
}

/// A stalled scan ends after five seconds, and a broken one is reported. The sweep removes what was delivered until then.
pub async fn a_pass_that_stops_short_is_swept_as_far_as_it_came<S: Store>(t: Fixture<S>) {
    let store = faulty(&t);
    let b = open(&t, &store, &LOCAL).await;
    removed(&b, ["seat:a", "seat:b", "seat:c", "seat:d", "seat:e"]).await;
    store.choose(|call| if call.verb == BucketVerb::KeyScan { Fault::Silent(2) } else { Fault::None });
    let began = t.env.now();
    let quiet = sweep_until(&b, |all| all.removed > 0 && t.env.now().since(began) >= Duration::from_secs(5)).await;
    assert_eq!((quiet.failed, quiet.trouble), (0, None), "it was the quiet that ended it, and not its deadline");
    assert_eq!(named(&b).await.len() as u64, 5 - quiet.removed, "what it had not delivered is there");
    store.choose(|call| if call.verb == BucketVerb::KeyScan { Fault::Broken(1) } else { Fault::None });
    let broken = sweep_until(&b, |all| all.removed > 0 && all.trouble.is_some()).await;
    let trouble = broken.trouble.expect("it is told");
    assert_eq!((trouble.op, &*trouble.resource, broken.failed), ("sweep", b.name(), 0));
    store.choose(|_| Fault::None);
    sweep_away(&b, 5 - quiet.removed - broken.removed).await;
    assert_eq!(named(&b).await, []);
}

/// The sweep covers every slot that keeps markers for ever. One unreachable bucket does not stop the others.
pub async fn every_slot_that_keeps_markers_is_swept<S: Store>(t: Fixture<S>) {
    const DARK: Slot = Slot { name: "dark", ..LOCAL };
    const KEPT: Slot = Slot { name: "kept", removed_by: RemovedBy::Nothing, ..LOCAL };
    const AGED: Slot = Slot { name: "aged", age: BucketAge::LeaseTtl, ..LOCAL };
    let store = faulty(&t);
    let (mut opened, mut all) = (Vec::new(), vec![&DARK, &LOCAL, &KEPT, &AGED]);
    // `epochs` takes no key of a class.
    all.extend(SLOTS.into_iter().filter(|slot| slot.name != EPOCHS.name));
    for slot in all {
        let bucket = open(&t, &store, slot).await;
        removed(&bucket, ["seat:a", "seat:b"]).await;
        opened.push((slot, bucket));
    }
    store.choose(|call| if call.bucket.ends_with("_dark") { Fault::DropRequest } else { Fault::None });
    let due: Vec<_> = opened.iter().filter(|(slot, _)| slot.is_swept()).map(|(_, bucket)| bucket).collect();
    assert!(due[0].name().ends_with("_dark") && due.len() > 1);
    // A scan on a stale replica may leave some markers to the next sweep.
    eventually(&t.env, "all but the one are swept", || async {
        let told = coordination_markers(&opened, Duration::ZERO).await;
        assert!(told.iter().map(|(name, _)| name).eq(due.iter().map(|bucket| bucket.name())), "{told:?}");
        let (_, dark) = &told[0];
        assert_eq!(dark.as_ref().unwrap_err().op, "sweep");
        assert!(told[1..].iter().all(|(_, swept)| swept.as_ref().unwrap().trouble.is_none()), "{told:?}");
        for bucket in &due[1..] {
            if !named(*bucket).await.is_empty() {
                return None;
            }
        }
        Some(())
    })
    .await;
    store.choose(|_| Fault::None);
    for (slot, bucket) in &opened {
        let left = if slot.is_swept() && slot.name != "dark" { 0 } else { 2 };
        assert_eq!(named(bucket).await.len(), left, "{}", slot.name);
    }
    eventually(&t.env, "a later tick sweeps what could not be asked", || async {
        let told = coordination_markers(&opened, Duration::ZERO).await;
        assert!(told[0].1.is_ok(), "{told:?}");
        named(&opened[0].1).await.is_empty().then_some(())
    })
    .await;
}

/// A listing asks the leader about every marker. After a sweep it needs no such reads.
pub async fn a_swept_bucket_is_listed_without_a_read<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let b = open(&t, &store, &LOCAL).await;
    let live = key("seat:live");
    stored(&b, &live, value("live")).await;
    removed(&b, (0..10).map(|i| format!("seat:s{i}"))).await;
    let listed = async |reads: u64| {
        // A stale replica or a slow consumer costs extra reads.
        eventually(&t.env, &format!("a listing of {reads} reads"), || async {
            store.take();
            let keys: Vec<Key> = list(&b, "seat").await.unwrap().entries.into_iter().map(|(key, _)| key).collect();
            assert_eq!(keys, std::slice::from_ref(&live));
            (store.take().read == reads).then_some(())
        })
        .await;
    };
    listed(10).await;
    sweep_away(&b, 10).await;
    listed(0).await;
}

/// Whether a record was created. A live record prevents it, and a marker is overwritten.
async fn created<B: Bucket>(bucket: &B, key: &Key, text: &'static str) -> bool {
    let mut expect = ExpectedRevision::At(0);
    loop {
        match bucket.put(key, value(text), expect).await.unwrap() {
            PutAnswer::Stored(_) => return true,
            PutAnswer::Conflict(_) => match bucket.get(key).await.unwrap() {
                Some(version) if version.value.is_some() => return false,
                marker => expect = ExpectedRevision::At(marker.map_or(0, |marker| marker.revision)),
            },
        }
    }
}

/// A sweep changes no answer about the records, even if it removes new markers.
pub async fn a_sweep_changes_no_answer<S: Store>(t: Fixture<S>) {
    let answers = async |name: &'static str, sweeping: bool| {
        let b = open(&t, &t.store, &Slot { name, ..LOCAL }).await;
        let keys: Vec<Key> = ["live", "gone", "back", "never"].map(|name| key(&format!("seat:{name}"))).into();
        removed(&b, ["seat:gone", "seat:back"]).await;
        stored(&b, &keys[0], value("live")).await;
        let stale = stored(&b, &keys[1], WriteContent::Removal).await;
        if sweeping {
            sweep_away(&b, 2).await;
            // A writer that read the marker conflicts after the sweep, and learns that the key is absent.
            let over = b.put(&keys[1], value("over"), ExpectedRevision::At(stale)).await.unwrap();
            assert_eq!(over, PutAnswer::Conflict(None));
        }
        let value = async |key| b.get(key).await.unwrap().and_then(|version| version.value);
        let listed = async || {
            let entries = list(&b, "seat").await.unwrap().entries;
            entries.into_iter().map(|(key, version)| (key, version.value)).collect::<Vec<_>>()
        };
        let mut all = vec![(listed().await, true)];
        for key in &keys {
            let before = value(key).await;
            let created = created(&b, key, "new").await;
            all.push((vec![(key.clone(), before), (key.clone(), value(key).await)], created));
        }
        all.push((listed().await, true));
        all
    };
    assert_eq!(answers("kept", false).await, answers("swept", true).await);
}
