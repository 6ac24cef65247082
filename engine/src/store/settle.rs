//! Settles a conditional write: stored, a conflict, or unknown.
//!
//! A refusal proves a conflict only if it names a later revision. Any other refusal may come from a deposed leader, while the
//! new leader stores the write. So the record is read again until it shows the result, or the deadline passes. While the old
//! revision remains, the write is sent again. All copies have one attempt id, and at most one can be stored.
//!
//! Uses [`coordproto::attempt`]. See `docs/internals/architecture.md`. Tests: in this file.

use std::time::Duration;

use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::api::Refusal;
use coordproto::attempt::{self, AttemptId, Fate, Trail};
use coordproto::key::{Filter, Key};

use super::notes::UnderWay;
use super::{Bucket, Condition, Expect, Last, Put, Sent, Write};
use crate::backoff::Backoff;
use crate::election;
use crate::env::{Env, Instant};

/// How many lost replies a followed write survives before its deadline.
const LOST_MAX: u32 = 16;

/// How long a copy of a followed write waits for its reply.
const COPY_WITHIN: Duration = Duration::from_millis(500);

/// The same for a write that only waits for a new leader. A busy leader replies in this time, and so gets no second copy.
const ELECTION_COPY_WITHIN: Duration = Duration::from_secs(5);

/// How many leaders may report a record gone that another member has.
const LEADERS_ASKED: u32 = 3;

/// How a stored conditional write is recognised.
#[derive(Clone, Copy)]
pub(super) enum Known<'a> {
    /// By its content, which the caller compares. The version found may be this very write.
    Content,
    /// By its attempt id. Only the number of the replaced revision is known.
    Revision,
    /// By its attempt id. This is the replaced version.
    Version(Option<&'a Last>),
}

/// The result of a conditional write.
pub(super) enum Outcome {
    /// Stored, under this revision, by this attempt.
    Stored(u64, AttemptId),
    /// Not stored: the key has this version instead.
    Conflict {
        found: Option<Last>,
        /// Whether the leader compared revisions. It does not while another write is in process.
        compared: bool,
    },
}

/// One conditional write.
pub(super) struct Conditional<'a, B> {
    pub(super) bucket: &'a B,
    pub(super) key: &'a Key,
    pub(super) write: Write,
    /// The revision that it replaces, 0 for none.
    pub(super) over: u64,
    pub(super) known: Known<'a>,
    /// How many conflicts its caller has already had.
    pub(super) losses: u32,
    /// The deadline of the write.
    pub(super) by: Instant,
    /// Whether to continue after a lost reply. Otherwise the write is unknown at once.
    pub(super) follow: bool,
}

