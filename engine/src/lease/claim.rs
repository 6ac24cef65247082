//! Claims a lease: the public answers, the loop that repeats a round after a conflict, and the round itself.
//!
//! A round runs one of four protocols, which [`protocol`] chooses. Each reads, passes [`admission`] and then
//! [`writes`], except that a handover has its own check in place of admission. A claim that fails or is dropped takes
//! its writes back: see [`rollback`](super::rollback).
//!
//! | protocol | for | writes |
//! | --- | --- | --- |
//! | [`three_writes`] | any lease | win the record, bump the counter, commit the token |
//! | [`two_writes`] | a seat | win, bump |
//! | [`token_first`] | a client outside this process, or the first claim of `wait_for` | bump, commit |
//! | [`handover`] | a waiter that took its token ahead | commit |
//!
//! Proofs: "How a claim works" in `docs/internals/leases.md`. Tests: `claim/tests.rs`,
//! `tests/src/cases/lease_claim.rs`.

mod admission;
mod handover;
mod many;
mod protocol;
mod three_writes;
mod token_first;
mod two_writes;
mod writes;

use std::io;
use std::sync::Arc;

use coordproto::answer::{BadArgument, Error, Landing};
use coordproto::lease::{LeaseRequest, ends_by_age};
use coordproto::listing::Version;
use coordproto::record::lease::LeaseRecord;
use jiff::Timestamp;

use self::admission::AwaitedWrite;
use self::protocol::{ClaimFacts, ClaimProtocol, choose_protocol};
use super::guess::SeatGuess;
use super::operation::Family;
use super::rollback::RollbackGuard;
use super::version_gate::{OlderLease, ProtocolCheck};
use super::{Lease, Leases, LeasesInner, ROUNDS, contended};
use crate::priority::Priority;
use crate::safe_default::OrSafeDefault;
use crate::store::{Bucket, Store, check_size};

/// The definite answer to a claim.
#[derive(Clone, Debug)]
#[must_use = "a lease that is held has to be renewed or released, and one that is refused is a peer's"]
pub enum Claim {
    /// The caller holds the resource.
    Held(Lease),
    /// The caller does not hold it. A claim that lost to a rival may have used up a fencing token.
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
    /// The resource is held, or a claim of it is under way. The holder can be the caller's own process.
    /// If [`Refusal::OlderProtocol`] applies too, the claim returns this refusal.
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
    /// A repeated claim by the holder returns the same epoch with a new deadline. Dropping the future early rolls back
    /// its writes. A [bound seat](Leases::claim_under) is refused to its holder too.
    ///
    /// # Errors
    /// A request that breaks a rule, before anything is sent. Or unknown; the writes are then rolled back in the
    /// background.
    pub async fn claim(&self, terms: &LeaseRequest) -> Result<Claim, Error> {
        self.claim_as(terms, ClaimOptions::OWN).await
    }

    /// Runs rounds until one has a definite answer, or [`ROUNDS`] of them have ended in a conflict.
    pub(crate) fn claim_as(
        &self,
        terms: &LeaseRequest,
        options: ClaimOptions,
    ) -> impl Future<Output = Result<Claim, Error>> {
        self.counted(Family::Claim, async move {
            let inner = &self.inner;
            let resource = &terms.resource;
            let mut attempt = ClaimAttempt::new(inner, terms, options)?;
            let mut conflicts = 0;
            let deadline = inner.bucket(resource).deadline();
            for round in 0.. {
                // The pause lets a rival finish its writes. After a wrong guess there may be no rival, so it is
                // skipped.
                if round > 0 && attempt.guess.reads_record() {
                    Box::pin(inner.back_off(round)).await;
                }
                match Priority::Claim.run(attempt.round()).await {
                    Ok(RoundOutcome::Done(claim)) => {
                        attempt.rollback.disarm();
                        return Ok(claim);
                    }
                    Ok(RoundOutcome::Retry(known_version)) => attempt.known_version = known_version,
                    Err(Error::Unknown(unknown)) => {
                        return Err(unknown.during("claim", resource.name()).after(attempt.landing).into());
                    }
                    Err(bad_argument) => return Err(bad_argument),
                }
                if !attempt.expects_progress || inner.env.now() >= deadline {
                    conflicts += 1;
                }
                if conflicts == ROUNDS {
                    break;
                }
            }
            Err(contended("claim", resource).after(attempt.landing).into())
        })
        .no_if(|claim| matches!(claim, Claim::Refused(_)))
    }
}

/// For whom a lease is claimed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ClaimMode {
    /// For this process, which remembers the tenure and renews it.
    Own,
    /// For a holder outside this process. Any process may renew the tenure, so only the record tells when it ends.
    Delegated,
}

/// The settings of a claim that are not part of its request.
#[derive(Clone, Copy)]
pub(crate) struct ClaimOptions {
    mode: ClaimMode,
    /// Whether a claim without a `meta` takes over that of the last holder.
    inherits_meta: bool,
    /// Whether a lease with a deadline may be claimed [token first](token_first).
    may_bump_first: bool,
    /// A fencing token that was issued ahead, for a [`handover`].
    early_token: Option<u64>,
}

