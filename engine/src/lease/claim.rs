//! Claims a lease: read the record, win it, increment the counter, commit the epoch.
//!
//! ```text
//! round trip   1            2              3        4
//!              get record   win record     bump     commit
//!              gate | clock read counter
//! ```
//!
//! A seat's claim checks the protocol gate, and usually takes [two writes](super::two_writes). A lease with its own deadline
//! reads the broker's clock, and a client's takes [its token first](super::token_first).
//! A claim that fails or is dropped takes its writes back; see [`rollback`](super::rollback).
//!
//! Each request: "How a claim works" in `docs/internals/leases.md`. Tests: `claim/tests.rs`, `tests/src/cases/lease_claim.rs`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause, Error, Landing, Unknown};
use coordproto::lease::{LeaseRequest, Step, THREE_WRITES_PROTOCOL, ends_by_age, step};
use coordproto::listing::Version;
use coordproto::record::lease::{LeaseRecord, TenureValue};
use futures_util::future::{join, try_join, try_join3};
use jiff::Timestamp;

use super::guess::Guess;
use super::held::{LastWrite, Sent};
use super::operation::Family;
use super::rollback::Pending;
use super::version_gate::{OlderLease, Passage};
use super::{Found, Inner, Lease, Leases, ROUNDS, contended};
use crate::env::Instant;
use crate::priority::Priority;
use crate::safe_default::OrSafeDefault;
use crate::store::modify::Begin;
use crate::store::{Bucket, Expect, Last, Put, Store, Write, check_size};

/// A claim replaces its owner's other claim when that has not changed for this long. A busy broker delays the other claim's
/// writes.
const OWN_CLAIM_TIMEOUT: Duration = Duration::from_millis(500);

/// The definite answer to a claim.
#[derive(Clone, Debug)]
#[must_use = "a lease that is held has to be renewed or released, and one that is refused is a peer's"]
pub enum Claim {
    /// The caller holds the resource.
    Held(Lease),
    /// The caller does not hold it, and nothing was written.
    Refused(Refusal),
}

/// The lease, if the caller certainly holds it. An unknown claim counts as not held, and its writes are rolled back.
impl OrSafeDefault for Result<Claim, Error> {
    type Output = Result<Option<Lease>, BadArgument>;

    fn or_safe_default(self) -> Result<Option<Lease>, BadArgument> {
        match self {
            Ok(Claim::Held(lease)) => Ok(Some(lease)),
            Ok(Claim::Refused(_)) => Ok(None),
            Err(Error::BadArgument(error)) => Err(error),
            Err(Error::Unknown(unknown)) => {
                tracing::debug!(%unknown, "lease_claim_unanswered");
                Ok(None)
            }
        }
    }
}

/// Why a claim was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A peer holds the resource, or has a claim under way. This outranks the protocol gate.
    #[error("held by {by}")]
    Held {
        /// The holder.
        by: String,
        /// Its epoch; `None` while its claim is under way.
        epoch: Option<u64>,
    },
    /// A live lease was written by an older protocol, beside which this build claims no seat.
    #[error("{} is held at the older lease protocol {}", older.resource, older.protocol)]
    OlderProtocol {
        /// That lease.
        older: OlderLease,
    },
}

impl<S: Store> Leases<S> {
    /// Claims a resource.
    ///
    /// A repeated claim by the holder returns the same epoch with a new deadline. Dropping the future early rolls back its
    /// writes. A [bound seat](Leases::claim_under) is refused to its holder too.
    ///
    /// # Errors
    /// A request that breaks a rule, before anything is sent. Or unknown; the writes are then rolled back in the background.
    pub async fn claim(&self, terms: &LeaseRequest) -> Result<Claim, Error> {
        self.claim_as(terms, ClaimMode::OWN).await
    }

    pub(crate) fn claim_as(&self, terms: &LeaseRequest, mode: ClaimMode) -> impl Future<Output = Result<Claim, Error>> {
        self.counted(Family::Claim, async move {
            let inner = &self.inner;
            let resource = &terms.resource;
            let mut attempt = Attempt::new(inner, terms, mode)?;
            let mut stands = None;
            let mut rounds = 0;
            let by = inner.bucket(resource).deadline();
            for tries in 0.. {
                // A wrong guess is no sign of a rival.
                if tries > 0 && attempt.guess.reads_record() {
                    // The winner still has writes to make, and an earlier read would not show them.
                    inner.back_off(tries).await;
                }
                match Priority::Claim.run(attempt.round(stands.take())).await {
                    Ok(Round::Done(claim)) => {
                        attempt.pending.disarm();
                        return Ok(claim);
                    }
                    Ok(Round::Again(found)) => stands = found,
                    Err(Error::Unknown(unknown)) => {
                        return Err(unknown.during("claim", resource.name()).after(attempt.landing).into());
                    }
                    Err(bad) => return Err(bad),
                }
                // A conflict with the same owner's claim means that one of them advances. It counts only after the deadline.
                rounds += u32::from(!attempt.found_own || inner.env.now() >= by);
                if rounds == ROUNDS {
                    break;
                }
            }
            Err(contended("claim", resource).after(attempt.landing).into())
        })
        .no_if(|claim| matches!(claim, Claim::Refused(_)))
    }
}

