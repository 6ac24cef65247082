//! The line of waiters for holders outside this process, such as the clients of a node's API.
//!
//! Uses [`DelegatedLeases`](crate::lease::DelegatedLeases). Tests: `engine/node/src/http/services/leases/tests`.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::key::Resource;
use coordproto::lease::LeaseRequest;
use coordproto::waiters::WaiterNotice;
use futures_util::FutureExt;

use super::{Queues, WaitError, WaitLimits, WaitingRequest};
use crate::coordination::Coordination;
use crate::env::Instant;
use crate::lease::{ClaimMode, CurrentHolder, DelegatedGrant, HandoverResult, check_has_deadline};
use crate::store::Store;

/// Yes with the stored write, or no with the lease's holder.
type QueuedAnswer = Result<DelegatedGrant, CurrentHolder>;

/// As [`DelegatedLeases`](crate::lease::DelegatedLeases), with waiting and handing over.
pub struct QueuedLeases<'a, S: Store>(pub(in crate::coordination) &'a Coordination<S>);

impl<S: Store> QueuedLeases<'_, S> {
    fn queues(&self) -> &Queues {
        &self.0.0.queues
    }

    /// Claims a lease, and waits in line up to `until`. A repeat with the same owner keeps its place.
    ///
    /// # Errors
    /// Those of a claim, a limit, or a process that `is_stopping`.
    pub async fn acquire(
        &self,
        terms: &LeaseRequest,
        until: Instant,
        limits: WaitLimits,
        is_stopping: &(dyn Fn() -> bool + Sync),
    ) -> Result<QueuedAnswer, WaitError> {
        check_has_deadline(&terms.resource)?;
        let caller = terms.owner.clone();
        let wait = WaitingRequest {
            coordination: self.0,
            terms,
            mode: ClaimMode::Delegated,
            caller,
            until,
            limits,
            is_stopping,
        };
        let answer = wait.run().await?.claim.delegated(terms);
        Ok(answer.inspect(|grant| self.queues().note_grant(terms.resource.name(), grant)))
    }

    /// See [`DelegatedLeases::renew`](crate::lease::DelegatedLeases::renew).
    ///
    /// # Errors
    /// A seat or a presence; or unknown.
    pub async fn renew(
        &self,
        resource: &Resource,
        token: u64,
        is_holder: impl Fn(&str, Duration) -> bool,
    ) -> Result<QueuedAnswer, Error> {
        let answer = self.0.delegated().renew(resource, token, is_holder).await?;
        Ok(answer.inspect(|grant| self.queues().note_grant(resource.name(), grant)))
    }

    /// Releases a lease for its holder, and hands it to the first waiter.
    ///
    /// # Errors
    /// A seat or a presence; or unknown.
    pub async fn release(
        &self,
        resource: &Resource,
        token: u64,
        is_holder: impl Fn(&str, Duration) -> bool,
    ) -> Result<QueuedAnswer, Error> {
        let name = resource.name();
        let queues = self.queues();
        let mut last_grant =
            queues.take_grant(name, |grant| grant.epoch == token && is_holder(&grant.owner, grant.ttl));
        if last_grant.is_none() && queues.knows_waiters(name) {
            // The client has got or renewed its lease through another node.
            let read = self.0.delegated().last_grant(resource, token, &is_holder).await;
            last_grant = read.map_err(|error| error.during("release", name))?;
        }
        let offer = last_grant.as_ref().and_then(|last_grant| queues.offer(name, last_grant.version));
        let answer = match last_grant.zip(offer) {
            Some((last_grant, offer)) => {
                let mut handover = HandoverResult::Unknown;
                let offer = offer.inspect(|answer| handover = *answer);
                let answer = self.0.delegated().hand_over(resource, last_grant, offer).await?;
                if answer.is_ok() && handover != HandoverResult::Stored {
                    self.tell_released(resource, token).await;
                }
                answer
            }
            None => self.write_release(resource, token, &is_holder).await?,
        };
        Ok(answer.inspect(|_| queues.note_release(name, token)))
    }

    /// Releases a lease for any holder, which may still work.
    ///
    /// # Errors
    /// A seat or a presence; or unknown.
    pub async fn end(&self, resource: &Resource, token: u64) -> Result<QueuedAnswer, Error> {
        self.write_release(resource, token, |_, _| true).await
    }

    /// Releases a lease without an offer, and tells the waiters.
    async fn write_release(
        &self,
        resource: &Resource,
        token: u64,
        is_holder: impl Fn(&str, Duration) -> bool,
    ) -> Result<QueuedAnswer, Error> {
        self.queues().tell(resource.name(), &WaiterNotice::Releasing(token)).await;
        let answer = self.0.delegated().release(resource, token, is_holder).await?;
        if answer.is_ok() {
            self.tell_released(resource, token).await;
        }
        Ok(answer)
    }

    async fn tell_released(&self, resource: &Resource, token: u64) {
        let release = self.0.0.leases.known_release(resource);
        self.queues().tell(resource.name(), &WaiterNotice::Released(token, release)).await;
    }
}

/// For the tests of this workspace.
#[cfg(feature = "simulation")]
impl<'a, S: Store> QueuedLeases<'a, S> {
    /// Sends a notice to the waiters of a lease.
    pub async fn tell(&self, name: &str, notice: &WaiterNotice) {
        self.queues().tell(name, notice).await;
    }

    /// How many requests wait in this process, and for how many leases it listens.
    pub fn waiters_and_queues(&self) -> (usize, usize) {
        self.queues().waiters_and_queues()
    }

    /// Takes a place in a line, until the result is dropped.
    pub fn occupy_place(&self, name: &str) -> impl Sized + use<'a, S> {
        let limits = WaitLimits { of_one_lease: usize::MAX, of_all_leases: usize::MAX };
        self.0.0.queues.join(name, "crowd".into(), limits)
    }
}
