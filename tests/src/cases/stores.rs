//! The store interface itself: writes, purges, listings, watches and limits.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::Error;
use coordproto::key::Key;
use coordproto::listing::KeyVersion;
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, Store, VALUE_BYTES_MAX, WriteContent};

use crate::{Fixture, class, eventually, list, resource, watch};

pub(super) async fn bucket<S: Store>(t: &Fixture<S>, age: Option<Duration>) -> S::Bucket {
    bucket_through(t, &t.store, age).await
}

pub(super) async fn bucket_through<S: Store, T: Store>(t: &Fixture<S>, store: &T, age: Option<Duration>) -> T::Bucket {
    let spec = BucketSpec { name: format!("{}_kv", t.prefix), age, raise_age: false, replicas: t.replicas };
    store.open(&spec).await.expect("the bucket opens")
}

pub(super) fn key(name: &str) -> Key {
    resource(name).key().clone()
}

pub(super) fn value(text: &str) -> WriteContent {
    WriteContent::Value(Bytes::copy_from_slice(text.as_bytes()))
}

pub(super) async fn stored<B: Bucket>(bucket: &B, name: &str, write: WriteContent, expect: ExpectedRevision) -> u64 {
    match bucket.put(&key(name), write, expect).await.expect("a definite answer") {
        PutAnswer::Stored(revision) => revision,
        PutAnswer::Conflict(found) => panic!("{name} at {expect:?}: {found:?}"),
    }
}

/// A write whose expectation fails returns the current version.
pub async fn a_write_meets_its_expectation_or_loses<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    assert_eq!(b.get(&key("seat:a")).await.unwrap(), None);
    let first = stored(&b, "seat:a", value("1"), ExpectedRevision::At(0)).await;
    let a = key("seat:a");
    let put = |expect| b.put(&a, value("x"), expect);
    assert_eq!(revision_instead(put(ExpectedRevision::At(0)).await.unwrap()), Some(first));
    let second = stored(&b, "seat:a", value("2"), ExpectedRevision::At(first)).await;
    assert!(second > first);
    assert_eq!(revision_instead(put(ExpectedRevision::At(first)).await.unwrap()), Some(second));
    let third = stored(&b, "seat:a", value("3"), ExpectedRevision::Any).await;
    let read = b.get(&key("seat:a")).await.unwrap().expect("there");
    assert_eq!((read.revision, read.value), (third, Some(Bytes::from_static(b"3"))));
    let absent = b.put(&key("seat:b"), value("x"), ExpectedRevision::At(third)).await.unwrap();
    assert_eq!(absent, PutAnswer::Conflict(None));
}

/// The revision that a write conflicted with. `None` when the key was absent.
fn revision_instead(put: PutAnswer) -> Option<u64> {
    match put {
        PutAnswer::Conflict(found) => found.map(|version| version.revision),
        PutAnswer::Stored(revision) => panic!("stored as {revision}"),
    }
}

/// A removal leaves a marker with its own revision. The marker is not a live key, and can be overwritten at that revision.
pub async fn a_removal_leaves_a_marker<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    let first = stored(&b, "seat:a", value("1"), ExpectedRevision::At(0)).await;
    let marker = stored(&b, "seat:a", WriteContent::Removal, ExpectedRevision::At(first)).await;
    let read = b.get(&key("seat:a")).await.unwrap().expect("a marker");
    assert_eq!((read.revision, read.value), (marker, None));
    t.lists(vec![], || async { list(&b, "seat").await.unwrap().entries }).await;
    assert_eq!(
        b.index(&class("seat").filter(), b.deadline()).await.unwrap().keys().collect::<Vec<_>>(),
        [key("seat:a")]
    );
    let over = b.put(&key("seat:a"), value("2"), ExpectedRevision::At(0)).await.unwrap();
    assert_eq!(revision_instead(over), Some(marker));
    stored(&b, "seat:a", value("2"), ExpectedRevision::At(marker)).await;
}

/// A purge erases up to a revision and leaves what is later.
pub async fn a_purge_erases_no_later_revision<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    let first = stored(&b, "seat:a", value("1"), ExpectedRevision::At(0)).await;
    let second = stored(&b, "seat:a", value("2"), ExpectedRevision::At(first)).await;
    assert_eq!(b.purge(&key("seat:a"), first).await.unwrap(), 0);
    assert_eq!(b.get(&key("seat:a")).await.unwrap().expect("there").revision, second);
    assert_eq!(b.purge(&key("seat:a"), second).await.unwrap(), 1);
    assert_eq!(b.get(&key("seat:a")).await.unwrap(), None);
    assert_eq!(b.purge(&key("seat:a"), second).await.unwrap(), 0);
    stored(&b, "seat:a", value("3"), ExpectedRevision::At(0)).await;
}

