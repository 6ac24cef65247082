//! The company's current configuration: a pointer to the active revision, and its body.
//!
//! An activation writes the body first, and then moves the pointer by compare-and-set. The pointer's revision is the epoch.
//! It grows with every activation. A pointer therefore always has its body. A crash can only leave a body that no pointer
//! names.
//!
//! Every attempt has a body key of its own, and the pointer names the attempt. A conflict therefore never mixes two bodies,
//! even for the same revision.
//!
//! After a pointer is written at epoch E, no pointer can name another body older than E. The activation deletes those. It
//! leaves newer bodies, because another attempt may still need them. If the deletion fails, the next activation repeats it.
//!
//! The bucket has no age, because the epoch is a fencing token and must not restart.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/config.rs` and in this file.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause, Error, Landing, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::KeyVersion;
use coordproto::record::config::{
    ActivationProposal, PointerRecord, RevisionOrigin, attempt, bodies, body_key, instant_after, pointer_key,
};
use coordproto::slot::CONFIG;
use jiff::Timestamp;

use crate::env::Elapsed;
use crate::slots::BucketSettings;
use crate::store::{
    Bucket, CONFLICTS_MAX, OpenError, ReadConsistency, SlotBucket, Store, WriteContent, back_off, check_value,
    operation, write_over,
};

/// How long an activation spends on deleting old bodies after it succeeded.
const DELETE_TIMEOUT: Duration = Duration::from_secs(2);

/// The activations of a fleet. Clones share the bucket.
pub struct Activations<S: Store> {
    slot: SlotBucket<S::Bucket>,
    pointer: Key,
}

impl<S: Store> Clone for Activations<S> {
    fn clone(&self) -> Self {
        Activations { slot: self.slot.clone(), pointer: self.pointer.clone() }
    }
}

/// The active revision, as the pointer names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveRevision {
    /// The active revision.
    pub revision: String,
    /// The fencing epoch of its activation.
    pub epoch: u64,
    /// Who wrote the revision, and when.
    pub origin: RevisionOrigin,
    /// When it was activated. Always later than the activation before.
    pub activated_at: Timestamp,
}

/// The result of an activation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "another revision may be current"]
pub enum ActivationAnswer {
    /// The revision is active. Its time may be later than the given one.
    Activated(ActiveRevision),
    /// The expectation does not match this pointer. The activation left nothing behind.
    Conflict(ActiveRevision),
}

/// The result of a request for a revision's body.
#[derive(Clone, PartialEq, Eq)]
pub enum RevisionBody {
    /// The revision is active, and this is its body.
    Body(Bytes),
    /// Another revision is active, or none. Only the active body is kept.
    NotCurrent(Option<ActiveRevision>),
}

/// Hides the body from logs: it may hold the whole company in plain text.
impl fmt::Debug for RevisionBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RevisionBody::Body(body) => write!(f, "Body({} bytes)", body.len()),
            RevisionBody::NotCurrent(target) => f.debug_tuple("NotCurrent").field(target).finish(),
        }
    }
}

/// The current pointer.
struct CurrentPointer {
    target: ActiveRevision,
    /// The key of its body.
    body: Key,
}

