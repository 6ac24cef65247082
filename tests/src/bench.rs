//! Shared by the cases of record families: raw bucket access, and stores with injected faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::key::Key;
use coordproto::slot::Slot;
use engine::store::counting::RequestCounts;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, ExpectedRevision, PutAnswer, Store, WriteContent};
use parking_lot::Mutex;

use crate::{Fixture, eventually};

/// The bucket of a slot, for writing records that this build cannot write.
pub(crate) async fn bucket<S: Store>(t: &Fixture<S>, slot: &Slot) -> S::Bucket {
    t.settings().open(&t.store, slot).await.expect("the bucket opens")
}

pub(crate) fn raw_key(raw: &str) -> Key {
    Key::parse(raw).expect("a good key")
}

pub(crate) async fn stored<B: Bucket>(bucket: &B, key: &Key, value: impl Into<Bytes>) -> u64 {
    match bucket.put(key, WriteContent::Value(value.into()), ExpectedRevision::Any).await.expect("a definite answer") {
        PutAnswer::Stored(revision) => revision,
        PutAnswer::Conflict(found) => panic!("{found:?}"),
    }
}

/// A store that counts the calls to its buckets.
pub(crate) fn counted<S: Store>(t: &Fixture<S>) -> (FaultyStore<S>, Arc<AtomicUsize>) {
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        Fault::None
    });
    (store, asked)
}

/// The requests for the records of one class. It leaves out the checks of a base, whose number depends on the time.
pub(crate) struct ClassCalls(Arc<Mutex<RequestCounts>>);

impl ClassCalls {
    /// A store that counts its reads, batched reads and writes for each of these classes.
    pub(crate) fn count<S: Store, const N: usize>(
        t: &Fixture<S>,
        classes: [&'static str; N],
    ) -> (FaultyStore<S>, [ClassCalls; N]) {
        let counts = classes.map(|_| Arc::<Mutex<RequestCounts>>::default());
        let results = counts.clone().map(ClassCalls);
        let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |call| {
            if let Some(place) = classes.iter().position(|class| call.about.split('.').next() == Some(class)) {
                let mut calls = counts[place].lock();
                match call.verb {
                    BucketVerb::Read => calls.read += 1,
                    BucketVerb::ReadBatch => calls.batches += 1,
                    BucketVerb::Put => calls.put += 1,
                    _ => {}
                }
            }
            Fault::None
        });
        (store, results)
    }

    /// The requests since the last call.
    pub(crate) fn take(&self) -> RequestCounts {
        std::mem::take(&mut self.0.lock())
    }
}

/// A store that injects this fault into every call.
pub(crate) fn failing<S: Store>(t: &Fixture<S>, fault: Fault) -> FaultyStore<S> {
    FaultyStore::new(t.store.clone(), t.env.clone(), move |_| fault)
}

/// A store that injects one fault into every call of one verb.
pub(crate) fn failing_at<S: Store>(t: &Fixture<S>, verb: BucketVerb, fault: Fault) -> FaultyStore<S> {
    FaultyStore::new(t.store.clone(), t.env.clone(), move |call| if call.verb == verb { fault } else { Fault::None })
}

/// A store that applies every write late, after the caller has seen a timeout.
pub(crate) fn late<S: Store>(t: &Fixture<S>) -> FaultyStore<S> {
    failing_at(t, BucketVerb::Put, Fault::Late(Duration::from_millis(300)))
}

/// Waits until the store has applied its late writes.
pub(crate) async fn arrived<S: Store, T: Store>(t: &Fixture<S>, faulty: &FaultyStore<T>) {
    eventually(&t.env, "the late writes have arrived", || async { (faulty.late_writes() == 0).then_some(()) }).await;
}

/// Expects an unknown result and returns it.
pub(crate) fn unknown<T>(answer: Result<T, impl Into<Error>>) -> Unknown {
    match answer.map_err(Into::into) {
        Err(Error::Unknown(unknown)) => unknown,
        Err(Error::BadArgument(refused)) => panic!("{refused}"),
        Ok(_) => panic!("a definite answer"),
    }
}

/// Expects an unknown result of this operation, and checks whether its write may still be applied.
pub(crate) fn assert_unknown<T>(answer: Result<T, impl Into<Error>>, op: &str, landing: Landing) {
    let unknown = unknown(answer);
    assert_eq!((unknown.op, unknown.landing), (op, landing), "{unknown}");
}

/// Expects an unknown result because this record cannot be decoded.
pub(crate) fn assert_undecodable<T>(answer: Result<T, impl Into<Error>>, op: &str, resource: &str) {
    let unknown = unknown(answer);
    assert_eq!((unknown.op, &*unknown.resource, unknown.landing), (op, resource, Landing::Settled), "{unknown}");
    assert!(matches!(unknown.cause, Cause::Undecodable(_)), "{unknown}");
}

/// Expects that this argument was refused.
pub(crate) fn assert_refused<T>(answer: Result<T, Error>, what: &str) {
    match answer {
        Err(Error::BadArgument(refused)) => assert_eq!(refused.what, what, "{refused}"),
        Err(Error::Unknown(unknown)) => panic!("{unknown}"),
        Ok(_) => panic!("a definite answer"),
    }
}
