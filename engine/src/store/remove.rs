//! Removes records from a bucket without an age: exactly the revision that was read, or any current one.
//!
//! The broker can purge a record, but a purge is not a compare-and-set: a concurrent change of the same revision can succeed too.
//! So a removal writes a marker over the revision that it read. It purges the marker two minutes later, so that listings need not
//! read it. If a record is never overwritten, [`purge_revision`](super::replace::purge_revision) is enough.
//!
//! Uses [`modify`](super::modify). See "Removal markers" in `docs/internals/listings.md`. Tests: in this file.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use coordproto::listing::KeyVersion;

use super::modify::{FirstRequest, ModifyStep, change};
use super::newest::read_newest;
use super::outcome::{ChangeAnswer, Row};
use super::replace::replace;
use super::{Bucket, ExpectedRevision, PutAnswer, WriteContent, check_value, write_over};
use crate::tasks;

/// Removes revision `at` of `key`, and no other. A revision of 0 removes nothing. Of a removal and a change of one revision,
/// exactly one succeeds.
///
/// # Errors
/// Unknown, which says whether it may still be removed.
pub async fn remove<B: Bucket>(bucket: &B, key: &Key, at: u64) -> Result<ChangeAnswer, Unknown> {
    let to_unknown = |error| removal_error(bucket, key, error);
    let found = read_newest(bucket, key, at, bucket.deadline()).await.map_err(|unknown| to_unknown(unknown.into()))?;
    let current = match found {
        // The marker names the attempts before it, so that a writer in doubt finds its own.
        Some(last) if last.version.revision == at && last.version.value.is_some() => {
            match write_over(bucket, key, WriteContent::Removal, Some(&last)).await.map_err(to_unknown)? {
                Ok(marker) => {
                    purge_later(bucket, key, marker);
                    return Ok(ChangeAnswer::Applied(marker));
                }
                Err(found) => found,
            }
        }
        found => found,
    };
    Ok(ChangeAnswer::conflict_with(current.map(|last| last.version)))
}

/// Removes the current value of `key`, and returns whether this call removed one. Of several concurrent calls, exactly one did.
/// It always leaves a marker, so that a delayed earlier write cannot bring a value back.
///
/// # Errors
/// Unknown, which says whether a value may still be removed; also after 16 conflicts.
pub async fn delete_current<B: Bucket>(bucket: &B, key: &Key) -> Result<bool, Unknown> {
    let (deleted, marker) = mark_current(bucket, key).await?;
    purge_later(bucket, key, marker);
    Ok(deleted)
}

/// As [`delete_current`], but the marker stays until the sweep. Also returns the marker's revision.
///
/// # Errors
/// As [`delete_current`].
pub async fn mark_current<B: Bucket>(bucket: &B, key: &Key) -> Result<(bool, u64), Unknown> {
    let mut decisions = 0;
    let marked = change(bucket, key, FirstRequest::Reading, None, |current| {
        decisions += 1;
        Ok(match current {
            // Another call has written this marker since, and it keeps out earlier writes just as well.
            Some(KeyVersion { value: None, .. }) if decisions > 1 => ModifyStep::Keep(false),
            _ => ModifyStep::Put(WriteContent::Removal, current.is_some_and(|version| version.value.is_some())),
        })
    });
    let (deleted, after) = marked.await.map_err(|error| removal_error(bucket, key, error))?;
    Ok((deleted, after.revision()))
}

/// Removes the current value of `key` if it `matches`. Otherwise returns it as [`ChangeAnswer::Conflict`].
///
/// # Errors
/// As [`delete_current`].
pub async fn delete_if<B: Bucket>(
    bucket: &B,
    key: &Key,
    mut matches: impl FnMut(&Bytes) -> Result<bool, Cause>,
) -> Result<ChangeAnswer, Unknown> {
    let deleted = change(bucket, key, FirstRequest::Reading, None, |current| {
        let Some(row) = Row::live(current.cloned()) else { return Ok(ModifyStep::Keep(ChangeAnswer::Absent)) };
        let matches = matches(&row.record)?;
        Ok(if matches {
            // The marker's revision is known only after the write, and replaces this 0 below.
            ModifyStep::Put(WriteContent::Removal, ChangeAnswer::Applied(0))
        } else {
            ModifyStep::Keep(ChangeAnswer::Conflict(row))
        })
    });
    let (deleted, after) = deleted.await.map_err(|error| removal_error(bucket, key, error))?;
    if !matches!(deleted, ChangeAnswer::Applied(_)) {
        return Ok(deleted);
    }
    purge_later(bucket, key, after.revision());
    Ok(ChangeAnswer::Applied(after.revision()))
}

