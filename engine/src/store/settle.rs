//! Settles a conditional write: finds out whether it was stored, met a conflict, or stays unknown.
//!
//! A deposed leader can refuse a write that the new leader stores. A writer that took the refusal for a conflict would apply its
//! change twice. One read afterwards does not settle the write either, because the write can arrive after the read.
//!
//! So after a refusal, the writer reads the record until it finds its own write, or another write in its place. It recognises
//! its write by an attempt id or by the content: see [`RecognisedBy`]. While the old revision remains, it sends the write again.
//! All copies expect that revision, so at most one is stored.
//!
//! After a lost reply, the writer does the same only if it sets `resends_lost` or waits for an election. Otherwise the write is
//! unknown at once.
//!
//! Uses [`coordproto::attempt`] and `newest.rs`. See "Writes in doubt" in `docs/internals/architecture.md`. Tests: in this file.

use std::time::Duration;

use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::attempt::{self, AttemptFate, AttemptId};
use coordproto::jetstream::WriteRefusal;
use coordproto::key::Key;

use super::newest::read_newest;
use super::{Bucket, ExpectedRevision, NewestVersion, PutAnswer, SendReply, WriteCondition, WriteContent};
use crate::backoff::Backoff;
use crate::env::{Env, Instant};
use crate::failover;

/// After this many lost replies, a write gives up before its deadline, unless it is waiting for an election.
const LOST_REPLIES_MAX: u32 = 16;

/// How long a write that [resends lost copies](ConditionalWrite::resends_lost) waits for each reply.
const RESEND_AFTER: Duration = Duration::from_millis(500);

/// How long any other write waits for each reply within [`failover::wait`]. A busy leader replies in time, and gets no copy.
const ELECTION_RESEND_AFTER: Duration = Duration::from_secs(5);

/// The same for the first copy. A leader that steps down drops the writes under way, and its successor is ready at once.
const FIRST_RESEND_AFTER: Duration = Duration::from_secs(2);

/// The first copy also gets the time of this many recent writes, so that a far or busy leader has nearly the usual time.
const FIRST_RESEND_WRITES: u32 = 10;

/// How a writer recognises its own write in the record.
#[derive(Clone, Copy)]
pub(super) enum RecognisedBy<'a> {
    /// By its content, which the caller compares. The version of a conflict may be this very write.
    Content,
    /// By its attempt id. The writer has not read the version that it replaces, so it cannot pass on earlier attempts.
    Attempt,
    /// By its attempt id. The write also passes on the attempts that the replaced version names.
    AttemptOver(Option<&'a NewestVersion>),
}

/// The result of a conditional write.
pub(super) enum WriteOutcome {
    Stored {
        revision: u64,
        attempt: AttemptId,
    },
    /// The write is not stored, and never will be.
    Conflict {
        /// The key's current version.
        found: Option<NewestVersion>,
        /// Whether the leader compared revisions. While another write is in process, it refuses without comparing.
        compared: bool,
    },
}

impl WriteOutcome {
    fn into_put(self) -> PutAnswer {
        match self {
            WriteOutcome::Stored { revision, .. } => PutAnswer::Stored(revision),
            WriteOutcome::Conflict { found, .. } => PutAnswer::Conflict(found.map(|last| last.version)),
        }
    }
}

/// One conditional write, of which several copies may be sent.
pub(super) struct ConditionalWrite<'a, B> {
    pub(super) bucket: &'a B,
    pub(super) key: &'a Key,
    pub(super) write: WriteContent,
    /// The revision that it replaces, 0 for none.
    pub(super) over: u64,
    pub(super) recognised_by: RecognisedBy<'a>,
    /// How many conflicts its caller has already had. The back-off continues from there.
    pub(super) earlier_conflicts: u32,
    /// The deadline of the write.
    pub(super) by: Instant,
    /// Whether to continue after a lost reply. Otherwise the write is unknown at once, unless it waits for an election.
    pub(super) resends_lost: bool,
}

impl<'a, B: Bucket> ConditionalWrite<'a, B> {
    /// A caller's first write, with the default deadline.
    fn new(bucket: &'a B, key: &'a Key, write: WriteContent, over: u64, recognised_by: RecognisedBy<'a>) -> Self {
        let by = bucket.deadline();
        ConditionalWrite { bucket, key, write, over, recognised_by, earlier_conflicts: 0, by, resends_lost: false }
    }

