//! Asks the holder of a seat what it does with the seat, and answers such questions.
//!
//! Uses the fleet's broadcast, so it costs the store nothing. Tests: `waits/tests.rs`.

use std::time::Duration;

use engine::broadcast::Broadcast;
use engine::env::Env;
use nodeproto::wait::{Question, SeatWork};

use super::Waits;
use crate::fleet_store::ask::{Topic, json};

const SUBJECT: &str = "seats.work";

/// How long the holder may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// What `node` does with `seat`. `None` is unknown: the node did not answer.
pub async fn ask(env: &Env, broadcast: &Broadcast, node: &str, seat: &str) -> Option<SeatWork> {
    Topic(env, broadcast, SUBJECT).ask_one(json(&Question::new(node.to_owned(), seat.to_owned())), ANSWER_WITHIN).await
}

/// Answers the questions to `node`. `held_back` says why the node starts no turn now.
pub async fn answer(waits: Waits, broadcast: Broadcast, node: String, held_back: impl Fn() -> Option<String>) {
    let answer = |question: bytes::Bytes| {
        let question = serde_json::from_slice::<Question>(&question).ok().filter(|question| question.node == node);
        std::future::ready(question.map(|question| {
            let mut work = waits.work(&question.seat);
            work.held_back = held_back();
            json(&work)
        }))
    };
    let not_sent = |unknown| tracing::debug!(%unknown, "explain_not_answered");
    Topic(&waits.env, &broadcast, SUBJECT).serve(answer, not_sent).await;
}
