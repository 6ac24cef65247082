//! Open-loop load on the coordination store, which checks correctness while it measures.
//!
//! A new scenario consists of three parts: a clap and serde type with its arguments, an implementation of `scenario::Scenario`, and a
//! variant of `cli::Command`. Its workload uses `run::Run` for the clock, the recorder, the phases, the anomalies and the end of the
//! run. The driver does everything else: brokers, signals, progress, reports, baselines and comparisons.
//!
//! Each group uses only those after it: `cli`, `driver`, `scenarios`, `nodes`, `harness`, `results`, `measure`, `support`.

// It serves this repository's programs and tests, and has no promised API.
#![cfg_attr(not(internal_docs), doc(hidden))]

mod cli;
mod driver;
mod harness;
mod measure;
#[cfg(feature = "rollout")]
mod nodes;
mod results;
mod scenarios;
mod support;

pub use cli::Cli;
pub use cli::dispatch::main;
pub use cli::entry::run_process;
pub use cli::log::start_log;
pub use measure::{recorder, sampler};
#[cfg(feature = "rollout")]
pub use nodes::node::is_node;
pub use results::{environment, report, slo, trend};
pub use scenarios::{budgets, size};
pub use support::console::{clear_progress, hide_progress, may_colour};
