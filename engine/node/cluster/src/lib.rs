//! A node's broker and the fleet's data: faults, the list of members, backups, and which node keeps an event.
//!
//! | module | its job |
//! | --- | --- |
//! | [`status`] | reads the fleet, its failure tolerance, placements and budgets |
//! | [`monitor`], [`witness`] | finds the faults of brokers, links, disks and clocks |
//! | [`members`], [`setup`], [`certificates`] | changes the members; writes the files of a new cluster; reloads certificates |
//! | [`backup`] | takes and restores backups |
//! | [`custody`] | hands the events of stateless nodes to one data node |
//! | [`resources`] | what the process uses of its machine |
//! | [`broker`] | supervises the node's nats-server, and verifies its store |

// It serves the program `crewlet`, and has no promised API.
#![cfg_attr(not(internal_docs), doc(hidden))]

pub mod backup;
pub mod broker;
pub mod certificates;
pub mod custody;
pub mod members;
pub mod monitor;
pub mod resources;
pub mod setup;
pub mod status;
#[cfg(test)]
#[path = "../../state/src/testing.rs"]
mod testing;
pub mod witness;
