//! The messages that order the nodes that wait for one lease. Only the record grants a lease.
//!
//! See `docs/internals/leases.md`. Tests: `engine/node/src/http/services/leases/tests/waiting.rs`.

use std::time::Duration;

use jiff::Timestamp;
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
    /// The first waiter can replace this tenure in one write.
    Prepared(Tenure),
    /// The holder has asked to release this tenure, with the right secret. The first waiter may replace it.
    Offered(Tenure),
    /// A waiter has replaced the offered tenure with this fencing token.
    Replaced(u64),
}

/// A holder's record, as the first waiter has read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tenure {
    /// The record's owner.
    pub owner: String,
    /// Its fencing token.
    pub token: u64,
    /// Its TTL.
    pub ttl_ms: u64,
    /// The record's revision.
    pub revision: u64,
    /// When it ends without a renewal, on the broker's clock.
    pub ends_at: Timestamp,
}

impl Tenure {
    /// The tenure with these fields.
    pub fn new(owner: String, token: u64, ttl_ms: u64, (revision, ends_at): (u64, Timestamp)) -> Tenure {
        Tenure { owner, token, ttl_ms, revision, ends_at }
    }

    /// How long each of its writes lasts.
    pub fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }
}
