//! Counts events in the recorder of the process. It has the counters and histograms, and no gauge.
//!
//! Uses [`::metrics`] and its exporter. Tests: `metrics/tests.rs`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

use super::{Kind, Metric, node};

/// The exporter keeps each observed value until it sorts them into buckets. This many make it sort, also without a scrape.
const UNSORTED_MAX: usize = 256;

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Installs the recorder, once.
pub fn install() -> &'static PrometheusHandle {
    HANDLE.get_or_init(|| {
        let handle = builder().install_recorder().expect("the process has no other recorder");
        register();
        handle
    })
}

pub(super) fn builder() -> PrometheusBuilder {
    let mut builder = PrometheusBuilder::new();
    for metric in node::ALL {
        if let Kind::Histogram(bounds) = metric.kind {
            let name = Matcher::Full(metric.name.to_owned());
            builder = builder.set_buckets_for_metric(name, &bounds()).expect("a histogram has bounds");
        }
    }
    builder
}

/// Makes every series of the counters and histograms exist at 0.
pub(super) fn register() {
    for metric in node::ALL {
        match metric.kind {
            Kind::Counter => {
                ::metrics::describe_counter!(metric.name, metric.help);
                metric.series().iter().for_each(|labels| metric.add(labels, 0));
            }
            Kind::Histogram(_) => {
                ::metrics::describe_histogram!(metric.name, metric.help);
                let _registered = ::metrics::histogram!(metric.name);
            }
            Kind::Gauge => {}
        }
    }
}

impl Metric {
    /// Raises a counter.
    pub fn add(&self, labels: &[&'static str], count: u64) {
        debug_assert!(self.series().iter().any(|series| series == labels), "{} has no series {labels:?}", self.name);
        ::metrics::counter!(self.name, self.pairs(labels)).increment(count);
    }

    /// Raises a counter without labels to a total that another part has counted.
    pub fn raise_to(&self, total: u64) {
        ::metrics::counter!(self.name).absolute(total);
    }

    /// Adds a value to a histogram without labels.
    pub fn observe(&self, value: f64) {
        static OBSERVED: AtomicUsize = AtomicUsize::new(0);
        ::metrics::histogram!(self.name).record(value);
        if OBSERVED.fetch_add(1, Ordering::Relaxed).is_multiple_of(UNSORTED_MAX)
            && let Some(handle) = HANDLE.get()
        {
            handle.run_upkeep();
        }
    }

    /// The labels with these values. An empty value leaves its label out.
    pub(super) fn pairs(&self, values: &[&str]) -> Vec<::metrics::Label> {
        debug_assert_eq!(values.len(), self.labels.len(), "the labels of {}", self.name);
        let given = self.labels.iter().zip(values).filter(|(_, value)| !value.is_empty());
        given.map(|(label, value)| ::metrics::Label::new(label.name, (*value).to_owned())).collect()
    }
}
