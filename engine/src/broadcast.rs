//! Messages to every process that listens now. Nothing stores them, and a message may be lost.
//!
//! Uses the broker's core subjects, or a list of listeners in memory. Every subject begins with the fleet's prefix, and then
//! names the JetStream domain of its store, if that has one.
//! Tests: in this file, and `tests/src/cases/coordination.rs`.

use std::sync::Arc;
use std::time::Duration;

use async_nats::Subscriber;
use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use crate::jetstream::{Jetstream, LinkState, RequestKind, TrafficCounters};

/// The most messages that wait for one listener in memory. Later ones are lost, as on a broker.
const QUEUED_MESSAGES_MAX: usize = 1024;

/// Sends messages to every listener of a fleet. Cheap to clone.
#[derive(Clone)]
pub struct Broadcast {
    prefix: Arc<str>,
    /// The [`domain_token`] of the store's JetStream domain.
    domain: Arc<str>,
    medium: BroadcastMedium,
}

#[derive(Clone)]
enum BroadcastMedium {
    Nats(Jetstream),
    Memory(MemoryListeners),
    /// The listeners of one process, and its link.
    #[cfg(feature = "simulation")]
    Simulated(MemoryListeners, Arc<dyn SimulatedCarrier>),
}

/// A simulated connection.
#[cfg(feature = "simulation")]
pub(crate) trait SimulatedCarrier: Send + Sync {
    fn is_connected(&self) -> bool;
    fn losses(&self) -> u64;
    fn link(&self) -> watch::Receiver<LinkState>;
    fn timeouts(&self) -> u64;
    fn carry(&self, subject: String, message: BroadcastMessage) -> Result<(), Unknown>;
}

/// Listeners in memory. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct MemoryListeners {
    subscriptions: Arc<Mutex<Vec<MemorySubscription>>>,
    /// Which messages through this clone are lost.
    loses: Option<LosesMessage>,
}

/// Says whether a message to this subject is lost.
pub(crate) type LosesMessage = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The subject of a listener in memory, and where its messages go.
type MemorySubscription = (String, mpsc::Sender<(String, BroadcastMessage)>);

/// A message that a listener received.
#[derive(Clone)]
pub struct BroadcastMessage {
    /// The content.
    pub payload: Bytes,
    /// Where the sender waits for answers.
    answer_to: Option<String>,
}

/// Receives the messages of one subject. Dropping it ends the subscription.
pub struct BroadcastListener(ListenerSource);

enum ListenerSource {
    Nats(Subscriber, Arc<TrafficCounters>),
    /// Each message comes with its subject.
    Memory(mpsc::Receiver<(String, BroadcastMessage)>),
}

/// Signals each return of a lost connection.
#[non_exhaustive]
pub struct ReconnectSignal {
    /// `None` in memory, where no connection can be lost.
    link: Option<watch::Receiver<LinkState>>,
    /// The state at the last signal, or at the beginning.
    seen: LinkState,
}

impl ReconnectSignal {
    /// Waits until the connection is back after a loss. Several losses between two calls count as one. Cancel safe.
    pub async fn next(&mut self) {
        if let Some(link) = &mut self.link
            && let Ok(now) = link.wait_for(|now| now.up && *now != self.seen).await
        {
            self.seen = *now;
            return;
        }
        std::future::pending().await
    }
}

impl Broadcast {
    /// Messages over the broker's connection, among the processes whose store is in this domain.
    pub(crate) fn nats(jetstream: Jetstream, domain: Option<&str>) -> Broadcast {
        let domain = Arc::<str>::from(domain_token(domain));
        Broadcast { prefix: domain.clone(), domain, medium: BroadcastMedium::Nats(jetstream) }
    }

