//! Why the deliveries of a seat wait. The seat's holder knows it, and tells the other nodes.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// What the deliveries of a seat wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reason {
    /// The company document is wrong, as with an unknown model. An operator has to correct it.
    Configuration,
    /// The provider refuses every API key.
    Keys,
    /// The provider is away.
    Outage,
    /// A budget is spent.
    Budget,
    /// An MCP server does not run.
    Tools,
    /// The fleet's store does not answer.
    Store,
    /// The last attempt failed, and counts against the delivery.
    Failure,
    /// The seat starts no turn, as during a pause.
    Seat,
    /// A reason that this build does not know.
    #[serde(other)]
    Other,
}

/// Why the deliveries of a seat wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Wait {
    /// What they wait for.
    pub reason: Reason,
    /// The cause, in the provider's own words if it gave any. It has no secret.
    pub why: String,
    /// Since when they wait for this reason.
    pub since: Timestamp,
}

impl Wait {
    /// A wait that began at `since`.
    pub fn new(reason: Reason, why: String, since: Timestamp) -> Wait {
        Wait { reason, why, since }
    }
}
