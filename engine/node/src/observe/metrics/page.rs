//! One scrape: collects samples, and writes them in Prometheus's text format under the rows of the table.
//!
//! Tests: `metrics/tests.rs`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{Kind, Metric, all};

type Read = dyn Fn(&mut Page) + Send + Sync;

/// What a scrape reads. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Sources(Arc<Mutex<Vec<Weak<Read>>>>);

/// Keeps a source on the page.
#[must_use = "the source ends when this is dropped"]
pub(crate) struct Shown {
    _read: Arc<Read>,
}

impl Sources {
    /// Calls `read` at each scrape. It reads memory only, because a scrape must work without the brokers.
    pub(crate) fn add(&self, read: impl Fn(&mut Page) + Send + Sync + 'static) -> Shown {
        let read: Arc<Read> = Arc::new(read);
        let mut sources = self.0.lock();
        sources.retain(|source| source.strong_count() > 0);
        sources.push(Arc::downgrade(&read));
        Shown { _read: read }
    }

    pub(crate) fn read(&self, page: &mut Page) {
        let sources: Vec<Arc<Read>> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        for read in sources {
            read(page);
        }
    }
}

/// The samples of one scrape.
#[derive(Default)]
pub(crate) struct Page {
    /// The lines of each row, by its name.
    samples: BTreeMap<&'static str, Vec<String>>,
    /// The metrics of a program that contains the node.
    foreign: String,
}

impl Page {
    /// Adds a sample, with the values of the row's labels. NaN is unknown, and adds nothing.
    pub(crate) fn set(&mut self, metric: &Metric, labels: &[&str], value: f64) {
        debug_assert_eq!(labels.len(), metric.labels.len(), "the labels of {}", metric.name);
        if !value.is_nan() {
            let line = format!("{} {}", series(metric, "", labels, None), number(value));
            self.samples.entry(metric.name).or_default().push(line);
        }
    }

    /// Adds a sample, unless its value is unknown.
    pub(crate) fn set_known(&mut self, metric: &Metric, labels: &[&str], value: Option<f64>) {
        if let Some(value) = value {
            self.set(metric, labels, value);
        }
    }

    /// Adds the samples of a text in Prometheus's format.
    pub(crate) fn text(&mut self, text: &str) {
        self.take(text, |_| true);
    }

    /// Adds what the process's recorder has counted. Its gauges may be old, so the table's gauges come from sources only.
    pub(crate) fn recorded(&mut self, text: &str) {
        self.take(text, |metric| !matches!(metric.kind, Kind::Gauge));
    }

    fn take(&mut self, text: &str, is_wanted: fn(&Metric) -> bool) {
        let rows: BTreeMap<&str, &Metric> = all().map(|metric| (metric.name, metric)).collect();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let comment = ["# HELP ", "# TYPE "].iter().find_map(|start| line.strip_prefix(start));
            let name = comment.unwrap_or(line).split(['{', ' ']).next().unwrap_or_default();
            let of_histogram = || {
                let metric = rows.get(["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end))?)?;
                matches!(metric.kind, Kind::Histogram(_)).then_some(metric)
            };
            match rows.get(name).or_else(of_histogram) {
                Some(metric) if comment.is_none() && is_wanted(metric) && !line.ends_with(" NaN") => {
                    self.samples.entry(metric.name).or_default().push(line.to_owned());
                }
                Some(_) => {}
                None => self.foreign.extend([line, "\n"]),
            }
        }
    }

    /// The text. A counter or a histogram that has counted nothing is 0, and a gauge without a sample is absent.
    pub(crate) fn render(mut self) -> String {
        let mut text = String::new();
        for metric in all() {
            let mut lines = self.samples.remove(metric.name).unwrap_or_default();
            add_zeros(metric, &mut lines);
            if !matches!(metric.kind, Kind::Histogram(_)) {
                lines.sort_unstable();
            }
            if !lines.is_empty() {
                let Metric { name, help, kind, .. } = metric;
                text += &format!("# HELP {name} {help}\n# TYPE {name} {}\n{}\n", kind.name(), lines.join("\n"));
            }
        }
        text + &self.foreign
    }
}

fn add_zeros(metric: &Metric, lines: &mut Vec<String>) {
    let (suffix, buckets) = match metric.kind {
        Kind::Gauge => return,
        Kind::Counter => ("", None),
        Kind::Histogram(buckets) => ("_count", Some(buckets)),
    };
    for labels in metric.series() {
        let total = series(metric, suffix, &labels, None) + " ";
        if lines.iter().any(|line| line.starts_with(&total)) {
            continue;
        }
        if let Some(buckets) = buckets {
            let bounds = buckets().into_iter().chain([f64::INFINITY]);
            lines.extend(bounds.map(|bound| series(metric, "_bucket", &labels, Some(&number(bound))) + " 0"));
            lines.push(series(metric, "_sum", &labels, None) + " 0");
        }
        lines.push(total + "0");
    }
}

/// The name of a series, with its labels and the upper bound of its bucket.
fn series(metric: &Metric, suffix: &str, values: &[&str], bound: Option<&str>) -> String {
    let labels = metric.labels.iter().map(|label| label.name).zip(values.iter().copied());
    let labels = labels.filter(|(_, value)| !value.is_empty());
    let quoted = |(name, value): (&str, &str)| {
        format!("{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
    };
    let labels: Vec<String> = labels.chain(bound.map(|bound| ("le", bound))).map(quoted).collect();
    if labels.is_empty() {
        format!("{}{suffix}", metric.name)
    } else {
        format!("{}{suffix}{{{}}}", metric.name, labels.join(","))
    }
}

fn number(value: f64) -> String {
    if value == f64::INFINITY { "+Inf".to_owned() } else { value.to_string() }
}
