//! The question that gathers the nodes' histories of scheduled messages, and its answer.
//!
//! Each node keeps the runs that it sent itself, and data nodes keep copies of those of non-members.
//! Tests: `engine/node/tests/node/together/roles.rs`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The broadcast subject of a [`Question`].
pub const SUBJECT: &str = "schedules.runs";

/// The broadcast subject on which a node that is no member sends each [`Run`] of its own.
pub const COPIES_SUBJECT: &str = "schedules.sent";

/// Asks every node for its newest runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// Only the runs of this seat.
    pub seat: Option<String>,
    /// Only the runs of schedules with this name.
    pub schedule: Option<String>,
    /// Only the runs that were sent before this time.
    pub before: Option<Timestamp>,
    /// How many at most.
    pub limit: u32,
}

/// The runs of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The node that answers.
    pub node: String,
    /// The newest first. `None` if the node cannot read its database.
    pub runs: Option<Vec<Run>>,
}

/// A message of a schedule that a node has put into a seat's inbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = ScheduledRun)]
pub struct Run {
    /// The seat that got the message.
    pub seat: String,
    /// The name of the schedule.
    pub schedule: String,
    /// The id of the message in that seat's inbox.
    pub delivery: String,
    /// The time that the schedule names.
    pub due_at: Timestamp,
    /// When the message was stored, on the sender's clock.
    pub fired_at: Timestamp,
    /// The node that sent it.
    pub node: String,
}
