//! Writes `docs/reference/metrics.md` from the table.

use super::{all, store};
use crate::observe::metrics::{Kind, Label, Metric, fleet, node};

const UPDATE: &str = "UPDATE=1 cargo test --workspace --lib metrics::tests::reference";

const LEAD: &str = "\
Every metric of `GET /metrics`, in Prometheus's text format. From another host, the route needs [a token](../operating/monitoring.md#scrape-the-nodes).
[Monitoring](../operating/monitoring.md) has the alerts and the dashboards that use them.

- Every counter and histogram exists from the node's start, at 0, with all values of its labels.
- A gauge whose value is unknown has no sample. It is never 0 or NaN for that reason.
- A scrape reads the node's memory. It sends no request to the brokers, and works without them.
- No label names a seat, so the page has the same series for every company.
- Only `crewlet_build_info` names the node. Join on Prometheus's label `instance` to show that name.";

const SECTIONS: [(&str, &str, &[&Metric]); 3] = [
    (
        "This node",
        "Every node exports these. Between the first and the last bound of a histogram, a quantile is off by at most 10 %.",
        node::ALL,
    ),
    (
        "The whole fleet",
        "Only the holder of their duty exports these, while it knows them. Take `max` over the nodes, because the holder changes.",
        fleet::ALL,
    ),
    ("The store", "Every node exports these, about its own requests and leases.", store::ALL),
];

fn label(Label { name, values }: &Label) -> String {
    let values: Vec<String> =
        values().iter().filter(|value| !value.is_empty()).map(|value| format!("`{value}`")).collect();
    if values.is_empty() { format!("`{name}`") } else { format!("`{name}`: {}", values.join(", ")) }
}

/// When a metric has no sample, without the two cases that the page states for all gauges of the fleet.
fn absence(when: &str) -> Option<String> {
    let when = when.trim_end_matches('.');
    let Some(further) = when.strip_prefix("on all nodes but the duty's holder, ") else {
        return Some(format!("Absent {when}."));
    };
    let further = further.strip_prefix("while unknown, and ").unwrap_or(further);
    (further != "and while unknown").then(|| format!("Also absent {further}."))
}

fn row(metric: &Metric) -> String {
    let labels: Vec<String> = metric.labels.iter().map(label).collect();
    let mut meaning = vec![metric.help.to_owned()];
    if let Kind::Histogram(bounds) = metric.kind {
        let bounds = bounds();
        meaning.push(format!("{} buckets, from {} s to {} s.", bounds.len(), bounds[0], bounds[bounds.len() - 1]));
    }
    meaning.extend(metric.absent.and_then(absence));
    meaning.extend(metric.note.map(str::to_owned));
    let kind = match metric.kind {
        Kind::Counter => "counter",
        Kind::Gauge => "gauge",
        Kind::Histogram(_) => "histogram",
    };
    format!("| `{}` | {kind} | {} | {} |\n", metric.name, labels.join("; "), meaning.join(" "))
}

#[test]
fn page_is_written_from_the_table() {
    let mut written = format!("# Metrics\n\n<!-- A test writes this page from the code: {UPDATE} -->\n\n{LEAD}\n");
    for (title, lead, rows) in SECTIONS {
        written +=
            &format!("\n## {title}\n\n{lead}\n\n| metric | type | labels | meaning |\n| --- | --- | --- | --- |\n");
        written.extend(rows.iter().map(|metric| row(metric)));
    }
    assert_eq!(SECTIONS.iter().map(|(.., rows)| rows.len()).sum::<usize>(), all().count());
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/metrics.md");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, &written).unwrap();
    }
    let page = std::fs::read_to_string(path).unwrap();
    let differs = written.lines().zip(page.lines()).find(|(new, old)| new != old);
    assert!(written == page, "docs/reference/metrics.md differs from the code, first in {differs:?}. Run: {UPDATE}");
}