/// Who keeps the state of a tenure.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Keeping {
    /// This process.
    Own,
    /// Only the record. Other processes renew it, so this one cannot know when it ends.
    Delegated,
}

/// How a claim differs from [`Leases::claim`].
#[derive(Clone, Copy)]
pub(crate) struct ClaimMode {
    keeping: Keeping,
    /// Whether a claim without a `meta` takes over that of the last holder.
    inherits_meta: bool,
    /// A fencing token that was issued ahead. The first round tries [one write](super::handover) with it.
    early_token: Option<u64>,
}

impl ClaimMode {
    pub(super) const OWN: ClaimMode = ClaimMode { keeping: Keeping::Own, inherits_meta: true, early_token: None };
    pub(super) const DELEGATED: ClaimMode = ClaimMode { keeping: Keeping::Delegated, ..ClaimMode::OWN };

    /// A claim whose record shows no `meta` of an earlier holder.
    pub(crate) const fn with_own_meta(keeping: Keeping) -> ClaimMode {
        ClaimMode { keeping, inherits_meta: false, early_token: None }
    }

    pub(super) fn with_early_token(self, early_token: Option<u64>) -> ClaimMode {
        ClaimMode { early_token, ..self }
    }
}

pub(super) enum Round {
    Done(Claim),
    /// A conflict. The next round uses the version found, if it is known.
    Again(Option<Version>),
}

/// The revision of a stored record, or the version found instead.
pub(super) type Wrote = Result<u64, Option<Version>>;

/// What a round knows before it writes.
pub(super) struct Seen {
    pub(super) found: Option<Found>,
    /// The counter, if this round has read it.
    pub(super) counter: Option<Option<Last>>,
}

pub(super) struct Attempt<'a, B: Bucket> {
    pub(super) inner: &'a Arc<Inner<B>>,
    pub(super) terms: &'a LeaseRequest,
    mode: ClaimMode,
    /// This claim's record and its writes under way. The claim id tells them from all other writes.
    pub(super) pending: Pending<'a, B>,
    /// The gate's answer, once it is known.
    passage: Option<Passage>,
    /// What this round expected. Only the first round leaves out the record's read.
    pub(super) guess: Guess,
    /// The revision of the claim that this one waits for, and when it was first seen.
    own_claim: Option<(u64, Instant)>,
    /// Whether the last record found was the same owner's, or this claim waits for another.
    found_own: bool,
    /// Whether a write may be stored although the claim did not accept its reply.
    landing: Landing,
}

impl<'a, B: Bucket> Attempt<'a, B> {
    /// Checks the terms and the record's size, before anything is sent.
    pub(super) fn new(inner: &'a Arc<Inner<B>>, terms: &'a LeaseRequest, mode: ClaimMode) -> Result<Self, Error> {
        terms.check(inner.lease_ttl)?;
        let resource = &terms.resource;
        let record = inner.largest_record(terms);
        check_size(inner.bucket(resource), resource.key(), encoded_len(&record))?;
        Ok(Attempt {
            pending: Pending::new(inner, terms, record),
            inner,
            terms,
            mode,
            passage: (resource.class() != "seat").then_some(Passage::ThreeWrites),
            guess: Guess::Recorded,
            own_claim: None,
            found_own: false,
            landing: Landing::Settled,
        })
    }

    /// How long another claim may take for its next write.
    pub(super) fn patience(&self) -> Duration {
        self.inner.leases.notes().distance.allow(OWN_CLAIM_TIMEOUT, 3)
    }

    /// Whether to wait longer for the unfinished claim that wrote this revision.
    pub(super) fn waits_for(&mut self, revision: u64) -> bool {
        let now = self.inner.env.now();
        let since = self.own_claim.filter(|(seen, _)| *seen == revision).map_or(now, |(_, since)| since);
        self.own_claim = Some((revision, since));
        self.found_own = true;
        now.since(since) < self.patience()
    }

