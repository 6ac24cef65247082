//! The engine's metrics on the node's page. The engine owns their names, labels and counts.
//!
//! Uses [`engine::metrics`]. Tests: `tests/store.rs`, `engine/node/tests/node/metrics/store.rs`.

use std::sync::{Arc, OnceLock};

use engine::metrics::Metrics;

use super::Sources;
use super::page::Shown;
use crate::plane::{Plane, on};

/// Keeps the engine's metrics on the page. It must outlive the HTTP server, or the counters would fall back to 0.
pub(crate) struct Export {
    plane: Arc<OnceLock<Plane>>,
    _shown: Shown,
}

impl Export {
    /// Shows a store that is not connected, and has counted nothing.
    pub(crate) fn new(sources: &Sources) -> Export {
        let plane = Arc::new(OnceLock::new());
        let joined = plane.clone();
        let shown = sources.add(move |page| {
            let metrics = joined.get().map_or_else(Metrics::default, |plane| on!(plane, store => store.metrics()));
            page.append(&metrics.prometheus());
        });
        Export { plane, _shown: shown }
    }

    /// Shows the counts of this store from now on. A node has one store for life, which reconnects by itself.
    pub(crate) fn joined(&self, plane: &Plane) {
        self.plane.get_or_init(|| plane.clone());
    }
}
