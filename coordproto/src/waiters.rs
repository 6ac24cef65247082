//! The messages that order the nodes that wait for one lease. They are hints: only the record grants a lease.
//!
//! See decision 52. Tests: `engine/node/src/http/services/leases/tests/waiting.rs`.

use serde::{Deserialize, Serialize};

/// A message to the nodes that wait for one lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Notice {
    /// The place of a node's first waiter.
    Waiting {
        /// The node's process.
        node: String,
        /// When the waiter arrived, in microseconds since 1970. `None` if the node has no waiter left.
        since: Option<i64>,
        /// The highest fencing token that the node knows to be granted.
        granted: u64,
    },
    /// A client has asked to release the tenure with this fencing token.
    Releasing(u64),
    /// That release is stored.
    Released(u64),
}