    /// Writes, and returns the settled result. The outer loop sends a copy, and the inner one reads the record after it.
    ///
    /// # Errors
    /// A value too large, or unknown.
    pub(super) async fn settle(self) -> Result<WriteOutcome, Error> {
        let ConditionalWrite { bucket, key, over, by, resends_lost, .. } = self;
        let env = bucket.env();
        let attempt = bucket.notes().begin_attempt();
        // If this write is stored, it gets a later revision than this one.
        let newest_before = bucket.notes().newest();
        let rivals = match self.recognised_by {
            RecognisedBy::AttemptOver(Some(last)) => last.trail.others(),
            _ => 0,
        };
        // The first reason why a copy may be stored although no reply said so.
        let mut doubt = None::<Cause>;
        let mut lost_replies = 0;
        // Whether a leader has compared revisions, and named a later one.
        let mut compared = false;
        // The key's latest revision, as far as refusals have named it.
        let mut known_revision = over;
        let mut waits = self.earlier_conflicts;
        // How many copies were refused or got no reply.
        let mut unconfirmed_copies = 0;
        let give_up = |doubt: Option<Cause>, cause: Cause| match doubt {
            Some(doubt) => Unknown::in_flight("write", key.as_str(), doubt),
            None => Unknown::settled("write", key.as_str(), cause),
        };
        loop {
            let condition = WriteCondition { over, attempt: self.header(attempt.id) };
            let awaits_election = failover::until().is_some_and(|until| env.now() + ELECTION_RESEND_AFTER < until);
            let is_first_copy = waits == self.earlier_conflicts;
            let reply_by = self.reply_deadline(awaits_election, is_first_copy);
            let may_continue =
                |unknown: &Unknown| (resends_lost && !unknown.cause.is_final()) || failover::should_retry(env, unknown);
            match bucket.send(key, self.write.clone(), Some(condition), reply_by).await {
                Ok(SendReply::Stored(revision)) => {
                    bucket.notes().saw(key, revision, env.now());
                    return Ok(WriteOutcome::Stored { revision, attempt: attempt.id });
                }
                Ok(SendReply::Refused(WriteRefusal::Newer(revision))) => {
                    known_revision = known_revision.max(revision);
                    compared = true;
                    unconfirmed_copies += 1;
                    if revision > newest_before {
                        // This can be the write's own revision, if the leader received two copies.
                        doubt = doubt.or(Some(Cause::Refused));
                    }
                }
                Ok(SendReply::Refused(WriteRefusal::Doubtful)) => {
                    doubt = doubt.or(Some(Cause::Refused));
                    unconfirmed_copies += 1;
                }
                Err(Error::Unknown(unknown))
                    if may_continue(&unknown)
                        && unknown.landing == Landing::InFlight
                        && (lost_replies < LOST_REPLIES_MAX || awaits_election) =>
                {
                    doubt = doubt.or(Some(unknown.cause));
                    lost_replies += 1;
                    unconfirmed_copies += 1;
                }
                // No leader or no connection yet: this copy reached no member.
                Err(Error::Unknown(unknown))
                    if may_continue(&unknown) && unknown.landing == Landing::Settled && env.now() < by =>
                {
                    back_off(env, waits, rivals).await;
                    waits += 1;
                    continue;
                }
                Err(Error::Unknown(unknown)) if doubt.is_some() => return Err(unknown.after(Landing::InFlight).into()),
                Err(Error::BadArgument(error)) if doubt.is_some() => {
                    return Err(give_up(doubt, Cause::TooLarge(error.to_string().into())).into());
                }
                Err(error) => return Err(error),
            }
            loop {
                // A revision that a refusal named can be read at once. A write in process is not readable on any member yet.
                if !compared || waits > 0 {
                    back_off(env, waits, rivals).await;
                    if env.now() >= by {
                        return Err(give_up(doubt, Cause::Timeout).into());
                    }
                }
                waits += 1;
                let found = match Box::pin(read_newest(bucket, key, known_revision, by)).await {
                    Ok(found) => found,
                    Err(unknown) if resends_lost && !unknown.cause.is_final() && env.now() < by => continue,
                    Err(unknown) => {
                        let landing = if doubt.is_some() { Landing::InFlight } else { Landing::Settled };
                        return Err(unknown.after(landing).into());
                    }
                };
                match self.fate(found.as_ref(), attempt.id, newest_before) {
                    AttemptFate::Open => break,
                    AttemptFate::Stale => {}
                    AttemptFate::Stored(revision) => return Ok(WriteOutcome::Stored { revision, attempt: attempt.id }),
                    AttemptFate::Refused => return Ok(WriteOutcome::Conflict { found, compared }),
                    // The leader refused the only copy because of a version that is known to be another writer's.
                    AttemptFate::Unclear
                        if compared
                            && unconfirmed_copies == 1
                            && found.as_ref().is_some_and(|last| names_writer_of(last, known_revision)) =>
                    {
                        return Ok(WriteOutcome::Conflict { found, compared });
                    }
                    // This version came from a replica, whose reply does not name the writer. Read again until a leader replies.
                    AttemptFate::Unclear
                        if found.as_ref().is_some_and(|last| !names_writer_of(last, last.version.revision)) => {}
                    AttemptFate::Unclear => return Err(give_up(doubt, Cause::Refused).into()),
                }
            }
        }
    }

