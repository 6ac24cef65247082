//! What every part of a node builds on: its stores, its keys and its logs.
//!
//! A module uses only those in the rows below it.
//!
//! | module | its job |
//! | --- | --- |
//! | [`seal`] | the keys that seal documents, secrets and conversations |
//! | [`observe`], [`mail`] | faults, metrics and the log; deliveries and asks on their way into an inbox |
//! | [`fleet_store`], [`stage`] | the fleet's store, with the duty loop and questions between nodes; how a part follows the company |
//! | [`slots`], [`applied`], [`database`] | the records that only nodes keep; the applied company; the node's own database |
//! | [`support`] | helpers that know nothing of a node |

// It serves the program `crewlet`, and has no promised API.
#![cfg_attr(not(internal_docs), doc(hidden))]

// The other crates of the node include `testing`, so it names this crate as they do.
#[cfg(test)]
extern crate self as crewlet_state;

pub mod applied;
pub mod database;
pub mod fleet_store;
pub mod mail;
pub mod observe;
pub mod seal;
pub mod slots;
pub mod stage;
pub mod support;
#[cfg(test)]
mod testing;
