//! One round of questions to the node's own broker: whether it answers, which members it reaches, and what it leads.
//!
//! Uses [`crate::broker::System`] and `links`. Tests: `engine/node/tests/node/faults.rs`.

use std::collections::{BTreeMap, BTreeSet};

use crewlet_state::fleet_store::FleetStore;
use nodeproto::cluster::{Links, View};
use nodeproto::fault::Kind;

use super::findings::{A_CATCH_UP, AN_ELECTION, BRIEFLY, Round};
use super::pulse::Pulse;
use super::{Options, Own, links};
use crate::broker::ServerState;

/// How long a failed handshake may explain a missing link. Brokers dial every second.
const HANDSHAKE_NAMED_FOR: std::time::Duration = std::time::Duration::from_secs(30);

/// Returns what a member knows of its streams.
pub(super) async fn look(
    options: &Options,
    own: &Own,
    fleet_store: Option<&FleetStore>,
    pulse: &Pulse,
    round: &mut Round,
) -> Option<View> {
    let state = own.state.borrow().clone();
    let replies = match state {
        ServerState::Restarting { why, .. } => Err(format!("the node's broker does not run: {why}")),
        ServerState::Running => {
            let unheard = options.others().into_iter().filter(|member| !pulse.hears(member)).collect();
            // Only a member has leaders to tell about. A single broker is asked when the node does not hear itself.
            let asks = options.is_member() && (options.members.len() > 1 || !pulse.hears(&options.node));
            let view = async { if asks { own.system.view().await.map(Some) } else { Ok(None) } };
            let replies = tokio::try_join!(view, own.system.reached(&unheard));
            replies.map_err(|unknown| format!("the node's broker runs, and does not answer: {}", unknown.cause))
        }
    };
    let (view, mut reached) = match replies {
        Ok(replies) => replies,
        Err(why) => {
            round.found(Kind::BrokerDown, "", BRIEFLY, why);
            round.unknown([Kind::MemberUnreachable, Kind::RouteMissing, Kind::ReplicaBehind]);
            return None;
        }
    };
    for member in options.others() {
        reached.entry(member).or_insert(true);
    }
    // A node that grows into a cluster first runs its broker alone.
    if view.as_ref().is_none_or(|view| view.disabled || view.meta.is_some()) {
        look_at_links(options, own, &reached, fleet_store, round).await;
    }
    match &view {
        Some(view) if !view.disabled => look_at_groups(&options.node, view, &reached, round),
        Some(_) if !own.started_with.1.without_store && own.troubles.borrow().write_error.is_none() => {
            round.found(Kind::BrokerDown, "", BRIEFLY, "the node's broker has turned JetStream off. Restart the node");
        }
        Some(_) | None => {}
    }
    view
}

async fn look_at_links(
    options: &Options,
    own: &Own,
    reached: &BTreeMap<String, bool>,
    fleet_store: Option<&FleetStore>,
    round: &mut Round,
) {
    let those = |did: bool| reached.iter().filter(move |(_, reached)| **reached == did).map(|(name, _)| name);
    let linked: BTreeSet<&String> = those(true).collect();
    let silent: BTreeSet<&String> = those(false).collect();
    let left = linked.len() + usize::from(options.is_member());
    let all = options.members.len();
    if left <= all / 2 {
        let detail = format!("this node reaches {left} of {all} members. Start the others, or repair the network");
        round.found(Kind::NoQuorum, "", BRIEFLY, detail);
    }
    // The linked members tell a broker that is away from a link that is missing.
    let mut seen = Links::default();
    if let Some(fleet_store) = fleet_store.filter(|_| !silent.is_empty() && !linked.is_empty()) {
        let is_complete =
            |links: &Links| linked.iter().all(|by| silent.iter().all(|member| links.between(by, member).is_some()));
        seen = links::ask(&options.env, fleet_store.broadcast(), is_complete).await;
    }
    let handshake = own.certificates.as_ref().and_then(|routes| routes.failed_handshake(HANDSHAKE_NAMED_FOR));
    let handshake =
        handshake.map(|words| format!(". A TLS handshake of this broker has failed: {words}")).unwrap_or_default();
    for member in silent {
        let (kind, detail) = match linked.iter().find(|by| seen.between(by, member) == Some(true)) {
            Some(by) => (
                Kind::RouteMissing,
                format!("this broker has no link to {member}, and {by} has one. Check their addresses and firewalls"),
            ),
            None => (
                Kind::MemberUnreachable,
                format!(
                    "the broker of {member} does not answer. Check its node and host. If it runs, check the network \
                     and compare the members' cluster secrets"
                ),
            ),
        };
        round.found(kind, member, BRIEFLY, detail + &handshake);
    }
}

fn look_at_groups(node: &str, view: &View, reached: &BTreeMap<String, bool>, round: &mut Round) {
    let Some(meta) = &view.meta else { return };
    let leaderless: Vec<&str> =
        view.streams().filter(|stream| stream.group.leader.is_none()).map(|stream| &*stream.name).collect();
    if meta.leader.is_none() {
        round.found(Kind::NoQuorum, "", AN_ELECTION, "this broker knows no leader of the cluster");
    } else if !leaderless.is_empty() {
        round.found(
            Kind::NoQuorum,
            "",
            AN_ELECTION,
            format!("this broker knows no leader of {}", buckets(&leaderless)),
        );
    }
    let mut behind: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for stream in view.streams().filter(|stream| stream.group.leader.as_deref() == Some(node)) {
        // A member that does not answer has a fault of its own.
        let late = stream.group.replicas.iter().filter(|late| !late.current && reached.get(&late.name) == Some(&true));
        late.for_each(|replica| behind.entry(&replica.name).or_default().push(&stream.name));
    }
    for (member, streams) in behind {
        let detail =
            format!("the broker of {member} lacks records of {}. Check its disk and its load", buckets(&streams));
        round.found(Kind::ReplicaBehind, member, A_CATCH_UP, detail);
    }
}

/// Names the first of these streams as a bucket.
pub(super) fn buckets(streams: &[&str]) -> String {
    let first = streams.iter().min().map_or("", |name| name.trim_start_matches("KV_"));
    match streams.len() {
        1 => format!("the bucket {first}"),
        all => format!("{all} buckets, such as {first}"),
    }
}
