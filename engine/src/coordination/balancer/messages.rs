//! The messages between the balancers of a fleet. Any of them may be lost.
//!
//! Uses the fleet's broadcast. Tests: `engine/node/src/seats/tests/placers.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use crate::broadcast::{Broadcast, Listener, Message as Received};
use crate::env::Env;
use coordproto::company::Placement;
use coordproto::lease::KnownVersion;
use coordproto::placement::Node;
use serde::{Deserialize, Serialize};

/// The subject of messages to every balancer. Each balancer also has a subject below it.
pub const SUBJECT: &str = "seats";

/// The most entries in a list of a message.
pub(super) const LIST_MAX: usize = 1024;

/// How long a message may take.
const SEND_WITHIN: Duration = Duration::from_secs(2);

/// A message of a balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "about", rename_all = "lowercase")]
pub(super) enum Message {
    /// A node has joined, or withdraws, or takes seats again.
    Node {
        /// Its id.
        id: String,
        /// What it says about itself.
        node: Node,
    },
    /// To the placer, which answers at once with an [`Offer`].
    Report(Report),
    /// From the placer.
    Offer(Offer),
}

/// Released versions by seat. The claim of such a seat needs no read.
pub(super) type KnownReleases = BTreeMap<String, KnownVersion>;

/// What has changed on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) node: String,
    /// The version of its catalog.
    pub(super) epoch: u64,
    /// The seats that it has released, or was offered and has not claimed.
    pub(super) returned: Vec<String>,
    /// The releases of those seats, as far as it knows them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) releases: KnownReleases,
    /// `None` while it works on an offer.
    pub(super) demand: Option<Demand>,
}

/// The state of a node that claims no seat at the moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Demand {
    /// The number of the last offer with seats that it got.
    pub(super) offer: u64,
    /// How many seats it holds.
    pub(super) held: usize,
    /// How many more it takes of each group, the most constrained first.
    pub(super) room: Vec<(Placement, usize)>,
    /// The seats that it has lost, and leaves to others for now.
    pub(super) resting: BTreeSet<String>,
}

/// Seats that seem to be free. The placer offers each to one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) placer: String,
    pub(super) number: u64,
    pub(super) seats: Vec<String>,
    /// The releases of those seats, as far as the placer knows them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) releases: KnownReleases,
    /// Whether the placer has the catalog of the report, and can read the store.
    pub(super) is_ready: bool,
}

impl Message {
    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has a JSON form")
    }

    pub(super) async fn send(&self, env: &Env, broadcast: &Broadcast, subject: &str) {
        let sent = env.within(env.now() + SEND_WITHIN, broadcast.send(subject, self.encode().into())).await;
        if !matches!(sent, Ok(Ok(()))) {
            tracing::debug!(subject, "seat_message_not_sent");
        }
    }
}

/// The subject of one node. The id is in hexadecimal digits, because it may have dots.
pub(super) fn subject_of(node: &str) -> String {
    node.bytes().fold(format!("{SUBJECT}."), |mut subject, byte| {
        write!(subject, "{byte:02x}").expect("a string takes every write");
        subject
    })
}

/// Speaks for a node that has died, and whose seats are released. Only the balancers know which of them is the placer.
pub async fn announce_end(env: &Env, broadcast: &Broadcast, id: &str, seats: Vec<String>) {
    let node = Node { withdrawn: true, seats: Some(0), ..Node::default() };
    Message::Node { id: id.to_owned(), node }.send(env, broadcast, SUBJECT).await;
    for returned in seats.chunks(LIST_MAX) {
        let report = Report { node: id.to_owned(), returned: returned.to_vec(), ..Report::default() };
        Message::Report(report).send(env, broadcast, SUBJECT).await;
    }
}

/// Receives the messages of the other balancers.
pub(super) struct Messages {
    broadcast: Broadcast,
    subject: String,
    listener: Option<Listener>,
}

impl Messages {
    pub(super) fn new(broadcast: Broadcast, subject: String) -> Messages {
        Messages { broadcast, subject, listener: None }
    }

    /// The next message. After a failure it waits: the caller calls again at its next tick.
    pub(super) async fn next(&mut self) -> Received {
        if self.listener.is_none() {
            self.listener = self.broadcast.listen(&self.subject).await.ok();
        }
        if let Some(listener) = &mut self.listener
            && let Some(received) = listener.next().await
        {
            return received;
        }
        self.listener = None;
        std::future::pending().await
    }
}
