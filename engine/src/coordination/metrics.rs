//! Collects the counts of one handle.
//!
//! Uses [`crate::metrics`]. Tests: `engine/tests/engine/metrics.rs`.

use super::Coordination;
use crate::jetstream::Jetstream;
use crate::metrics::table::is_family;
use crate::metrics::{Latency, Metrics};
use crate::slots::buckets::Buckets;
use crate::store::Store;

/// # Metrics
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
        let of_leases = self.0.leases.counts();
        let mut operations: Vec<_> = of_leases.operations().collect();
        let [mut lease, mut write, mut read, mut list] = <[Latency; 4]>::default();
        lease.absorb(&of_leases.writes);
        read.absorb(&of_leases.reads);
        list.absorb(&of_leases.listings);
        for bucket in self.0.store.all() {
            let counts = bucket.counts();
            if is_family(bucket.slot()) {
                operations.push(counts.answers.snapshot(bucket.slot().name));
            }
            write.absorb(&counts.writes);
            read.absorb(&counts.reads);
            list.absorb(&counts.listings);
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

    /// The connection to the brokers. `None` for a store in memory.
    #[doc(hidden)]
    pub fn connection(&self) -> Option<&Jetstream> {
        self.0.store.connection()
    }
}
