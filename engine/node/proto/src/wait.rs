//! Why the deliveries of a seat wait. The seat's holder knows it, and tells the other nodes.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// What the deliveries of a seat wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = WaitReason)]
#[serde(rename_all = "snake_case")]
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
    /// The seat has reached its `rate` in this second.
    Rate,
    /// A reason that this build does not know.
    #[serde(other)]
    Other,
}

impl Reason {
    /// The name in replies, metrics and the log.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Configuration => "configuration",
            Reason::Keys => "keys",
            Reason::Outage => "outage",
            Reason::Budget => "budget",
            Reason::Tools => "tools",
            Reason::Store => "store",
            Reason::Failure => "failure",
            Reason::Seat => "seat",
            Reason::Rate => "rate",
            Reason::Other => "other",
        }
    }

    /// Whether the wait usually lasts until an operator acts.
    pub fn needs_operator(self) -> bool {
        matches!(self, Reason::Configuration | Reason::Keys)
    }
}

/// Why the deliveries of a seat wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = SeatWait)]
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

/// The seats of a node that wait for one cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = WaitGroup)]
pub struct Group {
    /// The wait of the seat that met the cause first.
    #[serde(flatten)]
    pub wait: Wait,
    /// How many seats wait.
    pub count: usize,
    /// The handles of a few of them.
    pub seats: Vec<String>,
}

impl Group {
    /// A group of `count` seats, which names `seats`.
    pub fn new(wait: Wait, count: usize, seats: Vec<String>) -> Group {
        Group { wait, count, seats }
    }
}

/// Asks a node what it does with a seat. The answer is a [`SeatWork`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// The node that holds the seat. No other node answers.
    pub node: String,
    /// The seat's handle.
    pub seat: String,
}

impl Question {
    /// A question to `node` about `seat`.
    pub fn new(node: String, seat: String) -> Question {
        Question { node, seat }
    }
}

/// What the holder of a seat does with it now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
pub struct SeatWork {
    /// The ids of the deliveries that its turns work. Empty: no turn runs.
    #[schema(required = true)]
    pub running: Vec<String>,
    /// Why its deliveries wait.
    pub wait: Option<Wait>,
    /// Why the holder starts no turn of any seat.
    pub held_back: Option<String>,
    /// The waits that hold only one conversation, by the id of its oldest delivery.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub aside: BTreeMap<String, Wait>,
}
