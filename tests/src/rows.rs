//! Shared by the cases about single records: raw bucket access, and stores with faults.

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::key::Key;
use coordproto::slot::Slot;
use engine::store::counting::CountingStore;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, ExpectedRevision, PutAnswer, Store, WriteContent};

use crate::Fixture;

/// A store with the same fault in every call.
pub(crate) fn faulty<S: Store>(t: &Fixture<S>, fault: Fault) -> FaultyStore<S> {
    FaultyStore::new(t.store.clone(), t.env.clone(), move |_| fault)
}

/// A store that loses every read request.
pub(crate) fn unreadable<S: Store>(t: &Fixture<S>) -> FaultyStore<S> {
    FaultyStore::new(t.store.clone(), t.env.clone(), |call: &BucketCall<'_>| match call.verb {
        BucketVerb::Read => Fault::DropRequest,
        _ => Fault::None,
    })
}

/// The raw bucket of a slot.
pub(crate) async fn bucket<S: Store>(t: &Fixture<S>, slot: &Slot) -> S::Bucket {
    t.settings().open(&t.store, slot).await.expect("the bucket opens")
}

/// Writes a value that no build would write.
pub(crate) async fn stored<B: Bucket>(bucket: &B, key: &str, value: impl Into<Bytes>) -> u64 {
    let key = Key::parse(key).expect("a key");
    match bucket.put(&key, WriteContent::Value(value.into()), ExpectedRevision::Any).await.expect("a definite answer") {
        PutAnswer::Stored(revision) => revision,
        PutAnswer::Conflict(found) => panic!("{found:?}"),
    }
}

/// The revision and value of a key. A removal marker has no value.
pub(crate) async fn stands<B: Bucket>(bucket: &B, key: &str) -> Option<(u64, Option<Bytes>)> {
    let version = bucket.get(&Key::parse(key).expect("a key")).await.expect("a definite answer");
    version.map(|version| (version.revision, version.value))
}

/// Expects a refusal, and returns the name of the refused argument.
pub(crate) fn refused<T>(answer: Result<T, Error>) -> &'static str {
    match answer {
        Err(Error::BadArgument(error)) => error.what,
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("it was not refused"),
    }
}

pub(crate) fn unasked<S: Store>(store: &CountingStore<S>) {
    assert_eq!(store.take().total(), 0, "what is refused is refused before anything is asked");
}

/// Expects an unknown result and returns it.
pub(crate) fn unknown<T>(answer: Result<T, impl Into<Error>>) -> Unknown {
    match answer.map_err(Into::into) {
        Err(Error::Unknown(unknown)) => unknown,
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("it was answered"),
    }
}

/// Expects an unknown result whose write may still be applied.
pub(crate) fn may_land<T>(answer: Result<T, impl Into<Error>>) {
    let unknown = unknown(answer);
    assert_eq!(unknown.landing, Landing::InFlight, "{unknown}");
}

/// Expects an unknown result without a write in doubt.
pub(crate) fn settled<T>(answer: Result<T, impl Into<Error>>) {
    let unknown = unknown(answer);
    assert_eq!(unknown.landing, Landing::Settled, "{unknown}");
}

/// Expects an undecodable row, and its name in the error.
pub(crate) fn undecodable<T>(answer: Result<T, impl Into<Error>>, key: &str) {
    let unknown = unknown(answer);
    assert!(matches!(unknown.cause, Cause::Undecodable(_)), "{unknown}");
    assert_eq!((&*unknown.resource, unknown.landing), (key, Landing::Settled), "{unknown}");
}
