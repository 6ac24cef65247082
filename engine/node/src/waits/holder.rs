//! Asks the holder of a seat what it does with the seat, and answers such questions.
//!
//! Uses the fleet's broadcast, so it costs the store nothing. Tests: `waits/tests.rs`.

use std::time::Duration;

use coordproto::wait::{Question, SeatWork};
use engine::broadcast::Broadcast;
use engine::env::Env;

use super::Waits;

const SUBJECT: &str = "seats.work";

/// How long the holder may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The pause before the node listens again.
const LISTEN_AGAIN: Duration = Duration::from_secs(1);

/// What `node` does with `seat`. `None` is unknown: the node did not answer. A node of release 0.1.0 never does.
pub(crate) async fn ask(env: &Env, broadcast: &Broadcast, node: &str, seat: &str) -> Option<SeatWork> {
    let question = serde_json::to_vec(&Question::new(node.to_owned(), seat.to_owned())).expect("it has a JSON form");
    let asked = async {
        let mut answers = broadcast.ask(SUBJECT, question.into()).await.ok()?;
        serde_json::from_slice(&answers.next().await?.payload).ok()
    };
    env.within(env.now() + ANSWER_WITHIN, asked).await.ok().flatten()
}

/// Answers the questions to `node`. `held_back` says why the node starts no turn now. It never ends.
pub(crate) async fn answer(waits: Waits, broadcast: Broadcast, node: String, held_back: impl Fn() -> Option<String>) {
    loop {
        // Without a listener the node does not answer, which those who ask show as unknown.
        if let Ok(mut questions) = broadcast.listen(SUBJECT).await {
            while let Some(message) = questions.next().await {
                let question = serde_json::from_slice::<Question>(&message.payload).ok();
                let Some(question) = question.filter(|question| question.node == node) else { continue };
                let mut work = waits.work(&question.seat);
                work.held_back = held_back();
                let answer = serde_json::to_vec(&work).expect("it has a JSON form");
                if let Err(unknown) = broadcast.answer(&message, answer.into()).await {
                    tracing::debug!(%unknown, "explain_not_answered");
                }
            }
        }
        waits.env.sleep(LISTEN_AGAIN).await;
    }
}
