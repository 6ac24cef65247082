//! The engine's metrics on the node's page. The engine owns their names, labels and counts.
//!
//! Uses [`engine::metrics`]. Tests: `tests/store.rs`, `engine/node/tests/node/metrics/store.rs`.

use std::sync::{Arc, OnceLock};

use engine::metrics::Metrics;

use super::Sources;
use super::page::Shown;
use crate::fleet_store::FleetStore;

/// Keeps the engine's metrics on the page. It must outlive the HTTP server, or the counters would fall back to 0.
pub struct Export {
    fleet_store: Arc<OnceLock<FleetStore>>,
    _shown: Shown,
}

impl Export {
    /// Shows a store that is not connected, and has counted nothing.
    pub fn new(sources: &Sources) -> Export {
        let fleet_store = Arc::new(OnceLock::<FleetStore>::new());
        let joined = fleet_store.clone();
        let shown = sources.add(move |page| {
            let metrics = joined.get().map_or_else(Metrics::default, |fleet_store| fleet_store.metrics());
            page.append(&metrics.prometheus());
        });
        Export { fleet_store, _shown: shown }
    }

    /// Shows the counts of this store from now on. A node has one store for life, which reconnects by itself.
    pub fn joined(&self, fleet_store: &FleetStore) {
        self.fleet_store.get_or_init(|| fleet_store.clone());
    }
}
