//! Integration states, one for each surface.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use coordproto::answer::{Error, Landing};
use coordproto::record::integration::Integration;
use coordproto::slot::INTEGRATIONS;
use engine::slots::integrations::Integrations;
use engine::slots::table::ChangeAnswer;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, Store};
use futures_util::future::{join, join_all};

use crate::Fixture;
use crate::bench::{
    arrived, assert_refused, assert_unknown, bucket, counted, failing, failing_at, late, raw_key, stored,
};

async fn integrations<S: Store>(store: &S, t: &Fixture<impl Store>) -> Integrations<S> {
    Integrations::open(store, &t.settings()).await.expect("the bucket opens")
}

fn state(surface: &str, record: impl Into<Bytes>) -> (String, Bytes) {
    (surface.to_owned(), record.into())
}

async fn states<S: Store>(integrations: &Integrations<S>) -> Vec<(String, Bytes)> {
    let listed = integrations.list().await.unwrap().into_iter();
    listed.map(|row| (row.record.surface, row.record.content)).collect()
}

fn integration(surface: &str, content: impl Into<Bytes>) -> Integration {
    Integration { surface: surface.to_owned(), content: content.into() }
}

async fn put<S: Store>(integrations: &Integrations<S>, surface: &str, content: &str) -> Result<(), Error> {
    integrations.put(&integration(surface, content.to_owned())).await
}

/// The last write of a surface stays, byte for byte. The listing has every surface by name.
pub async fn the_last_state_of_a_surface_stands<S: Store>(t: Fixture<S>) {
    let (i, b) = (integrations(&t.store, &t).await, bucket(&t, &INTEGRATIONS).await);
    assert_eq!(i.list().await.unwrap(), []);
    let whole: Vec<u8> = (0..=255).collect();
    let mut want = Vec::new();
    for surface in ["webhook", "a.b", "a0", "a-b", "é", "*", "a:b", &"s".repeat(900)] {
        for record in [&b"first"[..], b"", &whole] {
            i.put(&integration(surface, record.to_vec())).await.unwrap();
        }
        want.push(state(surface, whole.clone()));
    }
    want.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    stored(&b, &raw_key("of.two"), "segments").await;
    t.lists(want, || async { states(&i).await }).await;
}

/// Deleting a surface succeeds once and leaves nothing behind. The surface can be created again.
pub async fn a_surface_is_forgotten_once<S: Store>(t: Fixture<S>) {
    let (i, b) = (integrations(&t.store, &t).await, bucket(&t, &INTEGRATIONS).await);
    assert!(!i.delete_current("webhook").await.unwrap());
    put(&i, "webhook", "1").await.unwrap();
    put(&i, "chat", "1").await.unwrap();
    assert!(i.delete_current("webhook").await.unwrap());
    assert!(!i.delete_current("webhook").await.unwrap());
    assert_eq!(b.get(&raw_key("webhook")).await.unwrap().and_then(|version| version.value), None, "its value is gone");
    t.lists([state("chat", "1")], || async { states(&i).await }).await;
    put(&i, "webhook", "2").await.unwrap();
    t.lists([state("chat", "1"), state("webhook", "2")], || async { states(&i).await }).await;
}

/// Of many concurrent deletes one succeeds. A state written at the same time either stays or was deleted.
pub async fn of_many_who_forget_a_surface_one_has<S: Store>(t: Fixture<S>) {
    let i = integrations(&t.store, &t).await;
    for round in 0..5 {
        put(&i, "webhook", "old").await.unwrap();
        let told = join_all((0..8).map(|_| i.delete_current("webhook"))).await;
        let told: Vec<bool> = told.into_iter().map(|told| told.expect("a definite answer")).collect();
        assert_eq!(told.iter().filter(|told| **told).count(), 1, "round {round}: {told:?}");
        put(&i, "webhook", "old").await.unwrap();
        let (put, deleted) = join(put(&i, "webhook", "new"), i.delete_current("webhook")).await;
        put.expect("a definite answer");
        assert!(deleted.expect("a definite answer"), "a state existed all the time");
        let good = |stands: &Vec<(String, Bytes)>| stands.is_empty() || *stands == [state("webhook", "new")];
        let stands = t.listed(|| async { states(&i).await }, good).await;
        assert!(good(&stands), "round {round}: {stands:?}");
    }
}

