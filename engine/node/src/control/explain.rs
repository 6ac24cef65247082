//! Explains the posture of any node, in its own words.
//!
//! The asked node answers over the fleet's messages. For one that does not answer, its last report speaks. Uses
//! [`coordproto::posture`]. Tests: `control/tests`.

use std::time::Duration;

use coordproto::posture::Decision;
use coordproto::record::status::ApplyStatus;
use serde::{Deserialize, Serialize};

use super::{ActivateError, Control, Shared};
use crate::plane::on;

const EXPLAIN: &str = "config.explain";

/// How long a node may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// What is known about a node's posture.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Explained {
    /// The node.
    pub node: String,
    /// The posture with its reason. `None` when the node did not answer.
    pub decision: Option<Decision>,
    /// The same in sentences.
    pub text: String,
}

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
            Ok(_) | Err(_) => shared.ask_decision(node).await,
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
    async fn ask_decision(&self, node: &str) -> Option<Decision> {
        let (env, broadcast) = (&self.deps.env, self.deps.plane.broadcast());
        let asked = async {
            let mut answers = broadcast.ask(EXPLAIN, node.to_owned().into()).await.ok()?;
            serde_json::from_slice(&answers.next().await?.payload).ok()
        };
        env.within(env.now() + ANSWER_WITHIN, asked).await.ok().flatten()
    }

    /// Answers questions about this node.
    pub(super) async fn answer_explains(&self) {
        let mut questions = self.listener(EXPLAIN).await;
        while let Some(question) = questions.next().await {
            if question.payload != self.options.node {
                continue;
            }
            let decision = serde_json::to_vec(&self.preview()).expect("it has a JSON form");
            if let Err(unknown) = self.deps.plane.broadcast().answer(&question, decision.into()).await {
                tracing::debug!(%unknown, "explain_not_answered");
            }
        }
    }
}