    /// Until when a copy that is sent now waits for its reply.
    ///
    /// A leader that has stopped never replies, so a copy that can be sent again does not wait until the deadline.
    #[inline]
    fn reply_deadline(&self, awaits_election: bool, is_first_copy: bool) -> Instant {
        let ConditionalWrite { bucket, by, .. } = *self;
        let env = bucket.env();
        if self.resends_lost {
            by.min(env.now() + bucket.notes().distance.allow(RESEND_AFTER, 2))
        } else if awaits_election && is_first_copy {
            by.min(env.now() + bucket.notes().distance.allow(FIRST_RESEND_AFTER, FIRST_RESEND_WRITES))
        } else if awaits_election {
            by.min(env.now() + ELECTION_RESEND_AFTER)
        } else {
            by
        }
    }

    /// The write's header `Attempt`, if it has one.
    fn header(&self, attempt: AttemptId) -> Option<String> {
        match self.recognised_by {
            RecognisedBy::Content => None,
            RecognisedBy::Attempt => Some(attempt.to_string()),
            RecognisedBy::AttemptOver(replaced) => Some(attempt_header(self.bucket, replaced, attempt)),
        }
    }

    /// What the key's current version says about this write. The bucket had reached `newest_before` before the write began.
    fn fate(&self, found: Option<&NewestVersion>, attempt: AttemptId, newest_before: u64) -> AttemptFate {
        let Some(last) = found else {
            // A write that creates a record may still be stored while the key is empty.
            return if self.over == 0 { AttemptFate::Open } else { AttemptFate::Refused };
        };
        let revision = last.version.revision;
        if matches!(self.recognised_by, RecognisedBy::Content) && revision > self.over {
            return AttemptFate::Refused;
        }
        match last.trail.fate(revision, attempt, self.over) {
            // This version names every attempt since before the write began, and the write is not among them.
            AttemptFate::Unclear if last.trail.complete_from(revision) <= newest_before => AttemptFate::Refused,
            // The store went back to an older copy without the expected revision, so this older version is current.
            AttemptFate::Stale if self.bucket.may_be_lost(self.over) => AttemptFate::Refused,
            fate => fate,
        }
    }
}

/// Whether this version names the attempt that wrote `revision`, which is its own or an earlier one.
fn names_writer_of(last: &NewestVersion, revision: u64) -> bool {
    last.trail.complete_from(last.version.revision) < revision
}

/// The header `Attempt` of a write over the version `replaced`: its own id, and the earlier attempts that may be unsettled.
pub(super) fn attempt_header<B: Bucket>(bucket: &B, replaced: Option<&NewestVersion>, attempt: AttemptId) -> String {
    let is_settled = |earlier| bucket.notes().is_settled(earlier);
    match replaced {
        Some(last) => last.trail.extended(last.version.revision, attempt, is_settled),
        None => attempt::first(attempt),
    }
}

