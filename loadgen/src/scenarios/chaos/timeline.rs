//! What happened in a run and when, and the recovery time of each kind of fault: as figures of the report, and as text.
//!
//! Tests: `tests/checks.rs` and `loadgen/tests/scenarios/chaos.rs`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::schedule::Kind;
use crate::results::report::Report;
use crate::results::table::table;
use crate::support::units::time;

/// A fault as it happened. Times count from the start of the run; `None` means that it did not happen.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) episode: usize,
    pub(super) kind: Kind,
    pub(super) nodes: Vec<String>,
    /// Reads on from "n2 was".
    pub(super) detail: String,
    pub(super) start_ns: u64,
    pub(super) end_ns: Option<u64>,
    /// From its start until a probe named it.
    pub(super) named_ns: Option<u64>,
    /// From the end of its episode until the fleet was whole.
    pub(super) recovery_ns: Option<u64>,
}

impl Entry {
    pub(super) fn lasted_ns(&self) -> Option<u64> {
        Some(self.end_ns? - self.start_ns)
    }

    pub(super) fn subject(&self) -> String {
        if self.nodes.is_empty() { "the fleet".to_owned() } else { self.nodes.join("+") }
    }

    pub(super) fn describe(&self) -> String {
        format!("{} {}", self.subject(), self.detail)
    }
}

/// The faults of one kind.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recovery {
    pub(super) faults: usize,
    pub(super) median_ns: Option<u64>,
    pub(super) max_ns: Option<u64>,
    pub(super) named_max_ns: Option<u64>,
}

/// `params.figures` of the report.
#[derive(Serialize, Deserialize)]
pub(super) struct Figures {
    timeline: Vec<Entry>,
    pub(super) recovery: BTreeMap<Kind, Recovery>,
}

impl Figures {
    pub(super) fn of(timeline: Vec<Entry>) -> Figures {
        let recovery = |kind: Kind| {
            let entries = || timeline.iter().filter(move |entry| entry.kind == kind);
            let mut times: Vec<u64> = entries().filter_map(|entry| entry.recovery_ns).collect();
            times.sort_unstable();
            let median_ns = times.get(times.len() / 2).copied();
            let max_ns = times.last().copied();
            let named_max_ns = entries().filter_map(|entry| entry.named_ns).max();
            (kind, Recovery { faults: entries().count(), median_ns, max_ns, named_max_ns })
        };
        Figures { recovery: timeline.iter().map(|entry| recovery(entry.kind)).collect(), timeline }
    }
}

/// The checks of a report, the wrong ones first. Each has its answer, its name and its detail.
pub(super) fn remarks(report: &Report) -> Vec<String> {
    let remark = |check: &Value| {
        let answer = match check {
            _ if check["wrong"] != 0 => "WRONG",
            _ if check["evidence"] == 0 => "not tried",
            _ if check["evidence"].is_null() => "figure",
            _ => "right",
        };
        Some(format!("{answer}: {}: {}", check["name"].as_str()?, check["detail"].as_str()?))
    };
    let mut remarks: Vec<String> = checks(report).filter_map(remark).collect();
    // A summary may leave out the last ones.
    remarks.sort_by_key(|remark| ["WRONG", "not tried"].map(|answer| !remark.starts_with(answer)));
    remarks
}

fn checks(report: &Report) -> impl Iterator<Item = &Value> {
    report.params.get("checks").and_then(Value::as_array).into_iter().flatten()
}

/// The timeline, the recovery times, and the wrong answers with the place of the logs.
pub(super) fn appendix(report: &Report) -> String {
    let Some(Ok(Figures { timeline, recovery })) = report.params.get("figures").map(Figures::deserialize) else {
        return String::new();
    };
    let shown = |ns: Option<u64>| ns.map_or_else(|| "-".to_owned(), time);
    let faults = timeline.iter().map(|entry| {
        let times = [Some(entry.start_ns), entry.lasted_ns(), entry.named_ns, entry.recovery_ns].map(shown);
        [entry.describe(), entry.episode.to_string()].into_iter().chain(times).collect::<Vec<_>>()
    });
    let kinds = recovery.iter().map(|(kind, of)| {
        let times = [of.named_max_ns, of.median_ns, of.max_ns].map(shown);
        [kind.name().to_owned(), of.faults.to_string()].into_iter().chain(times).collect::<Vec<_>>()
    });
    let mut text = format!(
        "\n{}\n\n{}\n",
        table(["fault", "episode", "at", "lasted", "named after", "whole after"].iter(), faults),
        table(["kind", "faults", "named after (max)", "whole after (median)", "whole after (max)"].iter(), kinds)
    );
    for check in checks(report) {
        for case in check["cases"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            text += &format!("\n{}: {case}", check["name"].as_str().unwrap_or_default());
        }
    }
    if let Some(logs) = report.params.get("logs").and_then(Value::as_str) {
        text += &format!("\nThe logs and the data of the nodes are in {logs}\n");
    }
    text
}
