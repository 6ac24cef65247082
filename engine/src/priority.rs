//! The order in which a connection sends its requests while the brokers are busy.
//!
//! The priority follows the task. Uses nothing else of the engine. Tests: `jetstream/flow/tests.rs`.

tokio::task_local! {
    static PRIORITY: Priority;
}

/// How urgent a request is. Earlier variants go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Priority {
    /// Renewals of leases, and a node's presence.
    Renewal,
    /// Running turns, and every request without another priority.
    Work,
    /// Claims of leases, and their rollbacks.
    Claim,
    /// Listings.
    Listing,
}

impl Priority {
    /// Gives the requests of `work` this priority, unless the caller already runs with a more urgent one.
    pub fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        let most_urgent = PRIORITY.try_with(|outer| self.min(*outer)).unwrap_or(self);
        PRIORITY.scope(most_urgent, work)
    }

    /// The priority of a request that the calling task sends now.
    pub fn current() -> Priority {
        PRIORITY.try_with(|priority| *priority).unwrap_or(Priority::Work)
    }
}
