//! Claims a lease in one write after its end, with a fencing token that was issued before.
//!
//! Proof: "Leases of HTTP clients" in `docs/internals/leases.md`. Tests: `engine/node/src/http/services/leases/tests/waiting.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::key::Resource;
use coordproto::lease::LeaseRequest;
use coordproto::record::lease::LeaseRecord;
use futures_util::future::try_join;

use super::claim::{Attempt, ClaimMode, Round};
use super::counter::counter_of;
use super::delegated::check;
use super::{Delegated, Grant, Occupant};
use crate::priority::Priority;
use crate::store::{Bucket, Store};

/// A fencing token that no holder has yet. Dropping it leaves a gap in the lease's tokens.
#[derive(Debug)]
pub struct NextToken(Resource, u64);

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
        let minted = Box::pin(async { inner.mint(terms, inner.counter(resource).await?, None).await });
        Ok(NextToken(resource.clone(), Priority::Claim.run(minted).await?.0))
    }

    /// As [`Delegated::claim`]. It takes one write if the lease is released, and `token` is still the newest.
    ///
    /// # Errors
    /// As [`Delegated::claim`].
    pub async fn claim_with(&self, terms: &LeaseRequest, token: NextToken) -> Result<Result<Grant, Occupant>, Error> {
        let token = (token.0 == terms.resource).then_some(token.1);
        self.claim_as(terms, ClaimMode::DELEGATED.with_early_token(token)).await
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

impl<B: Bucket> Attempt<'_, B> {
    /// Commits `epoch` over a released or expired record. `None`, without a write, if the claim must take its usual steps.
    pub(super) async fn in_one_write(&mut self, epoch: u64) -> Result<Option<Round>, Error> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        let look = async { inner.judge(resource, inner.duties.get(resource.key()).await?, None).await };
        let (found, counter) = try_join(look, inner.counter(resource)).await?;
        let counter = counter_of(resource, counter.as_ref().map(|last| &last.version));
        let counter = counter.map_err(|cause| Unknown::settled("read", resource.name(), cause))?;
        let ended = found.as_ref().filter(|found| !found.live).and_then(|found| found.record.as_ref());
        if counter.epoch != epoch || ended.and_then(|record| record.epoch).is_none_or(|last| last >= epoch) {
            return Ok(None);
        }
        let over = self.prepare(found);
        self.commit_over(over, epoch, counter.preferred).await.map(Some)
    }
}