/// As [`remove`], in one request. The marker stays until the sweep. It names no earlier attempts, so a concurrent
/// write in doubt may stay unknown.
///
/// # Errors
/// As [`remove`].
pub async fn mark_removed<B: Bucket>(bucket: &B, key: &Key, at: u64) -> Result<ChangeAnswer, Unknown> {
    replace(bucket, key, WriteContent::Removal, at).await.map_err(|error| removal_error(bucket, key, error))
}

/// Sets a value over any current one, in two requests. It replaces the version that it read, so a late copy undoes no newer
/// write. Returns its revision.
///
/// # Errors
/// A value too large, or unknown.
pub async fn set<B: Bucket>(bucket: &B, key: &Key, value: Bytes) -> Result<u64, Error> {
    let write = WriteContent::Value(value);
    check_value(bucket, key, &write)?;
    let set = change(bucket, key, FirstRequest::Reading, None, |_| Ok(ModifyStep::Put(write.clone(), ()))).await;
    set.map(|((), after)| after.revision()).map_err(|error| error.during("set", describe_key(bucket, key)))
}

/// Writes a value without a condition: the last write wins. Use it only for records with one writer, because a late copy undoes
/// a newer write. Returns its revision.
///
/// # Errors
/// A value too large, or unknown.
pub async fn overwrite<B: Bucket>(bucket: &B, key: &Key, value: Bytes) -> Result<u64, Error> {
    match bucket.put(key, WriteContent::Value(value), ExpectedRevision::Any).await {
        Ok(PutAnswer::Stored(revision)) => Ok(revision),
        Ok(PutAnswer::Conflict(_)) => unreachable!("it has no condition"),
        Err(error) => Err(error.during("overwrite", describe_key(bucket, key))),
    }
}

/// How long a marker stays. It shows a writer in doubt the result of its write, and keeps a late copy from being stored.
const MARKER_LIFETIME: Duration = Duration::from_secs(120);

/// Purges a removal marker later, so that listings stay short. If this process ends first, the marker sweep does it.
fn purge_later<B: Bucket>(bucket: &B, key: &Key, marker: u64) {
    let bucket = bucket.clone();
    let key = key.clone();
    tasks::detach(async move {
        bucket.env().sleep(MARKER_LIFETIME).await;
        match bucket.purge(&key, marker).await {
            Ok(_) => bucket.notes().erased(&key),
            Err(unknown) => tracing::debug!(bucket = bucket.name(), %key, %unknown, "marker_left_to_the_sweep"),
        }
    });
}

fn describe_key<B: Bucket>(bucket: &B, key: &Key) -> String {
    format!("{} {key}", bucket.name())
}

