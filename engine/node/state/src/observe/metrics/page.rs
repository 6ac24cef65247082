//! One scrape: a registry of its own for the gauges, so that none keeps an old value.
//!
//! Uses the exporter of [`::metrics`], which writes Prometheus's text format. Tests: `metrics/tests.rs`.

use std::sync::{Arc, Weak};

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use parking_lot::Mutex;

use super::Metric;

type Read = dyn Fn(&mut Page) + Send + Sync;

/// What a scrape reads. Clones share it.
#[derive(Clone, Default)]
pub struct Sources(Arc<Mutex<Vec<Weak<Read>>>>);

/// Keeps a source on the page.
#[must_use = "the source ends when this is dropped"]
pub struct Shown {
    _read: Arc<Read>,
}

impl Sources {
    /// Calls `read` at each scrape. It reads memory only, because a scrape must work without the brokers.
    pub fn add(&self, read: impl Fn(&mut Page) + Send + Sync + 'static) -> Shown {
        let read: Arc<Read> = Arc::new(read);
        let mut sources = self.0.lock();
        sources.retain(|source| source.strong_count() > 0);
        sources.push(Arc::downgrade(&read));
        Shown { _read: read }
    }

    pub fn read(&self, page: &mut Page) {
        let sources: Vec<Arc<Read>> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        for read in sources {
            read(page);
        }
    }
}

/// The samples of one scrape.
pub struct Page {
    gauges: PrometheusRecorder,
    /// The metrics that other registries have written.
    appended: String,
}

impl Default for Page {
    fn default() -> Page {
        Page { gauges: PrometheusBuilder::new().build_recorder(), appended: String::new() }
    }
}

impl Page {
    /// Sets a gauge, with the values of the row's labels. NaN is unknown, and adds nothing.
    pub fn set(&mut self, metric: &Metric, labels: &[&str], value: f64) {
        if value.is_nan() {
            return;
        }
        ::metrics::with_local_recorder(&self.gauges, || {
            ::metrics::describe_gauge!(metric.name, metric.help);
            ::metrics::gauge!(metric.name, metric.pairs(labels)).set(value);
        });
    }

    /// Sets a gauge, unless its value is unknown.
    pub fn set_known(&mut self, metric: &Metric, labels: &[&str], value: Option<f64>) {
        if let Some(value) = value {
            self.set(metric, labels, value);
        }
    }

    /// Appends other metrics in Prometheus's format.
    pub fn append(&mut self, text: &str) {
        self.appended += text;
    }

    /// The text, without the empty line that the exporter writes after each metric.
    pub fn render(self) -> String {
        (self.gauges.handle().render() + &self.appended).replace("\n\n", "\n")
    }
}
