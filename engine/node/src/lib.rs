//! A node of the fleet: the process `crewlet`.
//!
//! - [`cli`]: the command line.
//! - [`local`]: the node's own database.
//! - [`seal`]: the keys that seal documents and secrets.
//! - [`plane`]: the fleet's coordination store, over a broker or in memory.
//! - [`runtime`]: the applied company, which all parts read.
//! - [`values`]: what the references of a company document stand for.
//! - [`control`]: follows the fleet's activation pointer and applies what it names.
//! - [`mcp`]: the MCP servers that the seats of a node share.
//! - [`inbox`]: how deliveries reach the seats.
//! - `post`: puts a delivery into an inbox, and finds it.
//! - `channels`: seats ask each other.
//! - [`seats`]: the seats that this node holds.
//! - [`activity`]: what these seats do now.
//! - [`brake`]: seats that ended several processes wait.
//! - [`changes`]: what changed in the fleet lately.
//! - [`turn`]: one run of an agent.
//! - `custody`: which node keeps an event.
//! - `integrations`: the duty that registers webhooks at their senders.
//! - `monitor`: watches the broker, its links and the fleet, and names their faults.
//! - `metrics`: the table of the node's metrics.
//! - `gauges`: the duty that reads the gauges of the whole fleet.
//! - `runs`: the messages that the schedules have sent, from all nodes.
//! - `views`: repeated readings, which the clients of the event stream share.
//! - `leases`, `charges`: the leases and the budget charges of HTTP clients.
//! - [`http`]: the operator's API and the probes.
//! - [`config`]: the node file.
//! - [`run`]: builds the parts, starts them, and stops them.
//!
//! A part has the same four pieces: `Options`, a service with one `run`, a handle that clones share, and an `Error`. Parts
//! share the applied company and nothing else.

pub mod activity;
mod backup;
pub mod brake;
pub mod changes;
mod channels;
mod charges;
mod check;
pub mod cli;
pub mod config;
pub mod control;
mod custody;
mod faults;
mod gauges;
mod group;
pub mod http;
pub mod inbox;
mod integrations;
mod json;
mod leases;
pub mod local;
mod log;
pub mod mcp;
mod members;
mod metrics;
mod monitor;
#[cfg(test)]
#[path = "../../../coordproto/tests/parsers/mutants.rs"]
mod mutants;
mod outbound;
pub mod plane;
mod post;
mod redact;
mod retry;
pub mod run;
mod runs;
pub mod runtime;
pub mod seal;
pub mod seats;
#[cfg(test)]
mod testing;
pub mod turn;
pub mod values;
mod views;
mod waits;