/// A delete also removes a state that was written after the one it read.
pub async fn what_is_written_meanwhile_is_forgotten_too<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, &INTEGRATIONS).await;
    let left = Arc::new(AtomicUsize::new(0));
    let now = left.clone();
    let behind = FaultyStore::new(t.store.clone(), t.env.clone(), move |call| {
        let stale = call.verb == BucketVerb::Read
            && now.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok();
        if stale { Fault::Stale } else { Fault::None }
    });
    let f = integrations(&behind, &t).await;
    let fb = t.settings().open(&behind, &INTEGRATIONS).await.expect("the bucket opens");
    for record in ["1", "2", "3"] {
        stored(&b, &raw_key("webhook"), record).await;
        fb.get(&raw_key("webhook")).await.unwrap().expect("it stands");
    }
    left.store(1, Ordering::Relaxed);
    assert!(f.delete_current("webhook").await.unwrap());
    assert_eq!(b.get(&raw_key("webhook")).await.unwrap().and_then(|version| version.value), None);
}

/// Invalid arguments are refused before any request is sent.
pub async fn a_bad_surface_is_refused_before_anything_is_asked<S: Store>(t: Fixture<S>) {
    let (store, asked) = counted(&t);
    let i = integrations(&store, &t).await;
    for surface in ["", &"a".repeat(5000), &"é".repeat(256)] {
        assert_refused(put(&i, surface, "x").await, "surface");
        assert_refused(i.delete_current(surface).await, "surface");
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
    assert_refused(i.put(&integration("webhook", vec![0; 2 << 20])).await, "value");
    assert_eq!(i.list().await.unwrap(), []);
}

/// Without a reply the result is unknown, and says whether a write may have been applied.
pub async fn without_an_answer_nothing_is_said_of_a_surface<S: Store>(t: Fixture<S>) {
    let i = integrations(&t.store, &t).await;
    for (fault, landed) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let f = integrations(&failing(&t, fault), &t).await;
        put(&i, "old", "1").await.unwrap();
        assert_unknown(f.list().await, "list", Landing::Settled);
        assert_unknown(put(&f, "new", "1").await, "put", Landing::Settled);
        assert_unknown(f.delete_current("old").await, "delete", Landing::Settled);
        let f = integrations(&failing_at(&t, BucketVerb::Put, fault), &t).await;
        assert_unknown(put(&f, "new", "1").await, "put", Landing::InFlight);
        assert_unknown(f.delete_current("old").await, "delete", Landing::InFlight);
        let surfaces =
            || async { i.list().await.unwrap().into_iter().map(|row| row.record.surface).collect::<Vec<String>>() };
        t.lists(if landed { ["new"] } else { ["old"] }, surfaces).await;
    }
}

/// A write through a frozen broker arrives late. It does not undo a newer one.
pub async fn integration_written_late_leaves_the_newer_one<S: Store>(t: Fixture<S>) {
    let (i, store) = (integrations(&t.store, &t).await, late(&t));
    put(&i, "webhook", "1").await.unwrap();
    assert_unknown(put(&integrations(&store, &t).await, "webhook", "2").await, "put", Landing::InFlight);
    put(&i, "webhook", "3").await.unwrap();
    arrived(&t, &store).await;
    t.lists([state("webhook", "3")], || async { states(&i).await }).await;
}

/// An operator requests a disconnect while a reconcile writes its findings. The request stays.
pub async fn integration_update_leaves_a_request_made_since<S: Store>(t: Fixture<S>) {
    let i = integrations(&t.store, &t).await;
    put(&i, "webhook", "connected").await.unwrap();
    let listed = i.list().await.unwrap().remove(0);
    put(&i, "webhook", "disconnect").await.unwrap();
    let seen = integration("webhook", "connected, seen");
    let ChangeAnswer::Conflict(current) = i.update(&seen, listed.revision).await.unwrap() else {
        panic!("it was written since")
    };
    assert_eq!(current.record, integration("webhook", "disconnect"));
    assert!(matches!(i.update(&seen, current.revision).await.unwrap(), ChangeAnswer::Applied(_)));
    assert!(i.delete_current("webhook").await.unwrap());
    assert_eq!(i.update(&seen, current.revision).await.unwrap(), ChangeAnswer::Absent);
    assert_refused(i.update(&integration("", "x"), 1).await, "surface");
}
