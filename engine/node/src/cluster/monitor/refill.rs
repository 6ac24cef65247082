//! Sets a member's damaged store aside, once the other members can refill it.
//!
//! `docs/internals/cluster.md` has the rules. Uses [`crate::cluster::witness`]. Tests: `engine/node/tests/node/faults/refill.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use engine::Unknown;
use engine::broker::{BrokerError, Damage, Joining, NodeBroker, NodeSettings};
use engine::env::Env;
use engine::tasks;

use crate::cluster::witness;
use crate::support::race::unless;

/// The wait before a member asks. A deposed leader answers for this long, and an empty member has forgotten its votes.
const ASK_AFTER: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often in a row the answer must be yes. That spans the start of another member that has just got its own.
const CONFIRMATIONS: u32 = 3;

/// Waits until another start of the broker is worth trying.
pub(super) async fn until_repaired(env: &Env, (settings, joining): (&NodeSettings, &Joining), damage: &Damage) {
    let members = BTreeSet::from_iter(settings.cluster.iter().flat_map(|cluster| cluster.peers.keys().cloned()));
    let refill = async {
        env.sleep(ASK_AFTER).await;
        let (server, mut confirmed) = (witness::start(env, settings, joining).await?, 0);
        while confirmed < CONFIRMATIONS {
            confirmed = match Box::pin(may_refill(env, &server, &settings.name, &members)).await {
                Ok(true) => confirmed + 1,
                Ok(false) | Err(_) => 0,
            };
        }
        server.stop().await?;
        let damage = damage.clone();
        tasks::blocking(move || damage.set_aside()).await
    };
    if members.contains(&settings.name) {
        let Some(Err::<(), BrokerError>(error)) = unless(damage.wait(env), Box::pin(refill)).await else { return };
        tracing::warn!(%error, "broker_store_not_set_aside");
    }
    damage.wait(env).await;
}

async fn may_refill(env: &Env, server: &NodeBroker, node: &str, members: &BTreeSet<String>) -> Result<bool, Unknown> {
    let before = server.system().views_of(members).await;
    env.sleep(POLL_INTERVAL).await;
    let (before, views) = (before?, server.system().views_of(members).await?);
    let (own, earlier) = (witness::name(node), members.iter().take_while(|member| *member != node));
    let waiting = BTreeSet::from_iter(earlier.map(|member| witness::name(member)));
    let asked = members.iter().chain(&waiting).chain([&own]).cloned().collect();
    let (readings, now) = (server.system().clocks(&asked).await?, env.now());
    let clocks = Vec::from_iter(readings.iter().map(|(name, reading)| (&**name, reading.at(now))));
    let has_majority = before.len().min(views.len()) > members.len() / 2
        && views.iter().all(|view| view.incomplete(&before, &views).is_none());
    let is_next = clocks.iter().all(|(name, _)| !waiting.contains(*name));
    // With such a clock, the new store would expire its records again.
    if !has_majority || !is_next || super::clocks::is_far_ahead(&own, &clocks, members.len()) {
        return Ok(false);
    }
    let streams = server.membership().streams().await?;
    Ok(!streams.is_empty() && streams.iter().all(|stream| stream.can_refill(node)))
}
