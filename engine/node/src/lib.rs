//! A node of the fleet: the process `crewlet`.
//!
//! A module uses only those in the rows below it, and the crates `crewlet_agents`, `crewlet_cluster`, `crewlet_state` and
//! `nodeproto`.
//!
//! | module | its job |
//! | --- | --- |
//! | [`cli`] | the command line |
//! | [`run`] | boots the node, starts its roles, and stops them |
//! | [`config`] | the node file |
//! | [`http`] | the operator's API, the probes, and the leases and charges of HTTP clients |
//! | [`duties`] | work that one node does for the fleet. A new duty is one module there, and its row in `duties::ALL` |
//! | [`control`] | follows the fleet's activation pointer, and applies what it names |
//! | [`client`] | typed calls of a node's API |
//! | [`api_error`] | the API's error response |
//!
//! A new part takes what it needs as arguments. It adds no method to [`control::Control`], and does not reach through it.

// It serves this repository's programs and tests, and has no promised API.
#![cfg_attr(not(internal_docs), doc(hidden))]

pub mod api_error;
pub mod cli;
pub mod client;
pub mod config;
pub mod control;
pub mod duties;
pub mod http;
#[cfg(test)]
#[path = "../proto/tests/parsers/mutants.rs"]
mod mutants;
pub mod run;
#[cfg(all(test, target_os = "linux"))]
mod sim;
#[cfg(test)]
#[path = "../state/src/testing.rs"]
mod testing;
#[cfg(test)]
mod tests;
