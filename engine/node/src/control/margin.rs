//! How many more members may fail, and whether the members that stay reach each other.
//!
//! Uses [`coordproto::cluster`] and the members' answers. Tests: `engine/node/tests/faults/links.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::cluster::{Links, may_fail, pairs};
use engine::Coordination;
use engine::env::Env;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::stopping::{BROKERS, names};
use crate::faults::FAULTS;
use crate::monitor::links;
use crate::plane::Plane;

/// How often the replicas are read, and the wait in between. Each is behind for a moment after a write.
const READS: u32 = 4;
const READ_AGAIN_AFTER: Duration = Duration::from_millis(150);

/// How many more members may fail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Margin {
    /// How many brokers keep the records. `None` if that is unknown.
    pub(crate) members: Option<usize>,
    /// How many more of them may fail, in the worst choice. `None` if that is unknown.
    pub(crate) may_fail: Option<usize>,
    /// Why it is unknown, or less than the number of members allows.
    pub(crate) reasons: Vec<String>,
}

/// What live nodes say about themselves, by id.
pub(super) type Presence = BTreeMap<String, Value>;

/// The links between these members, as the members see them now.
pub(super) async fn links(env: &Env, plane: &Plane, members: &BTreeSet<String>, present: &Presence) -> Links {
    let is_old = |member: &&String| present.get(*member).is_none_or(|about| about.get(FAULTS).is_none());
    let is_complete = |links: &Links| pairs(members).all(|(a, b)| links.between(a, b).is_some());
    links::ask(env, plane.broadcast(), members.iter().filter(is_old).cloned().collect(), is_complete).await
}

/// The margin of the fleet, as `node` sees it.
pub(super) async fn read(env: &Env, plane: &Plane, node: &str, present: &Presence) -> Margin {
    let Plane::Nats(store) = plane else { return Margin { members: Some(1), may_fail: Some(0), reasons: Vec::new() } };
    let Some(members) = present.get(node).and_then(|about| names(about, BROKERS)) else {
        return Margin { members: None, may_fail: None, reasons: vec![format!("{node} is not in the list of nodes")] };
    };
    let listed = (!members.is_empty()).then_some(members.len());
    let buckets = match current_replicas(env, store).await {
        Ok(buckets) => buckets,
        Err(error) => return Margin { members: listed, may_fail: None, reasons: vec![error.to_string()] },
    };
    let size = listed.or_else(|| buckets.iter().map(|(size, _)| *size).max());
    if buckets.iter().all(|(size, _)| *size <= 1) {
        let reasons = (size > Some(1)).then(|| "the buckets have one replica".to_owned());
        return Margin { members: size.max(Some(1)), may_fail: Some(0), reasons: reasons.into_iter().collect() };
    }
    let replicas: BTreeSet<&String> = buckets.iter().flat_map(|(_, current)| current).collect();
    let live: BTreeSet<String> =
        members.iter().filter(|member| replicas.contains(member) || present.contains_key(*member)).cloned().collect();
    let links = links(env, plane, &live, present).await;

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
    if let Some(fewest) = buckets.iter().map(|(size, _)| *size).min().filter(|fewest| Some(*fewest) < size) {
        reasons.push(format!("a bucket has {fewest} replicas"));
    }
    Margin { members: size, may_fail, reasons }
}

/// For each bucket, the number of its replicas, and the brokers that have all its records.
async fn current_replicas(env: &Env, store: &Coordination) -> Result<Vec<(usize, BTreeSet<String>)>, engine::Error> {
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
