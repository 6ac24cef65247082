//! How many more members may fail, and whether the members that stay reach each other.
//!
//! Uses [`nodeproto::cluster`] and the members' answers. Tests: `engine/node/tests/node/faults/links.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crewlet_state::fleet_store::{FleetStore, NatsBuckets, Nodes, members_of};
use engine::env::Env;
use nodeproto::api::fleet::Margin;
use nodeproto::cluster::{Links, may_fail, pairs};

use super::Sources;
use crate::monitor::links;

/// How often the replicas are read, and the wait in between. Each is behind for a moment after a write.
const READS: u32 = 4;
const READ_AGAIN_AFTER: Duration = Duration::from_millis(150);

/// A margin, with the numbers behind it.
pub struct Survey {
    pub margin: Margin,
    /// How many members answer another member. `None` if that is unknown.
    pub reachable: Option<usize>,
    /// How many replicas of all buckets are away or lack records. `None` if that is unknown.
    pub behind: Option<usize>,
    /// Whether every member, link and replica is known to work.
    pub is_sound: bool,
}

/// The links between these members, as the members see them now.
pub async fn links(env: &Env, fleet_store: &FleetStore, members: &BTreeSet<String>) -> Links {
    let is_complete = |links: &Links| pairs(members).all(|(a, b)| links.between(a, b).is_some());
    links::ask(env, fleet_store.broadcast(), is_complete).await
}

/// The margin alone, without a reading of the seats.
pub async fn now(Sources { env, fleet_store, node, .. }: Sources<'_>) -> Result<Margin, engine::Error> {
    let present = fleet_store.nodes().await?;
    Ok(Box::pin(read(env, fleet_store, node, &present)).await)
}

/// The margin of the fleet, as `node` sees it.
pub(super) async fn read(env: &Env, fleet_store: &FleetStore, node: &str, present: &Nodes) -> Margin {
    survey(env, fleet_store, node, present).await.margin
}

/// The state of the members, as `node` sees it. It takes a request for each bucket, and more while a replica is behind.
pub async fn survey(env: &Env, fleet_store: &FleetStore, node: &str, present: &Nodes) -> Survey {
    let unknown = |members, why: String| Survey {
        margin: Margin { members, may_fail: None, reasons: vec![why] },
        reachable: None,
        behind: None,
        is_sound: false,
    };
    let unreplicated = |members: usize| Survey {
        margin: Margin {
            members: Some(members),
            may_fail: Some(0),
            reasons: (members > 1).then(|| "the buckets have one replica".to_owned()).into_iter().collect(),
        },
        reachable: (members == 1).then_some(1),
        behind: Some(0),
        is_sound: true,
    };
    let Some(store) = fleet_store.nats() else { return unreplicated(1) };
    let Some(members) = present.get(node).and_then(|about| members_of(about, present)) else {
        return unknown(None, format!("{node} is not in the list of nodes"));
    };
    let listed = (!members.is_empty()).then_some(members.len());
    let buckets = match current_replicas(env, store).await {
        Ok(buckets) => buckets,
        Err(error) => return unknown(listed, error.to_string()),
    };
    let size = listed.or_else(|| buckets.iter().map(|(size, _)| *size).max());
    if buckets.iter().all(|(size, _)| *size <= 1) {
        return unreplicated(size.map_or(1, |size| size.max(1)));
    }
    let replicas: BTreeSet<&String> = buckets.iter().flat_map(|(_, current)| current).collect();
    let live: BTreeSet<String> =
        members.iter().filter(|member| replicas.contains(member) || present.contains_key(*member)).cloned().collect();
    let links = links(env, fleet_store, &live).await;

    // The members are a group too: they elect the leader that every listing needs.
    let groups = || buckets.iter().map(|(size, current)| (*size, current)).chain(listed.map(|size| (size, &live)));
    // An external NATS does not tell its links. There, a current replica counts as linked.
    let least = |if_unknown: bool| {
        let linked = |a: &str, b: &str| listed.is_none() || links.between(a, b).unwrap_or(if_unknown);
        groups().map(|(size, sound)| may_fail(size, sound, linked).unwrap_or_default()).min()
    };
    let may_fail = least(true).filter(|most| least(false) == Some(*most));

    let lacks = |member: &&String| {
        !live.contains(*member) || buckets.iter().any(|(of, current)| Some(*of) == size && !current.contains(*member))
    };
    let lacking: Vec<&String> = members.iter().filter(lacks).collect();
    let mut reasons: Vec<String> = lacking.iter().map(|member| format!("{member} is away or behind")).collect();
    for (a, b) in pairs(&live).filter(|(a, b)| !lacking.iter().any(|member| member == a || member == b)) {
        match links.between(a, b) {
            Some(true) => {}
            Some(false) => reasons.push(format!("{a} and {b} have no link")),
            None => reasons.push(format!("the link between {a} and {b} is unknown")),
        }
    }
    let behind: usize = buckets.iter().map(|(size, current)| size.saturating_sub(current.len())).sum();
    let is_sound = reasons.is_empty() && behind == 0;
    if let Some(fewest) = buckets.iter().map(|(size, _)| *size).min().filter(|fewest| Some(*fewest) < size) {
        reasons.push(format!("a bucket has {fewest} replicas"));
    }
    // For minutes, an external NATS shows a server that has crashed only as behind.
    let answers = |member: &String| {
        let others = live.iter().filter(|other| *other != member);
        others.filter_map(|other| links.between(member, other)).max().map(usize::from)
    };
    let reachable = listed.and_then(|_| live.iter().map(answers).sum());
    Survey { margin: Margin { members: size, may_fail, reasons }, reachable, behind: Some(behind), is_sound }
}

/// For each bucket, the number of its replicas, and the brokers that have all its records.
async fn current_replicas(env: &Env, store: &NatsBuckets) -> Result<Vec<(usize, BTreeSet<String>)>, engine::Error> {
    let mut buckets: BTreeMap<String, (usize, BTreeSet<String>)> = BTreeMap::new();
    for read in 1..=READS {
        let mut is_settled = true;
        for (bucket, replicas) in store.replicas().await? {
            let (size, current) = buckets.entry(bucket).or_default();
            *size = replicas.len();
            for replica in replicas.into_iter().filter(|replica| !replica.offline) {
                is_settled &= replica.current || current.contains(&replica.name);
                current.extend(replica.current.then_some(replica.name));
            }
        }
        if is_settled || read == READS {
            break;
        }
        env.sleep(READ_AGAIN_AFTER).await;
    }
    Ok(buckets.into_values().collect())
}
