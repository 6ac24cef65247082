//! Releases the leases of seats that end together, in bursts.
//!
//! Uses [`crate::bursts`]. Tests: `engine/node/src/tests/seats/bursts.rs`.

use std::collections::HashSet;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::coordination::Coordination;
use crate::coordination::keeper::Lease;
use crate::store::Store;

/// The most releases under way. Further ones would spend their deadline in the connection's queue.
const RELEASES_MAX: usize = 512;

/// The releases of one balancer.
pub struct SeatReleases<S: Store> {
    fleet: Coordination<S>,
    permits: Semaphore,
    /// A release got no answer. The others then stop waiting, so that an outage does not take a deadline for each burst.
    unanswered: Notify,
    /// The seats whose release has begun, until the balancer has seen their end.
    begun: Mutex<HashSet<String>>,
}

impl<S: Store> SeatReleases<S> {
    pub(super) fn new(fleet: Coordination<S>) -> SeatReleases<S> {
        SeatReleases {
            fleet,
            permits: Semaphore::new(RELEASES_MAX),
            unanswered: Notify::new(),
            begun: Mutex::default(),
        }
    }

    pub(super) fn has_begun(&self, seat: &str) -> bool {
        self.begun.lock().contains(seat)
    }

    pub(super) fn forget(&self, seat: &str) {
        self.begun.lock().remove(seat);
    }

    /// Releases a seat, and returns whether the store has answered. Without an answer, the lease ends after its TTL.
    pub async fn release(&self, lease: Lease<S>) -> bool {
        let env = self.fleet.env();
        if let Some(seat) = lease.name().strip_prefix("seat:") {
            self.begun.lock().insert(seat.to_owned());
        }
        self.fleet.bursts().next().await;
        let _permit = tokio::select! {
            biased;
            () = self.unanswered.notified() => None,
            permit = self.permits.acquire() => Some(permit),
        };
        // This timeout outlasts the election of a leader.
        let released = env.within(env.now() + self.fleet.lease_ttl() / 3, Box::pin(lease.release())).await;
        let is_answered = matches!(released, Ok(Ok(_)));
        if !is_answered {
            self.unanswered.notify_waiters();
        }
        is_answered
    }
}
