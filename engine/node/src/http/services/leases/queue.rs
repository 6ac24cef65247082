//! Lines up the requests of one node that wait for the same lease. Only the first one asks the brokers.
//!
//! A queue exists while a request waits in it. Tests: `leases/tests.rs`.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{self, MutexGuard, Notify};

use super::{LeaseError, WAITERS_MAX, WAITERS_OF_LEASE_MAX};

/// The queues by the lease's name. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Queues(Arc<Mutex<HashMap<String, Counted>>>);

/// A queue with the number of its requests.
type Counted = (usize, Arc<Queue>);

#[derive(Default)]
struct Queue {
    /// Tokio's mutex is fair, so requests reach the front in the order of their arrival.
    front: sync::Mutex<()>,
    released: Notify,
}

/// A request in a queue. Dropping it leaves the queue.
pub(super) struct Waiter<'a> {
    queues: &'a Queues,
    name: &'a str,
    queue: Arc<Queue>,
}

impl Queues {
    pub(super) fn join<'a>(&'a self, name: &'a str) -> Result<Waiter<'a>, LeaseError> {
        let mut queues = self.0.lock();
        if queues.values().map(|(waiters, _)| waiters).sum::<usize>() >= WAITERS_MAX {
            return Err(LeaseError::Busy { most: WAITERS_MAX, what: "any lease" });
        }
        let (waiters, queue) = queues.entry(name.to_owned()).or_default();
        if *waiters >= WAITERS_OF_LEASE_MAX {
            return Err(LeaseError::Busy { most: WAITERS_OF_LEASE_MAX, what: "one lease" });
        }
        *waiters += 1;
        Ok(Waiter { queues: self, name, queue: queue.clone() })
    }

    /// Lets the first request claim at once.
    pub(super) fn wake(&self, name: &str) {
        if let Some((_, queue)) = self.0.lock().get(name) {
            queue.released.notify_one();
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

impl Waiter<'_> {
    /// Waits until the earlier requests have left. This one is the first while it keeps the guard.
    pub(super) async fn front(&self) -> MutexGuard<'_, ()> {
        self.queue.front.lock().await
    }

    /// Waits for a release through this node.
    pub(super) async fn released(&self) {
        self.queue.released.notified().await;
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        let Some((waiters, _)) = queues.get_mut(self.name) else { return };
        *waiters -= 1;
        if *waiters == 0 {
            queues.remove(self.name);
        }
    }
}
