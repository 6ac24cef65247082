//! Read-modify-write: decides a key's new value from the current one, and stores it only if that is unchanged.
//!
//! After a conflict it decides again, for a bounded number of rounds.
//!
//! Uses `settle.rs`, so that a change whose write was in doubt is not applied twice. Tests: in this file.

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::attempt::{AttemptId, AttemptTrail};
use coordproto::key::Key;
use coordproto::listing::KeyVersion;

use super::newest::read_newest;
use super::settle::{ConditionalWrite, RecognisedBy, WriteOutcome, attempt_header, back_off};
use super::{Bucket, NewestVersion, WriteContent};
use crate::env::Instant;

/// The most conflicts of one operation. A conflict counts only if the leader compared revisions. Refusals while another write
/// is in process are limited by the deadline instead.
pub(crate) const CONFLICTS_MAX: u32 = 16;

/// How a change begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FirstRequest {
    /// With a read: two requests without conflicts, or one when there is nothing to write.
    Reading,
    /// As if the key had no value: one request if that is true. The decision must then be a write, because only a write detects
    /// an existing value.
    Writing,
    /// With a version that was already read.
    Found(Option<NewestVersion>),
}

/// The decision about a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModifyStep<T, W = WriteContent> {
    /// Store this, and return this result once it is stored.
    Put(W, T),
    /// Change nothing, and return this result.
    Keep(T),
}