/// Implements [`Bucket::put`]. The write has no attempt id, so its caller recognises it by its content.
pub(super) async fn put<B: Bucket>(
    bucket: &B,
    key: &Key,
    write: WriteContent,
    expect: ExpectedRevision,
) -> Result<PutAnswer, Error> {
    match expect {
        ExpectedRevision::Any => match bucket.send(key, write, None, bucket.deadline()).await? {
            SendReply::Stored(revision) => {
                bucket.notes().saw(key, revision, bucket.env().now());
                Ok(PutAnswer::Stored(revision))
            }
            SendReply::Refused(_) => {
                let cause = Cause::Garbage("a write without a condition was refused because of a condition".into());
                Err(Unknown::in_flight("write", key.as_str(), cause).into())
            }
        },
        ExpectedRevision::At(over) => {
            let write = ConditionalWrite::new(bucket, key, write, over, RecognisedBy::Content);
            Ok(write.settle().await?.into_put())
        }
    }
}

/// A write with an attempt id, over a revision of which only the number is known; 0 for none.
pub(crate) async fn write_once<B: Bucket>(
    bucket: &B,
    key: &Key,
    write: WriteContent,
    over: u64,
) -> Result<PutAnswer, Error> {
    let write = ConditionalWrite::new(bucket, key, write, over, RecognisedBy::Attempt);
    Ok(write.settle().await?.into_put())
}

/// A write with an attempt id, over the version that was read; `None` to create. Returns its revision, or the version found
/// instead.
pub(crate) async fn write_over<B: Bucket>(
    bucket: &B,
    key: &Key,
    write: WriteContent,
    read: Option<&NewestVersion>,
) -> Result<Result<u64, Option<NewestVersion>>, Error> {
    let over = read.map_or(0, |last| last.version.revision);
    let write = ConditionalWrite::new(bucket, key, write, over, RecognisedBy::AttemptOver(read));
    Ok(match write.settle().await? {
        WriteOutcome::Stored { revision, .. } => Ok(revision),
        WriteOutcome::Conflict { found, .. } => Err(found),
    })
}

/// Waits before the next step of a contended write: 1 ms, doubling with `waits` to 256 ms, with jitter. Each of the `rivals`
/// that write the same key widens the jitter, so that they do not collide again.
pub(crate) async fn back_off(env: &Env, waits: u32, rivals: usize) {
    let limit = Backoff::new(Duration::from_millis(1), Duration::from_millis(256)).limit(waits);
    let time_for_rivals = Duration::from_millis(2 * rivals as u64).min(Duration::from_millis(500));
    env.sleep(limit / 2 + env.jitter(limit.max(time_for_rivals))).await;
}

#[cfg(test)]
mod tests {
    use super::super::faulty::{BucketVerb, Fault};
    use super::super::modify::{FirstRequest, ModifyStep, modify};
    use super::super::scripted::{ScriptedBucket, unknown};
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Every way in which a stored write can be refused.
    const REFUSED: [Fault; 4] = [
        Fault::Refused,
        Fault::RefusedAsNewer,
        Fault::RefusedEarly(MS),
        Fault::RefusedEarly(Duration::from_millis(300)),
    ];

    fn value(text: &'static str) -> WriteContent {
        WriteContent::Value(text.into())
    }

    #[tokio::test(start_paused = true)]
    async fn write_that_is_refused_and_stored_is_stored_once() {
        for fault in REFUSED {
            let b = ScriptedBucket::new().await;
            let first = b.put(value("0")).await;
            b.inject(BucketVerb::Put, [fault]);
            assert_eq!(
                write_once(&b.faulty, &b.key, value("1"), first).await.unwrap(),
                PutAnswer::Stored(first + 1),
                "{fault:?}"
            );
            b.raw.env().sleep(Duration::from_secs(1)).await;
            assert_eq!(b.raw.get(&b.key).await.unwrap().unwrap().revision, first + 1, "{fault:?}: once");
        }
    }

