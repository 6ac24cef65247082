//! The first waiter of a lease takes its fencing token ahead, and replaces a released tenure with its own in one write.
//!
//! Proof: "Leases of HTTP clients" in `docs/internals/leases.md`. Tests: `engine/node/src/http/services/leases/tests/handover.rs`.

use std::time::Duration;

use coordproto::answer::{Error, Landing};
use coordproto::backup::floor;
use coordproto::key::Resource;
use coordproto::lease::{Expiry, LeaseRequest};
use coordproto::waiters::Tenure;
use futures_util::future::join;

use super::claim::{Attempt, ClaimMode, Round};
use super::counter::counter_of;
use super::delegated::{Act, check};
use super::held::{Sent, lasts};
use super::operation::Family;
use super::{Claim, Delegated, Found, Grant, Lease, Leases, Occupant, Refusal};
use crate::metrics::answers::Answer;
use crate::priority::Priority;
use crate::store::{Bucket, Store};

/// How long a refusal waits for the token.
const TOKEN_TIMEOUT: Duration = Duration::from_millis(500);

/// A refused claim confirms an older token, so that a handover need not.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(400);

/// What a waiter has prepared for one lease. Drop it after a lost connection, which may hide a restore.
#[derive(Default)]
pub struct Successor {
    token: Option<Token>,
    /// The holder's record at the last refusal.
    held: Option<Found>,
    /// The tenure during which the counter gave no token. A slow counter would use one up at each attempt.
    failed_during: Option<u64>,
}

/// A fencing token that no holder has yet.
struct Token {
    resource: Resource,
    epoch: u64,
    preferred: Option<String>,
    /// How often the store had gone back to an older copy before it was issued.
    restarts: u64,
    /// When the last request was sent that showed no lift of the counters.
    confirmed: Sent,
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
    /// The tenure that [`Delegated::take_over`] can replace in one write.
    pub fn tenure(&self) -> Option<Tenure> {
        let (token, held) = self.token.as_ref().zip(self.held.as_ref())?;
        let record = held.record.as_ref().filter(|record| !record.is_barred())?;
        let epoch = record.epoch.filter(|epoch| *epoch < token.epoch)?;
        let ends_at = record.deadline(held.written, Expiry::ByDeadline);
        Some(Tenure::new(record.owner.clone()?, epoch, record.ttl_ms, (held.revision, ends_at)))
    }
}

impl<S: Store> Delegated<'_, S> {
    /// As [`Delegated::claim`], for a caller that goes on waiting. A refusal prepares `successor`, which may bump the counter.
    ///
    /// # Errors
    /// As [`Delegated::claim`].
    pub async fn claim_or_prepare(
        &self,
        terms: &LeaseRequest,
        successor: &mut Successor,
    ) -> Result<Result<Grant, Occupant>, Error> {
        Ok(self.0.claim_or_prepare(terms, successor, ClaimMode::DELEGATED).await?.delegated(terms))
    }

    /// As [`Delegated::claim_with`], with the successor's token if it has one.
    ///
    /// # Errors
    /// As [`Delegated::claim`].
    pub async fn claim_prepared(
        &self,
        terms: &LeaseRequest,
        successor: &mut Successor,
    ) -> Result<Result<Grant, Occupant>, Error> {
        Ok(self.0.claim_prepared(terms, successor, ClaimMode::DELEGATED).await?.delegated(terms))
    }

    /// Replaces a live tenure, so call it only after its holder has asked for the release. `None` if its record has changed.
    ///
    /// # Errors
    /// As [`Delegated::claim`]. The rollback releases the tenure.
    pub async fn take_over(
        &self,
        terms: &LeaseRequest,
        successor: &mut Successor,
        released: &Tenure,
    ) -> Result<Option<Grant>, Error> {
        let lease = self.0.take_over(terms, successor, released, ClaimMode::DELEGATED).await?;
        Ok(lease.map(|lease| Grant::of(&lease, terms)))
    }

    /// As [`Delegated::release`], for a tenure whose holder the caller has checked. `offer` asks its successor for the write.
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
            let may_write = offered == Some(Handover::Unknown);
            match inner.act(Act::Release, resource, epoch, |owner, _| owner == tenure.owner).await {
                // The tenure was live at the offer, and has ended since.
                Ok(Err(occupant)) if may_write && occupant.epoch != Some(epoch) => Ok(Ok(grant)),
                Err(Error::Unknown(unknown)) if may_write => Err(unknown.after(Landing::InFlight).into()),
                answer => answer,
            }
        });
        let released = self.0.counted(Family::Release, release).no_if(Result::is_err).await;
        released.map_err(|error| error.during("release", resource.name()))
    }
}

