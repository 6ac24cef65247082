//! The items of `problems` in a refusal.
//!
//! Uses [`super::error`]. Tests: `engine/node/tests/http/documents.rs`, and `loadgen/tests/surface/tour.rs` for their schema.

use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;

use super::ApiError;
use crate::control::Verdict;
use crate::control::document::Finding;

/// One cause of a refusal.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(super) enum Problem {
    Rule(BrokenRule),
    Node(NodeVerdict),
}

/// A rule that a document, a node or the fleet breaks.
#[derive(Serialize, ToSchema)]
pub(super) struct BrokenRule {
    /// A field of the document, a node, or the kind of a fault.
    path: String,
    rule: String,
    /// The field's line in the body of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    line: Option<usize>,
    /// Its column.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    column: Option<usize>,
}

/// Why a node cannot take a change.
#[derive(Serialize, ToSchema)]
pub(super) struct NodeVerdict {
    node: String,
    verdict: Verdict,
}

impl Problem {
    pub(super) fn rule(path: &str, rule: &str) -> Problem {
        Problem::Rule(BrokenRule { path: path.to_owned(), rule: rule.to_owned(), line: None, column: None })
    }

    pub(super) fn placed(finding: &Finding) -> Problem {
        let Finding { line, column, path, rule, .. } = finding.clone();
        Problem::Rule(BrokenRule { path, rule, line: Some(line), column: Some(column) })
    }

    pub(super) fn node(node: &str, verdict: &Verdict) -> Problem {
        Problem::Node(NodeVerdict { node: node.to_owned(), verdict: verdict.clone() })
    }
}

impl ApiError {
    /// Adds the causes of a refusal.
    pub(super) fn listing(self, problems: impl IntoIterator<Item = Problem>) -> ApiError {
        self.problems(problems.into_iter().map(|problem| json!(problem)).collect())
    }
}
