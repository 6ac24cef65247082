//! `report.json`: the results of a run, in a stable format.
//!
//! `docs/report.schema.json` defines the format since version 1. A value that was not measured is null, never zero or absent.
//!
//! The verdict depends only on the anomalies; see [`Findings`]. An interrupted run writes the same report with `interrupted:
//! true` and its actual duration.

mod anomalies;
mod judged;
mod ops;
mod write;

use std::collections::BTreeMap;

use regex::Regex;
use serde::{Deserialize, Serialize};
use serde_repr::{Deserialize_repr, Serialize_repr};

use crate::measure::sampler::{Led, Machine, SeatsPoint, Usage};
use crate::results::environment::Environment;
use crate::results::trend::Trend;

pub use crate::measure::sampler::{Fault, Server};
pub use crate::measure::stall::Stalls;
pub use crate::measure::timeline::{Distribution, SeriesOp, TimeBlock};
pub(crate) use anomalies::Found;
pub use anomalies::{Anomalies, Findings, Verdict};
pub use judged::{Judged, Unit};
pub use ops::{Arrivals, Columns, Lateness, Measurements, Operation, PhaseLatency, SeriesPoint, Window};
pub(crate) use write::write_file;
pub use write::{FileError, ensure_writable, write_distributions};

/// The contents of `report.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Report {
    pub schema_version: SchemaVersion,
    pub run_id: String,
    pub started_at: jiff::Timestamp,
    pub duration_ns: u64,
    pub interrupted: bool,
    pub command: Vec<String>,
    pub seed: u64,
    pub params: serde_json::Map<String, serde_json::Value>,
    pub environment: Environment,
    #[serde(flatten)]
    pub findings: Findings,
    #[serde(flatten)]
    pub measurements: Measurements,
    pub bring_up: Option<BringUp>,
    pub phases: Vec<Phase>,
    // Reports from before these three have none.
    #[serde(default)]
    pub seats_held: Vec<SeatsPoint>,
    #[serde(default)]
    pub leaders: Vec<Led>,
    pub machine: Option<Machine>,
    pub servers: Vec<Server>,
    pub own: Own,
    pub faults: Vec<Fault>,
    pub slos: Vec<Judged>,
    pub trends: Vec<Trend>,
}

/// The versions of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize_repr, Deserialize_repr)]
#[repr(u32)]
pub enum SchemaVersion {
    /// The only version so far.
    V1 = 1,
}

/// The bring-up of the seats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct BringUp {
    pub seats: u64,
    pub duration_ns: u64,
}

/// A phase of the run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Phase {
    pub name: String,
    pub start_ns: u64,
    pub end_ns: u64,
    pub brokers_cpu_percent: Option<f64>,
    pub generator_cpu_percent: Option<f64>,
    #[serde(default)]
    pub ops: BTreeMap<String, PhaseLatency>,
}

/// The generator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Own {
    #[serde(flatten)]
    pub usage: Usage,
    pub other_cpu_percent: Option<f64>,
    pub stalls: Stalls,
}

/// The command line for a report. It removes the user and password from URLs, because people share reports.
pub fn command_line(arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    // One argument may contain several URLs, separated by commas.
    let user = Regex::new("://[^/,?#]*@").expect("a constant pattern");
    arguments.into_iter().map(|argument| user.replace_all(&argument, "://***@").into_owned()).collect()
}

#[cfg(test)]
pub(crate) mod tests;
