//! Questions between nodes over the fleet's broadcast: asking, answering, and listening.
//!
//! A message may be lost, so a missing answer is unknown. Uses [`engine::broadcast`]. Tests: those of its callers.

use std::time::Duration;

use bytes::Bytes;
use engine::Unknown;
use engine::backoff::Backoff;
use engine::broadcast::{Broadcast, BroadcastListener, BroadcastMessage};
use engine::env::{Env, Instant};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::support::race::unless;

/// One subject of the fleet.
#[derive(Clone, Copy)]
pub struct Topic<'a>(pub &'a Env, pub &'a Broadcast, pub &'a str);

/// The answers to a question.
pub struct Answers<'a> {
    env: &'a Env,
    listener: BroadcastListener,
    pub by: Instant,
}

/// What [`Topic::hear`] reports.
pub enum TopicEvent {
    /// The subscription has begun, or an attempt has failed. Earlier messages are missing.
    Subscribed,
    /// The connection is back. The messages that were sent during its loss are missing.
    Reconnected,
    /// A message, with the last part of its subject.
    Message(String, BroadcastMessage),
}

pub fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("it has a JSON form").into()
}

impl<'a> Topic<'a> {
    /// Asks every node that listens.
    pub async fn ask_all(self, question: Bytes, within: Duration) -> Result<Answers<'a>, Unknown> {
        let Topic(env, broadcast, subject) = self;
        let by = self.0.now() + within;
        let late = |_| Unknown::settled("send", subject, coordproto::answer::Cause::Timeout);
        Ok(Answers { env, listener: env.within(by, broadcast.ask(subject, question)).await.map_err(late)??, by })
    }

    /// The answer to a question that names one node. `None` is unknown.
    pub async fn ask_one<T: DeserializeOwned>(self, question: Bytes, within: Duration) -> Option<T> {
        serde_json::from_slice(&self.ask_all(question, within).await.ok()?.next_raw().await?).ok()
    }

    /// Subscribes, and tries again until it can.
    pub async fn listener(self) -> BroadcastListener {
        let Topic(env, broadcast, subject) = self;
        let failed = |unknown| tracing::warn!(subject, %unknown, "broadcast_unavailable");
        Backoff::default().retry(env, || broadcast.listen(subject), failed).await
    }

    /// Answers one question at a time, for as long as the connection lives. `None` leaves a question to other nodes.
    pub async fn serve<F>(self, answer: impl Fn(Bytes) -> F, not_sent: fn(Unknown))
    where
        F: Future<Output = Option<Bytes>>,
    {
        let mut questions = self.listener().await;
        while let Some(question) = questions.next().await {
            if let Some(answer) = answer(question.payload.clone()).await {
                self.1.answer(&question, answer).await.unwrap_or_else(not_sent);
            }
        }
    }

    /// Passes on each message, and each moment after which some may be missing. It never ends.
    pub async fn hear(self, heard: impl Fn(TopicEvent), not_heard: impl Fn(Unknown)) {
        let Topic(env, broadcast, subject) = self;
        let mut retry = Backoff::default();
        loop {
            let mut reconnects = broadcast.reconnects();
            let listener = broadcast.listen(subject).await;
            heard(TopicEvent::Subscribed);
            match listener {
                Ok(mut listener) => loop {
                    match unless(reconnects.next(), listener.next_named()).await {
                        Some(Some((name, message))) => heard(TopicEvent::Message(name, message)),
                        Some(None) => break,
                        None => heard(TopicEvent::Reconnected),
                    }
                },
                Err(unknown) => not_heard(unknown),
            }
            retry.wait(env).await;
        }
    }
}

impl Answers<'_> {
    /// `None` at the deadline. The broker itself sends an empty answer for a subject without a listener.
    pub async fn next_raw(&mut self) -> Option<Bytes> {
        Some(self.env.within(self.by, self.listener.next()).await.ok()??.payload)
    }

    /// The next answer that this build can read. `None` at the deadline.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        loop {
            if let Ok(answer) = serde_json::from_slice(&self.next_raw().await?) {
                return Some(answer);
            }
        }
    }
}
