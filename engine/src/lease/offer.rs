//! Lets a node offer a client's tenure to the first waiter, which then replaces it in one write.
//!
//! A release and a claim in a row would leave a contended lease idle for a write. The holder's node could write the
//! waiter's record itself, but would then give a dead waiter the lease for a whole TTL.
//!
//! Uses [`delegated`](super::delegated). Proof: "A handover in one write" in `docs/internals/leases.md`. Tests:
//! `engine/node/src/http/services/leases/tests/handover.rs`.

use std::time::Duration;

use coordproto::answer::{Error, Landing, Unknown};
use coordproto::key::Resource;
use coordproto::lease::KnownVersion;
use coordproto::listing::KeyVersion;
use coordproto::record::lease::LeaseRecord;

use super::delegated::{TenureAction, check};
use super::held::lasts;
use super::operation::LeaseOperation;
use super::{CurrentHolder, DelegatedGrant, DelegatedLeases};
use crate::store::{Bucket, Store};

/// What became of a release that was offered to a waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandoverResult {
    /// The waiter has replaced the tenure.
    Stored,
    /// Another write has changed the record.
    Overtaken,
    /// The waiter has not answered, and may still write.
    Unknown,
}

impl<S: Store> DelegatedLeases<'_, S> {
    /// The last write of the tenure with this `token`, if that is live and `is_holder` accepts its owner and its TTL.
    pub(crate) async fn last_grant(
        &self,
        resource: &Resource,
        token: u64,
        is_holder: impl Fn(&str, Duration) -> bool,
    ) -> Result<Option<DelegatedGrant>, Error> {
        check(resource)?;
        let inner = &self.0.inner;
        let base = inner.base(resource).last_known();
        let Some(KeyVersion { revision, written, value: Some(value) }) = inner.duties.get(resource.key()).await? else {
            return Ok(None);
        };
        let record = LeaseRecord::decode(&value, revision);
        let record = record.map_err(|cause| Unknown::settled("read", resource.name(), cause))?;
        let ttl = record.ttl();
        let is_tenure = record.epoch == Some(token) && !record.is_barred();
        let Some(owner) = record.owner.clone().filter(|owner| is_tenure && is_holder(owner, ttl)) else {
            return Ok(None);
        };
        let is_live = inner.may_be_live(resource.class(), &record, revision, written).await?;
        let version = KnownVersion { revision, token, base };
        Ok(is_live.then(|| DelegatedGrant {
            owner,
            epoch: token,
            sent: inner.env.now(),
            lasts: lasts(ttl),
            ttl,
            version,
        }))
    }

    /// As [`DelegatedLeases::release`], for a live tenure whose holder the caller has checked. `offer` asks the first waiter for
    /// the write.
    pub(crate) async fn hand_over(
        &self,
        resource: &Resource,
        grant: DelegatedGrant,
        offer: impl Future<Output = HandoverResult>,
    ) -> Result<Result<DelegatedGrant, CurrentHolder>, Error> {
        let release = Box::pin(async {
            let handover = offer.await;
            if handover == HandoverResult::Stored {
                return Ok(Ok(grant));
            }
            let waiter_may_write = handover == HandoverResult::Unknown;
            match self.0.inner.act(TenureAction::Release, resource, grant.epoch, |owner, _| owner == grant.owner).await
            {
                // The tenure was live at the offer and has ended since, so the waiter's write may have released it.
                Ok(Err(current_holder)) if waiter_may_write && current_holder.epoch != Some(grant.epoch) => {
                    Ok(Ok(grant))
                }
                Err(Error::Unknown(unknown)) if waiter_may_write => Err(unknown.after(Landing::InFlight).into()),
                answer => answer,
            }
        });
        let released = self.0.counted(LeaseOperation::Release, release).no_if(Result::is_err).await;
        released.map_err(|error| error.during("release", resource.name()))
    }
}