impl<B: Bucket> Conditional<'_, B> {
    /// Writes, and returns the settled result.
    ///
    /// # Errors
    /// A value too large, or unknown.
    pub(super) async fn settle(self) -> Result<Outcome, Error> {
        let Conditional { bucket, key, over, by, follow, .. } = self;
        let env = bucket.env();
        let under_way = bucket.notes().begin();
        let before = bucket.notes().newest();
        let others = match self.known {
            Known::Version(Some(last)) => last.trail.others(),
            _ => 0,
        };
        // The first reason why a sent copy may be stored.
        let mut doubt = None::<Cause>;
        let mut lost = 0;
        let mut compared = false;
        let mut newer = over;
        let mut waits = self.losses;
        // How many copies may be stored without a reply that says so.
        let mut copies = 0;
        let unknown = |doubt: Option<Cause>, cause: Cause| match doubt {
            Some(doubt) => Unknown::in_flight("write", key.as_str(), doubt),
            None => Unknown::settled("write", key.as_str(), cause),
        };
        loop {
            let condition = Condition { over, attempt: self.label(&under_way) };
            // The other copies of a followed write are soon sent, so none has to wait for a leader that has ended.
            let is_patient = election::until().is_some_and(|until| env.now() + ELECTION_COPY_WITHIN < until);
            let reply_by = match (follow, is_patient) {
                (true, _) => by.min(env.now() + bucket.notes().distance.allow(COPY_WITHIN, 2)),
                (false, true) => by.min(env.now() + ELECTION_COPY_WITHIN),
                (false, false) => by,
            };
            let goes_on = |unknown: &Unknown| follow || election::goes_on(env, unknown);
            match bucket.send(key, self.write.clone(), Some(condition), reply_by).await {
                Ok(Sent::Stored(revision)) => {
                    bucket.notes().saw(key, revision, env.now());
                    return Ok(Outcome::Stored(revision, under_way.id));
                }
                Ok(Sent::Refused(Refusal::Newer(revision))) => {
                    newer = newer.max(revision);
                    compared = true;
                    copies += 1;
                    if revision > before {
                        // This can be the write's own revision, if the leader received two copies.
                        doubt = doubt.or(Some(Cause::Refused));
                    }
                }
                Ok(Sent::Refused(Refusal::Doubtful)) => {
                    doubt = doubt.or(Some(Cause::Refused));
                    copies = copies + 1;
                }
                Err(Error::Unknown(unknown))
                    if goes_on(&unknown) && unknown.landing == Landing::InFlight && (lost < LOST_MAX || is_patient) =>
                {
                    doubt = doubt.or(Some(unknown.cause));
                    lost = lost + 1;
                    copies = copies + 1;
                }
                // No leader or no connection yet: this copy reached no member.
                Err(Error::Unknown(unknown))
                    if goes_on(&unknown) && unknown.landing == Landing::Settled && env.now() < by =>
                {
                    back_off(env, waits, others).await;
                    waits += 1;
                    continue;
                }
                Err(Error::Unknown(unknown)) if doubt.is_some() => return Err(unknown.after(Landing::InFlight).into()),
                Err(Error::BadArgument(error)) if doubt.is_some() => {
                    return Err(unknown(doubt, Cause::TooLarge(error.to_string().into())).into());
                }
                Err(error) => return Err(error),
            }
            loop {
                // A later revision can be read at once. A write in process is not readable on any member yet.
                if !compared || waits > 0 {
                    back_off(env, waits, others).await;
                    if env.now() >= by {
                        return Err(unknown(doubt, Cause::Timeout).into());
                    }
                }
                waits += 1;
                let found = match look(bucket, key, newer, by).await {
                    Ok(found) => found,
                    Err(_) if follow && env.now() < by => continue,
                    Err(unknown) => {
                        let landing = if doubt.is_some() { Landing::InFlight } else { Landing::Settled };
                        return Err(unknown.after(landing).into());
                    }
                };
                let fate = match &found {
                    // A write that creates a record may still be stored while the key is empty.
                    None if over == 0 => Fate::Open,
                    None => Fate::Refused,
                    Some(last) => match self.fate(last, &under_way) {
                        // The write would have a later revision than those before it, and this version names all of them.
                        Fate::Unclear if last.trail.complete_from(last.version.revision) <= before => Fate::Refused,
                        fate => fate,
                    },
                };
                // The store went back to an older copy without the replaced revision, and this version is current.
                let fate = if fate == Fate::Stale && bucket.may_be_lost(over) { Fate::Refused } else { fate };
                match fate {
                    Fate::Open => break,
                    Fate::Stale => {}
                    Fate::Stored(revision) => return Ok(Outcome::Stored(revision, under_way.id)),
                    Fate::Refused => return Ok(Outcome::Conflict { found, compared }),
                    // The leader refused the only copy because of a version that is known to be another writer's.
                    Fate::Unclear
                        if compared && copies == 1 && found.as_ref().is_some_and(|last| knows(last, newer)) =>
                    {
                        return Ok(Outcome::Conflict { found, compared });
                    }
                    // Only replicas have this version, and they do not name its writer. The next leader does.
                    Fate::Unclear if found.as_ref().is_some_and(|last| !knows(last, last.version.revision)) => {}
                    Fate::Unclear => return Err(unknown(doubt, Cause::Refused).into()),
                }
            }
        }
    }

    fn label(&self, under_way: &UnderWay<'_>) -> Option<String> {
        match self.known {
            Known::Content => None,
            Known::Revision => Some(under_way.id.to_string()),
            Known::Version(read) => Some(label(self.bucket, read, under_way.id)),
        }
    }

    fn fate(&self, last: &Last, under_way: &UnderWay<'_>) -> Fate {
        let revision = last.version.revision;
        match self.known {
            Known::Content if revision > self.over => Fate::Refused,
            _ => last.trail.fate(revision, under_way.id, self.over),
        }
    }
}

