//! What a run measures, as `params.figures` of the report and as text.
//!
//! Uses [`crate::results::table`]. Tests: `overload/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::measure::recorder::Outcome;
use crate::results::report::{Phase, Report};
use crate::results::table::table;
use crate::support::units::{count, percent, time};

/// The phase with five times the sustainable rate.
pub(super) const OVERLOAD: &str = "overload";

/// The phase that measures the request rate again.
pub(super) const RECOVERED: &str = "recovered";

/// A node's reply to a message.
pub(super) enum Reply {
    /// No connection was made, so the message was not sent.
    Unreachable,
    Missing,
    Status {
        status: u16,
        error: Option<String>,
        has_retry_after: bool,
    },
}

impl Reply {
    pub(super) fn outcome(&self) -> Outcome {
        match self {
            Reply::Status { status: 202, .. } => Outcome::Ok,
            // After `unavailable`, the write is in doubt.
            Reply::Status { status: 429 | 503, error: Some(error), .. } if error != "unavailable" => Outcome::Refused,
            _ => Outcome::Unknown,
        }
    }
}

/// The messages that began in one phase.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Messages {
    pub(super) accepted: u64,
    pub(super) refused: u64,
    pub(super) unknown: u64,
    pub(super) unreachable: u64,
    /// The replies other than 202, by status and error code.
    pub(super) errors: BTreeMap<String, u64>,
    /// The replies 429 and 503 that have the header.
    pub(super) with_retry_after: u64,
    pub(super) without_retry_after: u64,
}

impl Messages {
    pub(super) fn add(&mut self, reply: &Reply) {
        match (reply, reply.outcome()) {
            (Reply::Unreachable, _) => self.unreachable += 1,
            (_, Outcome::Ok) => self.accepted += 1,
            (_, Outcome::Refused) => self.refused += 1,
            _ => self.unknown += 1,
        }
        let Reply::Status { status, error, has_retry_after } = reply else { return };
        if *status != 202 {
            *self.errors.entry(format!("{status} {}", error.as_deref().unwrap_or("-"))).or_default() += 1;
        }
        if matches!(status, 429 | 503) {
            self.with_retry_after += u64::from(*has_retry_after);
            self.without_retry_after += u64::from(!has_retry_after);
        }
    }

    pub(super) fn sent(&self) -> u64 {
        self.accepted + self.refused + self.unknown
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Figures {
    /// The messages that the closed loop has worked. `None` with `--sustainable`.
    pub(super) probe_worked: Option<u64>,
    pub(super) sustainable_per_second: Option<f64>,
    /// The messages that were due in the overload.
    pub(super) scheduled: u64,
    pub(super) requests_per_second_before: Option<f64>,
    pub(super) requests_per_second_after: Option<f64>,
    /// By phase.
    pub(super) messages: BTreeMap<String, Messages>,
    /// By phase and kind.
    pub(super) faults_raised: BTreeMap<String, BTreeMap<String, u64>>,
    /// The faults that a node had between the start of the overload and the end.
    pub(super) fault_kinds: BTreeSet<String>,
}

impl Figures {
    pub(super) fn messages_of(&self, phase: &str) -> Messages {
        self.messages.get(phase).cloned().unwrap_or_default()
    }
}

fn checks(report: &Report) -> impl Iterator<Item = &Value> {
    report.params.get("checks").and_then(Value::as_array).into_iter().flatten()
}

/// A line for each check. The wrong ones come first, because a summary may leave out the last ones.
pub(super) fn remarks(report: &Report) -> Vec<String> {
    let remark = |check: &Value| {
        Some(format!("{}: {}", if check["wrong"] == 0 { "right" } else { "WRONG" }, check["detail"].as_str()?))
    };
    let mut remarks: Vec<String> = checks(report).filter_map(remark).collect();
    remarks.sort_by_key(|remark| !remark.starts_with("WRONG"));
    remarks
}

/// The phases with their times, messages and faults, and the cases of the wrong checks.
pub(super) fn appendix(report: &Report) -> String {
    let Some(Ok(figures)) = report.params.get("figures").map(Figures::deserialize) else { return String::new() };
    let row = |phase: &Phase| {
        let Messages { accepted, refused, unknown, unreachable, .. } = figures.messages_of(&phase.name);
        let mut row = vec![phase.name.clone(), time(phase.end_ns - phase.start_ns)];
        let cpu = [phase.brokers_cpu_percent, phase.generator_cpu_percent];
        row.extend(cpu.map(|cpu| cpu.map_or_else(|| "-".to_owned(), percent)));
        row.extend([accepted, refused, unknown, unreachable].map(count));
        row
    };
    let header = ["phase", "took", "brokers' CPU", "own CPU", "accepted", "refused", "unknown", "unreachable"];
    let mut text = format!("\n{}\n", table(header.iter(), report.phases.iter().map(row)));
    for Phase { name, .. } in &report.phases {
        let errors = figures.messages.get(name).map(|messages| &messages.errors);
        for (what, counts) in [("replies", errors), ("faults raised", figures.faults_raised.get(name))] {
            let counts = counts.into_iter().flatten().map(|(name, times)| format!("{name} ({})", count(*times)));
            let counts = counts.collect::<Vec<_>>().join(", ");
            if !counts.is_empty() {
                text += &format!("{what} in {name}: {counts}\n");
            }
        }
    }
    let overload = figures.messages_of(OVERLOAD);
    if overload.accepted > 0 && overload.accepted == overload.sent() {
        text += "The nodes accepted the whole overload, so the run tested no refusal. Raise --sustainable for that.\n";
    }
    for check in checks(report) {
        for case in check["cases"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            text += &format!("{}: {case}\n", check["name"].as_str().unwrap_or_default());
        }
    }
    text
}
