//! Counts events in the recorder of the process, which is ours unless another program has installed its own.
//!
//! Uses [`::metrics`] and its exporter. Tests: `metrics/tests.rs`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

use super::{Kind, Metric, node};

/// The exporter keeps each observed value until it sorts them into buckets. This many make it sort, also without a scrape.
const UNSORTED_MAX: usize = 256;

static HANDLE: OnceLock<Option<PrometheusHandle>> = OnceLock::new();

/// Installs our recorder, once. `None` when another program's recorder is installed.
pub(crate) fn install() -> Option<&'static PrometheusHandle> {
    let install = || {
        let handle = builder()?.install_recorder().ok()?;
        for &&Metric { name, help, kind, .. } in node::ALL {
            match kind {
                Kind::Counter => ::metrics::describe_counter!(name, help),
                Kind::Gauge => ::metrics::describe_gauge!(name, help),
                Kind::Histogram(_) => ::metrics::describe_histogram!(name, help),
            }
        }
        Some(handle)
    };
    HANDLE.get_or_init(install).as_ref()
}

pub(super) fn builder() -> Option<PrometheusBuilder> {
    // A program that contains the node keeps the buckets of release 0.1.0 for its own times.
    let foreign = std::iter::successors(Some(40e-6), |bound| Some(bound * 1.19));
    let foreign: Vec<f64> = foreign.take_while(|bound| *bound <= 60.0 * 1.19).collect();
    let builder = PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &foreign);
    node::ALL.iter().try_fold(builder.ok()?, |builder, metric| match metric.kind {
        Kind::Histogram(bounds) => {
            builder.set_buckets_for_metric(Matcher::Full(metric.name.to_owned()), &bounds()).ok()
        }
        Kind::Counter | Kind::Gauge => Some(builder),
    })
}

impl Metric {
    /// Raises a counter.
    pub(crate) fn add(&self, labels: &[&'static str], count: u64) {
        ::metrics::counter!(self.name, self.pairs(labels)).increment(count);
    }

    /// Adds a value to a histogram without labels.
    pub(crate) fn observe(&self, value: f64) {
        static OBSERVED: AtomicUsize = AtomicUsize::new(0);
        ::metrics::histogram!(self.name).record(value);
        if OBSERVED.fetch_add(1, Ordering::Relaxed).is_multiple_of(UNSORTED_MAX)
            && let Some(Some(handle)) = HANDLE.get()
        {
            handle.run_upkeep();
        }
    }

    /// Sets a gauge for a program that renders the recorder itself. A recorder cannot remove a sample, so unknown is NaN.
    pub(crate) fn record(&self, labels: &[&'static str], value: Option<f64>) {
        ::metrics::gauge!(self.name, self.pairs(labels)).set(value.unwrap_or(f64::NAN));
    }

    fn pairs(&self, values: &[&'static str]) -> Vec<::metrics::Label> {
        debug_assert!(self.series().iter().any(|series| series == values), "{} has no series {values:?}", self.name);
        let pair =
            |(label, value): (&super::Label, &&'static str)| ::metrics::Label::from_static_parts(label.name, value);
        self.labels.iter().zip(values).map(pair).collect()
    }
}
