//! Decides which node exports the gauges. The holder sends a message each round, so the other nodes ask nothing at rest.
//!
//! Members go first, because Prometheus may scrape only them.
//! Only the lease decides; a lost message costs a request. Uses the fleet's broadcast. Tests: `gauges/tests.rs`.

use std::time::Duration;

use bytes::Bytes;
use crewlet_state::fleet_store::duty::Rule;
use crewlet_state::support::race::unless;
use futures_util::future::BoxFuture;
use nodeproto::posture::gate::Work;
use nodeproto::presence::Presence;

use super::{Parts, export};

const DUTY: &str = "worker:gauges";

/// The broadcast subject of the holder, and its two messages.
const SUBJECT: &str = "gauges";
const HELD: &[u8] = b"held";
const RELEASED: &[u8] = b"released";

/// Exports the gauges whenever this node holds the duty. It needs no company, because it uses no fencing token.
pub(crate) async fn run(parts: &Parts) {
    parts.take(Gauges { parts, has_offered: false }).await;
}

struct Gauges<'a> {
    parts: &'a Parts,
    /// A node that sheds has an outdated company. It offers the duty to its peers once, and keeps it if none takes it.
    has_offered: bool,
}

impl Rule for Gauges<'_> {
    fn lease(&self) -> (&'static str, Duration) {
        (DUTY, self.parts.fleet_store.lease_ttl())
    }

    async fn wanted(&mut self) {
        while leaves_it_to_a_member(self.parts).await != Some(false) {
            until_silent(self.parts).await;
        }
    }

    async fn work(&mut self) {
        let parts = self.parts;
        let has_offered = std::mem::take(&mut self.has_offered);
        let member_returns = async {
            loop {
                parts.next_round(parts.env.now()).await;
                if leaves_it_to_a_member(parts).await == Some(true) {
                    return;
                }
            }
        };
        let offers = async {
            if has_offered {
                parts.until_admitted(Work::Delivery, true).await;
            }
            parts.until_admitted(Work::Delivery, false).await;
        };
        self.has_offered = unless(member_returns, unless(offers, hold(parts))).await == Some(None);
    }

    /// Without the message, the other nodes would wait for two silent rounds.
    async fn released(&mut self) {
        send(self.parts, RELEASED).await;
    }

    async fn rest(&mut self) {
        self.has_offered &= !until_silent(self.parts).await && self.parts.sheds();
    }
}

/// Whether this node is no member, and a member with an API is live. `None` is unknown.
async fn leaves_it_to_a_member(parts: &Parts) -> Option<bool> {
    if !parts.is_non_member {
        return Some(false);
    }
    let can_export = |(id, about): (&String, &Presence)| {
        let is_member = about.brokers.as_ref().is_some_and(|members| members.contains(id));
        is_member && about.api_address.is_some() && about.draining != Some(true)
    };
    match parts.fleet_store.nodes().await {
        Ok(nodes) => Some(nodes.iter().any(can_export)),
        Err(error) => {
            tracing::debug!(%error, "nodes_not_listed");
            None
        }
    }
}

/// The holder's work. It never ends.
fn hold(parts: &Parts) -> BoxFuture<'_, ()> {
    let announce = async move {
        loop {
            let began = parts.env.now();
            send(parts, HELD).await;
            parts.next_round(began).await;
        }
    };
    Box::pin(async move {
        tokio::join!(announce, export(parts));
    })
}

async fn send(parts: &Parts, message: &'static [u8]) {
    if let Err(unknown) = parts.fleet_store.broadcast().send(SUBJECT, Bytes::from_static(message)).await {
        tracing::debug!(%unknown, "gauges_message_lost");
    }
}

/// Waits until the duty may be free. Returns whether this node has heard a holder.
async fn until_silent(parts: &Parts) -> bool {
    let env = &parts.env;
    let round = parts.round();
    // Nodes that shed ask last. The jitter keeps a large fleet from asking all at once.
    let after = |wait: Duration| {
        let wait = if parts.sheds() { wait.max(round) } else { wait };
        env.now() + parts.fleet_store.bursts().align(wait + env.jitter(wait.min(round / 3)))
    };
    let mut ask_at = after(round / 3);
    let mut has_heard = false;
    match parts.fleet_store.broadcast().listen(SUBJECT).await {
        Ok(mut messages) => {
            while let Ok(Some(message)) = env.within(ask_at, messages.next()).await {
                let is_held = message.payload != RELEASED;
                has_heard |= is_held;
                ask_at = after(if is_held { 2 * round } else { round / 30 });
            }
        }
        Err(unknown) => tracing::debug!(%unknown, "gauges_message_lost"),
    }
    env.sleep_until(ask_at).await;
    has_heard
}
