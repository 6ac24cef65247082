//! The table of the node's metrics. The page `/metrics` and `docs/reference/metrics.md` both come from it.
//!
//! A part counts an event with [`Metric::add`] or [`Metric::observe`]. A gauge is read from memory at each scrape, by one of the
//! [`Sources`], so it cannot keep an old value. Uses [`::metrics`]. Tests: `metrics/tests.rs`, `engine/node/tests/node/metrics.rs`.

mod buckets;
pub mod fleet;
pub mod node;
mod page;
mod recorder;
pub mod store;
#[cfg(test)]
mod tests;

pub use self::page::{Page, Shown, Sources};
pub use self::recorder::install;

/// One row of the table.
#[derive(Debug)]
pub struct Metric {
    name: &'static str,
    help: &'static str,
    kind: Kind,
    labels: &'static [Label],
    /// When the page has no sample.
    #[cfg_attr(not(test), allow(dead_code, reason = "a test writes it into the reference"))]
    absent: Option<&'static str>,
    /// More words for the reference.
    #[cfg_attr(not(test), allow(dead_code, reason = "a test writes it into the reference"))]
    note: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Counter,
    Gauge,
    /// With the upper bounds of its buckets.
    Histogram(fn() -> Vec<f64>),
}

/// A label. Its values are fixed, so the page has one size for every company. A series with the value "" lacks the label.
#[derive(Debug)]
pub struct Label {
    name: &'static str,
    values: fn() -> Vec<&'static str>,
}

impl Label {
    pub const fn new(name: &'static str, values: fn() -> Vec<&'static str>) -> Label {
        Label { name, values }
    }
}

impl Metric {
    pub const fn counter(name: &'static str, help: &'static str) -> Metric {
        Metric { name, help, kind: Kind::Counter, labels: &[], absent: None, note: None }
    }

    pub const fn gauge(name: &'static str, help: &'static str) -> Metric {
        Metric { kind: Kind::Gauge, ..Metric::counter(name, help) }
    }

    pub const fn histogram(name: &'static str, help: &'static str, buckets: fn() -> Vec<f64>) -> Metric {
        Metric { kind: Kind::Histogram(buckets), ..Metric::counter(name, help) }
    }

    pub const fn labels(self, labels: &'static [Label]) -> Metric {
        Metric { labels, ..self }
    }

    /// Says when a gauge has no sample. The text completes "The sample is absent".
    pub const fn absent(self, when: &'static str) -> Metric {
        Metric { absent: Some(when), ..self }
    }

    pub const fn note(self, note: &'static str) -> Metric {
        Metric { note: Some(note), ..self }
    }

    /// The values of the labels, for each series.
    fn series(&self) -> Vec<Vec<&'static str>> {
        let mut series = vec![Vec::new()];
        for label in self.labels {
            let values = (label.values)();
            let longer = |start: &Vec<&'static str>| -> Vec<Vec<&'static str>> {
                values.iter().map(|value| [start.as_slice(), &[*value]].concat()).collect()
            };
            series = series.iter().flat_map(longer).collect();
        }
        series
    }
}
