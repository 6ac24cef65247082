//! The messages that order the nodes that wait for one lease. Only the record grants a lease.
//!
//! See `docs/internals/leases.md`. Tests: `engine/node/src/http/services/leases/tests/waiting.rs`.

use serde::{Deserialize, Serialize};

use crate::lease::KnownVersion;

/// A message to the nodes that wait for one lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WaiterNotice {
    /// The place of a node's first waiter.
    Waiting {
        /// The node's process.
        node: String,
        /// When the waiter arrived, in microseconds since 1970. `None` if the node has no waiter left.
        since: Option<i64>,
        /// The highest fencing token that the node knows to be granted.
        granted: u64,
    },
    /// The first waiter's node is silent, and others may have died with it. Each node with a waiter repeats its place.
    RollCall,
    /// A client has asked to release the tenure with this fencing token.
    Releasing(u64),
    /// That release is stored. The first waiter replaces its version without a read.
    Released(u64, Option<KnownVersion>),
    /// The holder has stopped, or has asked for the release with the right secret. The first waiter may replace this version.
    Offered(KnownVersion),
    /// A waiter has replaced the offered tenure with this fencing token.
    Replaced(u64),
    /// A waiter has found another version than the offered one with this fencing token, so the holder writes the release.
    Declined(u64),
}
