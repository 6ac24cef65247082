//! Claims a lease that has just ended in one write: the commit of a token that was issued earlier.
//!
//! The next waiter should get a released lease at once. An ordinary claim would begin its two or three writes only
//! then, and the lease would be idle meanwhile.
//!
//! So the waiter bumps the counter while the lease is still held. Other tenures may have come since, so it checks
//! before the commit that its token is the counter's newest, and higher than the record's. If not, the round chooses
//! another protocol. [`successor`](crate::lease::successor) goes further, and saves the holder's release too.
//!
//! Uses [`writes`](super::writes). Proof: "A handover in one write" in `docs/internals/leases.md`. Tests:
//! `engine/node/src/http/services/leases/tests/waiting.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::key::Resource;
use coordproto::lease::LeaseRequest;
use coordproto::record::lease::LeaseRecord;
use futures_util::future::try_join;

use super::{ClaimAttempt, ClaimOptions, RoundOutcome};
use crate::lease::counter::{IssuedToken, decode_counter};
use crate::lease::delegated::check;
use crate::lease::{Delegated, Grant, Occupant};
use crate::priority::Priority;
use crate::store::{Bucket, Store};

/// A fencing token that no holder has yet. Dropping it leaves a gap in the lease's tokens.
#[derive(Debug)]
pub struct NextToken {
    resource: Resource,
    epoch: u64,
}

impl<S: Store> Delegated<'_, S> {
    /// Issues the token for [`Delegated::claim_with`], in two requests. The current tenure is not affected.
    ///
    /// # Errors
    /// As [`Delegated::claim`].
    pub async fn next_token(&self, terms: &LeaseRequest) -> Result<NextToken, Error> {
        let inner = &self.0.inner;
        let resource = &terms.resource;
        check(resource)?;
        terms.check(inner.lease_ttl)?;
        let issue = Box::pin(async { inner.issue_token(terms, inner.read_counter(resource).await?, None).await });
        let issued = Priority::Claim.run(issue).await?;
        Ok(NextToken { resource: resource.clone(), epoch: issued.epoch })
    }

    /// As [`Delegated::claim`]. It takes one write if the lease is released, and `token` is still the newest.
    ///
    /// # Errors
    /// As [`Delegated::claim`].
    pub async fn claim_with(&self, terms: &LeaseRequest, token: NextToken) -> Result<Result<Grant, Occupant>, Error> {
        let token = (token.resource == terms.resource).then_some(token.epoch);
        self.claim_as(terms, ClaimOptions::DELEGATED.with_early_token(token)).await
    }

    /// Whether the leader's record names the owner of `terms`, live or not. It is a hint, from one request.
    ///
    /// # Errors
    /// Unknown.
    pub async fn names_owner(&self, terms: &LeaseRequest) -> Result<bool, Unknown> {
        let found = self.0.inner.duties.get(terms.resource.key()).await?;
        let Some(value) = found.and_then(|version| version.value) else { return Ok(false) };
        let record =
            LeaseRecord::decode(&value).map_err(|cause| Unknown::settled("read", terms.resource.name(), cause))?;
        Ok(record.owner.as_deref() == Some(&*terms.owner))
    }
}

impl<B: Bucket> ClaimAttempt<'_, B> {
    /// Commits `token` over a released or expired record. Returns `None`, without a write, if the token cannot be used.
    pub(super) async fn claim_by_handover(&mut self, token: u64) -> Result<Option<RoundOutcome>, Error> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        let read_record =
            async { inner.evaluate_record(resource, inner.duties.get(resource.key()).await?, None).await };
        let (found, counter) = try_join(read_record, inner.read_counter(resource)).await?;
        let counter = decode_counter(resource, counter.as_ref().map(|last| &last.version));
        let counter = counter.map_err(|cause| Unknown::settled("read", resource.name(), cause))?;

        let ended_record = found.as_ref().filter(|found| !found.live).and_then(|found| found.record.as_ref());
        let follows_ended_tenure = ended_record.and_then(|record| record.epoch).is_some_and(|last| last < token);
        if counter.epoch != token || !follows_ended_tenure {
            return Ok(None);
        }
        let predecessor = self.prepare_record(found);
        let issued = IssuedToken { epoch: token, preferred: counter.preferred };
        self.commit_without_win(predecessor, issued).await.map(Some)
    }
}
