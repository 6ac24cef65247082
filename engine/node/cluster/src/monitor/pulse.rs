//! Each node sends the name of its process once a round. A node that hears another one need not ask about it.
//!
//! A message crosses one route at most, so hearing a member proves the link. Uses the fleet's broadcast. Tests:
//! `engine/node/tests/node/faults.rs`, and the count of requests in `engine/node/src/tests/seats/rest.rs`.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use crewlet_state::fleet_store::{FleetStore, node_of};
use engine::broadcast::BroadcastListener;
use engine::env::{Env, Instant};
use nodeproto::cluster::{MEMBER_ALIVE, NODE_ALIVE};

use super::Options;

/// What this node has heard.
#[derive(Default)]
pub(super) struct Pulse {
    members: Option<BroadcastListener>,
    /// The other nodes. They are many, so only a node that watches them listens.
    nodes: Option<BroadcastListener>,
    /// When each node's next message is overdue, and the process that sent its last one.
    heard: BTreeMap<String, (Instant, String)>,
}

impl Pulse {
    /// Whether a node's last message was in time.
    pub(super) fn hears(&self, node: &str) -> bool {
        self.heard.contains_key(node)
    }

    /// The process that sent a node's last message, if that was in time.
    pub(super) fn process(&self, node: &str) -> Option<&str> {
        self.heard.get(node).map(|(_, process)| process.as_str())
    }

    /// Sends this process's name, and begins or ends listening. A failure only makes the next round ask.
    pub(super) async fn beat(&mut self, options: &Options, fleet_store: &FleetStore, watches_nodes: bool) {
        let broadcast = fleet_store.broadcast();
        let process = fleet_store.owner();
        let beat = async {
            if self.members.is_none() {
                self.members = Some(broadcast.listen(MEMBER_ALIVE).await?);
            }
            if watches_nodes != self.nodes.is_some() {
                self.nodes = if watches_nodes { Some(broadcast.listen(NODE_ALIVE).await?) } else { None };
            }
            let subject = if options.is_member() { MEMBER_ALIVE } else { NODE_ALIVE };
            broadcast.send(subject, process.to_owned().into()).await
        };
        if let Err(unknown) = beat.await {
            tracing::debug!(%unknown, "links_unknown");
        }
    }

    /// Listens until `until`, or until a message is overdue. One is due every `period`.
    pub(super) async fn listen(&mut self, env: &Env, until: Instant, period: Duration) {
        loop {
            let wake = self.heard.values().map(|(overdue, _)| *overdue).fold(until, Instant::min);
            let process = tokio::select! {
                // Messages that arrived during the round come first.
                biased;
                process = next(&mut self.members) => process,
                process = next(&mut self.nodes) => process,
                () = env.sleep_until(wake) => break,
            };
            self.heard.insert(node_of(&process), (env.now() + period + period / 5, process));
        }
        self.heard.retain(|_, (overdue, _)| *overdue > env.now());
    }
}

async fn next(listener: &mut Option<BroadcastListener>) -> String {
    if let Some(listener) = listener
        && let Some(message) = listener.next().await
    {
        return String::from_utf8_lossy(&message.payload).into_owned();
    }
    pending().await
}