/// Whether this version tells who wrote an earlier revision, or itself.
fn knows(last: &Last, earlier: u64) -> bool {
    last.trail.complete_from(last.version.revision) < earlier
}

/// What a write by `attempt` over the version `read` says about earlier writes.
pub(super) fn label<B: Bucket>(bucket: &B, read: Option<&Last>, attempt: AttemptId) -> String {
    let settled = |earlier| bucket.notes().is_settled(earlier);
    match read {
        Some(last) => last.trail.extended(last.version.revision, attempt, settled),
        None => attempt::first(attempt),
    }
}

/// A write that its caller recognises by its content.
pub(super) async fn put<B: Bucket>(bucket: &B, key: &Key, write: Write, expect: Expect) -> Result<Put, Error> {
    let by = bucket.deadline();
    match expect {
        Expect::Any => match bucket.send(key, write, None, by).await? {
            Sent::Stored(revision) => {
                bucket.notes().saw(key, revision, bucket.env().now());
                Ok(Put::Stored(revision))
            }
            Sent::Refused(_) => {
                let cause = Cause::Garbage("a write without a condition was refused because of a condition".into());
                Err(Unknown::in_flight("write", key.as_str(), cause).into())
            }
        },
        Expect::At(over) => {
            let write = Conditional { bucket, key, write, over, known: Known::Content, losses: 0, by, follow: false };
            Ok(match write.settle().await? {
                Outcome::Stored(revision, _) => Put::Stored(revision),
                Outcome::Conflict { found, .. } => Put::Conflict(found.map(|last| last.version)),
            })
        }
    }
}

/// A write with an attempt id, over a revision of which only the number is known; 0 for none.
pub(crate) async fn write_once<B: Bucket>(bucket: &B, key: &Key, write: Write, over: u64) -> Result<Put, Error> {
    let known = Known::Revision;
    let by = bucket.deadline();
    let write = Conditional { bucket, key, write, over, known, losses: 0, by, follow: false };
    Ok(match write.settle().await? {
        Outcome::Stored(revision, _) => Put::Stored(revision),
        Outcome::Conflict { found, .. } => Put::Conflict(found.map(|last| last.version)),
    })
}

/// A write with an attempt id, over the version that was read; `None` to create. Returns its revision, or the version found
/// instead.
pub(crate) async fn write_over<B: Bucket>(
    bucket: &B,
    key: &Key,
    write: Write,
    read: Option<&Last>,
) -> Result<Result<u64, Option<Last>>, Error> {
    let over = read.map_or(0, |last| last.version.revision);
    let by = bucket.deadline();
    let write = Conditional { bucket, key, write, over, known: Known::Version(read), losses: 0, by, follow: false };
    Ok(match write.settle().await? {
        Outcome::Stored(revision, _) => Ok(revision),
        Outcome::Conflict { found, .. } => Err(found),
    })
}

