//! The rows of the engine's metrics, for the reference.

use std::collections::BTreeSet;

use engine::jetstream::KINDS;
use engine::metrics::Metrics;
use engine::metrics::table::{self, ANSWERS, CAUSES, CLASSES, GROUPS, MetricDescription, NO_CAUSE};

use crate::observe::metrics::{Kind, Label, Metric};

const CLASS: &[Label] = &[Label::new("class", || CLASSES.to_vec())];

pub(super) const ALL: &[&Metric] = &[
    &counter(table::OPERATIONS).labels(&[
        Label::new("family", || table::families().collect()),
        Label::new("answer", || ANSWERS.to_vec()),
        Label::new("cause", || [NO_CAUSE].into_iter().chain(CAUSES).collect()),
    ]),
    &Metric::histogram(table::SECONDS.0, table::SECONDS.1, || table::bounds().collect())
        .labels(&[Label::new("group", || GROUPS.to_vec())]),
    &counter(table::REQUESTS).labels(&[Label::new("kind", || KINDS.map(table::kind).to_vec())]),
    &counter(table::RESENDS),
    &gauge(table::CONNECTED),
    &counter(table::LOSSES),
    &gauge(table::HELD).labels(CLASS),
    &counter(table::LOST).labels(CLASS),
];

const fn counter((name, help): MetricDescription) -> Metric {
    Metric::counter(name, help)
}

const fn gauge((name, help): MetricDescription) -> Metric {
    Metric::gauge(name, help)
}

#[test]
fn rows_have_exactly_the_series_of_the_engine() {
    let mut of_rows = BTreeSet::new();
    for metric in ALL {
        let suffix = if matches!(metric.kind, Kind::Histogram(_)) { "_count" } else { "" };
        for values in metric.series() {
            // Only an unknown answer has a cause.
            if let [_, answer, cause] = values[..]
                && (answer == "unknown") == (cause == NO_CAUSE)
            {
                continue;
            }
            let pairs = metric.pairs(&values);
            let pairs: Vec<_> = pairs.iter().map(|label| format!("{}={:?}", label.key(), label.value())).collect();
            let labels = if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) };
            of_rows.insert(format!("{}{suffix}{labels} 0", metric.name));
        }
    }
    let text = Metrics::default().prometheus();
    let is_series = |line: &&str| !line.starts_with('#') && !line.contains("_bucket{") && !line.contains("_sum{");
    assert_eq!(of_rows, text.lines().filter(is_series).map(str::to_owned).collect());
}
