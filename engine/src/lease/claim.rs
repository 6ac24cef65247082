//! Claims a lease in one write: a compare-and-set over a version of its record that is absent, released, expired or offered.
//!
//! The claim first tries what this process [expects](super::expected). After a conflict it reads the record, and
//! [`admission`] judges it. The write's revision gives the fencing token, and [`base`](super::base) says whether that token
//! may be granted. A claim that fails or is dropped takes its write back: see [`rollback`](super::rollback).
//!
//! Proofs: "How a claim works" in `docs/internals/leases.md`. Tests: `claim/tests.rs`, `tests/src/cases/lease_claim.rs`.

mod admission;
mod many;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Error, Landing};
use coordproto::lease::{KnownVersion, LeaseRequest};
use coordproto::listing::KeyVersion;
use coordproto::record::lease::{LeaseRecord, PROTOCOL};
use jiff::Timestamp;

use self::admission::ClaimAdmission;
use super::base::TokenBase;
use super::expected::ExpectedRecord;
use super::held::{LastWrite, SendTime};
use super::operation::LeaseOperation;
use super::rollback::{ReplacedVersion, RollbackGuard};
use super::{CONFLICTS_MAX, Leases, LeasesInner, Tenure, contended};
use crate::priority::Priority;
use crate::safe_default::OrSafeDefault;
use crate::store::{Bucket, ExpectedRevision, PutAnswer, Store, WriteContent, check_size};

/// The definite answer to a claim.
#[derive(Clone, Debug)]
#[must_use = "a lease that is held has to be renewed or released, and one that is refused is a peer's"]
pub enum LeaseClaim {
    /// The caller holds the resource.
    Held(Tenure),
    /// The caller does not hold it.
    Refused(Refusal),
}

/// The lease, if the caller certainly holds it. An unknown claim counts as not held, and its write is rolled back.
impl OrSafeDefault for Result<LeaseClaim, Error> {
    type Output = Result<Option<Tenure>, BadArgument>;

    fn or_safe_default(self) -> Result<Option<Tenure>, BadArgument> {
        match self {
            Ok(LeaseClaim::Held(lease)) => Ok(Some(lease)),
            Ok(LeaseClaim::Refused(_)) => Ok(None),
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
    /// The resource is held. The holder can be the caller's own process.
    #[error("held by {by}")]
    Held {
        /// The holder.
        by: String,
        /// Its fencing token. `None` if another task of this process holds or claims the lease.
        epoch: Option<u64>,
    },
}

/// For whom a lease is claimed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ClaimMode {
    /// For this process, which remembers the tenure and renews it.
    Own,
    /// The same, by a task that has reserved the name. No other claim of its owner is under way.
    Reserved,
    /// For a holder outside this process. Any process may renew the tenure, so only the record tells when it ends.
    Delegated,
}

/// The answer to a claim that may replace an offered tenure.
pub(crate) struct OfferAnswer {
    pub(crate) claim: LeaseClaim,
    /// Whether the claim's write has ended that tenure.
    pub(crate) has_replaced: bool,
}

impl<S: Store> Leases<S> {
    /// Claims a resource.
    ///
    /// A repeated claim by the holder returns the same fencing token with a new deadline. Dropping the future early
    /// rolls back its write. A [bound seat](Leases::claim_under) is refused to its holder too.
    ///
    /// # Errors
    /// A request that breaks a rule, before anything is sent. Or unknown; the write is then rolled back in the
    /// background.
    pub fn claim(&self, terms: &LeaseRequest) -> impl Future<Output = Result<LeaseClaim, Error>> {
        self.claim_as(terms, ClaimMode::Own)
    }

    pub(crate) fn claim_as(
        &self,
        terms: &LeaseRequest,
        mode: ClaimMode,
    ) -> impl Future<Output = Result<LeaseClaim, Error>> {
        self.counted(LeaseOperation::Claim, async move { ClaimAttempt::new(&self.inner, terms, mode)?.run().await })
            .no_if(|claim| matches!(claim, LeaseClaim::Refused(_)))
    }