impl ClaimOptions {
    pub(super) const OWN: ClaimOptions =
        ClaimOptions { mode: ClaimMode::Own, inherits_meta: true, may_bump_first: false, early_token: None };

    /// A claim whose record shows no `meta` of an earlier holder.
    pub(crate) const fn with_own_meta(mode: ClaimMode) -> ClaimOptions {
        let may_bump_first = matches!(mode, ClaimMode::Delegated);
        ClaimOptions { mode, inherits_meta: false, may_bump_first, early_token: None }
    }

    /// For a claim that will probably be granted. It saves a write, and a refusal costs one more read.
    pub(crate) fn bumping_first(self) -> ClaimOptions {
        ClaimOptions { may_bump_first: true, ..self }
    }

    pub(super) fn with_early_token(self, early_token: Option<u64>) -> ClaimOptions {
        ClaimOptions { early_token, ..self }
    }
}

/// How a round of a claim ended.
pub(super) enum RoundOutcome {
    Done(Claim),
    /// The round met a conflict or an unfinished claim. It carries the record's current version, if it has learned
    /// that.
    Retry(Option<Version>),
}

/// The state of one claim, across all of its rounds.
pub(super) struct ClaimAttempt<'a, B: Bucket> {
    inner: &'a Arc<LeasesInner<B>>,
    terms: &'a LeaseRequest,
    options: ClaimOptions,
    is_seat: bool,
    /// Holds this claim's record, and takes its writes back unless the claim ends with a definite answer.
    pub(super) rollback: RollbackGuard<'a, B>,
    /// The answer of the protocol gate. Only a seat asks it, in its first round.
    protocol_check: Option<ProtocolCheck>,
    /// What this round assumed instead of reading it. Only a seat's first round guesses.
    guess: SeatGuess,
    /// The version that the last round's conflict returned. It saves the next round its read.
    known_version: Option<Version>,
    awaited_write: Option<AwaitedWrite>,
    /// Whether this round found a live record of the same owner, or waits for an unfinished claim. Either this claim or
    /// the other then makes progress, so the round counts against [`ROUNDS`] only after the deadline.
    expects_progress: bool,
    /// `InFlight` after a write whose reply took a whole TTL: the record was stored, but the claim granted no lease.
    landing: Landing,
}

impl<'a, B: Bucket> ClaimAttempt<'a, B> {
    /// Checks the terms and the record's size, before anything is sent.
    pub(super) fn new(
        inner: &'a Arc<LeasesInner<B>>,
        terms: &'a LeaseRequest,
        options: ClaimOptions,
    ) -> Result<Self, Error> {
        terms.check(inner.lease_ttl)?;
        let resource = &terms.resource;
        let record = inner.largest_record(terms);
        check_size(inner.bucket(resource), resource.key(), encoded_len(&record))?;
        Ok(ClaimAttempt {
            rollback: RollbackGuard::new(inner, terms, record),
            inner,
            terms,
            options,
            is_seat: resource.class() == "seat",
            protocol_check: None,
            guess: SeatGuess::HasRecord,
            known_version: None,
            awaited_write: None,
            expects_progress: false,
            landing: Landing::Settled,
        })
    }

    /// One try to claim the lease, by the cheapest protocol that applies.
    ///
    /// Thousands of seats are claimed at once, and each claim's future is as large as its largest step. So every step
    /// is boxed that a seat's usual claim does not take.
    async fn round(&mut self) -> Result<RoundOutcome, Error> {
        loop {
            let protocol = choose_protocol(ClaimFacts {
                early_token: self.options.early_token.take(),
                may_bump_first: self.options.may_bump_first && !ends_by_age(self.terms.resource.class()),
                has_hint: self.terms.preferred.is_some(),
                is_seat: self.is_seat,
                protocol_check: self.protocol_check.as_ref(),
            });
            return match protocol {
                ClaimProtocol::Handover { token } => match Box::pin(self.claim_by_handover(token)).await? {
                    Some(outcome) => Ok(outcome),
                    // The token is of no use, and nothing was written. Choose again without it.
                    None => continue,
                },
                ClaimProtocol::TokenFirst => Box::pin(self.claim_token_first()).await,
                ClaimProtocol::TwoWrites => self.claim_in_two_writes().await,
                ClaimProtocol::ThreeWrites => Box::pin(self.claim_in_three_writes()).await,
            };
        }
    }
}

impl<B: Bucket> LeasesInner<B> {
    /// A new claim's record, with the longest values in the fields that are not known yet. Its size bounds that of the
    /// commit.
    fn largest_record(&self, terms: &LeaseRequest) -> LeaseRecord {
        LeaseRecord {
            resource: terms.resource.name().to_owned(),
            owner: Some(terms.owner.to_string()),
            epoch: Some(u64::MAX),
            claim: Some(format!("{:016x}", self.env.random())),
            ttl_ms: ttl_ms(terms),
            protocol: self.gate.protocol,
            preferred: terms.preferred.clone(),
            meta: terms.meta.clone(),
            acquired_at: Some(Timestamp::MAX),
        }
    }
}

fn ttl_ms(terms: &LeaseRequest) -> u64 {
    u64::try_from(terms.ttl.as_millis()).unwrap_or(u64::MAX)
}

/// The length of an encoded record, without allocating it. Every claim checks it, and hardly any is too large.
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