/// A listing has the live keys of its filter, in order, at their newest versions.
pub async fn a_listing_is_the_live_keys_of_its_filter<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    assert_eq!(list(&b, "seat").await.unwrap().entries, [], "an empty bucket is an answer");
    for i in (0..50).rev() {
        stored(&b, &format!("seat:s{i:02}"), value("old"), ExpectedRevision::At(0)).await;
    }
    stored(&b, "node:n1", value("n"), ExpectedRevision::At(0)).await;
    for i in 0..10 {
        stored(&b, &format!("seat:s{i:02}"), WriteContent::Removal, ExpectedRevision::Any).await;
        stored(&b, &format!("seat:s{:02}", i + 10), value("new"), ExpectedRevision::Any).await;
    }
    let of = |i| Bytes::from_static(if i < 20 { b"new" } else { b"old" });
    let want: Vec<_> = (10..50).map(|i| (format!("seat.s{i:02}"), Some(of(i)))).collect();
    t.lists(want, || async {
        let listing = list(&b, "seat").await.unwrap();
        let clock = listing.clock;
        let entry = |(key, version): (Key, KeyVersion)| {
            assert!(version.written <= clock, "the broker's clock is inside the listing");
            (key.as_str().to_owned(), version.value)
        };
        listing.entries.into_iter().map(entry).collect::<Vec<_>>()
    })
    .await;
    assert_eq!(b.index(&class("seat").filter(), b.deadline()).await.unwrap().names().count(), 50, "markers are named");
    assert_eq!(list(&b, "other").await.unwrap().entries, []);
}

/// A watch begins with a listing, then delivers every change of its filter once.
pub async fn a_watch_begins_with_a_listing_and_misses_no_change<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    stored(&b, "seat:a", value("1"), ExpectedRevision::At(0)).await;
    stored(&b, "node:n", value("1"), ExpectedRevision::At(0)).await;
    let mut watch = watch(&b, "seat").await.unwrap();
    let began: Vec<_> = watch.listing.entries.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!(began, ["seat.a"]);
    let mut want = Vec::new();
    for i in 0..20 {
        let name = if i % 2 == 0 { "seat:a" } else { "seat:b" };
        want.push((key(name), stored(&b, name, value(&i.to_string()), ExpectedRevision::Any).await));
        stored(&b, "node:n", value("x"), ExpectedRevision::Any).await;
    }
    want.push((key("seat:a"), stored(&b, "seat:a", WriteContent::Removal, ExpectedRevision::Any).await));
    let mut seen = Vec::new();
    let until = t.env.now() + Duration::from_secs(20);
    // The store keeps one revision for each key, so an overwritten change may be skipped. The last change of each key may
    // not.
    while seen.last() != want.last() {
        let (key, version) = t.env.within(until, watch.changes.next()).await.expect("the last change").unwrap();
        assert!(seen.last().is_none_or(|(_, before)| *before < version.revision), "in order, each once");
        seen.push((key, version.revision));
        assert_eq!(version.value.is_none(), seen.last() == want.last(), "the last one is the removal");
    }
    assert!(seen.iter().all(|change| want.contains(change)));
    assert!(seen.contains(&want[want.len() - 2]), "the last change of the other key");
}

/// A record expires when the bucket's age has passed since its last write.
pub async fn a_record_ends_with_the_buckets_age<S: Store>(t: Fixture<S>) {
    let age = Duration::from_millis(1_200);
    let b = bucket(&t, Some(age)).await;
    assert_eq!(b.age(), Some(age));
    let began = t.env.now();
    stored(&b, "seat:a", value("1"), ExpectedRevision::At(0)).await;
    stored(&b, "seat:b", value("1"), ExpectedRevision::At(0)).await;
    eventually(
        &t.env,
        "the record that nobody rewrites is gone, and a rewrite started the other's age again",
        || async {
            stored(&b, "seat:b", value("2"), ExpectedRevision::Any).await;
            let gone = b.get(&key("seat:a")).await.unwrap().is_none();
            (gone && b.get(&key("seat:b")).await.unwrap().is_some()).then_some(())
        },
    )
    .await;
    assert!(t.env.now().since(began) >= age);
    stored(&b, "seat:a", value("again"), ExpectedRevision::At(0)).await;
}

/// A value at the limit is stored. A larger one is refused by name and size before any request.
pub async fn a_value_above_the_ceiling_is_refused<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    let of = |bytes| WriteContent::Value(Bytes::from(vec![b'x'; bytes]));
    stored(&b, "seat:a", of(VALUE_BYTES_MAX), ExpectedRevision::At(0)).await;
    let read = b.get(&key("seat:a")).await.unwrap().expect("there");
    assert_eq!(read.value.expect("a value").len(), VALUE_BYTES_MAX);
    for bytes in [VALUE_BYTES_MAX + 1, 1 << 20, 8 << 20] {
        let error = b.put(&key("seat:b"), of(bytes), ExpectedRevision::At(0)).await.unwrap_err();
        assert!(matches!(error, Error::BadArgument(_)), "{error}");
        assert!(error.to_string().contains(&bytes.to_string()) && error.to_string().contains("seat.b"), "{error}");
        stored(&b, "seat:c", value("the connection lives"), ExpectedRevision::Any).await;
    }
    assert_eq!(b.get(&key("seat:b")).await.unwrap(), None);
}

/// The broker's clock is never before the time of a stored record.
pub async fn the_brokers_clock_has_reached_what_was_written<S: Store>(t: Fixture<S>) {
    let b = bucket(&t, None).await;
    for _ in 0..10 {
        stored(&b, "seat:a", value("1"), ExpectedRevision::Any).await;
        let written = b.get(&key("seat:a")).await.unwrap().expect("there").written;
        assert!(written <= b.clock().await.unwrap());
    }
}
