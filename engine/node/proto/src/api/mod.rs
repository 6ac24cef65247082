//! The requests and replies of the HTTP API, with one file for each resource. The server, the commands and the client share them.
//!
//! Tests: `loadgen/tests/surface`, which reads raw JSON, because shared types would hide a renamed field.

pub mod budgets;
pub mod config;
pub mod error;
pub mod events;
pub mod fleet;
pub mod integrations;
pub mod leases;
pub mod messages;
pub mod node;
pub mod payload;
pub mod seats;
pub mod secrets;
pub mod store;