    /// A claim that also replaces the live version `offer`, so call it only after its holder has stopped. After an error,
    /// the rollback releases that tenure.
    pub(crate) async fn claim_offered(
        &self,
        terms: &LeaseRequest,
        mode: ClaimMode,
        offer: KnownVersion,
    ) -> Result<OfferAnswer, Error> {
        self.counted(LeaseOperation::Claim, async move {
            let mut attempt = ClaimAttempt::new(&self.inner, terms, mode)?;
            attempt.offer = Some(offer);
            let claim = attempt.run().await?;
            Ok(OfferAnswer { claim, has_replaced: attempt.has_replaced_offer })
        })
        .no_if(|answer| matches!(answer.claim, LeaseClaim::Refused(_)))
        .await
    }

    /// Keeps the next claim of a waiter at one round trip, by checking the base ahead of it.
    pub(crate) fn prepare_claim(&self, terms: &LeaseRequest) {
        self.inner.base(&terms.resource).refresh_check();
    }
}

/// What a round of a claim knows about the record when it begins.
enum RoundStart {
    Expecting(ExpectedRecord),
    /// The last round's conflict has returned this version.
    Found(Option<KeyVersion>),
}

impl RoundStart {
    const READING: RoundStart = RoundStart::Expecting(ExpectedRecord::SomeRecord);
}

/// How a round of a claim ended.
enum RoundOutcome {
    Done(LeaseClaim),
    Retry(RoundStart),
}

/// The state of one claim, across all of its rounds.
pub(super) struct ClaimAttempt<'a, B: Bucket> {
    inner: &'a Arc<LeasesInner<B>>,
    base: &'a Arc<TokenBase<B>>,
    terms: &'a LeaseRequest,
    mode: ClaimMode,
    /// Holds this claim's record, and takes its write back unless the claim ends with a definite answer.
    rollback: RollbackGuard<'a, B>,
    /// A live version that its holder has given up.
    offer: Option<KnownVersion>,
    has_replaced_offer: bool,
    /// The base from before this claim last learnt a revision.
    learnt_under: u64,
    /// Whether this round met another claim's write: a rival's, or a live record of the same owner. Some claim then makes
    /// progress, so the round counts against [`CONFLICTS_MAX`] only after the deadline. A busy lock can be free at many reads in a
    /// row, and taken again before each write.
    expects_progress: bool,
    /// `InFlight` once a write was stored that granted no lease.
    landing: Landing,
}

impl<'a, B: Bucket> ClaimAttempt<'a, B> {
    /// Checks the terms and the record's size, before anything is sent.
    pub(super) fn new(inner: &'a Arc<LeasesInner<B>>, terms: &'a LeaseRequest, mode: ClaimMode) -> Result<Self, Error> {
        terms.check(inner.lease_ttl)?;
        let resource = &terms.resource;
        let record = inner.largest_record(terms);
        let bucket = inner.bucket(resource);
        if !certainly_fits(terms, bucket.value_bytes_max()) {
            check_size(bucket, resource.key(), encoded_len(&record))?;
        }
        Ok(ClaimAttempt {
            rollback: RollbackGuard::new(inner, terms, record),
            inner,
            base: inner.base(resource),
            terms,
            mode,
            offer: None,
            has_replaced_offer: false,
            learnt_under: 0,
            expects_progress: false,
            landing: Landing::Settled,
        })
    }

