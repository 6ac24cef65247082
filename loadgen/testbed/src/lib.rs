//! Fleets of real nodes on one machine, for the load generator and all process tests. `loadgen/testbed/README.md` is the guide.
//!
//! A node is a process of any build, so this package does not depend on the node's library.

// It serves this repository's programs and tests, and has no promised API.
#![cfg_attr(not(internal_docs), doc(hidden))]

pub mod aged;
pub mod alarm;
pub mod clock;
pub mod disk;
mod fleet;
pub mod network;
pub mod node;
mod port;
pub mod power;
pub mod process;
#[cfg(feature = "http")]
pub mod provider;
pub mod starved;

pub use self::fleet::Fleet;
pub use self::network::{Cut, Network};
pub use self::node::Node;
pub use self::port::free_port;
