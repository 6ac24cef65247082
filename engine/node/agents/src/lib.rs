//! The seats that a node holds, and the work of their agents.
//!
//! A module uses only those in the rows below it.
//!
//! | module | its job |
//! | --- | --- |
//! | [`inbox`] | how deliveries reach the seats |
//! | [`turn`] | one run of an agent |
//! | [`mcp`], [`seats`] | the MCP servers that the seats of a node share; the seats that this node holds |

// It serves the program `crewlet`, and has no promised API.
#![cfg_attr(not(internal_docs), doc(hidden))]

// The crate `crewlet` includes `inbox/tests/rig.rs`, so that file names this crate as it does.
#[cfg(test)]
extern crate self as crewlet_agents;

pub mod inbox;
pub mod mcp;
#[cfg(test)]
#[path = "../../proto/tests/parsers/mutants.rs"]
mod mutants;
pub mod seats;
#[cfg(test)]
#[path = "../../state/src/testing.rs"]
mod testing;
pub mod turn;