    async fn add(b: &ScriptedBucket, on: &impl Bucket) -> u64 {
        let sum = modify(on, &b.key, FirstRequest::Reading, ("add", "k"), |current| {
            let current = current.map_or(0, |value| std::str::from_utf8(value).unwrap().parse::<u64>().unwrap());
            Ok(ModifyStep::Put(WriteContent::Value((current + 1).to_string().into()), current + 1))
        });
        sum.await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn write_that_is_refused_stored_and_written_over_is_stored_once() {
        for (fault, rivals) in REFUSED.into_iter().flat_map(|fault| [1, 20].map(|rivals| (fault, rivals))) {
            let b = ScriptedBucket::new().await;
            add(&b, &b.faulty).await;
            b.inject(BucketVerb::Put, [fault]);
            // The read that would find the write is late, and other writers continue meanwhile.
            b.inject(BucketVerb::Read, [Fault::None, Fault::Delay(Duration::from_millis(500))]);
            let rival = async {
                b.raw.env().sleep(Duration::from_millis(400)).await;
                for _ in 0..rivals {
                    add(&b, &b.raw).await;
                }
            };
            let (sum, ()) = futures_util::future::join(add(&b, &b.faulty), rival).await;
            assert_eq!(b.current_value().await, Some((2 + rivals).to_string().into()), "{fault:?}: returned {sum}");
        }
    }

    /// A leader that was cut off before the record was created reports no record, and replicas do not say who wrote it.
    #[tokio::test(start_paused = true)]
    async fn write_that_only_replicas_have_is_recognised_by_the_next_leader() {
        for fault in [Fault::Refused, Fault::RefusedAsNewer] {
            let b = ScriptedBucket::new().await;
            add(&b, &b.faulty).await;
            b.inject(BucketVerb::Put, [fault]);
            b.inject(BucketVerb::Read, [vec![Fault::None], vec![Fault::Before; 20]].concat());
            let sum = modify(&b.faulty, &b.key, FirstRequest::Reading, ("add", "k"), |current| {
                assert_eq!(current.map(|value| &value[..]), Some(&b"1"[..]), "{fault:?}: it decides again");
                Ok(ModifyStep::Put(value("2"), ()))
            });
            sum.await.unwrap();
            b.raw.env().sleep(Duration::from_secs(1)).await;
            assert_eq!(b.current_value().await.as_deref(), Some(&b"2"[..]), "{fault:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn write_while_another_is_in_process_is_sent_again_ever_more_seldom() {
        let b = ScriptedBucket::new().await;
        let first = b.put(value("0")).await;
        b.inject(BucketVerb::Put, vec![Fault::InProcess; 10]);
        assert_eq!(write_once(&b.faulty, &b.key, value("1"), first).await.unwrap(), PutAnswer::Stored(first + 1));

        b.inject(BucketVerb::Put, vec![Fault::InProcess; 1000]);
        b.calls.lock().clear();
        let by = b.raw.deadline();
        let put = b.faulty.put(&b.key, value("2"), ExpectedRevision::At(first + 1));
        let refused = unknown(put.await);
        assert_eq!((refused.cause, refused.landing), (Cause::Refused, Landing::InFlight));
        let sent = b.calls.lock().iter().filter(|verb| **verb == BucketVerb::Put).count();
        assert!((8..50).contains(&sent), "{sent} copies in 5 s");
        assert!(b.raw.env().now().since(by) < Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn conflict_tells_what_stands_there_and_never_what_stood_before() {
        let b = ScriptedBucket::new().await;
        let first = b.put(value("0")).await;
        b.faulty.get(&b.key).await.unwrap();
        b.put(value("1")).await;
        b.inject(BucketVerb::Read, [Fault::Stale, Fault::Stale]);
        let PutAnswer::Conflict(Some(found)) = write_once(&b.faulty, &b.key, value("2"), first).await.unwrap() else {
            panic!("a rival wrote")
        };
        assert_eq!(found.value.as_deref(), Some(&b"1"[..]));
        b.inject(BucketVerb::Read, [Fault::Before]);
        assert!(matches!(
            write_once(&b.faulty, &b.key, value("2"), first).await.unwrap(),
            PutAnswer::Conflict(Some(_))
        ));
        assert_eq!(b.raw.purge(&b.key, found.revision).await.unwrap(), 1);
        assert_eq!(write_once(&b.faulty, &b.key, value("2"), found.revision).await.unwrap(), PutAnswer::Conflict(None));
    }
}
