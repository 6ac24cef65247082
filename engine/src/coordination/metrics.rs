//! Collects the counts of one handle.
//!
//! Uses [`crate::metrics`]. Tests: `engine/tests/engine/metrics.rs`.

use coordproto::slot::BUDGETS;

use super::Coordination;
use crate::jetstream::{Jetstream, Traffic};
use crate::metrics::table::is_family;
use crate::metrics::{Latency, Metrics};
use crate::slots::buckets::Buckets;
use crate::store::{Bucket, Store};

/// # For programs: metrics
impl<S: Store> Coordination<Buckets<S>> {
    /// What this handle and its clones have counted since it was opened. It reads memory only, and works without a broker.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), engine::Error> {
    /// let coordination = engine::embedded().await?;
    /// let _lease = coordination.wait_for("lock:report", Duration::from_secs(30)).await?;
    /// let metrics = coordination.metrics();
    /// assert_eq!(metrics.leases_held("lock"), Some(1));
    /// assert!(metrics.prometheus().contains("crewlet_leases_held{class=\"lock\"} 1\n"));
    /// # Ok(())
    /// # }
    /// ```
    pub fn metrics(&self) -> Metrics {
        let (of_leases, times) = self.0.leases.counts();
        let mut operations: Vec<_> = of_leases.collect();
        let [mut lease, mut write, mut read, mut list] = <[Latency; 4]>::default();
        lease.absorb(times);
        let opened = self.buckets().iter().map(|(slot, bucket)| (*slot, bucket));
        // A handle without a node's records opens the budgets at their first use.
        let opened_later = self.0.budgets.get().filter(|_| self.0.slots.is_none()).map(|bucket| (&BUDGETS, bucket));
        for (slot, bucket) in opened.chain(opened_later) {
            let counters = &bucket.notes().counters;
            if is_family(slot) {
                operations.push(counters.answers.snapshot(slot.name));
            }
            write.absorb(&counters.writes);
            read.absorb(&counters.reads);
            list.absorb(&counters.listings);
        }
        let leases = self.0.keeper.counts();
        let connection = self.0.store.connection();
        Metrics {
            operations,
            latencies: [lease, write, read, list],
            held: leases.held,
            lost: leases.lost,
            connection: connection.map(Jetstream::stats).unwrap_or_default(),
            is_connected: connection.is_none_or(Jetstream::connected),
        }
    }

    /// The connection's requests and bytes by bucket and kind. Empty for a store in memory.
    pub fn traffic(&self) -> Vec<Traffic> {
        self.0.store.connection().map(Jetstream::traffic).unwrap_or_default()
    }
}