impl<S: Store> Leases<S> {
    /// See [`Delegated::claim_or_prepare`].
    pub(crate) async fn claim_or_prepare(
        &self,
        terms: &LeaseRequest,
        successor: &mut Successor,
        mode: ClaimMode,
    ) -> Result<Claim, Error> {
        let inner = &self.inner;
        self.check_successor(terms, successor)?;
        let look = join(inner.look(&terms.resource), self.confirm_token(&mut successor.token, CONFIRM_INTERVAL));
        let found = match Box::pin(Priority::Claim.run(look)).await.0 {
            Ok(found) => found.filter(|found| found.live),
            Err(unknown) => {
                let failed = std::future::ready(Err(unknown.during("claim", terms.resource.name()).into()));
                return self.counted(Family::Claim, failed).await;
            }
        };
        let record = found.as_ref().and_then(|found| found.record.as_ref());
        let Some(record) = record.filter(|record| record.owner.as_deref() != Some(&*terms.owner)) else {
            return self.claim_prepared(terms, successor, mode).await;
        };
        let epoch = record.epoch;
        let refusal = Refusal::Held { by: record.owner.clone().unwrap_or_default(), epoch };
        self.count_unsent(Family::Claim, Answer::No);
        successor.held = found;
        if let Some(epoch) = epoch {
            inner.tenures.saw(&terms.resource, epoch);
            if successor.token.as_ref().is_none_or(|token| token.epoch <= epoch)
                && successor.failed_during != Some(epoch)
            {
                successor.token = Box::pin(self.token_after(terms, epoch)).await;
                successor.failed_during = successor.token.is_none().then_some(epoch);
            }
        }
        Ok(Claim::Refused(refusal))
    }

    /// See [`Delegated::claim_prepared`].
    pub(crate) async fn claim_prepared(
        &self,
        terms: &LeaseRequest,
        successor: &mut Successor,
        mode: ClaimMode,
    ) -> Result<Claim, Error> {
        self.check_successor(terms, successor)?;
        let token = std::mem::take(successor).token.map(|token| token.epoch);
        Box::pin(self.claim_as(terms, mode.with_early_token(token))).await
    }

    /// See [`Delegated::take_over`].
    pub(crate) async fn take_over(
        &self,
        terms: &LeaseRequest,
        successor: &mut Successor,
        released: &Tenure,
        mode: ClaimMode,
    ) -> Result<Option<Lease>, Error> {
        self.check_successor(terms, successor)?;
        let inner = &self.inner;
        let resource = &terms.resource;
        if successor.tenure().as_ref() != Some(released) {
            return Ok(None);
        }
        Box::pin(Priority::Claim.run(self.confirm_token(&mut successor.token, floor::LIFT_GRACE))).await;
        // A write in doubt uses the token up.
        let Successor { token: Some(token), held, .. } = std::mem::take(successor) else { return Ok(None) };
        let replace = Box::pin(async {
            let mut attempt = Attempt::new(inner, terms, mode)?;
            let over = attempt.prepare(held);
            match attempt.commit_over(over, token.epoch, token.preferred.clone()).await? {
                Round::Done(Claim::Held(lease)) => {
                    attempt.pending.disarm();
                    return Ok(Some(lease));
                }
                // A later write of the holder shuts out a late offer, so the conflict is final.
                Round::Again(Some(_)) => {
                    attempt.pending.disarm();
                    successor.token = Some(token);
                }
                Round::Again(None) | Round::Done(Claim::Refused(_)) => {}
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

    /// Drops a token of this age unless its counter confirms it. A restore can lift the counters under a connected process.
    async fn confirm_token(&self, kept: &mut Option<Token>, age: Duration) {
        let inner = &self.inner;
        let Some(token) = kept.take_if(|token| token.confirmed.passed(&inner.env) >= age) else { return };
        let confirmed = Sent::now(&inner.env);
        let by = confirmed.at + inner.epochs.notes().distance.allow(TOKEN_TIMEOUT, 1);
        if let Ok(Ok(Some(counter))) = inner.env.within(by, inner.counter(&token.resource)).await
            && floor::clears(token.epoch, counter.version.revision)
            && matches!(counter_of(&token.resource, Some(&counter.version)), Ok(counter) if counter.epoch >= token.epoch)
        {
            *kept = Some(Token { confirmed, ..token });
        }
    }

    async fn token_after(&self, terms: &LeaseRequest, last: u64) -> Option<Token> {
        let inner = &self.inner;
        let resource = &terms.resource;
        let notes = inner.epochs.notes();
        let env = &inner.env;
        let restarts = self.restarts();
        let confirmed = Sent::now(env);
        let by = confirmed.at + notes.distance.allow(TOKEN_TIMEOUT, 4);
        let mint = async { inner.mint(terms, inner.counter(resource).await?, Some(last)).await };
        match env.within(by, Priority::Claim.run(mint)).await {
            Ok(Ok((epoch, preferred))) => {
                Some(Token { resource: resource.clone(), epoch, preferred, restarts, confirmed })
            }
            // The claim after the release issues its own token, and reports the error.
            Ok(Err(_)) | Err(_) => None,
        }
    }
}
