//! The permits under `node.max_concurrent`, and whether a seat waits for one. Tests: in `pace`.

use tokio::sync::{Semaphore, SemaphorePermit, watch};

/// Limits how many turns a node runs at once.
pub(crate) struct TurnPermits {
    pub semaphore: Semaphore,
    /// Each seat that waits has a receiver, so this is closed while none waits.
    waiting_seats: watch::Sender<()>,
    /// Signals each seat that begins to wait.
    arrivals: watch::Sender<()>,
}

/// Allows one turn. Dropping it lets the next turn begin.
pub struct TurnPermit<'a> {
    pub(super) pool: &'a TurnPermits,
    _permit: SemaphorePermit<'a>,
}

impl TurnPermits {
    pub(crate) fn new(count: usize) -> TurnPermits {
        TurnPermits {
            semaphore: Semaphore::new(count),
            waiting_seats: watch::Sender::new(()),
            arrivals: watch::Sender::new(()),
        }
    }

    /// A permit that no seat waits for.
    pub(crate) fn try_take(&self) -> Option<TurnPermit<'_>> {
        let permit = self.semaphore.try_acquire().ok()?;
        Some(TurnPermit { pool: self, _permit: permit })
    }

    /// Waits for a permit, in the order of the calls.
    pub(crate) async fn take(&self) -> TurnPermit<'_> {
        if let Some(permit) = self.try_take() {
            return permit;
        }
        let _counts_as_waiting = self.waiting_seats.subscribe();
        self.arrivals.send_replace(());
        let permit = self.semaphore.acquire().await.expect("it is never closed");
        TurnPermit { pool: self, _permit: permit }
    }

    /// Waits until a seat waits for a permit.
    pub(super) async fn until_wanted(&self) {
        drop(self.arrivals.subscribe().wait_for(|()| !self.waiting_seats.is_closed()).await);
    }
}
