//! Lets the first waiter of a lease replace the holder's tenure with its own, in one write.
//!
//! A contended lease is idle from the holder's release until the waiter's commit. The holder could write the waiter's
//! record itself, but would then give a dead waiter the lease for a whole TTL.
//!
//! So the waiter prepares while it is refused: it remembers the holder's record, and takes a higher token. When the
//! holder offers its tenure, the waiter commits over that record. This one write is both the release and the grant.
//!
//! Uses the commit of [`claim`](super::claim). Proof: "A handover in one write" in `docs/internals/leases.md`. Tests:
//! `successor/tests.rs`, `engine/node/src/http/services/leases/tests/handover.rs`.

#[cfg(test)]
mod tests;

use std::time::Duration;

use coordproto::answer::{Error, Landing};
use coordproto::backup::floor;
use coordproto::key::Resource;
use coordproto::lease::{Expiry, LeaseRequest};
use coordproto::waiters::Tenure;
use futures_util::future::join;

use super::claim::{ClaimAttempt, ClaimOptions, RoundOutcome};
use super::counter::{IssuedToken, decode_counter};
use super::delegated::{Act, check};
use super::held::{SendTime, lasts};
use super::operation::Family;
use super::records::FoundRecord;
use super::{Claim, Delegated, Grant, Lease, Leases, Occupant, Refusal};
use crate::metrics::answers::Answer;
use crate::priority::Priority;
use crate::store::{Bucket, Store};

/// How long a refused claim waits for the counter to issue or confirm a token.
const TOKEN_TIMEOUT: Duration = Duration::from_millis(500);

/// A refused claim confirms a token of this age, so that the handover itself rarely needs that read.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(400);

/// What a waiter has prepared for one lease. Drop it after a lost connection, which may hide a restore.
#[derive(Default)]
pub(crate) struct Successor {
    token: Option<EarlyToken>,
    /// The holder's record at the last refusal.
    holder_record: Option<FoundRecord>,
    /// The epoch of the tenure during which no token could be issued. The waiter does not try again during it, because
    /// each try at a slow counter would waste a token.
    failed_during: Option<u64>,
}

/// A fencing token that no holder has yet.
struct EarlyToken {
    resource: Resource,
    epoch: u64,
    preferred: Option<String>,
    /// How often the store had gone back to an older copy before it was issued.
    restarts: u64,
    /// When the last request was sent that showed that no restore has outdated the token.
    confirmed: SendTime,
}

/// What became of a release that was offered to a waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Handover {
    /// The waiter has replaced the tenure.
    Stored,
    /// Another write has changed the record.
    Overtaken,
    /// The waiter has not answered, and may still write.
    Unknown,
}

impl Successor {
    /// The tenure that [`Leases::take_over`] can replace in one write.
    pub(crate) fn tenure(&self) -> Option<Tenure> {
        let (token, holder_record) = self.token.as_ref().zip(self.holder_record.as_ref())?;
        let record = holder_record.record.as_ref().filter(|record| !record.is_barred())?;
        let epoch = record.epoch.filter(|epoch| *epoch < token.epoch)?;
        let ends_at = record.deadline(holder_record.written, Expiry::ByDeadline);
        Some(Tenure::new(record.owner.clone()?, epoch, record.ttl_ms, (holder_record.revision, ends_at)))
    }
}

impl<S: Store> Delegated<'_, S> {
    /// As [`Delegated::release`], for a tenure whose holder the caller has checked. `offer` asks its successor for the
    /// write.
    ///
    /// # Errors
    /// As [`Delegated::release`].
    pub async fn hand_over(
        &self,
        resource: &Resource,
        tenure: &Tenure,
        offer: impl Future<Output = Handover>,
    ) -> Result<Result<Grant, Occupant>, Error> {
        check(resource)?;
        let inner = &self.0.inner;
        let epoch = tenure.token;
        let grant = Grant { owner: tenure.owner.clone(), epoch, sent: inner.env.now(), lasts: lasts(tenure.ttl()) };
        let release = Box::pin(async {
            let offered = if inner.clock.is_before(tenure.ends_at, &inner.env) { Some(offer.await) } else { None };
            if offered == Some(Handover::Stored) {
                return Ok(Ok(grant));
            }
            let waiter_may_write = offered == Some(Handover::Unknown);
            match inner.act(Act::Release, resource, epoch, |owner, _| owner == tenure.owner).await {
                // The tenure was live at the offer and has ended since, so the waiter's write may have released it.
                Ok(Err(occupant)) if waiter_may_write && occupant.epoch != Some(epoch) => Ok(Ok(grant)),
                Err(Error::Unknown(unknown)) if waiter_may_write => Err(unknown.after(Landing::InFlight).into()),
                answer => answer,
            }
        });
        let released = self.0.counted(Family::Release, release).no_if(Result::is_err).await;
        released.map_err(|error| error.during("release", resource.name()))
    }
}

