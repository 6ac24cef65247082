//! The payloads of the events that this build records.
//!
//! The log keeps a payload as JSON, because a peer of another release has other ones. Tests: `loadgen/tests/surface/tour.rs`.

use std::collections::BTreeSet;

use coordproto::record::status::ApplyStatus;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

/// What an event says beside its summary. The event's `type` decides the form.
// A generated client takes the first form that fits, so a form stands before those that it includes.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[schema(as = EventPayload)]
pub enum Payload {
    Turn(TurnEnded),
    Skipped(TriggerSkipped),
    Applied(RevisionApplied),
    Undone(RevisionUndone),
    Kept(RevisionKept),
    Secret(SecretUsed),
    Action(OperatorAction),
}

impl From<Payload> for Value {
    fn from(payload: Payload) -> Value {
        json!(payload)
    }
}

/// The payload of `turn_ended`.
#[derive(Serialize, ToSchema)]
pub struct TurnEnded {
    pub seat: String,
    /// The senders of its deliveries.
    pub from: BTreeSet<String>,
    /// The ids of its deliveries. A stored event of release 0.1.0 lacks them.
    #[schema(required = false)]
    pub deliveries: Vec<String>,
    /// The provider's answers.
    pub rounds: u64,
    pub tokens: u64,
    /// Those of `tokens` that the provider may have counted in an answer that did not come.
    pub estimated_tokens: u64,
    pub outcome: String,
}

/// The payload of `turn_trigger_skipped`.
#[derive(Serialize, ToSchema)]
pub struct TriggerSkipped {
    pub seat: String,
    /// The id of the delivery.
    pub delivery: String,
    /// Its sender.
    pub from: String,
    pub reason: SkipReason,
}

/// Why a delivery got no turn.
#[derive(Clone, Copy, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SkipReason {
    /// A webhook with its sender's id, or without one with its body, came shortly before.
    Repeated,
    /// A delivery with its id is in the inbox.
    Waiting,
    /// Its id has an outcome.
    Worked,
    /// Its id is that of a dead letter whose tools ran.
    DeadLetter,
    /// It is an ask that no open channel allows.
    NoChannel,
    /// It is a webhook whose event the integration does not take, or that reports the agent's own comment.
    Filtered,
}

/// The payload of `config_revision_applied`.
#[derive(Serialize, ToSchema)]
pub struct RevisionApplied {
    pub revision_id: String,
    pub epoch: u64,
    pub status: ApplyStatus,
    /// Why the apply failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub error: Option<String>,
    /// What the node rebuilt, in order, before the apply ended or failed. Without the field, the apply changed nothing on the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub applied_subsystems: Vec<String>,
}

/// The payload of `config_revision_undone`.
#[derive(Serialize, ToSchema)]
pub struct RevisionUndone {
    /// The revision that was undone.
    pub undone: String,
    /// The revision that is active instead.
    pub revision_id: String,
    pub epoch: u64,
    pub by: String,
}

/// The payload of `config_revision_confirmed` and `config_reloaded`.
#[derive(Serialize, ToSchema)]
pub struct RevisionKept {
    pub revision_id: String,
    pub epoch: u64,
    pub by: String,
}

/// The payload of `secret_revealed` and `secret_unset`.
#[derive(Serialize, ToSchema)]
pub struct SecretUsed {
    /// The secret, or the revision that was exported without masks.
    pub name: String,
    pub by: String,
}

/// The payload of `operator_action`.
#[derive(Serialize, ToSchema)]
pub struct OperatorAction {
    /// The id of the token.
    pub by: String,
    pub method: String,
    /// The route, such as `/seats/{handle}/pause`.
    pub route: String,
    /// The path as it was sent, without the query and without the key of a conversation.
    pub path: String,
    /// The status of the reply. Without it, the request ended early, and its result is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub status: Option<u16>,
}
