//! Refusals, and answers that are unknown.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::config::Verdict;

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