impl<S: Store> Leases<S> {
    /// A claim for a caller that goes on waiting. A refusal prepares `successor`, which may bump the counter.
    pub(crate) async fn claim_or_prepare(
        &self,
        terms: &LeaseRequest,
        successor: &mut Successor,
        options: ClaimOptions,
    ) -> Result<Claim, Error> {
        let inner = &self.inner;
        self.check_successor(terms, successor)?;
        let reads =
            join(inner.read_record(&terms.resource), self.confirm_token(&mut successor.token, CONFIRM_INTERVAL));
        let (found, ()) = Box::pin(Priority::Claim.run(reads)).await;
        let found = match found {
            Ok(found) => found.filter(|found| found.live),
            Err(unknown) => {
                let failed = std::future::ready(Err(unknown.during("claim", terms.resource.name()).into()));
                return self.counted(Family::Claim, failed).await;
            }
        };
        let record = found.as_ref().and_then(|found| found.record.as_ref());
        let Some(record) = record.filter(|record| record.owner.as_deref() != Some(&*terms.owner)) else {
            return self.claim_prepared(terms, successor, options).await;
        };
        let epoch = record.epoch;
        let refusal = Refusal::Held { by: record.owner.clone().unwrap_or_default(), epoch };
        self.count_unsent(Family::Claim, Answer::No);
        successor.holder_record = found;
        if let Some(epoch) = epoch {
            inner.tenures.note_epoch(&terms.resource, epoch);
            let needs_token = successor.token.as_ref().is_none_or(|token| token.epoch <= epoch);
            if needs_token && successor.failed_during != Some(epoch) {
                successor.token = Box::pin(self.issue_early_token(terms, epoch)).await;
                successor.failed_during = successor.token.is_none().then_some(epoch);
            }
        }
        Ok(Claim::Refused(refusal))
    }

    /// A claim with the successor's token, if it has one. It takes one write if the lease is released, and that token is
    /// still the newest.
    pub(crate) async fn claim_prepared(
        &self,
        terms: &LeaseRequest,
        successor: &mut Successor,
        options: ClaimOptions,
    ) -> Result<Claim, Error> {
        self.check_successor(terms, successor)?;
        let token = std::mem::take(successor).token.map(|token| token.epoch);
        Box::pin(self.claim_as(terms, options.with_early_token(token))).await
    }

    /// Replaces a live tenure, so call it only after its holder has asked for the release. `None` if its record has
    /// changed. After an error, the rollback releases the tenure.
    pub(crate) async fn take_over(
        &self,
        terms: &LeaseRequest,
        successor: &mut Successor,
        released: &Tenure,
        options: ClaimOptions,
    ) -> Result<Option<Lease>, Error> {
        self.check_successor(terms, successor)?;
        let inner = &self.inner;
        let resource = &terms.resource;
        if successor.tenure().as_ref() != Some(released) {
            return Ok(None);
        }
        Box::pin(Priority::Claim.run(self.confirm_token(&mut successor.token, floor::LIFT_GRACE))).await;
        // The token is taken out first. If the write ends in doubt, it must not be used again.
        let Successor { token: Some(token), holder_record, .. } = std::mem::take(successor) else { return Ok(None) };
        let replace = Box::pin(async {
            let mut attempt = ClaimAttempt::new(inner, terms, options)?;
            let predecessor = attempt.prepare_record(holder_record);
            let issued = IssuedToken { epoch: token.epoch, preferred: token.preferred.clone() };
            match attempt.commit_without_win(predecessor, issued).await? {
                RoundOutcome::Done(Claim::Held(lease)) => {
                    attempt.rollback.disarm();
                    return Ok(Some(lease));
                }
                // The record has changed since the offer, so this write can never be stored. The token is still unused.
                RoundOutcome::Retry(Some(_)) => {
                    attempt.rollback.disarm();
                    successor.token = Some(token);
                }
                RoundOutcome::Retry(None) | RoundOutcome::Done(Claim::Refused(_)) => {}
            }
            Ok::<_, Error>(None)
        });
        let replaced = self.counted(Family::Claim, Priority::Claim.run(replace)).no_if(Option::is_none).await;
        replaced.map_err(|error| error.during("claim", resource.name()))
    }

    /// Checks the terms, and drops a token of another lease or from before the store went back.
    fn check_successor(&self, terms: &LeaseRequest, successor: &mut Successor) -> Result<(), Error> {
        let inner = &self.inner;
        let restarts = self.restarts();
        successor.token.take_if(|token| token.resource != terms.resource || token.restarts != restarts);
        check(&terms.resource)?;
        Ok(terms.check(inner.lease_ttl)?)
    }

    fn restarts(&self) -> u64 {
        self.inner.epochs.notes().restarts() + self.inner.duties.notes().restarts()
    }

    /// Rereads the counter for a token of at least this age, and drops the token unless it is still valid. A restore
    /// can outdate it while this process stays connected.
    async fn confirm_token(&self, prepared: &mut Option<EarlyToken>, age: Duration) {
        let inner = &self.inner;
        let Some(token) = prepared.take_if(|token| token.confirmed.elapsed(&inner.env) >= age) else { return };
        let confirmed = SendTime::now(&inner.env);
        let by = confirmed.at + inner.epochs.notes().distance.allow(TOKEN_TIMEOUT, 1);
        if let Ok(Ok(Some(counter))) = inner.env.within(by, inner.read_counter(&token.resource)).await
            && floor::clears(token.epoch, counter.version.revision)
            && matches!(decode_counter(&token.resource, Some(&counter.version)), Ok(counter) if counter.epoch >= token.epoch)
        {
            *prepared = Some(EarlyToken { confirmed, ..token });
        }
    }

    /// Issues a token above `last`. `None` if the counter fails or is slow.
    async fn issue_early_token(&self, terms: &LeaseRequest, last: u64) -> Option<EarlyToken> {
        let inner = &self.inner;
        let resource = &terms.resource;
        let notes = inner.epochs.notes();
        let env = &inner.env;
        let restarts = self.restarts();
        let confirmed = SendTime::now(env);
        let by = confirmed.at + notes.distance.allow(TOKEN_TIMEOUT, 4);
        let issue = async { inner.issue_token(terms, inner.read_counter(resource).await?, Some(last)).await };
        match env.within(by, Priority::Claim.run(issue)).await {
            Ok(Ok(IssuedToken { epoch, preferred })) => {
                Some(EarlyToken { resource: resource.clone(), epoch, preferred, restarts, confirmed })
            }
            // The claim after the release issues its own token, and reports the error.
            Ok(Err(_)) | Err(_) => None,
        }
    }
}
