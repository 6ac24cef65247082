//! Creates a record: stores a value under a key without one, or returns the existing value.
//!
//! A removal marker counts as no value. Of several concurrent creates, exactly one returns [`CreateAnswer::Created`].
//!
//! Uses [`modify`](super::modify). Tests: in this file.

use bytes::Bytes;
use coordproto::answer::Error;
use coordproto::key::Key;

use super::modify::{FirstRequest, ModifyStep, change};
use super::outcome::{CreateAnswer, Row};
use super::{Bucket, WriteContent};

/// Stores `value` under `key` unless it has a value. This takes one request for a new key, and three over a removal marker.
///
/// # Errors
/// A value too large, or unknown.
pub async fn create<B: Bucket>(bucket: &B, key: &Key, value: Bytes) -> Result<CreateAnswer, Error> {
    let created = change(bucket, key, FirstRequest::Writing, None, |current| {
        Ok(match current.and_then(|version| version.value.as_ref()) {
            Some(value) => ModifyStep::Keep(Some(value.clone())),
            None => ModifyStep::Put(WriteContent::Value(value.clone()), None),
        })
    });
    let (existing, after) =
        created.await.map_err(|error| error.during("create", format!("{} {key}", bucket.name())))?;
    let revision = after.revision();
    Ok(match existing {
        Some(record) => CreateAnswer::Exists(Row { record, revision }),
        None => CreateAnswer::Created(revision),
    })
}

#[cfg(test)]
mod tests {
    use coordproto::answer::Landing;
    use futures_util::future::join_all;

    use super::super::VALUE_BYTES_MAX;
    use super::super::faulty::{BucketVerb, Fault};
    use super::super::scripted::{ScriptedBucket, unknown};
    use super::*;

    async fn create_as(b: &ScriptedBucket, value: &'static str) -> Result<CreateAnswer, Error> {
        create(&b.faulty, &b.key, Bytes::from_static(value.as_bytes())).await
    }

    #[tokio::test]
    async fn create_writes_where_nothing_stands_and_over_a_marker() {
        let b = ScriptedBucket::new().await;
        let CreateAnswer::Created(first) = create_as(&b, "1").await.unwrap() else { panic!("it is free") };
        let exists = CreateAnswer::Exists(Row { record: "1".into(), revision: first });
        assert_eq!(create_as(&b, "2").await.unwrap(), exists);
        let marker = b.put(WriteContent::Removal).await;
        assert_eq!(create_as(&b, "3").await.unwrap(), CreateAnswer::Created(marker + 1));
        b.raw.purge(&b.key, marker + 1).await.unwrap();
        assert_eq!(create_as(&b, "4").await.unwrap(), CreateAnswer::Created(marker + 2));
    }

    #[tokio::test(start_paused = true)]
    async fn many_creates_over_a_marker_have_one_winner() {
        let b = ScriptedBucket::new().await;
        b.put(WriteContent::Removal).await;
        let answers = join_all((0..16).map(|_| create_as(&b, "x"))).await;
        let created = answers.iter().filter(|answer| matches!(answer, Ok(CreateAnswer::Created(_)))).count();
        assert_eq!(created, 1, "{answers:?}");
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    }

    #[tokio::test]
    async fn create_without_an_answer_is_unknown() {
        let b = ScriptedBucket::new().await;
        b.inject(BucketVerb::Put, [Fault::DropReply]);
        let lost = unknown(create_as(&b, "1").await);
        assert_eq!((lost.op, &*lost.resource, lost.landing), ("create", "b k", Landing::InFlight));
        assert_eq!(b.current_value().await.as_deref(), Some(&b"1"[..]));
        b.inject(BucketVerb::Read, [Fault::DropRequest]);
        assert_eq!(unknown(create_as(&b, "2").await).landing, Landing::InFlight, "it may have met its own write");
    }

    #[tokio::test]
    async fn create_too_large_is_refused() {
        let b = ScriptedBucket::new().await;
        let refused = create(&b.faulty, &b.key, Bytes::from(vec![0; VALUE_BYTES_MAX + 1])).await.unwrap_err();
        assert!(matches!(refused, Error::BadArgument(_)), "{refused}");
    }
}