    /// Runs rounds until one has a definite answer, or [`CONFLICTS_MAX`] of them have made no progress.
    async fn run(&mut self) -> Result<LeaseClaim, Error> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        let deadline = inner.bucket(resource).deadline();
        let mut start = RoundStart::Expecting(self.first_expectation());
        let mut conflicts = 0;
        for round in 0.. {
            // The first conflict usually shows only a wrong expectation. Later ones have a rival.
            if round > 1 {
                Box::pin(inner.back_off(round)).await;
            }
            match Priority::Claim.run(self.round(start)).await {
                Ok(RoundOutcome::Done(claim)) => {
                    self.rollback.disarm();
                    return Ok(claim);
                }
                Ok(RoundOutcome::Retry(next)) => start = next,
                Err(Error::Unknown(unknown)) => {
                    return Err(unknown.during("claim", resource.name()).after(self.landing).into());
                }
                Err(bad_argument) => return Err(bad_argument),
            }
            let expects_progress = std::mem::take(&mut self.expects_progress);
            if !expects_progress || inner.env.now() >= deadline {
                conflicts += 1;
            }
            if conflicts == CONFLICTS_MAX {
                break;
            }
        }
        Err(contended("claim", resource).after(self.landing).into())
    }

    fn first_expectation(&self) -> ExpectedRecord {
        let resource = &self.terms.resource;
        let expected = self.inner.take_expected(resource);
        if self.is_seat() && self.inner.may_expire_early() {
            // After the leader's clock has jumped, only a release proves that a seat is free.
            return ExpectedRecord::SomeRecord;
        }
        self.offer.map_or(expected, ExpectedRecord::Free)
    }

    fn is_seat(&self) -> bool {
        self.terms.resource.class() == "seat"
    }

    /// One try to claim the lease.
    ///
    /// Thousands of seats are claimed at once, and each claim's future is as large as its largest step. So every step
    /// is boxed that the usual claim does not take.
    async fn round(&mut self, start: RoundStart) -> Result<RoundOutcome, Error> {
        let is_blind = matches!(start, RoundStart::Expecting(ExpectedRecord::NoRecord | ExpectedRecord::Free(_)));
        let predecessor = match start {
            RoundStart::Expecting(ExpectedRecord::NoRecord) => ReplacedVersion::ABSENT,
            RoundStart::Expecting(ExpectedRecord::Free(version)) if self.base.vouches_for(version).await? => {
                self.learnt_under = version.base;
                ReplacedVersion { revision: version.revision, token: Some(version.token) }
            }
            start => match Box::pin(self.admit(start)).await? {
                ClaimAdmission::Replaces(predecessor) => predecessor,
                ClaimAdmission::EndsRound(outcome) => return Ok(outcome),
            },
        };
        let outcome = self.replace(predecessor).await?;
        if is_blind && matches!(outcome, RoundOutcome::Retry(RoundStart::Found(Some(_)))) {
            self.inner.expectations.note_unexpected_record();
        }
        Ok(outcome)
    }

    /// Writes this claim's record over `predecessor`, and grants the lease if the base still holds.
    async fn replace(&mut self, predecessor: ReplacedVersion) -> Result<RoundOutcome, Error> {
        let env = &self.inner.env;
        let base = match predecessor {
            ReplacedVersion::ABSENT => self.base.current().await?,
            ReplacedVersion { revision, token } => self.base.above(revision, token).await?,
        };
        let has_base_changed = self.learnt_under != base;
        self.learnt_under = base;
        if has_base_changed && predecessor != ReplacedVersion::ABSENT {
            // The bucket may have lost that version, and given its revision to a live lease.
            return Ok(RoundOutcome::Retry(RoundStart::READING));
        }
        self.base.refresh_check();

        let sent = SendTime::now(env);
        let record = self.rollback.begin_write(predecessor);
        // The token follows from the revision of this write, so the record can only name its base.
        record.epoch = None;
        record.base = Some(base);
        record.acquired_at = Some(sent.wall);
        let value = record.encode();
        let revision = match self.put_record(value, predecessor.revision).await? {
            PutAnswer::Stored(revision) => revision,
            PutAnswer::Conflict(found) => {
                self.rollback.note_conflict();
                self.expects_progress |= found.is_some();
                return Ok(RoundOutcome::Retry(RoundStart::Found(found)));
            }
        };
        let restarts = self.restarts();
        let token = base.saturating_add(revision);
        self.rollback.note_stored(revision, token);
        self.landing = Landing::InFlight;
        self.has_replaced_offer |= self.is_offered(predecessor);

        // After a whole TTL the lease may have expired already.
        if !self.base.confirms(base, revision).await? || env.now() >= sent.at + self.terms.ttl {
            return Ok(RoundOutcome::Retry(RoundStart::READING));
        }
        // Every later write of the tenure stores the token itself.
        let record = &mut self.rollback.record;
        record.epoch = Some(token);
        record.base = None;
        let value = record.encode();
        Ok(self.grant(token, LastWrite { ttl: self.terms.ttl, restarts, revision, value, sent, next_sent: None, base }))
    }

    fn is_offered(&self, version: ReplacedVersion) -> bool {
        self.offer.is_some_and(|offer| offer.revision == version.revision && Some(offer.token) == version.token)
    }

    /// How often the store has gone back to an older copy.
    fn restarts(&self) -> u64 {
        self.inner.bucket(&self.terms.resource).notes().restarts()
    }

    /// One compare-and-set of the record.
    ///
    /// A deposed leader can refuse a write that the new leader stores. So a conflict that shows these very bytes counts
    /// as stored: the claim id in them rules out another writer, and another round.
    async fn put_record(&self, value: Bytes, expected_revision: u64) -> Result<PutAnswer, Error> {
        let bucket = self.inner.bucket(&self.terms.resource);
        let key = self.terms.resource.key();
        Ok(match bucket.put(key, WriteContent::Value(value.clone()), ExpectedRevision::At(expected_revision)).await? {
            PutAnswer::Conflict(Some(version)) if version.value.as_ref() == Some(&value) => {
                PutAnswer::Stored(version.revision)
            }
            put => put,
        })
    }

    /// Ends the claim with a held lease.
    fn grant(&self, token: u64, write: LastWrite) -> RoundOutcome {
        let LeaseRequest { resource, owner, .. } = self.terms;
        let tenure = match self.mode {
            ClaimMode::Own | ClaimMode::Reserved => self.inner.tenures.hold(resource, owner, token, write),
            ClaimMode::Delegated => Tenure::new(resource, owner, token, write),
        };
        RoundOutcome::Done(LeaseClaim::Held(tenure))
    }
}

