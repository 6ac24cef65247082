//! The messages between the balancers of a fleet. Any of them may be lost.
//!
//! Uses the fleet's broadcast. Tests: `engine/node/src/tests/seats/placers.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use coordproto::lease::KnownVersion;
use coordproto::placement::{Placement, PlacementNode};
use serde::{Deserialize, Serialize};

use super::catalog::CatalogDigest;
use crate::broadcast::{Broadcast, BroadcastListener, BroadcastMessage};
use crate::env::Env;

/// The subject of messages to every balancer. Each balancer also has a subject below it.
pub const SUBJECT: &str = "seats";

/// The subject that only a placer listens to.
pub(super) const PLACER_SUBJECT: &str = "seats.placer";

/// The most names in a list of a message, and their most bytes. A report has four lists, and a broker takes 1 MiB.
const LIST_NAMES_MAX: usize = 1024;
const LIST_BYTES_MAX: usize = 64 * 1024;

/// How long a message may take.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// A message of a balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "about", rename_all = "lowercase")]
pub(super) enum BalancerMessage {
    /// From the placer to all, when it begins and in each sweep.
    Placer(PlacerIdentity),
    /// To all: this node places no seats any more.
    Resigned { node: String },
    /// To the placer, which answers at once with a [`ReportReceipt`].
    Report(Box<NodeReport>),
    /// To the placer, which has asked for it.
    Catalog(CatalogPart),
    /// From the placer to one node.
    Receipt(ReportReceipt),
    /// From the placer to one node, which confirms it in a [`NodeReport`].
    Order(PlacerOrder),
}

/// What a placer says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PlacerIdentity {
    pub(super) node: String,
    /// A random number, which is new each time that a node becomes the placer.
    pub(super) term: u64,
    /// The fencing token of its presence. Of two placers, the one with the lower token stays.
    pub(super) token: u64,
    /// For how long it has had that presence.
    pub(super) age: Duration,
}

/// Released versions by seat. The claim of such a seat needs no read.
pub(super) type KnownReleases = BTreeMap<String, KnownVersion>;

/// The state of a node, and what has changed since its last report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeReport {
    pub(super) node: String,
    pub(super) status: BalancerStatus,
    /// For how long it has had its presence.
    pub(super) age: Duration,
    /// The seats that it has released or lost, or was offered and has not claimed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) returned: Vec<String>,
    /// The releases of those seats, as far as it knows them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) releases: KnownReleases,
    /// The seats that it has recalled for the last order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) recalled: Vec<String>,
}

/// What the placer has to know about a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BalancerStatus {
    /// The fencing token of its last presence. Another token means another life of the node.
    pub(super) token: Option<u64>,
    pub(super) about: PlacementNode,
    /// Whether it would claim an offered seat now.
    pub(super) asks: bool,
    /// Whether it has had its presence for less than a TTL.
    pub(super) is_newcomer: bool,
    pub(super) catalog: Option<CatalogDigest>,
    pub(super) epoch: Option<u64>,
    /// How many seats it holds.
    pub(super) held: usize,
    /// How many more seats it would recall in this sweep.
    pub(super) recalls_left: usize,
    /// The number of the last order that it got.
    pub(super) order: u64,
    /// Whether it still claims the seats of that order.
    pub(super) is_claiming: bool,
    /// The seats that it has dropped or lost, and leaves to others for now.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) resting: BTreeSet<String>,
}

/// Some seats of a catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CatalogPart {
    pub(super) digest: CatalogDigest,
    pub(super) index: usize,
    /// How many parts the catalog has.
    pub(super) parts: usize,
    pub(super) seats: Vec<(String, Placement)>,
}

/// Shows a node that a placer has its report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReportReceipt {
    pub(super) placer: PlacerIdentity,
    /// Whether the placer lacks the node's catalog.
    pub(super) wants_catalog: bool,
}

/// What a node should claim and recall. An empty order asks whether the node still lives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PlacerOrder {
    pub(super) number: u64,
    /// Seats that seem to be free. The placer offers each to one node.
    pub(super) offer: Vec<String>,
    /// The releases of those seats, as far as the placer knows them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) releases: KnownReleases,
    pub(super) recalls: Vec<RecallOrder>,
}

/// Asks a node to give up `count` of these seats. Only the node knows which of them are idle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecallOrder {
    pub(super) count: usize,
    pub(super) among: Vec<String>,
}

/// Counts the names of one list in a message.
#[derive(Default)]
pub(super) struct ListSize {
    names: usize,
    bytes: usize,
}

impl ListSize {
    /// Counts a name, unless the list is full.
    pub(super) fn admits(&mut self, name: &str) -> bool {
        if self.names == LIST_NAMES_MAX || self.bytes >= LIST_BYTES_MAX {
            return false;
        }
        self.names += 1;
        self.bytes += name.len();
        true
    }
}

/// Splits items into lists that each fit a message. There is at least one list.
pub(super) fn batches<T>(items: impl IntoIterator<Item = T>, name_of: impl Fn(&T) -> &String) -> Vec<Vec<T>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut size = ListSize::default();
    for item in items {
        while !size.admits(name_of(&item)) {
            batches.push(std::mem::take(&mut batch));
            size = ListSize::default();
        }
        batch.push(item);
    }
    batches.push(batch);
    batches
}

impl BalancerMessage {
    #[inline]
    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has a JSON form")
    }

    pub(super) async fn send(&self, env: &Env, broadcast: &Broadcast, subject: &str) {
        let sent = env.within(env.now() + SEND_TIMEOUT, broadcast.send(subject, self.encode().into())).await;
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

/// Speaks for a node that has died, and whose seats are released. It may have been the placer.
pub async fn announce_end(env: &Env, broadcast: &Broadcast, node: &str) {
    // The placer finds the seats with a listing, because this count contradicts its map.
    let status = BalancerStatus {
        about: PlacementNode { withdrawn: true, ..PlacementNode::default() },
        held: 0,
        ..BalancerStatus::default()
    };
    let report = NodeReport { node: node.to_owned(), status, ..NodeReport::default() };
    BalancerMessage::Report(Box::new(report)).send(env, broadcast, PLACER_SUBJECT).await;
    BalancerMessage::Resigned { node: node.to_owned() }.send(env, broadcast, SUBJECT).await;
}

/// Receives the messages of the other balancers.
pub(super) struct BalancerInbox {
    broadcast: Broadcast,
    subject: String,
    listener: Option<BroadcastListener>,
}

impl BalancerInbox {
    pub(super) fn new(broadcast: Broadcast, subject: String) -> BalancerInbox {
        BalancerInbox { broadcast, subject, listener: None }
    }

    /// The next message. After a failure it waits: the caller calls again at its next tick.
    pub(super) async fn next(&mut self) -> BroadcastMessage {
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
