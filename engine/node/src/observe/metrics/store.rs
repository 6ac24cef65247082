//! The engine's metrics on the node's page. The engine owns their names, labels and counts.
//!
//! Uses [`engine::metrics`]. Tests: in this file, and `engine/node/tests/node/metrics/store.rs`.

use std::sync::{Arc, OnceLock};

use engine::jetstream::KINDS;
use engine::metrics::Metrics;
use engine::metrics::table::{self, ANSWERS, CAUSES, CLASSES, GROUPS, NO_CAUSE, Row};

use super::page::Shown;
use super::{Label, Metric, Sources};
use crate::plane::{Plane, on};

const CLASS: &[Label] = &[Label::new("class", || CLASSES.to_vec())];

pub(super) const ALL: &[&Metric] = &[
    &counter(table::OPERATIONS)
        .labels(&[
            Label::new("family", || table::families().collect()),
            Label::new("answer", || ANSWERS.to_vec()),
            Label::new("cause", || [NO_CAUSE].into_iter().chain(CAUSES).collect()),
        ])
        .only(|values| (values[1] == "unknown") != (values[2] == NO_CAUSE)),
    &Metric::histogram(table::SECONDS.0, table::SECONDS.1, || table::bounds().collect())
        .labels(&[Label::new("group", || GROUPS.to_vec())]),
    &counter(table::REQUESTS).labels(&[Label::new("kind", || KINDS.map(table::kind).to_vec())]),
    &counter(table::RESENDS),
    &gauge(table::CONNECTED),
    &counter(table::LOSSES),
    &gauge(table::HELD).labels(CLASS),
    &counter(table::LOST).labels(CLASS),
];

const fn counter((name, help): Row) -> Metric {
    Metric::counter(name, help)
}

const fn gauge((name, help): Row) -> Metric {
    Metric::gauge(name, help)
}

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
            page.text(&metrics.prometheus());
        });
        Export { plane, _shown: shown }
    }

    /// Shows the counts of this store from now on. A node has one store for life, which reconnects by itself.
    pub(crate) fn joined(&self, plane: &Plane) {
        self.plane.get_or_init(|| plane.clone());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::Page;
    use super::*;

    /// Without a source, the page has the zeros of the rows. The reference page describes the same rows.
    #[test]
    fn rows_have_exactly_the_series_of_the_engine() {
        let mut page = Page::default();
        for metric in ALL.iter().filter(|metric| metric.kind.name() == "gauge") {
            metric.series().iter().for_each(|labels| page.set(metric, labels, 0.0));
        }
        let (of_rows, of_engine) = (page.render(), Metrics::default().prometheus());
        let is_own = |line: &&str| ALL.iter().any(|metric| line.contains(metric.name));
        assert_eq!(of_rows.lines().filter(is_own).collect::<BTreeSet<_>>(), of_engine.lines().collect());
    }
}
