//! The places under `node.max_concurrent`, and whether a seat waits for one. Tests: in `pace`.

use tokio::sync::{Semaphore, SemaphorePermit, watch};

pub(crate) struct TurnPermits {
    pub permits: Semaphore,
    /// Each seat that waits has a receiver.
    wanted: watch::Sender<()>,
    /// Signals each seat that begins to wait.
    arrivals: watch::Sender<()>,
}

/// The place of one turn. Dropping it frees the place.
pub struct TurnPermit<'a> {
    pub(super) of: &'a TurnPermits,
    _permit: SemaphorePermit<'a>,
}

impl TurnPermits {
    pub(crate) fn new(count: usize) -> TurnPermits {
        TurnPermits { permits: Semaphore::new(count), wanted: watch::Sender::new(()), arrivals: watch::Sender::new(()) }
    }

    /// A place that no seat waits for.
    pub(crate) fn try_take(&self) -> Option<TurnPermit<'_>> {
        Some(TurnPermit { of: self, _permit: self.permits.try_acquire().ok()? })
    }

    /// Waits for a place, in the order of the calls.
    pub(crate) async fn take(&self) -> TurnPermit<'_> {
        if let Some(place) = self.try_take() {
            return place;
        }
        let _waits = self.wanted.subscribe();
        self.arrivals.send_replace(());
        TurnPermit { of: self, _permit: self.permits.acquire().await.expect("it is never closed") }
    }

    /// Waits until a seat waits for a place.
    pub(super) async fn until_wanted(&self) {
        drop(self.arrivals.subscribe().wait_for(|()| !self.wanted.is_closed()).await);
    }
}