impl<B: Bucket> LeasesInner<B> {
    /// A new claim's record, with the longest values in the fields that are not known yet. Its size bounds that of the
    /// claim's write.
    fn largest_record(&self, terms: &LeaseRequest) -> LeaseRecord {
        LeaseRecord {
            resource: terms.resource.name().to_owned(),
            owner: Some(terms.owner.to_string()),
            epoch: Some(u64::MAX),
            base: None,
            claim: Some(format!("{:016x}", self.env.random())),
            ttl_ms: u64::try_from(terms.ttl.as_millis()).unwrap_or(u64::MAX),
            protocol: PROTOCOL,
            meta: terms.meta.clone(),
            acquired_at: Some(Timestamp::MAX),
            under: None,
        }
    }
}

/// Whether a claim's record has at most `limit` bytes, as far as that shows without encoding it.
fn certainly_fits(terms: &LeaseRequest, limit: usize) -> bool {
    const ESCAPED_BYTES_MAX: usize = "\\u0000".len();
    /// More than the names of all fields, and the values of the others.
    const OTHER_BYTES: usize = 256;
    let text_bytes = terms.resource.name().len() + terms.owner.len();
    terms.meta.is_none() && text_bytes * ESCAPED_BYTES_MAX + OTHER_BYTES <= limit
}

/// The length of an encoded record, without allocating it.
fn encoded_len(record: &LeaseRecord) -> usize {
    let mut length = ByteCounter(0);
    serde_json::to_writer(&mut length, record).expect("a record of strings, numbers and JSON values always encodes");
    length.0
}

/// A writer that only counts.
struct ByteCounter(usize);

impl io::Write for ByteCounter {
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