    /// Messages between the clones of this value.
    pub fn memory() -> Broadcast {
        Broadcast { prefix: "".into(), domain: "".into(), medium: BroadcastMedium::Memory(MemoryListeners::default()) }
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn simulated(listeners: MemoryListeners, link: Arc<dyn SimulatedCarrier>) -> Broadcast {
        Broadcast { prefix: "".into(), domain: "".into(), medium: BroadcastMedium::Simulated(listeners, link) }
    }

    /// The same listeners, with subjects below `prefix`.
    #[must_use]
    pub fn below(self, prefix: &str) -> Broadcast {
        Broadcast { prefix: format!("{prefix}.{}", self.domain).into(), ..self }
    }

    /// Loses some of the messages that it sends in memory.
    #[cfg(feature = "simulation")]
    pub(crate) fn losing(mut self, loses: LosesMessage) -> Broadcast {
        if let BroadcastMedium::Memory(listeners) = &mut self.medium {
            listeners.loses = Some(loses);
        }
        self
    }

    /// Whether the connection is up.
    pub fn is_connected(&self) -> bool {
        match &self.medium {
            BroadcastMedium::Nats(jetstream) => jetstream.connected(),
            #[cfg(feature = "simulation")]
            BroadcastMedium::Simulated(_, link) => link.is_connected(),
            BroadcastMedium::Memory(_) => true,
        }
    }

    /// The version of the server that the connection reached last. `None` in memory.
    pub fn server_version(&self) -> Option<String> {
        match &self.medium {
            BroadcastMedium::Nats(jetstream) => Some(jetstream.server().version),
            _ => None,
        }
    }

    /// The largest message in bytes.
    pub fn payload_max(&self) -> usize {
        match &self.medium {
            BroadcastMedium::Nats(jetstream) => jetstream.max_payload(),
            _ => usize::MAX,
        }
    }

    /// How often the connection was lost. A message that was sent meanwhile is missing.
    pub fn losses(&self) -> u64 {
        match &self.medium {
            BroadcastMedium::Nats(jetstream) => jetstream.losses(),
            #[cfg(feature = "simulation")]
            BroadcastMedium::Simulated(_, link) => link.losses(),
            BroadcastMedium::Memory(_) => 0,
        }
    }

    /// The reconnects from now on. A [`BroadcastListener`] keeps working after one, but lacks the messages that were sent meanwhile.
    pub fn reconnects(&self) -> ReconnectSignal {
        let link = match &self.medium {
            BroadcastMedium::Nats(jetstream) => Some(jetstream.link()),
            #[cfg(feature = "simulation")]
            BroadcastMedium::Simulated(_, carrier) => Some(carrier.link()),
            BroadcastMedium::Memory(_) => None,
        };
        let seen = link.as_ref().map(|link| *link.borrow()).unwrap_or_default();
        ReconnectSignal { link, seen }
    }

    /// How many requests of the connection got no reply in time. A message from that time may be missing, too.
    pub fn timeouts(&self) -> u64 {
        match &self.medium {
            BroadcastMedium::Nats(jetstream) => jetstream.stats().timeouts,
            #[cfg(feature = "simulation")]
            BroadcastMedium::Simulated(_, link) => link.timeouts(),
            BroadcastMedium::Memory(_) => 0,
        }
    }

    /// The buckets that have refused a write of the connection within this time, each with the server's words. The bucket or
    /// its account is full, or its store has failed.
    pub fn refused_writes(&self, within: Duration) -> Vec<(String, String)> {
        match &self.medium {
            BroadcastMedium::Nats(jetstream) => jetstream.refused_writes(within),
            _ => Vec::new(),
        }
    }

    /// Sends a message to everyone who listens to `subject`.
    ///
    /// # Errors
    /// Unknown without a connection, or for a payload above the broker's limit. Success does not mean that anyone received it.
    pub async fn send(&self, subject: &str, payload: Bytes) -> Result<(), Unknown> {
        self.publish(format!("{}{subject}", self.prefix), BroadcastMessage { payload, answer_to: None }).await
    }

    /// Listens to a subject.
    ///
    /// # Errors
    /// Unknown without a connection.
    pub async fn listen(&self, subject: &str) -> Result<BroadcastListener, Unknown> {
        self.subscribe(format!("{}{subject}", self.prefix)).await
    }

    /// Listens to every subject that consists of `subject`, a dot and a name. [`BroadcastListener::next_named`] tells the name.
    ///
    /// # Errors
    /// Unknown without a connection.
    pub async fn listen_below(&self, subject: &str) -> Result<BroadcastListener, Unknown> {
        self.subscribe(format!("{}{subject}.*", self.prefix)).await
    }

    /// Sends a question to everyone who listens to `subject`. The listener receives the answers.
    ///
    /// # Errors
    /// As [`Broadcast::send`].
    pub async fn ask(&self, subject: &str, payload: Bytes) -> Result<BroadcastListener, Unknown> {
        let inbox = match &self.medium {
            BroadcastMedium::Nats(jetstream) => jetstream.client().new_inbox(),
            _ => format!("_INBOX.{:016x}", next_inbox_number()),
        };
        let answers = self.subscribe(inbox.clone()).await?;
        self.publish(format!("{}{subject}", self.prefix), BroadcastMessage { payload, answer_to: Some(inbox) }).await?;
        Ok(answers)
    }

    /// Answers a question. A message that is no question needs no answer, and nothing is sent.
    ///
    /// # Errors
    /// As [`Broadcast::send`].
    pub async fn answer(&self, question: &BroadcastMessage, payload: Bytes) -> Result<(), Unknown> {
        match &question.answer_to {
            Some(inbox) => self.publish(inbox.clone(), BroadcastMessage { payload, answer_to: None }).await,
            None => Ok(()),
        }
    }

    async fn publish(&self, subject: String, message: BroadcastMessage) -> Result<(), Unknown> {
        match &self.medium {
            BroadcastMedium::Nats(jetstream) => {
                let payload_max = jetstream.max_payload();
                if message.payload.len() > payload_max {
                    let cause =
                        Cause::TooLarge(format!("{} bytes, at most {payload_max}", message.payload.len()).into());
                    return Err(Unknown::settled("send", subject, cause));
                }
                if !jetstream.connected_after_move().await {
                    return Err(Unknown::settled("send", subject, Cause::Disconnected));
                }
                let client = jetstream.client();
                let BroadcastMessage { payload, answer_to } = message;
                jetstream.tally("").sent(RequestKind::Message, subject.len() + payload.len());
                let sent = match answer_to {
                    Some(inbox) => client.publish_with_reply(subject.clone(), inbox, payload).await,
                    None => client.publish(subject.clone(), payload).await,
                };
                sent.map_err(|_| Unknown::settled("send", subject, Cause::Disconnected))
            }
            BroadcastMedium::Memory(listeners) => {
                listeners.deliver(&subject, &message);
                Ok(())
            }
            #[cfg(feature = "simulation")]
            BroadcastMedium::Simulated(_, link) => link.carry(subject, message),
        }
    }

    async fn subscribe(&self, subject: String) -> Result<BroadcastListener, Unknown> {
        Ok(BroadcastListener(match &self.medium {
            BroadcastMedium::Nats(jetstream) => {
                let subscribed = jetstream.client().subscribe(subject.clone()).await;
                ListenerSource::Nats(
                    subscribed.map_err(|_| Unknown::settled("listen", subject, Cause::Disconnected))?,
                    jetstream.tally(""),
                )
            }
            BroadcastMedium::Memory(listeners) => listeners.add(subject),
            #[cfg(feature = "simulation")]
            BroadcastMedium::Simulated(listeners, _) => listeners.add(subject),
        }))
    }
}

impl MemoryListeners {
    fn add(&self, subject: String) -> ListenerSource {
        let (sender, receiver) = mpsc::channel(QUEUED_MESSAGES_MAX);
        self.subscriptions.lock().push((subject, sender));
        ListenerSource::Memory(receiver)
    }