/// The key's newest version from the leader, never older than `known`. It returns `None` only if the absence is proved.
pub(super) async fn look<B: Bucket>(bucket: &B, key: &Key, known: u64, by: Instant) -> Result<Option<Last>, Unknown> {
    let env = bucket.env();
    let notes = bucket.notes();
    let mut known = known;
    let mut restarts = notes.restarts();
    for waits in 0.. {
        let reached = if bucket.may_be_lost(known) { 0 } else { known }.max(notes.revision(key));
        let last = bucket.last(key, reached, by).await;
        // The store went back to an older copy, so the known revisions no longer apply.
        let went_back = bucket.notes().restarts() != std::mem::replace(&mut restarts, notes.restarts());
        if last.is_err() && went_back {
            continue;
        }
        if last.as_ref().is_err_and(|unknown| election::goes_on(env, unknown) && env.now() < by) {
            back_off(env, waits, 0).await;
            continue;
        }
        match last? {
            Some(last) if last.version.revision >= reached => {
                notes.saw(key, last.version.revision, env.now());
                return Ok(Some(last));
            }
            Some(last) if env.now() >= by => {
                let cause = Cause::Stale { answered: last.version.revision, known: reached };
                return Err(Unknown::settled("read", key.as_str(), cause));
            }
            Some(_) => {}
            None if reached == 0 => return Ok(None),
            None if notes.revision(key) >= reached && notes.may_be_gone(key, bucket.age(), env.now()) => {
                return Ok(None);
            }
            None => {
                // A leader deposed before the record was written also reports no record.
                let held = bucket.since(&Filter::only(key), std::slice::from_ref(key), reached, by).await;
                if held.is_err() && bucket.notes().restarts() != restarts {
                    continue;
                }
                let held = held?;
                let Some((_, version)) = held.into_iter().next() else {
                    notes.erased(key);
                    return Ok(None);
                };
                // A leader's reply also names the writer. If no leader has the record, this version is enough.
                if waits >= LEADERS_ASKED {
                    let trail = Trail::unknown(version.revision);
                    return Ok(Some(Last { version, trail }));
                }
                known = known.max(version.revision);
            }
        }
        back_off(env, waits, 0).await;
    }
    unreachable!("it waits until there is an answer")
}

/// As [`look`], after a write that a quorum has acknowledged.
pub(super) async fn look_by_quorum<B: Bucket>(bucket: &B, key: &Key, by: Instant) -> Result<Option<Last>, Unknown> {
    let barrier = bucket.barrier(by).await?;
    let held = bucket.since(&Filter::only(key), std::slice::from_ref(key), barrier.revision, by).await?;
    match held.into_iter().find(|(found, _)| found == key) {
        // Only the leader's reply names the writer.
        Some((_, version)) => look(bucket, key, version.revision, by).await,
        None => Ok(None),
    }
}

/// Waits before the next step of a contended write: 1 ms, doubling to 256 ms, with jitter. More `others` spread the wait
/// further.
pub(crate) async fn back_off(env: &Env, waits: u32, others: usize) {
    let most = Backoff::new(Duration::from_millis(1), Duration::from_millis(256)).limit(waits);
    let turns = Duration::from_millis(2 * others as u64).min(Duration::from_millis(500));
    env.sleep(most / 2 + env.jitter(most.max(turns))).await;
}

#[cfg(test)]
mod tests {
    use super::super::faulty::{Fault, Verb};
    use super::super::modify::{Begin, Step, modify};
    use super::super::scripted::{Scripted, unknown};
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Every way in which a stored write can be refused.
    const REFUSED: [Fault; 4] = [
        Fault::Refused,
        Fault::RefusedAsNewer,
        Fault::RefusedEarly(MS),
        Fault::RefusedEarly(Duration::from_millis(300)),
    ];

    fn value(text: &'static str) -> Write {
        Write::Value(text.into())
    }

    #[tokio::test(start_paused = true)]
    async fn write_that_is_refused_and_stored_is_stored_once() {
        for fault in REFUSED {
            let b = Scripted::new().await;
            let first = b.put(value("0")).await;
            b.befalls(Verb::Put, [fault]);
            assert_eq!(
                write_once(&b.faulty, &b.key, value("1"), first).await.unwrap(),
                Put::Stored(first + 1),
                "{fault:?}"
            );
            b.raw.env().sleep(Duration::from_secs(1)).await;
            assert_eq!(b.raw.get(&b.key).await.unwrap().unwrap().revision, first + 1, "{fault:?}: once");
        }
    }