    async fn round(&mut self, stands: Option<Version>) -> Result<Round, Error> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        if let Some(epoch) = self.mode.early_token.take()
            && let Some(round) = Box::pin(self.in_one_write(epoch)).await?
        {
            return Ok(round);
        }
        // A bump also stores the hint, which a refused claim must not change.
        let is_token_first = self.mode.keeping == Keeping::Delegated && self.terms.preferred.is_none();
        let mut seen = if is_token_first {
            let Some(seen) = Box::pin(self.look_beside_the_counter()).await? else { return Ok(Round::Again(None)) };
            seen
        } else {
            self.look(stands).await?
        };
        if let Some(found) = &mut seen.found {
            if resource.class() == "seat" {
                inner.guesses.learn(Guess::Recorded);
            }
            if inner.awaits_epoch(found) {
                let counter = match seen.counter.take() {
                    Some(counter) => counter,
                    None => inner.counter(resource).await?,
                };
                found.take_epoch(resource, counter.as_ref().map(|last| &last.version))?;
            }
            if found.live && found.under.is_some() {
                found.live = !Box::pin(inner.has_closed(found)).await?;
            }
        }
        let found = seen.found.as_ref();
        let next = step(found.and_then(|f| f.record.as_ref()), found.is_some_and(|f| f.live), &self.terms.owner);
        self.found_own = matches!(next, Step::Extend { .. } | Step::ConcurrentOwnClaim);
        match next {
            Step::Refuse { by, epoch } => {
                if let Some(epoch) = epoch {
                    inner.tenures.saw(resource, epoch);
                }
                return Ok(Round::Done(Claim::Refused(Refusal::Held { by: by.to_owned(), epoch })));
            }
            // The broker has not yet removed the expired record. Its holder has stopped, so a new tenure gets a new token.
            Step::Extend { epoch } if inner.tenures.is_over(resource, epoch, &inner.env) => {}
            // A shorter record could be stored without a reply, while its holder trusts the long one.
            Step::Extend { epoch } if found.is_some_and(|found| found.under.is_some()) => {
                let by = self.terms.owner.to_string();
                return Ok(Round::Done(Claim::Refused(Refusal::Held { by, epoch: Some(epoch) })));
            }
            Step::Extend { epoch } => return self.extend(seen.found, epoch).await,
            Step::ConcurrentOwnClaim => {
                if self.waits_for(found.map_or(0, |f| f.revision)) {
                    return Ok(Round::Again(None));
                }
            }
            Step::Win
                if resource.class() == "seat"
                    && found.is_none_or(|f| f.value.is_none())
                    && inner.may_expire_early() =>
            {
                let cause = Cause::Garbage("the leader's clock has jumped ahead, so the seat may still be held".into());
                return Err(Unknown::settled("claim", resource.name(), cause).into());
            }
            Step::Win => {}
        }
        if let Some(Passage::Closed(older)) = &self.passage {
            return Ok(Round::Done(Claim::Refused(Refusal::OlderProtocol { older: older.clone() })));
        }
        if let Some(found) = found.filter(|found| inner.awaits_epoch(found))
            && !Box::pin(inner.keep_out(resource, found)).await?
        {
            return Ok(Round::Again(None));
        }
        if let Some(counter) = seen.counter.take_if(|_| is_token_first) {
            Box::pin(self.token_first(seen.found, counter)).await
        } else if self.passage == Some(Passage::TwoWrites) {
            self.in_two_writes(seen).await
        } else {
            self.in_three_writes(seen).await
        }
    }

    /// The current record. A version from a conflict saves the read.
    async fn look(&mut self, stands: Option<Version>) -> Result<Seen, Error> {
        if self.passage.is_none() {
            if let Some(version) = self.inner.seen_ahead(&self.terms.resource)
                && let Some(found) = Box::pin(self.if_free(version)).await?
            {
                self.passage = Some(Passage::TwoWrites);
                return Ok(Seen { found: Some(found), counter: None });
            }
            return Ok(self.look_beside_the_gate().await?);
        }
        self.guess = Guess::Recorded;
        let found = match stands {
            Some(version) => self.inner.judge(&self.terms.resource, Some(version), None).await?,
            None => self.inner.look(&self.terms.resource).await?,
        };
        Ok(Seen { found, counter: None })
    }

    /// A version that may be stale, if a claim in two writes can replace it. Such a version is no reason for a refusal.
    async fn if_free(&self, version: Version) -> Result<Option<Found>, Error> {
        let inner = self.inner;
        let written = version.written;
        let Some(mut found) = inner.judge(&self.terms.resource, Some(version), Some(written)).await? else {
            return Ok(None);
        };
        found.live = found.live && !inner.has_closed(&found).await?;
        Ok((!found.live && inner.passage().await? == Passage::TwoWrites).then_some(found))
    }

    /// Checks the gate, and reads what the guess leaves open.
    async fn look_beside_the_gate(&mut self) -> Result<Seen, Unknown> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        let mut passage = None;
        // A seat that this process has seen has a counter, and probably a record. After a jump of the clock, only a record frees a seat.
        if inner.gate.protocol > THREE_WRITES_PROTOCOL
            && inner.tenures.epoch(resource).is_none()
            && !inner.may_expire_early()
        {
            if inner.guesses.is_awaited() {
                // The first claim of a burst is one check ahead of the others, and finds the guess for them.
                passage = Some(inner.passage().await?);
            }
            self.guess = inner.guesses.next();
        }
        let guess = self.guess;
        let gate = async {
            match passage {
                Some(passage) => Ok(passage),
                None => inner.passage().await,
            }
        };
        let record = async { if guess.reads_record() { inner.leases.get(resource.key()).await } else { Ok(None) } };
        let counter = async { if guess.reads_counter() { inner.counter(resource).await.map(Some) } else { Ok(None) } };
        let (passage, version, counter) = try_join3(gate, record, counter).await?;
        let may_guess = passage == Passage::TwoWrites;
        self.passage = Some(passage);
        let found = if may_guess || guess.reads_record() {
            inner.judge(resource, version, None).await?
        } else {
            // A holder outranks a closed gate.
            self.guess = Guess::Recorded;
            inner.look(resource).await?
        };
        if !may_guess {
            inner.guesses.learn(Guess::Recorded);
        }
        Ok(Seen { found, counter })
    }

    /// Writes the holder's own lease again. A lost reply needs no rollback, because the tenure continues. The exception is a
    /// record that this claim committed without a reply.
    async fn extend(&mut self, found: Option<Found>, epoch: u64) -> Result<Round, Error> {
        let Some(Found { revision, record: Some(record), .. }) = found else { return Ok(Round::Again(None)) };
        let terms = self.terms;
        if record.claim != self.pending.record.claim {
            self.pending.disarm();
        }
        if terms.preferred.is_some() && terms.preferred != record.preferred {
            self.inner
                .count(&terms.resource, Begin::Reading, terms.preferred.as_deref(), |counted| Ok(counted.max(epoch)))
                .await?;
        }
        // A coordination handle never repeats the claim of a lease that a task holds, so this record is a cancelled claim's.
        let meta = if self.mode.keeping == Keeping::Own && !self.mode.inherits_meta {
            terms.meta.clone()
        } else {
            terms.meta.clone().filter(|meta| !TenureValue::is(meta)).or(record.meta)
        };
        let record = LeaseRecord {
            claim: self.pending.record.claim.clone(),
            ttl_ms: millis(terms),
            protocol: self.inner.gate.protocol,
            preferred: terms.preferred.clone().or(record.preferred),
            meta,
            ..record
        };
        self.write_lease(record.encode(), revision, epoch).await
    }

    /// Makes the record for a win over `found`. Returns the revision to write over, and the last tenure's epoch if it is known.
    pub(super) fn prepare(&mut self, found: Option<Found>) -> (u64, Option<u64>) {
        let stands = found.as_ref().map_or(0, |f| f.revision);
        let before = found.and_then(|f| f.record);
        let last = before.as_ref().and_then(|r| r.epoch);
        let record = &mut self.pending.record;
        // An earlier round may have set these.
        record.epoch = None;
        record.acquired_at = None;
        if self.terms.meta.is_none() && self.mode.inherits_meta {
            record.meta = before.and_then(|r| r.meta).filter(|meta| !TenureValue::is(meta));
        }
        (stands, last)
    }

    /// Tells the rollback the result of a win, and returns it.
    pub(super) fn won(&mut self, put: Result<Wrote, Error>) -> Result<Wrote, Error> {
        match &put {
            Ok(Ok(revision)) => self.pending.won(*revision),
            // Data kept from the last tenure made the record too large. It was not sent.
            Err(Error::BadArgument(_)) => self.pending.disarm(),
            Ok(Err(_)) | Err(Error::Unknown(_)) => {}
        }
        put
    }

    async fn in_three_writes(&mut self, seen: Seen) -> Result<Round, Error> {
        let inner = self.inner;
        let terms = self.terms;
        let (stands, last) = self.prepare(seen.found);
        self.pending.record.preferred.clone_from(&terms.preferred);
        let value = self.pending.record.encode();
        self.pending.arm(last, stands);
        let counter = async {
            match seen.counter {
                Some(counter) => Ok(counter),
                None => inner.counter(&terms.resource).await,
            }
        };
        let (won, counter) = join(self.put(value, stands), counter).await;
        let won = match self.won(won)? {
            Ok(won) => won,
            Err(found) => return Ok(Round::Again(found)),
        };
        let declared = async {
            if ends_by_age(terms.resource.class()) {
                inner.declare_protocol().await?;
            }
            Ok(())
        };
        let ((epoch, preferred), ()) = try_join(inner.mint(terms, counter?, last), declared).await?;
        self.commit(won, epoch, preferred).await
    }

    /// Writes the epoch into the record that this claim has won.
    pub(super) async fn commit(&mut self, won: u64, epoch: u64, preferred: Option<String>) -> Result<Round, Error> {
        let record = &mut self.pending.record;
        record.acquired_at.get_or_insert_with(|| self.inner.env.wall());
        record.epoch = Some(epoch);
        record.preferred = preferred;
        let value = record.encode();
        self.write_lease(value, won, epoch).await
    }

    pub(super) fn written(&self, value: Bytes, revision: u64, sent: Sent) -> LastWrite {
        let restarts = self.inner.bucket(&self.terms.resource).notes().restarts();
        LastWrite { ttl: self.terms.ttl, restarts, revision, value, sent, next_sent: None, counter: 0 }
    }

    pub(super) fn held(&self, epoch: u64, write: LastWrite) -> Round {
        let LeaseRequest { resource, owner, .. } = self.terms;
        if self.mode.keeping == Keeping::Delegated {
            self.inner.tenures.saw(resource, epoch);
            return Round::Done(Claim::Held(Lease::new(resource, owner, epoch, write)));
        }
        Round::Done(Claim::Held(self.inner.tenures.hold(resource, owner, epoch, write)))
    }

    async fn write_lease(&mut self, value: Bytes, stands: u64, epoch: u64) -> Result<Round, Error> {
        let inner = self.inner;
        let terms = self.terms;
        if ends_by_age(terms.resource.class()) {
            inner.declare_protocol().await?;
        }
        let sent = Sent::now(&inner.env);
        match self.put(value.clone(), stands).await? {
            // The reply took as long as the lease lasts, so the lease may have expired.
            Ok(_) if inner.env.now() >= sent.at + terms.ttl => {
                self.landing = Landing::InFlight;
                Ok(Round::Again(None))
            }
            Ok(revision) => Ok(self.held(epoch, self.written(value, revision, sent))),
            Err(found) => Ok(Round::Again(found)),
        }
    }

    /// Writes this claim's record over revision `stands`. The claim id makes the record unique, so a write that was refused and
    /// still stored is recognised.
    pub(super) async fn put(&self, value: Bytes, stands: u64) -> Result<Wrote, Error> {
        let bucket = self.inner.bucket(&self.terms.resource);
        let key = self.terms.resource.key();
        Ok(match bucket.put(key, Write::Value(value.clone()), Expect::At(stands)).await? {
            Put::Stored(revision) => Ok(revision),
            Put::Conflict(Some(version)) if version.value.as_ref() == Some(&value) => Ok(version.revision),
            Put::Conflict(found) => Err(found),
        })
    }
}

impl<B: Bucket> Inner<B> {
    fn largest_record(&self, terms: &LeaseRequest) -> LeaseRecord {
        LeaseRecord {
            resource: terms.resource.name().to_owned(),
            owner: Some(terms.owner.to_string()),
            epoch: Some(u64::MAX),
            claim: Some(format!("{:016x}", self.env.random())),
            ttl_ms: millis(terms),
            protocol: self.gate.protocol,
            preferred: terms.preferred.clone(),
            meta: terms.meta.clone(),
            acquired_at: Some(Timestamp::MAX),
        }
    }
}

fn millis(terms: &LeaseRequest) -> u64 {
    u64::try_from(terms.ttl.as_millis()).unwrap_or(u64::MAX)
}

/// The length of a record, without building it: every claim checks it, and hardly any is too large.
fn encoded_len(record: &LeaseRecord) -> usize {
    let mut counted = Counted(0);
    serde_json::to_writer(&mut counted, record).expect("a record of strings, numbers and JSON values always encodes");
    counted.0
}

struct Counted(usize);

impl io::Write for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
