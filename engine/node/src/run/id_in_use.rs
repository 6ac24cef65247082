//! Keeps a process from serving under an id with which another one serves.
//!
//! A presence proves no life, because a crashed process leaves its own behind. So the holder of a presence answers a question
//! until it drains, and only that answer counts. Without an answer, the presence's lease still keeps the two apart.
//!
//! Uses the fleet's broadcast. Tests: in `presence`, and `engine/node/tests/node/external/ids.rs`.

use std::time::Duration;

use bytes::Bytes;
use crewlet_state::fleet_store::ask::{Topic, json};
use engine::Unknown;
use engine::broadcast::Broadcast;
use engine::env::Env;

use super::deadline::BootDeadline;
use super::{RETRY_DELAY_MAX, report_waiting_for};
use crate::http::Api;

/// How long a start waits for an answer. The broker ends the wait at once, unless a frozen or lost host is still connected.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a waiting node asks again.
const QUESTION_INTERVAL: Duration = Duration::from_millis(500);

/// Another process serves with this node's id.
#[derive(Debug, thiserror::Error)]
#[error("the process {owner} serves with the id {node}. Stop it, or give this node another node.id")]
pub struct IdInUse {
    node: String,
    owner: String,
}

/// The question about one id.
#[derive(Clone, Copy)]
pub(super) struct IdQuestion<'a> {
    pub(super) env: &'a Env,
    pub(super) broadcast: &'a Broadcast,
    pub(super) node: &'a str,
}

impl IdQuestion<'_> {
    /// An id may have dots, which a subject does not allow everywhere.
    fn subject(self) -> String {
        format!("id.{}", nodeproto::backup::hex(self.node.as_bytes()))
    }

    /// Answers that the process `owner` serves with this id.
    pub(super) async fn answer(self, owner: &str) {
        let answer = |_question| std::future::ready(Some(json(&owner)));
        let not_sent = |unknown: Unknown| tracing::debug!(%unknown, "node_id_not_confirmed");
        Topic(self.env, self.broadcast, &self.subject()).serve(answer, not_sent).await;
    }

    /// The process that answers in time. `None` proves nothing, so a node asks again for as long as it lacks its presence.
    pub(super) async fn ask(self, within: Duration) -> Option<IdInUse> {
        let owner = Topic(self.env, self.broadcast, &self.subject()).ask_one(Bytes::new(), within).await?;
        Some(IdInUse { node: self.node.to_owned(), owner })
    }

    /// Waits while another process answers. An operator may start a node's replacement before stopping the node.
    ///
    /// # Errors
    /// That process still answers at the deadline.
    pub(super) async fn wait_until_free(self, api: &Api, deadline: &BootDeadline) -> Result<(), IdInUse> {
        let Some(first) = self.ask(FIRST_ANSWER_TIMEOUT).await else { return Ok(()) };
        tracing::error!(node = self.node, by = first.owner, "node_id_in_use");
        report_waiting_for(api, &format!("its id: {first}"));
        while let Some(in_use) = self.ask(RETRY_DELAY_MAX).await {
            if deadline.is_over() {
                return Err(in_use);
            }
            self.env.sleep(QUESTION_INTERVAL).await;
        }
        Ok(())
    }
}