/// The error of a removal. A broker whose limit is too low even for a marker makes it unknown.
fn removal_error<B: Bucket>(bucket: &B, key: &Key, error: Error) -> Unknown {
    match error {
        Error::Unknown(unknown) => unknown.during("remove", describe_key(bucket, key)),
        Error::BadArgument(error) => {
            Unknown::settled("remove", describe_key(bucket, key), Cause::TooLarge(error.to_string().into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use coordproto::answer::Landing;
    use futures_util::future::join_all;

    use super::super::faulty::{BucketVerb, Fault, FaultyStore};
    use super::super::memory::{MemoryBucket, MemoryStore};
    use super::super::{BucketSpec, Store};
    use super::*;
    use crate::env::Env;

    async fn buckets(verb: BucketVerb, fault: Fault) -> (MemoryBucket, FaultyStore<MemoryBucket>, Key) {
        let env = Env::seeded(1);
        let key = Key::parse("a").unwrap();
        let store = MemoryStore::new(env.clone());
        let choose =
            move |call: &super::super::faulty::BucketCall<'_>| if call.verb == verb { fault } else { Fault::None };
        let faults = FaultyStore::new(store.clone(), env, choose);
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 1 };
        (store.open(&spec).await.unwrap(), faults.open(&spec).await.unwrap(), key)
    }

    #[tokio::test(start_paused = true)]
    async fn removal_is_of_one_revision_and_leaves_a_marker_for_a_while() {
        let (b, _, key) = buckets(BucketVerb::StreamState, Fault::None).await;
        assert_eq!(remove(&b, &key, 0).await.unwrap(), ChangeAnswer::Absent);
        assert!(!delete_current(&b, &key).await.unwrap());
        let first = overwrite(&b, &key, "1".into()).await.unwrap();
        let second = overwrite(&b, &key, "2".into()).await.unwrap();
        for at in [0, first] {
            assert_eq!(
                remove(&b, &key, at).await.unwrap(),
                ChangeAnswer::Conflict(Row { record: "2".into(), revision: second })
            );
        }
        assert_eq!(remove(&b, &key, second).await.unwrap(), ChangeAnswer::Applied(second + 1));
        assert_eq!(b.get(&key).await.unwrap().map(|version| version.value), Some(None));
        assert_eq!(remove(&b, &key, second).await.unwrap(), ChangeAnswer::Absent);
        overwrite(&b, &key, "3".into()).await.unwrap();
        assert!(delete_current(&b, &key).await.unwrap());
        b.env().sleep(MARKER_LIFETIME * 2).await;
        assert_eq!(b.get(&key).await.unwrap(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn of_many_that_erase_one_has() {
        let (b, _, key) = buckets(BucketVerb::StreamState, Fault::None).await;
        overwrite(&b, &key, "1".into()).await.unwrap();
        let answers = join_all((0..16).map(|_| delete_current(&b, &key))).await;
        assert_eq!(answers.iter().filter(|answer| **answer == Ok(true)).count(), 1, "{answers:?}");
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    }

    #[tokio::test]
    async fn the_marker_is_the_answer_and_its_erasure_is_not() {
        let (b, faulty, key) = buckets(BucketVerb::Purge, Fault::DropRequest).await;
        let at = overwrite(&faulty, &key, "1".into()).await.unwrap();
        assert_eq!(remove(&faulty, &key, at).await.unwrap(), ChangeAnswer::Applied(at + 1));
        let marker = b.get(&key).await.unwrap().expect("a marker");
        assert_eq!((marker.revision, marker.value), (at + 1, None));
        assert!(!delete_current(&faulty, &key).await.unwrap());
        assert_eq!(remove(&faulty, &key, at).await.unwrap(), ChangeAnswer::Absent);
    }

    #[tokio::test]
    async fn a_removal_without_an_answer_may_land_and_a_read_without_one_changes_nothing() {
        for (verb, landing) in [(BucketVerb::Put, Landing::InFlight), (BucketVerb::Read, Landing::Settled)] {
            let (b, faulty, key) = buckets(verb, Fault::DropRequest).await;
            let at = overwrite(&b, &key, "1".into()).await.unwrap();
            let unknown = delete_current(&faulty, &key).await.unwrap_err();
            assert_eq!((unknown.op, &*unknown.resource, unknown.landing), ("remove", "b a", landing));
            assert_eq!(Row::live(b.get(&key).await.unwrap()), Some(Row { record: "1".into(), revision: at }));
        }
        let (_, faulty, key) = buckets(BucketVerb::Put, Fault::DropReply).await;
        let unknown = overwrite(&faulty, &key, "1".into()).await.unwrap_err().unknown().cloned().expect("unknown");
        assert_eq!((unknown.op, unknown.landing), ("overwrite", Landing::InFlight));
    }
}
