//! The program `crewlet`, as real processes. These tests mostly wait, so they share one program and overlap.
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

mod access;
mod aged;
mod backup;
mod broker_cli;
mod client_nodes;
mod conditions;
mod distance;
mod documents;
mod external;
mod faults;
mod gauges;
mod limits;
mod live;
mod lock_cli;
mod members;
mod metrics;
mod node_broker;
mod node_file;
mod process;
mod program;
mod prometheus;
mod run;
mod saved;
mod sealed;
mod stored;
mod terminal;
mod tls;
mod together;
mod unattended;
mod upgrade;

const CREWLET: &str = env!("CARGO_BIN_EXE_crewlet");
