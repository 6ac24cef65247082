//! Questions about events between two nodes, sealed, and which live nodes answer them.
//!
//! Uses the fleet's broadcast and its list of nodes. Tests: `custody/tests.rs`.

use std::time::Duration;

use bytes::Bytes;
use crewlet_state::database::{Event, EventRow};
use crewlet_state::fleet_store::ask::Topic;
pub(super) use crewlet_state::fleet_store::subject;
use engine::broadcast::BroadcastMessage;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nodeproto::events::{self as wire, Question, Reply};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Events, ROLE};

/// The most bytes of events in a batch, or in a page of missed events.
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;

/// What a message needs beside its events: the question's fields, the envelope and the headers.
const FRAME_BYTES: usize = 1024;

/// How many questions a node works on at once.
const QUESTIONS_MAX: usize = 16;

/// What the envelopes are bound to.
const PURPOSE: &str = "events";

/// A live node.
pub(super) struct Peer {
    pub(super) id: String,
    pub(super) has_role: bool,
}

impl Events {
    fn topic<'a>(&'a self, subject: &'a str) -> Topic<'a> {
        Topic(&self.env, self.fleet_store.broadcast(), subject)
    }

    /// The live nodes, from a random one on, so that the nodes of a fleet spread their questions.
    pub(super) async fn peers(&self) -> Result<Vec<Peer>, String> {
        let nodes = self.fleet_store.nodes().await.map_err(|error| error.to_string())?;
        let mut peers = Vec::new();
        for (id, about) in nodes {
            peers.push(Peer { id, has_role: about.has_role(ROLE) == Some(true) });
        }
        if peers.len() > 1 {
            let first = usize::try_from(self.env.below(peers.len() as u64)).expect("it is below a length");
            peers.rotate_left(first);
        }
        Ok(peers)
    }

    /// The most bytes of events in one message.
    pub(super) fn batch_bytes_max(&self) -> usize {
        self.message_bytes_max().min(BATCH_BYTES_MAX)
    }

    fn message_bytes_max(&self) -> usize {
        self.fleet_store.broadcast().payload_max().saturating_sub(FRAME_BYTES)
    }

    /// Events for a message. One that alone exceeds the broker's limit loses its payload, or it would block all behind it.
    pub(super) fn fitted(&self, events: Vec<Event>) -> Vec<wire::Event> {
        let most = self.message_bytes_max();
        events.into_iter().map(|event| to_wire(fit(event, most))).collect()
    }

    /// Asks one node. An error says why its answer is unknown.
    pub(super) async fn ask(
        &self,
        topic: &str,
        node: &str,
        question: &Question,
        within: Duration,
    ) -> Result<Reply, String> {
        let subject = subject(topic, node);
        let failed = |why: String| format!("node {node}: {why}");
        let asked = self.topic(&subject).ask_all(self.seal(question).map_err(failed)?, within).await;
        match asked.map_err(|unknown| failed(unknown.to_string()))?.next_raw().await {
            None => Err(format!("node {node} did not answer within {} s", within.as_secs())),
            Some(reply) if reply.is_empty() => Err(failed("it does not listen".to_owned())),
            Some(reply) => match self.open(&reply) {
                Ok(Reply::Unknown(why)) | Err(why) => Err(failed(why)),
                reply => reply,
            },
        }
    }

    /// Answers the questions to this node. It never ends.
    pub(super) async fn answer<F>(&self, topic: &str, reply: impl Fn(Question) -> F)
    where
        F: Future<Output = Result<Reply, String>>,
    {
        let mut questions = self.topic(&subject(topic, &self.node)).listener().await;
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(message) = questions.next(), if open.len() < QUESTIONS_MAX => {
                    let work = self.open(&message.payload).map(&reply);
                    open.push(self.send_reply(message, work));
                }
                Some(()) = open.next() => {}
                else => std::future::pending().await,
            }
        }
    }

    async fn send_reply(
        &self,
        question: BroadcastMessage,
        work: Result<impl Future<Output = Result<Reply, String>>, String>,
    ) {
        let broadcast = self.fleet_store.broadcast();
        let sent = async {
            let reply = work?.await?;
            broadcast.answer(&question, self.seal(&reply)?).await.map_err(|unknown| unknown.to_string())
        };
        if let Err(error) = sent.await {
            tracing::warn!(error, "events_not_answered");
            // It is not sealed, because a missing key may be the cause.
            let reply = serde_json::to_vec(&Reply::Unknown(error)).expect("it has a JSON form");
            // Without this reply, the other node reaches its deadline.
            let _unsent = broadcast.answer(&question, reply.into()).await;
        }
    }

    fn seal(&self, value: &impl Serialize) -> Result<Bytes, String> {
        let plain = serde_json::to_vec(value).expect("it has a JSON form");
        self.keyring.seal(PURPOSE, &plain).map_err(|error| error.to_string())
    }

    fn open<T: DeserializeOwned>(&self, sealed: &[u8]) -> Result<T, String> {
        let plain = self.keyring.open(PURPOSE, sealed).map_err(|error| format!("a message cannot be read: {error}"))?;
        // The parser's error can quote the message.
        serde_json::from_slice(&plain).map_err(|_| "a message has the form of another release".to_owned())
    }
}

/// The error for a reply of another kind than the question has.
pub(super) fn wrong_reply(node: &str) -> String {
    format!("node {node} sent the reply to another question")
}

pub(super) fn fit(mut event: Event, bytes_max: usize) -> Event {
    if event.bytes() > bytes_max {
        event.payload = Value::Object(serde_json::Map::new());
        event.row.summary.push_str(" (its payload exceeds the broker's max_payload)");
    }
    event
}

pub(crate) fn to_wire(Event { row, payload }: Event) -> wire::Event {
    let EventRow { id, kind, source, timestamp, failed, summary } = row;
    wire::Event::new(id, kind, source, timestamp, failed, summary, payload)
}

pub(crate) fn from_wire(event: wire::Event) -> Event {
    let wire::Event { id, kind, source, timestamp, failed, summary, payload, .. } = event;
    Event { row: EventRow { id, kind, source, timestamp, failed, summary }, payload }
}
