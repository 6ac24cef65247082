//! A seat's placement, pause, log and scheduled runs.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::fleet::{BrakedView, PausedView};
use crate::record::conversation::ConversationKey;
use crate::record::history::{Exchange, PastCall};
use crate::runs::Run;
use crate::wait::SeatWork;

/// A seat that no live node may hold.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UnplaceableView {
    /// The handle of the seat.
    pub name: String,
    /// The node that meets the most rules, and the rule that it fails.
    pub why: String,
}

/// Where a seat is, where it may be, and what keeps it from its work.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SeatPlacement {
    /// The handle of the seat.
    pub seat: String,
    /// The node that holds it.
    pub holder: Option<String>,
    /// Its pause.
    pub paused: Option<PausedView>,
    /// Its wait after it ended several processes.
    pub braked: Option<BrakedView>,
    /// How many deliveries wait for it. Null for more than can be counted.
    pub waiting: Option<usize>,
    /// Every live node.
    pub nodes: Vec<Eligibility>,
}

/// Whether a node may hold a seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Eligibility {
    /// The node.
    pub node: String,
    /// Whether it may.
    pub may_hold: bool,
    /// The rule that decided.
    pub why: String,
}

/// Where a seat is, and what its holder does with it.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SeatState {
    #[serde(flatten)]
    pub placement: SeatPlacement,
    /// Null without a holder, and when the holder did not answer.
    pub work: Option<SeatWork>,
}

/// Why a delivery has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Why {
    /// `running`, `paused`, `braked`, `no_holder`, `no_seat`, `behind`, `held_back`, `next`, `asked`, `unknown`, or the holder's reason:
    /// `configuration`, `keys`, `outage`, `budget`, `tools`, `store`, `failure`, `seat` or `rate`.
    pub reason: String,
    /// The same for people, with the provider's words.
    pub why: String,
    /// Since when the reason holds, if that is known.
    pub since: Option<Timestamp>,
}

/// What a seat was asked and replied, and what it has not answered.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SeatLog {
    pub seat: String,
    /// The seat's history, the oldest first. Long texts are shortened.
    pub exchanges: Vec<Exchange>,
    /// The tool calls of the exchanges. Only a token with the scope `operate` gets them, and not in the stream.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<PastCall>,
    /// The oldest deliveries of its inbox.
    pub waiting: Vec<WaitingRow>,
    /// How many wait in all. Null for more than can be counted.
    pub waiting_count: Option<usize>,
    /// Some of its dead letters.
    pub dead_letters: Vec<DeadRow>,
    /// How many it has in all.
    pub dead_letter_count: usize,
}

/// A delivery that has not ended.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct WaitingRow {
    pub id: String,
    pub from: String,
    pub at: Timestamp,
    /// The beginning of its text.
    pub text: String,
    pub waiting: Why,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub conversation: Option<ConversationKey>,
}

/// A dead letter.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeadRow {
    pub id: String,
    pub given_up_at: Timestamp,
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub conversation: Option<ConversationKey>,
}

/// Why a seat is paused.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Pause {
    /// In the operator's words.
    pub why: String,
    /// Also stops the running turn. Otherwise it finishes, and no other starts.
    #[serde(default)]
    pub stop_turn: bool,
}

/// A pause that is stored. A node that claims the seat later reads it before the first turn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Paused {
    /// The seat's handle.
    pub seat: String,
    /// The node that holds the seat, if one does.
    pub holder: Option<String>,
    /// Whether the holder starts no turn any more. Otherwise it stops as soon as it reaches the store.
    pub confirmed: bool,
    /// Whether a turn still runs that began before the pause.
    pub has_turn: bool,
}

/// A page of runs.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ScheduledRuns {
    pub runs: Vec<Run>,
    /// The nodes whose histories were read. A stopped node keeps its runs until it starts again.
    pub nodes: BTreeSet<String>,
}

impl Why {
    pub fn new(reason: &str, why: impl Into<String>) -> Why {
        Why { reason: reason.to_owned(), why: why.into(), since: None }
    }
}
