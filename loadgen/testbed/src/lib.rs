//! Fleets of real nodes on one machine, for the load generator and all process tests. `loadgen/testbed/README.md` is the guide.
//!
//! A node is a process of any build, so this package does not depend on the node's library.
#![expect(missing_docs, clippy::missing_errors_doc, reason = "only this repository uses the package")]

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
