//! Refusals, and answers that are unknown.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::config::Verdict;

/// An error response.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApiError {
    #[serde(skip)]
    pub(crate) status: u16,
    /// What went wrong, for programs.
    #[schema(value_type = String)]
    pub error: Cow<'static, str>,
    /// The same for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub detail: Option<Box<str>>,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub hint: Option<Box<str>>,
    /// Every broken rule of a document, or each cause of another refusal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Problem>)]
    pub problems: Vec<Value>,
    /// The revision that is active instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub current_revision_id: Option<Box<str>>,
    /// The revision that was stored without becoming active.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub stored_revision_id: Option<Box<str>>,
}

/// One cause of a refusal.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub enum Problem {
    Rule(BrokenRule),
    Node(NodeVerdict),
}

/// A rule that a document, a node or the fleet breaks.
#[derive(Serialize, ToSchema)]
pub struct BrokenRule {
    /// A field of the document, a node, or the kind of a fault.
    pub path: String,
    pub rule: String,
    /// The field's line in the body of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub line: Option<usize>,
    /// Its column.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub column: Option<usize>,
}

/// Why a node cannot take a change.
#[derive(Serialize, ToSchema)]
pub struct NodeVerdict {
    pub node: String,
    pub verdict: Verdict,
}

/// Neither yes nor no.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Undecided {
    /// Why, for programs.
    pub error: String,
    /// The same for people.
    pub detail: String,
    /// Whether the write may have been applied, or may be applied later. If not, this request has changed nothing.
    pub in_doubt: bool,
}
