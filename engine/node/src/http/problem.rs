//! The items of `problems` in a refusal.
//!
//! Uses [`super::error`]. Tests: `engine/node/tests/http/documents.rs`, and `loadgen/tests/surface/tour.rs` for their schema.

use nodeproto::api::config::Verdict;
use nodeproto::api::error::{BrokenRule, NodeVerdict, Problem};
use serde_json::json;

use super::ApiError;
use crate::control::document::Finding;

pub(super) fn of_rule(path: &str, rule: &str) -> Problem {
    Problem::Rule(BrokenRule { path: path.to_owned(), rule: rule.to_owned(), line: None, column: None })
}

pub(super) fn of_finding(finding: &Finding) -> Problem {
    let Finding { line, column, path, rule, .. } = finding.clone();
    Problem::Rule(BrokenRule { path, rule, line: Some(line), column: Some(column) })
}

pub(super) fn of_node(node: &str, verdict: &Verdict) -> Problem {
    Problem::Node(NodeVerdict { node: node.to_owned(), verdict: verdict.clone() })
}

impl ApiError {
    /// Adds the causes of a refusal.
    pub(super) fn listing(self, problems: impl IntoIterator<Item = Problem>) -> ApiError {
        self.problems(problems.into_iter().map(|problem| json!(problem)).collect())
    }
}