    pub(crate) fn deliver(&self, subject: &str, message: &BroadcastMessage) {
        if self.loses.as_ref().is_some_and(|loses| loses(subject)) {
            return;
        }
        let mut listeners = self.subscriptions.lock();
        listeners.retain(|(_, listener)| !listener.is_closed());
        let wildcard = subject.rsplit_once('.').map(|(above, _)| format!("{above}.*"));
        let is_match = |subscribed: &String| *subscribed == subject || Some(subscribed) == wildcard.as_ref();
        for (_, listener) in listeners.iter().filter(|(subscribed, _)| is_match(subscribed)) {
            // A full queue loses the message, as a slow subscription does.
            let _lost = listener.try_send((subject.to_owned(), message.clone()));
        }
    }
}

impl BroadcastListener {
    /// The next message. `None` when the connection has ended for good.
    pub async fn next(&mut self) -> Option<BroadcastMessage> {
        match &mut self.0 {
            ListenerSource::Nats(subscriber, tally) => subscriber.next().await.map(|message| received(tally, message)),
            ListenerSource::Memory(receiver) => receiver.recv().await.map(|(_, message)| message),
        }
    }

    /// As [`BroadcastListener::next`], with the part of the message's subject after the last dot.
    pub async fn next_named(&mut self) -> Option<(String, BroadcastMessage)> {
        let name = |subject: &str| subject.rsplit('.').next().unwrap_or(subject).to_owned();
        match &mut self.0 {
            ListenerSource::Nats(subscriber, tally) => {
                subscriber.next().await.map(|message| (name(&message.subject), received(tally, message)))
            }
            ListenerSource::Memory(receiver) => {
                receiver.recv().await.map(|(subject, message)| (name(&subject), message))
            }
        }
    }
}

/// The token of a subject that names a domain, with its dot. Leaf nodes keep the streams of their domains apart, but pass on
/// every other message of the account.
pub(crate) fn domain_token(domain: Option<&str>) -> String {
    domain.map_or_else(String::new, |domain| format!("@{domain}."))
}

fn received(tally: &TrafficCounters, message: async_nats::Message) -> BroadcastMessage {
    tally.received(RequestKind::Message, message.length);
    BroadcastMessage { payload: message.payload, answer_to: message.reply.map(|subject| subject.to_string()) }
}

/// A number that no other question in this process has.
fn next_inbox_number() -> u64 {
    static LAST: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    LAST.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_listener_of_a_subject_receives_a_message() {
        let fleet = Broadcast::memory().below("t");
        let (mut one, mut two) = (fleet.listen("a").await.unwrap(), fleet.listen("a").await.unwrap());
        let other = fleet.clone().below("u").listen("a").await.unwrap();
        fleet.send("a", "1".into()).await.unwrap();
        for listener in [&mut one, &mut two] {
            assert_eq!(listener.next().await.unwrap().payload, "1");
        }
        let ListenerSource::Memory(mut other) = other.0 else { unreachable!("it is in memory") };
        assert!(other.try_recv().is_err(), "another fleet's listener");
    }

    #[tokio::test]
    async fn listener_below_a_subject_receives_each_message_with_its_name() {
        let fleet = Broadcast::memory().below("t");
        let mut listener = fleet.listen_below("a").await.unwrap();
        for subject in ["a", "b.ada", "a.bob.c", "a.ada"] {
            fleet.send(subject, subject.into()).await.unwrap();
        }
        let (name, message) = listener.next_named().await.unwrap();
        assert_eq!((&*name, &*message.payload), ("ada", &b"a.ada"[..]));
    }

    #[test]
    fn reconnects_signal_once_when_the_connection_is_back() {
        use futures_util::FutureExt;

        let link = watch::Sender::new(LinkState { up: true, losses: 0 });
        let mut reconnects = ReconnectSignal { link: Some(link.subscribe()), seen: *link.borrow() };
        for (up, losses, signals) in [(true, 0, false), (false, 1, false), (true, 1, true), (true, 3, true)] {
            link.send_replace(LinkState { up, losses });
            assert_eq!(reconnects.next().now_or_never().is_some(), signals, "{up} after {losses}");
            assert!(reconnects.next().now_or_never().is_none());
        }
    }

    #[tokio::test]
    async fn a_question_collects_the_answers_of_all() {
        let fleet = Broadcast::memory();
        let mut nodes = [fleet.listen("q").await.unwrap(), fleet.listen("q").await.unwrap()];
        let mut answers = fleet.ask("q", "who".into()).await.unwrap();
        for (n, node) in nodes.iter_mut().enumerate() {
            let question = node.next().await.unwrap();
            fleet.answer(&question, n.to_string().into()).await.unwrap();
        }
        assert_eq!(answers.next().await.unwrap().payload, "0");
        assert_eq!(answers.next().await.unwrap().payload, "1");
    }
}