impl<S: Store> Activations<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Activations<S>, OpenError> {
        Ok(Activations::on(settings.open_slot(store, &CONFIG).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> Activations<S> {
        Activations { slot, pointer: pointer_key() }
    }

    /// Activates a revision with its `body`. `now` is the clock of this node.
    ///
    /// Without an expectation, the call succeeds after any conflict. With one, it fails only if the current pointer does
    /// not match. A member that is cut off from its cluster can report a replaced pointer for about 20 s. It cannot move
    /// one.
    ///
    /// # Errors
    /// An invalid revision, origin or expectation, or a body or origin that is too large, before anything is sent. Unknown,
    /// also when the pointer cannot be read.
    pub async fn activate(
        &self,
        proposal: &ActivationProposal,
        body: Bytes,
        now: Timestamp,
    ) -> Result<ActivationAnswer, Error> {
        operation::write(&self.slot, async {
            proposal.check()?;
            let bucket = self.slot.bucket().await?;
            self.check_sizes(bucket, proposal, &body)?;
            let activated = self.write_body_and_pointer(proposal, &body, now).await;
            activated.map_err(|error| match error {
                Error::Unknown(unknown) => unknown.during("activate", proposal.revision.as_str()).into(),
                Error::BadArgument(error) => error.into(),
            })
        })
        .no_if(|activation| matches!(activation, ActivationAnswer::Conflict(_)))
        .await
    }

    /// The pointer, or `None`.
    ///
    /// # Errors
    /// Unknown, also for a pointer that cannot be read.
    pub async fn target(&self) -> Result<Option<ActiveRevision>, Unknown> {
        operation::read(&self.slot, async {
            let current = self.current().await.map_err(|unknown| unknown.during("target", self.pointer.as_str()))?;
            Ok(current.map(|current| current.target))
        })
        .no_if(Option::is_none)
        .await
    }

    /// As [`Activations::target`], after one write that a quorum acknowledges. A cut-off leader cannot answer it.
    ///
    /// # Errors
    /// Unknown, also without a quorum, and for a pointer that cannot be read.
    pub async fn target_by_quorum(&self) -> Result<Option<ActiveRevision>, Unknown> {
        operation::read(&self.slot, async {
            let during = |unknown: Unknown| unknown.during("target", self.pointer.as_str());
            let bucket = self.slot.bucket().await?;
            let quorum = ReadConsistency::Quorum(bucket.barrier(bucket.deadline()).await.map_err(during)?);
            let listing = bucket.list(&KeyFilter::only(&self.pointer), &quorum, bucket.deadline()).await;
            let Some((_, version)) = listing.map_err(during)?.entries.pop() else { return Ok(None) };
            Ok(self.decode_pointer(&version).map_err(during)?.map(|current| current.target))
        })
        .no_if(Option::is_none)
        .await
    }

    /// As [`Activations::target`], for a caller that has read `known` before. It costs a probe while the epoch is the same.
    ///
    /// A store that was restored to an older state can repeat an epoch. Only [`Activations::target`] shows that.
    ///
    /// # Errors
    /// As [`Activations::target`].
    pub async fn target_after(&self, known: &ActiveRevision) -> Result<Option<ActiveRevision>, Unknown> {
        operation::read(&self.slot, async {
            let bucket = self.slot.bucket().await?;
            let epoch = bucket.revision(&self.pointer, bucket.deadline()).await;
            let epoch = epoch.map_err(|unknown| unknown.during("target", self.pointer.as_str()))?;
            if epoch == known.epoch { Ok(Some(known.clone())) } else { self.target().await }
        })
        .no_if(Option::is_none)
        .await
    }

    /// The body of a revision, if it is active.
    ///
    /// # Errors
    /// Unknown, also when the pointer cannot be read or its body is missing. Then the reply was stale, or another program
    /// deleted the body.
    pub async fn payload(&self, revision: &str) -> Result<RevisionBody, Unknown> {
        operation::read(&self.slot, async {
            self.read_body(revision).await.map_err(|unknown| unknown.during("payload", revision))
        })
        .no_if(|payload| matches!(payload, RevisionBody::NotCurrent(_)))
        .await
    }

    /// The key of the active revision's body.
    #[doc(hidden)]
    pub async fn active_body_key(&self) -> Result<Option<Key>, Unknown> {
        Ok(self.current().await?.map(|current| current.body))
    }

    /// Checks both records before the first write, so that a pointer that is too large leaves no body behind.
    fn check_sizes(&self, bucket: &S::Bucket, proposal: &ActivationProposal, body: &Bytes) -> Result<(), BadArgument> {
        let named = |what| move |error| BadArgument { what, ..error };
        let body_key = body_key(&proposal.revision, &attempt(0))?;
        check_value(bucket, &body_key, &WriteContent::Value(body.clone())).map_err(named("body"))?;
        // The longest timestamp.
        let pointer = pointer_record(proposal, attempt(0), Timestamp::MAX);
        check_value(bucket, &self.pointer, &WriteContent::Value(pointer.encode())).map_err(named("origin"))
    }

    /// Writes the body, and then moves the pointer. After a conflict, it deletes that body and begins again.
    async fn write_body_and_pointer(
        &self,
        proposal: &ActivationProposal,
        body: &Bytes,
        now: Timestamp,
    ) -> Result<ActivationAnswer, Error> {
        let bucket = self.slot.bucket().await?;
        let mut seen = bucket.find(&self.pointer, bucket.deadline()).await?;
        for _ in 0..CONFLICTS_MAX {
            let current = match &seen {
                Some(newest) => self.decode_pointer(&newest.version)?,
                None => None,
            };
            if let Some(CurrentPointer { target, .. }) = &current
                && !proposal.admits(Some(&target.revision))
            {
                return Ok(ActivationAnswer::Conflict(target.clone()));
            }
            let activated_at = instant_after(current.map(|current| current.target.activated_at), now);
            let attempt_id = attempt(bucket.env().random());
            let pointer = pointer_record(proposal, attempt_id, activated_at.map_err(|cause| self.unknown(cause))?);
            let key = body_key(&pointer.revision, &pointer.attempt)?;
            let body_revision = match write_over(bucket, &key, WriteContent::Value(body.clone()), None).await {
                Ok(Ok(revision)) => revision,
                // Another activation drew the same random id. Draw again.
                Ok(Err(_)) => continue,
                // The body may still arrive, but no pointer will name it.
                Err(Error::Unknown(unknown)) => return Err(Unknown { landing: Landing::Settled, ..unknown }.into()),
                Err(error) => return Err(error),
            };
            match write_over(bucket, &self.pointer, WriteContent::Value(pointer.encode()), seen.as_ref()).await? {
                Ok(epoch) => {
                    Self::delete_older_bodies(bucket, &key, epoch).await;
                    return Ok(ActivationAnswer::Activated(active_revision(pointer, epoch)));
                }
                Err(found) => {
                    Self::delete_body(bucket, &key, body_revision).await;
                    seen = found;
                }
            }
        }
        Err(self.unknown(Cause::Contended { rounds: CONFLICTS_MAX }).into())
    }

    async fn read_body(&self, revision: &str) -> Result<RevisionBody, Unknown> {
        let mut missed_epoch = None;
        let bucket = self.slot.bucket().await?;
        for round in 0..CONFLICTS_MAX {
            let current = match self.current().await? {
                Some(current) if current.target.revision == revision => current,
                other => return Ok(RevisionBody::NotCurrent(other.map(|current| current.target))),
            };
            let found = bucket.get(&current.body).await?;
            if let Some(body) = found.and_then(|version| version.value) {
                return Ok(RevisionBody::Body(body));
            }
            // The revision was activated again between the two reads, or one reply was stale.
            // A second miss at the same epoch points to a stale member, which needs time.
            if missed_epoch == Some(current.target.epoch) {
                back_off(bucket.env(), round, 0).await;
            }
            missed_epoch = Some(current.target.epoch);
        }
        Err(self.unknown(Cause::Garbage("a pointer whose body is not found".into())))
    }

    async fn current(&self) -> Result<Option<CurrentPointer>, Unknown> {
        let bucket = self.slot.bucket().await?;
        let Some(version) = bucket.get(&self.pointer).await? else { return Ok(None) };
        self.decode_pointer(&version)
    }

    /// Decodes a pointer. `None` for a marker.
    fn decode_pointer(&self, version: &KeyVersion) -> Result<Option<CurrentPointer>, Unknown> {
        let Some(value) = &version.value else { return Ok(None) };
        let record = PointerRecord::decode(value).map_err(|cause| self.unknown(cause))?;
        let body = body_key(&record.revision, &record.attempt);
        let body = body.map_err(|error| self.unknown(Cause::undecodable(error)))?;
        Ok(Some(CurrentPointer { target: active_revision(record, version.revision), body }))
    }

    /// An unknown about the pointer. The caller adds the operation.
    fn unknown(&self, cause: Cause) -> Unknown {
        Unknown::settled("read", self.pointer.as_str(), cause)
    }

    /// Deletes all bodies older than the pointer at `epoch`, except the one at `current`.
    async fn delete_older_bodies(bucket: &S::Bucket, current: &Key, epoch: u64) {
        let by = bucket.env().now() + DELETE_TIMEOUT;
        let deleted = bucket.env().within(by, async {
            let index = bucket.index(&bodies(), by).await?;
            for key in index.keys().filter(|key| key != current) {
                bucket.purge(&key, epoch - 1).await?;
            }
            Ok(())
        });
        Self::log_unknown(bucket, deleted.await);
    }

    /// Deletes the body of an attempt that did not move the pointer.
    async fn delete_body(bucket: &S::Bucket, key: &Key, revision: u64) {
        let by = bucket.env().now() + DELETE_TIMEOUT;
        let deleted = bucket.env().within(by, bucket.purge(key, revision)).await;
        Self::log_unknown(bucket, deleted.map(|deleted| deleted.map(drop)));
    }

    fn log_unknown(bucket: &S::Bucket, deleted: Result<Result<(), Unknown>, Elapsed>) {
        let unknown = match deleted {
            Ok(Ok(())) => return,
            Ok(Err(unknown)) => unknown,
            Err(Elapsed) => Unknown::in_flight("delete", bucket.name(), Cause::Timeout),
        };
        tracing::debug!(bucket = bucket.name(), %unknown, "config_bodies_left_behind");
    }
}

fn pointer_record(proposal: &ActivationProposal, attempt: String, activated_at: Timestamp) -> PointerRecord {
    let revision = proposal.revision.clone();
    let origin = proposal.origin.clone();
    PointerRecord { revision, attempt, activated_at, origin }
}

fn active_revision(record: PointerRecord, epoch: u64) -> ActiveRevision {
    let PointerRecord { revision, activated_at, origin, .. } = record;
    ActiveRevision { revision, epoch, origin, activated_at }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coordproto::slot::RetentionSettings;
    use parking_lot::Mutex;

    use super::*;
    use crate::env::Env;
    use crate::store::faulty::{BucketVerb, Fault, FaultyStore};
    use crate::store::memory::MemoryStore;

    #[tokio::test(start_paused = true)]
    async fn target_after_a_known_one_reads_the_pointer_only_at_another_epoch() {
        let settings = BucketSettings { prefix: "t".into(), replicas: 1, retention: RetentionSettings::default() };
        let config = Activations::open(&MemoryStore::new(Env::seeded(1)), &settings).await.unwrap();
        let at = Timestamp::UNIX_EPOCH;
        let origin = RevisionOrigin {
            author: "ada".into(),
            author_kind: "operator".into(),
            source: "api".into(),
            created_at: at,
        };
        let activate =
            async || config.activate(&ActivationProposal::new("cfg-1", origin.clone()), "body".into(), at).await;
        let Ok(ActivationAnswer::Activated(first)) = activate().await else { panic!("it expects nothing") };
        let known = ActiveRevision { revision: "not in the store".into(), ..first };
        assert_eq!(config.target_after(&known).await.unwrap().as_ref(), Some(&known));
        let Ok(ActivationAnswer::Activated(second)) = activate().await else { panic!("it expects nothing") };
        assert_eq!(config.target_after(&known).await.unwrap(), Some(second));
    }

    /// A slow broker keeps another write in process for longer than all attempts take.
    #[tokio::test(start_paused = true)]
    async fn activation_while_another_write_is_in_process_waits_until_its_deadline() {
        let env = Env::seeded(1);
        let store = MemoryStore::new(env.clone());
        let under_way = Arc::new(Mutex::new(0));
        let left = under_way.clone();
        let faulty = FaultyStore::new(store, env.clone(), move |call| {
            let mut left = left.lock();
            if call.verb != BucketVerb::Put || call.about != "pointer" || *left == 0 {
                return Fault::None;
            }
            *left -= 1;
            Fault::InProcess
        });
        let settings = BucketSettings { prefix: "t".into(), replicas: 1, retention: RetentionSettings::default() };
        let config = Activations::open(&faulty, &settings).await.unwrap();
        let at: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();
        let activate = async |revision: &str| {
            let origin = RevisionOrigin {
                author: "ada".into(),
                author_kind: "operator".into(),
                source: "api".into(),
                created_at: at,
            };
            config.activate(&ActivationProposal::new(revision, origin), "body".into(), at).await
        };

        *under_way.lock() = 12;
        let ActivationAnswer::Activated(first) = activate("cfg-1").await.unwrap() else { panic!("it expects nothing") };
        *under_way.lock() = 10_000;
        let by = config.slot.opened().unwrap().deadline();
        let unknown = activate("cfg-2").await.unwrap_err().unknown().cloned().expect("unknown");
        assert_eq!((unknown.cause, unknown.landing), (Cause::Refused, Landing::InFlight));
        let late = env.now().since(by);
        assert!(env.now() >= by && late < Duration::from_secs(1), "{late:?} past the deadline");
        assert_eq!(config.target().await.unwrap(), Some(first));
    }
}
