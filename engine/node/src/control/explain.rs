//! Explains the posture of any node, for `crewlet explain`.
//!
//! It asks that node over the fleet's broadcast, and falls back to the node's last status record. Uses
//! [`nodeproto::posture`]. Tests: `control/tests`.

use std::time::Duration;

use coordproto::record::status::ApplyStatus;
use crewlet_state::fleet_store::ask::json;
use nodeproto::api::node::Explained;

use super::{ActivateError, Control, SharedControl};

const EXPLAIN_SUBJECT: &str = "config.explain";

/// How long a node may take to answer.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl Control {
    /// Explains a node's posture. `None` when neither the node nor a report of it is there.
    ///
    /// # Errors
    /// Unknown, when the node does not answer and its report cannot be read.
    pub async fn explain(&self, node: &str) -> Result<Option<Explained>, ActivateError> {
        let shared = &self.0;
        let decision = match shared.deps.fleet_store.live_nodes().await {
            _ if node == shared.options.node => Some(shared.preview_posture()),
            Ok(live) if !live.iter().any(|live| live == node) => None,
            Ok(_) | Err(_) => shared.topic(EXPLAIN_SUBJECT).ask_one(node.to_owned().into(), EXPLAIN_TIMEOUT).await,
        };
        if let Some(decision) = decision {
            let text = decision.explain(node);
            return Ok(Some(Explained { node: node.to_owned(), text, decision: Some(decision) }));
        }
        let fleet = shared.deps.fleet_store.status().fleet().await?;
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

impl SharedControl {
    /// Answers questions about this node.
    pub(super) async fn answer_explains(&self) {
        let answer = |node| async move { (node == self.options.node).then(|| json(&self.preview_posture())) };
        self.topic(EXPLAIN_SUBJECT).serve(answer, |unknown| tracing::debug!(%unknown, "explain_not_answered")).await;
    }
}
