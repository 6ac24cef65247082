//! Revisions of the company, and their rollout.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{Object, Schema};
use utoipa::{PartialSchema, ToSchema};

/// An activation.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Active {
    pub revision_id: String,
    /// The fencing epoch. Every activation has a higher one.
    pub epoch: u64,
    pub warnings: Vec<String>,
    /// What an undo has ended. Absent for other activations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub undone: Option<Undone>,
}

/// The revision that was active until an undo.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = UndoneRevision)]
pub struct Undone {
    pub revision_id: String,
    pub created_by: String,
    /// Empty if the node cannot open the revision.
    pub summary: String,
}

/// A revision without its document.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = RevisionRow)]
pub struct Row {
    pub id: String,
    pub created_by: String,
    /// `operator` or `node`.
    pub created_by_kind: String,
    pub source: String,
    pub summary: String,
    pub parent: Option<String>,
    pub created_at: Timestamp,
    /// Whether it is the newest activation that this node has read.
    #[serde(default)]
    #[schema(required = true)]
    pub active: bool,
    /// Null if this node's event log has no apply and no undo of it. Only a node with the role `data` has that log.
    pub fate: Option<Fate>,
}

/// How the newest activation of a revision ended.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[schema(as = RevisionFate)]
pub struct Fate {
    /// How many nodes applied it.
    pub applied_on: u32,
    /// How many nodes failed in their last attempt.
    pub failed_on: u32,
    /// The beginning of one node's error.
    pub error: Option<String>,
    /// The operator who undid it, or the node that did after a missing confirmation.
    pub undone_by: Option<String>,
}

/// Whether a revision was on trial.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Confirmed {
    pub confirmed: bool,
}

/// The revisions that this node knows.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Revisions)]
pub struct Rows {
    pub revisions: Vec<Row>,
    /// How many the node has, on all pages.
    pub total: u32,
}

/// A revision with its document.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Revision {
    #[serde(flatten)]
    pub row: Row,
    #[schema(value_type = Company)]
    pub document: Value,
}

/// What a node says about a revision that it built and dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// It can apply the revision.
    Builds,
    /// These faults are new on the node.
    Faults(Vec<String>),
    /// It did not answer, or could not tell.
    Unknown(String),
}

/// The state of an activation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// Some node has not finished yet.
    Running,
    /// Every live node applied it.
    Converged,
    /// Some nodes cannot apply it, and others did.
    RefusedBySome,
    /// No node can apply it.
    RefusedByAll,
    /// It was undone.
    Undone,
    /// Another revision was activated since.
    Superseded,
}

/// One node's part in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeProgress {
    /// The node.
    pub node: String,
    /// `None` while it works on it.
    pub applied: Option<bool>,
    /// Why it failed.
    pub error: Option<String>,
}

/// An activation, and how far it has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Rollout {
    /// Its state.
    pub progress: Progress,
    /// Every live node.
    pub nodes: Vec<NodeProgress>,
}

/// The active revision, and how far its activation has come.
#[derive(Serialize, ToSchema)]
pub struct ActiveRollout {
    #[serde(flatten)]
    pub rollout: Rollout,
    pub revision: String,
    pub epoch: u64,
    pub activated_at: Timestamp,
    /// The seconds until the fleet undoes the revision, unless an operator confirms it. Null without a trial.
    pub confirm_seconds_left: Option<u64>,
    /// Null if an undo cannot work, as after the first revision or after an undo.
    pub undo_target: Option<UndoTarget>,
}

/// The revision that an undo returns to.
#[derive(Clone, Serialize, ToSchema)]
pub struct UndoTarget {
    pub revision_id: String,
    pub summary: String,
}

/// Stands for the company document in an annotation. `http::description` writes its schema.
pub enum Company {}

impl ToSchema for Company {}

impl PartialSchema for Company {
    fn schema() -> RefOr<Schema> {
        Object::new().into()
    }
}

/// The warning of an activation that asked for a confirmation and has nothing to undo.
pub const NOTHING_TO_CONFIRM: &str = "the content is unchanged, so this activation starts no time for a confirmation";

impl Verdict {
    /// Whether the node found no new fault. A fault that it has already can still fail the apply.
    pub fn builds(&self) -> bool {
        *self == Verdict::Builds
    }
}
