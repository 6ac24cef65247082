//! What the engine counts: operations by their answer, their times, leases, and the connection.
//!
//! The counting is always on. [`Coordination::metrics`](crate::Coordination::metrics) returns a [`Metrics`] without a request.
//!
//! Uses [`crate::jetstream`]. Tests: in these files, and `engine/tests/engine/metrics.rs`.

pub(crate) mod answers;
pub(crate) mod counted;
pub(crate) mod histogram;
mod text;
// Public only for the node, which lists these metrics beside its own.
#[doc(hidden)]
pub mod table;

pub use self::answers::Operations;
#[doc(hidden)]
pub use self::counted::CountingBench;
pub use self::histogram::Latency;
use self::table::{CLASSES, GROUPS};
use crate::jetstream::ConnectionStats;

/// The counts of one [`Coordination`](crate::Coordination) and its clones, since it was opened.
///
/// The default is the state before a connection: nothing is counted, and the store is not connected.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Metrics {
    /// In the order of [`table::families`].
    pub(crate) operations: Vec<Operations>,
    pub(crate) latencies: [Latency; GROUPS.len()],
    pub(crate) held: ByClass,
    pub(crate) lost: ByClass,
    pub(crate) connection: ConnectionStats,
    pub(crate) is_connected: bool,
}

/// A count for each of [`CLASSES`].
pub(crate) type ByClass = [u64; CLASSES.len()];

/// The place of a lease's class in [`CLASSES`]. A program's own classes share the last one, so they add no series.
pub(crate) fn class_index(class: &str) -> usize {
    CLASSES.iter().position(|known| *known == class).unwrap_or(CLASSES.len() - 1)
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics {
            operations: table::families().map(Operations::none).collect(),
            latencies: Default::default(),
            held: ByClass::default(),
            lost: ByClass::default(),
            connection: ConnectionStats::default(),
            is_connected: false,
        }
    }
}

impl Metrics {
    /// The operations of every family.
    pub fn families(&self) -> &[Operations] {
        &self.operations
    }

    /// The operations of one family: `lease_claim`, `lease_renew`, `lease_release`, `lease_get`, `lease_list`, or a slot such
    /// as `budgets`. `None` for another name.
    pub fn operations(&self, family: &str) -> Option<&Operations> {
        self.operations.iter().find(|operations| operations.family() == family)
    }

    /// The times of one group of operations: `lease`, `write`, `read` or `list`. `None` for another name.
    pub fn latency(&self, group: &str) -> Option<&Latency> {
        GROUPS.iter().position(|known| *known == group).map(|index| &self.latencies[index])
    }

    /// How many leases the holder may act on now. The classes are `seat`, `node`, `worker`, `lock` and `other`. `None` for
    /// another name.
    pub fn leases_held(&self, class: &str) -> Option<u64> {
        CLASSES.iter().position(|known| *known == class).map(|index| self.held[index])
    }

    /// How many leases ended before their holder released them. The classes are those of [`Metrics::leases_held`].
    pub fn leases_lost(&self, class: &str) -> Option<u64> {
        CLASSES.iter().position(|known| *known == class).map(|index| self.lost[index])
    }

    /// Whether the connection to a broker is up. A store in memory is always connected.
    pub fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// The connection's requests, resends and losses. All are 0 for a store in memory.
    pub fn connection(&self) -> &ConnectionStats {
        &self.connection
    }

    /// Every metric in Prometheus's text format, version 0.0.4. The text always has the same series.
    pub fn prometheus(&self) -> String {
        text::PrometheusText(self).to_string()
    }
}