/// Calls `decide` with the key's current value; `None` for a missing key or a removal marker. It is called again after every
/// conflict, and returns [`Cause::Undecodable`] for a value that it cannot read.
///
/// A decision to keep relies on a leader's read. A deposed leader may return a value that is seconds old, but never one older
/// than this process has seen.
///
/// # Errors
/// A value too large, or unknown, with `op` as its operation and `about` as its resource.
pub async fn modify<B: Bucket, T>(
    bucket: &B,
    key: &Key,
    begin: FirstRequest,
    (op, about): (&'static str, &str),
    mut decide: impl FnMut(Option<&Bytes>) -> Result<ModifyStep<T>, Cause>,
) -> Result<T, Error> {
    let decide = |current: Option<&KeyVersion>| decide(current.and_then(|version| version.value.as_ref()));
    let changed = change(bucket, key, begin, None, decide).await;
    changed.map(|(answer, _)| answer).map_err(|error| error.during(op, about))
}

/// The key's version after a change.
pub(crate) struct FinalVersion {
    /// The version that the last decision was about.
    found: Option<NewestVersion>,
    /// The write that replaced it. `None` if the decision was to keep it.
    stored: Option<StoredWrite>,
}

struct StoredWrite {
    write: WriteContent,
    revision: u64,
    attempt: AttemptId,
}

impl FinalVersion {
    /// Its revision, 0 for none.
    pub(crate) fn revision(&self) -> u64 {
        match &self.stored {
            Some(stored) => stored.revision,
            None => self.found.as_ref().map_or(0, |last| last.version.revision),
        }
    }

    /// The version as a read would return it, so that the next change can begin without a read.
    pub(crate) fn last<B: Bucket>(self, bucket: &B) -> Option<NewestVersion> {
        let Some(StoredWrite { write, revision, attempt }) = self.stored else { return self.found };
        let value = match write {
            WriteContent::Value(value) => Some(value),
            WriteContent::Removal => None,
        };
        // The next write must pass on the attempts that may be unsettled. Without any, it needs no text: it is enough to know
        // from which revision on the trail is complete.
        let complete_from = self.found.as_ref().map_or(0, |last| last.trail.complete_from(last.version.revision));
        let has_unsettled_attempts = self.found.as_ref().is_some_and(|last| {
            last.trail.others() > 0 || last.trail.attempt().is_some_and(|earlier| !bucket.notes().is_settled(earlier))
        });
        let text = has_unsettled_attempts.then(|| attempt_header(bucket, self.found.as_ref(), attempt).into());
        let version = KeyVersion { revision, written: bucket.env().wall(), value };
        Some(NewestVersion { version, trail: AttemptTrail { over: Some(complete_from), text } })
    }
}

/// As [`modify`], but `decide` gets the whole version, and the key's final version is returned too.
///
/// With `retry_until`, it continues until that instant, through any number of conflicts and through lost replies. Without it, a
/// lost reply is unknown at once.
pub(crate) async fn change<B: Bucket, T>(
    bucket: &B,
    key: &Key,
    begin: FirstRequest,
    retry_until: Option<Instant>,
    mut decide: impl FnMut(Option<&KeyVersion>) -> Result<ModifyStep<T>, Cause>,
) -> Result<(T, FinalVersion), Error> {
    let by = retry_until.unwrap_or_else(|| bucket.deadline());
    let unknown = |cause| Error::from(Unknown::settled("change", key.as_str(), cause));
    let mut found = match begin {
        FirstRequest::Reading if retry_until.is_some() => read_with_retries(bucket, key, by).await?,
        FirstRequest::Reading => read_newest(bucket, key, 0, by).await?,
        FirstRequest::Writing => None,
        FirstRequest::Found(found) => found,
    };
    let mut rounds = 0;
    let mut conflicts = 0;
    while rounds < CONFLICTS_MAX || retry_until.is_some() {
        let current = found.as_ref().map(|last| &last.version);
        let (write, answer) = match decide(current).map_err(unknown)? {
            ModifyStep::Put(write, answer) => (write, answer),
            ModifyStep::Keep(answer) => return Ok((answer, FinalVersion { found, stored: None })),
        };
        let outcome = ConditionalWrite {
            bucket,
            key,
            write: write.clone(),
            over: current.map_or(0, |version| version.revision),
            recognised_by: RecognisedBy::AttemptOver(found.as_ref()),
            earlier_conflicts: conflicts,
            by,
            resends_lost: retry_until.is_some(),
        }
        .settle()
        .await?;
        match outcome {
            WriteOutcome::Stored { revision, attempt } => {
                return Ok((answer, FinalVersion { found, stored: Some(StoredWrite { write, revision, attempt }) }));
            }
            WriteOutcome::Conflict { found: newer, compared } => {
                found = newer;
                conflicts += 1;
                if compared {
                    rounds += 1;
                }
            }
        }
    }
    Err(unknown(Cause::Contended { rounds: CONFLICTS_MAX }))
}

/// Reads again while there is no leader or no connection, until `by`.
async fn read_with_retries<B: Bucket>(bucket: &B, key: &Key, by: Instant) -> Result<Option<NewestVersion>, Unknown> {
    for waits in 0.. {
        match read_newest(bucket, key, 0, by).await {
            Err(unknown) if !unknown.cause.is_final() && bucket.env().now() < by => {
                back_off(bucket.env(), waits, 0).await
            }
            found => return found,
        }
    }
    unreachable!("the deadline passes")
}

#[cfg(test)]
mod tests {
    use coordproto::answer::Landing;
    use futures_util::future::join_all;

    use super::super::VALUE_BYTES_MAX;
    use super::super::faulty::{BucketVerb, Fault};
    use super::super::scripted::{ScriptedBucket, unknown};
    use super::*;

    fn number(value: Option<&Bytes>) -> Result<u64, Cause> {
        let Some(value) = value else { return Ok(0) };
        std::str::from_utf8(value).unwrap().parse().map_err(|_| Cause::Undecodable("not a number".into()))
    }

    async fn add(b: &ScriptedBucket, begin: FirstRequest, limit: u64) -> Result<Result<u64, u64>, Error> {
        modify(&b.faulty, &b.key, begin, ("add", "k"), |value| {
            let current = number(value)?;
            if current >= limit {
                return Ok(ModifyStep::Keep(Err(current)));
            }
            let next = current + 1;
            Ok(ModifyStep::Put(WriteContent::Value(next.to_string().into()), Ok(next)))
        })
        .await
    }

    async fn stored_number(b: &ScriptedBucket) -> u64 {
        number(b.current_value().await.as_ref()).unwrap()
    }

    #[tokio::test]
    async fn modify_is_decided_by_what_stands_whichever_way_it_begins() {
        for begin in [FirstRequest::Reading, FirstRequest::Writing] {
            let b = ScriptedBucket::new().await;
            for n in 1..=3 {
                assert_eq!(add(&b, begin.clone(), 3).await.unwrap(), Ok(n), "{begin:?}");
            }
            assert_eq!(add(&b, begin.clone(), 3).await.unwrap(), Err(3), "{begin:?}");
            let marker = b.put(WriteContent::Removal).await;
            assert_eq!(add(&b, begin.clone(), 3).await.unwrap(), Ok(1), "{begin:?}: a marker is written over");
            assert_eq!(b.raw.purge(&b.key, marker + 1).await.unwrap(), 1);
            assert_eq!(add(&b, begin.clone(), 3).await.unwrap(), Ok(1), "{begin:?}: and so is nothing");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn modify_by_many_at_once_counts_each_once() {
        let b = ScriptedBucket::new().await;
        let answers = join_all((0..8).map(|_| add(&b, FirstRequest::Reading, 5))).await;
        let mut done: Vec<u64> = answers.iter().filter_map(|answer| answer.as_ref().unwrap().ok()).collect();
        done.sort_unstable();
        assert_eq!((done, stored_number(&b).await), (vec![1, 2, 3, 4, 5], 5), "{answers:?}");
    }

    #[tokio::test]
    async fn modify_without_an_answer_is_unknown() {
        let b = ScriptedBucket::new().await;
        b.inject(BucketVerb::Put, [Fault::DropReply]);
        let unanswered = unknown(add(&b, FirstRequest::Reading, 9).await);
        assert_eq!((unanswered.op, &*unanswered.resource, unanswered.landing), ("add", "k", Landing::InFlight));
        assert_eq!(stored_number(&b).await, 1);
        for (begin, landing) in [(FirstRequest::Reading, Landing::Settled), (FirstRequest::Writing, Landing::InFlight)]
        {
            b.inject(BucketVerb::Read, [Fault::DropReply]);
            assert_eq!(unknown(add(&b, begin, 9).await).landing, landing);
        }
        assert_eq!(stored_number(&b).await, 1);
    }

    #[tokio::test]
    async fn modify_of_an_unreadable_value_leaves_it_alone() {
        let b = ScriptedBucket::new().await;
        b.put(WriteContent::Value("garbage".into())).await;
        let unread = unknown(add(&b, FirstRequest::Writing, 9).await);
        assert_eq!((unread.op, unread.landing), ("add", Landing::Settled));
        assert!(matches!(unread.cause, Cause::Undecodable(_)), "{unread}");
        assert_eq!(b.current_value().await.as_deref(), Some(&b"garbage"[..]));
    }

    async fn close(b: &ScriptedBucket) -> Result<Option<u64>, Error> {
        modify(&b.faulty, &b.key, FirstRequest::Reading, ("close", "k"), |value| match value {
            None => Ok(ModifyStep::Keep(None)),
            some => Ok(ModifyStep::Put(WriteContent::Removal, Some(number(some)?))),
        })
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn modify_never_decides_on_an_answer_older_than_what_was_seen() {
        let b = ScriptedBucket::new().await;
        for n in [1, 2] {
            b.put(WriteContent::Value(n.to_string().into())).await;
            b.faulty.get(&b.key).await.unwrap();
        }
        b.inject(BucketVerb::Read, [Fault::Stale]);
        assert_eq!(add(&b, FirstRequest::Reading, 9).await.unwrap(), Ok(3));
        b.inject(BucketVerb::Read, [Fault::Before]);
        assert_eq!(close(&b).await.unwrap(), Some(3), "nothing stood there, a member said");
        assert_eq!(close(&b).await.unwrap(), None);
    }

    #[tokio::test]
    async fn modify_to_a_value_too_large_is_refused() {
        let b = ScriptedBucket::new().await;
        let refused = modify(&b.faulty, &b.key, FirstRequest::Reading, ("add", "k"), |_| {
            Ok(ModifyStep::Put(WriteContent::Value(vec![0; VALUE_BYTES_MAX + 1].into()), ()))
        });
        assert!(matches!(refused.await, Err(Error::BadArgument(_))));
    }
}
