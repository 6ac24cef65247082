//! The one question that release 0.1.0 asks and answers: a node's newest 400 events, each in a message, and then `null`.
//!
//! Uses the fleet's broadcast. Tests: `custody/tests/missed.rs`.

use std::time::Duration;

use coordproto::events as wire;
use engine::broadcast::Message;

use super::{Events, from_wire, to_wire};
use crate::local::{Event, EventQuery};

/// The subject of the question. Its payload is the id of the node that shall answer.
pub(super) const MISSED: &str = "events.missed";

/// How many events release 0.1.0 sends.
pub(super) const SENT_MAX: u32 = 400;

/// How long the other node may take for each event.
const EVENT_WITHIN: Duration = Duration::from_secs(2);

/// What a node of release 0.1.0 has sent.
pub(super) struct Newest {
    pub(super) events: Vec<Event>,
    /// Why the node may have older events.
    pub(super) cut: Option<String>,
}

impl Events {
    pub(super) async fn ask_old(&self, node: &str) -> Result<Newest, String> {
        let asked = self.topic(MISSED).ask_all(node.to_owned().into(), EVENT_WITHIN).await;
        let mut replies = asked.map_err(|unknown| unknown.to_string())?;
        let mut events = Vec::new();
        while let Some(reply) = replies.next_raw().await {
            replies.by = self.env.now() + EVENT_WITHIN;
            match serde_json::from_slice::<Option<wire::Event>>(&reply) {
                Ok(Some(event)) if events.len() < SENT_MAX as usize => events.push(from_wire(event)),
                Ok(None) => {
                    let cut = (events.len() == SENT_MAX as usize).then(|| {
                        format!("node {node} has release 0.1.0, which sends only its newest {SENT_MAX} events")
                    });
                    return Ok(Newest { events, cut });
                }
                Ok(Some(_)) | Err(_) => break,
            }
        }
        Err(format!("node {node} did not send its events"))
    }

    /// Answers the nodes of release 0.1.0, and calls `asked` for each. It never ends.
    pub(super) async fn answer_old(&self, asked: impl Fn()) {
        let mut questions = self.topic(MISSED).listener().await;
        while let Some(question) = questions.next().await {
            // The reply would tell that node that it has missed nothing. Without one, it asks the next node.
            if question.payload == self.node && self.local.keeps_log() {
                asked();
                if let Err(error) = self.send_newest(&question).await {
                    tracing::warn!(error, "events_not_answered");
                }
            }
        }
        std::future::pending().await
    }

    async fn send_newest(&self, question: &Message) -> Result<(), String> {
        let local = &self.local;
        let broadcast = self.plane.broadcast();
        let newest = EventQuery { limit: SENT_MAX, without_turns: true, ..EventQuery::default() };
        for row in local.events(&newest).await.map_err(|error| error.to_string())? {
            // A sweep may have deleted it since.
            let Some(event) = local.event(&row.id).await.map_err(|error| error.to_string())? else { continue };
            let encoded = serde_json::to_vec(&to_wire(event)).expect("it has a JSON form");
            broadcast.answer(question, encoded.into()).await.map_err(|unknown| unknown.to_string())?;
        }
        broadcast.answer(question, "null".into()).await.map_err(|unknown| unknown.to_string())
    }
}
