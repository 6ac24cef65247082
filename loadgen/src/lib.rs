//! Open-loop load on the coordination store, which checks correctness while it measures.
//!
//! A new scenario consists of three parts: a clap and serde type with its arguments, an implementation of `scenario::Scenario`, and a
//! variant of `cli::Command`. Its workload uses `run::Run` for the clock, the recorder, the phases, the anomalies and the end of the
//! run. The driver does everything else: brokers, signals, progress, reports, baselines and comparisons.

mod alarm;
#[cfg(feature = "peers")]
mod alternatives;
mod baseline;
pub mod budgets;
#[cfg(feature = "rollout")]
mod chaos;
mod cli;
#[cfg(feature = "rollout")]
mod company;
mod compare;
mod console;
mod driver;
mod duration;
mod entry;
pub mod environment;
mod events;
mod exit;
mod fleet;
mod floor;
mod hgrm;
mod histogram;
#[cfg(feature = "rollout")]
mod idle;
#[cfg(feature = "rollout")]
mod in_process;
mod limits;
mod listing;
mod live;
mod log;
mod members;
mod mix;
mod outcome;
#[cfg(feature = "rollout")]
mod overload;
mod page;
mod peers_args;
#[cfg(feature = "rollout")]
mod provider;
mod rate;
pub mod recorder;
#[cfg(feature = "rollout")]
mod remote;
pub mod report;
#[cfg(feature = "rollout")]
mod rollout;
mod run;
pub mod sampler;
mod scenario;
mod signals;
pub mod size;
pub mod slo;
mod soak;
mod stall;
mod stats;
mod table;
mod target;
mod timeline;
#[cfg(feature = "rollout")]
mod tool;
mod traffic;
pub mod trend;
mod units;

pub use cli::Cli;
#[cfg(feature = "rollout")]
pub use company::is_node;
pub use console::{clear_progress, hide_progress, may_colour};
pub use driver::main;
pub use entry::run_process;
pub use log::start_log;
