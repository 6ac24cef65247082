//! Explains the posture of any node, in its own words.
//!
//! The asked node answers over the fleet's messages. For one that does not answer, its last report speaks. Uses
//! [`coordproto::posture`]. Tests: `control/tests`.

use std::time::Duration;

use coordproto::record::status::ApplyStatus;

use super::{ActivateError, Control, Shared};
use crate::api::node::Explained;
use crate::plane::ask::json;
use crate::plane::on;

const EXPLAIN: &str = "config.explain";

/// How long a node may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

impl Control {
    /// Explains a node's posture. `None` when neither the node nor a report of it is there.
    ///
    /// # Errors
    /// Unknown, when the node does not answer and its report cannot be read.
    pub async fn explain(&self, node: &str) -> Result<Option<Explained>, ActivateError> {
        let shared = &self.0;
        let decision = match shared.deps.plane.live_nodes().await {
            _ if node == shared.options.node => Some(shared.preview()),
            Ok(live) if !live.iter().any(|live| live == node) => None,
            Ok(_) | Err(_) => shared.topic(EXPLAIN).ask_one(node.to_owned().into(), ANSWER_WITHIN).await,
        };
        if let Some(decision) = decision {
            let text = decision.explain(node);
            return Ok(Some(Explained { node: node.to_owned(), text, decision: Some(decision) }));
        }
        let fleet = on!(&shared.deps.plane, store => store.status().fleet().await)?;
        let Some(row) = fleet.nodes.into_iter().find(|row| row.node == node) else { return Ok(None) };
        let age = row.reported_at.duration_until(fleet.clock).as_secs().max(0);
        let epoch = row.report.epoch;
        let ended = match row.report.status {
            ApplyStatus::Ok => format!("epoch {epoch} was applied"),
            ApplyStatus::Error | ApplyStatus::Degraded => format!("epoch {epoch} failed ({})", row.report.error),
        };
        let text = format!("{node} does not answer. Its last report, {age} s ago: {ended}.");
        Ok(Some(Explained { node: node.to_owned(), decision: None, text }))
    }
}

impl Shared {
    /// Answers questions about this node.
    pub(super) async fn answer_explains(&self) {
        let answer = |node| async move { (node == self.options.node).then(|| json(&self.preview())) };
        self.topic(EXPLAIN).serve(answer, |unknown| tracing::debug!(%unknown, "explain_not_answered")).await;
    }
}
