//! A node of the fleet: the process `crewlet`.
//!
//! A module uses only those in the rows below it.
//!
//! | module | its job |
//! | --- | --- |
//! | [`cli`] | the command line |
//! | [`run`] | boots the node, starts its roles, and stops them |
//! | [`config`] | the node file |
//! | [`http`] | the operator's API, the probes, and the leases and charges of HTTP clients |
//! | `duties` | work that one node does for the fleet. A new duty is one module there, and its row in `duties::ALL` |
//! | `inbox` | how deliveries reach the seats |
//! | `turn` | one run of an agent |
//! | [`mcp`] | the MCP servers that the seats of a node share |
//! | [`control`] | follows the fleet's activation pointer, and applies what it names |
//! | `status` | reads the fleet, its failure tolerance, placements and budgets |
//! | `cluster` | the brokers' faults, the members, backups, and the custody of events |
//! | [`seats`], [`seal`] | the seats that this node holds; the keys that seal documents and secrets |
//! | `observe`, `mail` | faults, metrics and the log; deliveries and asks on their way into an inbox |
//! | [`plane`], [`runtime`], [`local`] | the fleet's store, with the duty loop and questions between nodes; the applied company; the node's own database |
//! | `client` | typed calls of a node's API |
//! | `api`, `support` | the API's requests and replies; helpers that know nothing of a node |
//!
//! A new part takes what it needs as arguments. It adds no method to [`control::Control`], and does not reach through it.

// `api` and `client` serve this repository, and are no part of the documented and promised API.
#[cfg(doc)]
mod api;
#[cfg(not(doc))]
#[doc(hidden)]
pub mod api;
pub mod cli;
#[cfg(doc)]
mod client;
#[cfg(not(doc))]
#[doc(hidden)]
pub mod client;
mod cluster;
pub mod config;
pub mod control;
pub mod duties;
pub mod http;
mod inbox;
pub mod local;
mod mail;
pub mod mcp;
#[cfg(test)]
#[path = "../../../coordproto/tests/parsers/mutants.rs"]
mod mutants;
mod observe;
pub mod plane;
pub mod run;
pub mod runtime;
pub mod seal;
pub mod seats;
#[cfg(all(test, target_os = "linux"))]
mod sim;
mod status;
mod support;
#[cfg(test)]
mod testing;
mod turn;

pub use observe::{activity, changes};
pub use runtime::values;
pub use seats::brake;
