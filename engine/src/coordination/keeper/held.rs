//! A lease that renews itself, as its holder sees it, and its release.
//!
//! Uses the keeper and [`waiters`]. Tests: `tests/src/cases/coordination.rs`, `engine/tests/engine/waiters.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::lease::ends_by_age;
use coordproto::record::lease::TenureValue;
use serde_json::Value;
use tokio::sync::watch;

use super::{KeeperShared, LeaseEndCause, LeaseKeeper, ReservedName};
use crate::coordination::waiters;
use crate::lease::{LeaseState, ReleaseAnswer, RenewAnswer, Tenure};
use crate::store::Store;

/// A lease that renews itself.
///
/// The renewals run on threads of the engine, so they go on while the program blocks its own, and also in a deadlock.
///
/// Dropping it releases it in the background. When `main` returns, the process waits up to three seconds for that.
/// `std::process::exit` drops nothing, and leaves the lease held until its TTL is over.
#[must_use = "a lease that is dropped is released"]
pub struct Lease<S: Store = crate::slots::buckets::Buckets<crate::store::nats::NatsStore>> {
    keeper: LeaseKeeper<S>,
    id: u64,
    tenure: Tenure,
    is_lost: watch::Receiver<bool>,
    released: ReleaseProgress,
    pub(in crate::coordination) reserved: Option<ReservedName<S>>,
}

/// How far [`Lease::release`] has come.
#[derive(Clone, Copy)]
enum ReleaseProgress {
    NotBegun,
    /// Its future was dropped.
    Begun,
    Unknown,
    Answered,
}

impl<S: Store> Lease<S> {
    pub(super) fn new(keeper: LeaseKeeper<S>, id: u64, tenure: Tenure, is_lost: watch::Receiver<bool>) -> Lease<S> {
        Lease { keeper, id, tenure, is_lost, released: ReleaseProgress::NotBegun, reserved: None }
    }

    /// The name of the lease.
    pub fn name(&self) -> &str {
        self.tenure.resource().name()
    }

    /// The fencing token. It grows with every holder. A guarded resource must refuse a lower token.
    pub fn token(&self) -> u64 {
        self.tenure.token()
    }

    /// Whether the holder may act on the lease now.
    pub fn is_held(&self) -> bool {
        !*self.is_lost.borrow() && matches!(self.tenure.state(&self.keeper.shared.env), LeaseState::Valid { .. })
    }

    /// Completes when the lease is lost: another node holds it, or it expired without a reply from the brokers. It
    /// completes before another node can get the lease, or within 6 s after a suspension of the machine.
    pub async fn lost(&self) {
        let mut is_lost = self.is_lost.clone();
        tokio::select! {
            biased;
            () = self.tenure.expired(&self.keeper.shared.env) => {}
            // The sender is dropped with the entry when the lease ends.
            _ = is_lost.wait_for(|lost| *lost) => {}
        }
    }

    /// Sets the holder's status, which every listing shows until the tenure ends. It replaces a leader's value.
    ///
    /// # Errors
    /// JSON nested deeper than 126 levels, or unknown.
    pub async fn describe(&self, status: Value) -> Result<(), Error> {
        self.write_meta(status).await.map(drop)
    }

    /// Changes the value that [observers](crate::Coordination::observe) of the election see. The fencing token stays. Returns
    /// whether the lease is still held. If not, nothing has changed.
    ///
    /// # Errors
    /// A value that is too large for a record; or unknown: observers may see either value, so call it again.
    pub async fn proclaim(&self, value: &str) -> Result<bool, Error> {
        self.write_meta(TenureValue::meta(self.tenure.owner(), value)).await
    }

    /// Returns whether the lease is still held.
    async fn write_meta(&self, meta: Value) -> Result<bool, Error> {
        let renewed = self.keeper.shared.leases.renew_with(&self.tenure, meta).await?;
        if renewed == RenewAnswer::Lost {
            self.end();
        }
        Ok(renewed == RenewAnswer::Extended)
    }

    /// Releases the lease, and hands it to the first waiter. Returns whether it was still held.
    ///
    /// # Errors
    /// Unknown: the engine tries again in the background, or the lease expires after its TTL.
    pub async fn release(mut self) -> Result<bool, Unknown> {
        self.released = ReleaseProgress::Begun;
        let seemed_held = self.end();
        let release = self.keeper.shared.release(&self.tenure, seemed_held, &mut self.reserved).await;
        self.released = match release {
            Ok(_) => ReleaseProgress::Answered,
            Err(_) => ReleaseProgress::Unknown,
        };
        Ok(release? == ReleaseAnswer::Released)
    }

    /// What [`acquire_under`](crate::Coordination::acquire_under) takes in place of this lease.
    pub fn handle(&self) -> &Tenure {
        &self.tenure
    }

    /// Stops the renewals. Returns whether the lease seemed held until now.
    fn end(&self) -> bool {
        // A holder can notice the expiry before the keeper does. Its release then follows a loss.
        let cause = if self.is_held() { LeaseEndCause::Release } else { LeaseEndCause::Loss };
        self.keeper.shared.table.lock().end(self.id, cause)
    }
}

impl<S: Store> Drop for Lease<S> {
    fn drop(&mut self) {
        let was_lost = *self.is_lost.borrow();
        let seemed_held = self.end();
        let shared = self.keeper.shared.clone();
        let tenure = self.tenure.clone();
        match self.released {
            ReleaseProgress::Answered => return,
            ReleaseProgress::Unknown => {
                shared.leases.release_later(tenure);
                return;
            }
            ReleaseProgress::NotBegun if was_lost => {
                // The renewal may still be applied, and keep a record that no work stands behind.
                let is_abandoned = self.id <= shared.table.lock().abandoned_through;
                if (tenure.is_in_doubt() || tenure.needs_release()) && !is_abandoned {
                    shared.leases.release_later(tenure);
                } else if tenure.presence().is_some() {
                    tenure.end();
                }
                return;
            }
            ReleaseProgress::NotBegun | ReleaseProgress::Begun => {}
        }
        // The name stays reserved until the release, so that the next task gets a lease of its own.
        let mut reserved = self.reserved.take();
        self.keeper.shared.env.detach(async move {
            if let Err(unknown) = shared.release(&tenure, seemed_held, &mut reserved).await {
                tracing::debug!(resource = %tenure.resource(), %unknown, "dropped_lease_not_released");
                shared.leases.release_later(tenure);
            }
        });
    }
}

impl<S: Store> KeeperShared<S> {
    /// Releases a lease, and then frees its name. If it `seemed_held`, only the reply can show that it was lost since its last
    /// renewal.
    async fn release(
        &self,
        tenure: &Tenure,
        seemed_held: bool,
        reserved: &mut Option<ReservedName<S>>,
    ) -> Result<ReleaseAnswer, Unknown> {
        let release = match &self.queues {
            Some(queues) if !ends_by_age(tenure.resource().class()) => {
                let free_name = || drop(reserved.take());
                Box::pin(waiters::release(queues, &self.leases, tenure, free_name)).await?
            }
            Some(_) | None => self.leases.release(tenure).await?,
        };
        if seemed_held && release == ReleaseAnswer::NotHeld {
            self.table.lock().count_loss(tenure);
        }
        Ok(release)
    }
}