    async fn add(b: &Scripted, on: &impl Bucket) -> u64 {
        let sum = modify(on, &b.key, Begin::Reading, ("add", "k"), |stands| {
            let stands = stands.map_or(0, |value| std::str::from_utf8(value).unwrap().parse::<u64>().unwrap());
            Ok(Step::Put(Write::Value((stands + 1).to_string().into()), stands + 1))
        });
        sum.await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn write_that_is_refused_stored_and_written_over_is_stored_once() {
        for (fault, rivals) in REFUSED.into_iter().flat_map(|fault| [1, 20].map(|rivals| (fault, rivals))) {
            let b = Scripted::new().await;
            add(&b, &b.faulty).await;
            b.befalls(Verb::Put, [fault]);
            // The read that would find the write is late, and other writers continue meanwhile.
            b.befalls(Verb::Read, [Fault::None, Fault::Delay(Duration::from_millis(500))]);
            let rival = async {
                b.raw.env().sleep(Duration::from_millis(400)).await;
                for _ in 0..rivals {
                    add(&b, &b.raw).await;
                }
            };
            let (sum, ()) = futures_util::future::join(add(&b, &b.faulty), rival).await;
            assert_eq!(b.stands().await, Some((2 + rivals).to_string().into()), "{fault:?}: told {sum}");
        }
    }

    /// A leader that was cut off before the record was created reports no record, and replicas do not say who wrote it.
    #[tokio::test(start_paused = true)]
    async fn write_that_only_replicas_have_is_recognised_by_the_next_leader() {
        for fault in [Fault::Refused, Fault::RefusedAsNewer] {
            let b = Scripted::new().await;
            add(&b, &b.faulty).await;
            b.befalls(Verb::Put, [fault]);
            b.befalls(Verb::Read, [vec![Fault::None], vec![Fault::Before; 20]].concat());
            let sum = modify(&b.faulty, &b.key, Begin::Reading, ("add", "k"), |stands| {
                assert_eq!(stands.map(|value| &value[..]), Some(&b"1"[..]), "{fault:?}: it decides again");
                Ok(Step::Put(value("2"), ()))
            });
            sum.await.unwrap();
            b.raw.env().sleep(Duration::from_secs(1)).await;
            assert_eq!(b.stands().await.as_deref(), Some(&b"2"[..]), "{fault:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn write_while_another_is_in_process_is_sent_again_ever_more_seldom() {
        let b = Scripted::new().await;
        let first = b.put(value("0")).await;
        b.befalls(Verb::Put, vec![Fault::InProcess; 10]);
        assert_eq!(write_once(&b.faulty, &b.key, value("1"), first).await.unwrap(), Put::Stored(first + 1));

        b.befalls(Verb::Put, vec![Fault::InProcess; 1000]);
        b.calls.lock().clear();
        let (by, bare) = (b.raw.deadline(), b.faulty.put(&b.key, value("2"), Expect::At(first + 1)));
        let refused = unknown(bare.await);
        assert_eq!((refused.cause, refused.landing), (Cause::Refused, Landing::InFlight));
        let sent = b.calls.lock().iter().filter(|verb| **verb == Verb::Put).count();
        assert!((8..50).contains(&sent), "{sent} copies in 5 s");
        assert!(b.raw.env().now().since(by) < Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn conflict_tells_what_stands_there_and_never_what_stood_before() {
        let b = Scripted::new().await;
        let first = b.put(value("0")).await;
        b.faulty.get(&b.key).await.unwrap();
        b.put(value("1")).await;
        b.befalls(Verb::Read, [Fault::Stale, Fault::Stale]);
        let Put::Conflict(Some(found)) = write_once(&b.faulty, &b.key, value("2"), first).await.unwrap() else {
            panic!("a rival wrote")
        };
        assert_eq!(found.value.as_deref(), Some(&b"1"[..]));
        b.befalls(Verb::Read, [Fault::Before]);
        assert!(matches!(write_once(&b.faulty, &b.key, value("2"), first).await.unwrap(), Put::Conflict(Some(_))));
        assert_eq!(b.raw.purge(&b.key, found.revision).await.unwrap(), 1);
        assert_eq!(write_once(&b.faulty, &b.key, value("2"), found.revision).await.unwrap(), Put::Conflict(None));
    }

    #[tokio::test(start_paused = true)]
    async fn read_is_never_older_than_one_before() {
        let b = Scripted::new().await;
        for text in ["0", "1", "2"] {
            b.put(value(text)).await;
            b.faulty.get(&b.key).await.unwrap();
        }
        for fault in [Fault::Stale, Fault::Before] {
            b.befalls(Verb::Read, [fault]);
            let found = b.faulty.get(&b.key).await.unwrap().expect("it stands there");
            assert_eq!(found.value.as_deref(), Some(&b"2"[..]), "{fault:?}");
        }
    }
}
