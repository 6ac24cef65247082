//! Says whether a node may stop, and stops it when an operator asks.
//!
//! Any node answers for any other, from what the fleet's store and its brokers say. Uses [`coordproto::placement`].
//! Tests: `control/tests/stopping.rs`.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::jetstream::info::ReplicaState;
use coordproto::placement::{PlacementNode, unplaceable};
use crewlet_cluster::certificates::CREDENTIALS_FILE;
use crewlet_cluster::status::margin;
use crewlet_state::fleet_store::ask::json;
use crewlet_state::fleet_store::{Nodes, members_of};
use crewlet_state::seal::sealed_with;
use crewlet_state::seal::source::JOIN_ID;
use engine::Acquire;
use engine::slots::config::RevisionBody;
use nodeproto::api::node::{MayStop, StopCheck, StopReason};
use nodeproto::cluster::pairs;
use nodeproto::fault::Kind;
use nodeproto::presence::Presence;
use serde::{Deserialize, Serialize};

use super::{Control, Dependencies, SharedControl};

/// The subject on which a node is asked to stop.
const DRAIN_SUBJECT: &str = "drain";

/// How long a node may take to answer.
const PEER_REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node may take to say in the fleet's list that it stops.
const DRAIN_SHOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The TTL of the lease that lets one node stop at a time. If its holder dies, no other node can stop for this long.
const DRAIN_LOCK_TTL: Duration = Duration::from_secs(30);

/// How long replicas may take to catch up. Each is behind for a moment after a write.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// How many seats, keys or nodes one reason names.
const NAMED_MAX: usize = 10;

fn no(why: String) -> StopReason {
    StopReason { may_stop: MayStop::No, why }
}

fn unknown(why: String) -> StopReason {
    StopReason { may_stop: MayStop::Unknown, why }
}

impl Control {
    /// Whether a node may stop now, with a warning about what waits until it is back. `None` if it is not in the fleet's list.
    ///
    /// # Errors
    /// Unknown, when the list of nodes cannot be read.
    pub(crate) async fn may_stop(&self, node: &str) -> Result<Option<(StopCheck, Option<String>)>, engine::Error> {
        let shared = &self.0;
        let mut present = shared.deps.fleet_store.nodes().await?;
        // Another node that is draining cannot take over any work, so it does not count.
        present.retain(|id, about| id == node || about.draining != Some(true));
        let Some(about) = present.get(node) else { return Ok(None) };
        let mut reasons: Vec<StopReason> = shared.seats_without_a_place(node, &present).await.into_iter().collect();
        reasons.extend(roles_left(node, about, &present));
        reasons.extend(bad_certificates(node, about, &present));
        reasons.extend(clients_left(node, about, &present));
        reasons.extend(shared.missing_references(node, about).await);
        reasons.extend(shared.keys_without_a_holder(node, &present).await);
        match about.brokers.clone() {
            None => reasons.push(unknown(format!("{node} does not say where the fleet's records are"))),
            Some(brokers) if brokers.contains(node) => {
                let brokers = Box::pin(shared.after_replacement(brokers, &present)).await;
                reasons.extend(brokers_left(node, &brokers, &present));
                let links = Box::pin(shared.links_left(node, &brokers, &present));
                let (replicas, links) = tokio::join!(shared.replicas_left(node), links);
                reasons.extend(replicas.into_iter().chain(links));
            }
            Some(_) => {}
        }
        let may_stop = reasons.iter().map(|reason| reason.may_stop).max().unwrap_or(MayStop::Yes);
        Ok(Some((StopCheck { node: node.to_owned(), may_stop, reasons }, data_warning(node, &present))))
    }

    /// Keeps all other nodes from being stopped, until the result is dropped. `None` while another one is.
    ///
    /// # Errors
    /// Unknown.
    pub async fn stop_alone(&self) -> Result<Option<Box<dyn Any + Send>>, engine::Error> {
        match self.0.deps.fleet_store.acquire("worker:drain", DRAIN_LOCK_TTL).await? {
            Acquire::Held(lease) => Ok(Some(Box::new(lease) as Box<dyn Any + Send>)),
            Acquire::Refused(_) => Ok(None),
        }
    }

    /// Waits until the fleet's list says that a node stops. A check of another node relies on it.
    async fn until_drain_is_shown(&self, node: &str) {
        let Dependencies { env, fleet_store, .. } = &self.0.deps;
        let by = env.now() + DRAIN_SHOWN_TIMEOUT;
        while env.now() < by {
            let stops = |present: &Nodes| present.get(node).is_none_or(|about| about.draining == Some(true));
            match fleet_store.nodes().await {
                Ok(present) if stops(&present) => return,
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "nodes_not_listed"),
            }
            env.sleep(DRAIN_SHOWN_TIMEOUT / 50).await;
        }
    }

    /// Asks a node to give up its seats, and to stop. Returns whether it has agreed.
    ///
    /// # Errors
    /// Unknown without a connection.
    pub async fn drain(&self, node: &str, by: &str) -> Result<bool, coordproto::answer::Unknown> {
        let shared = &self.0;
        if node == shared.options.node {
            shared.drain_requested_by.send_replace(Some(by.to_owned()));
            self.until_drain_is_shown(node).await;
            return Ok(true);
        }
        let question = json(&DrainRequest { node: node.to_owned(), by: by.to_owned() });
        let answer = shared.topic(DRAIN_SUBJECT).ask_all(question, PEER_REPLY_TIMEOUT).await?.next_raw().await;
        let agreed = answer.is_some_and(|answer| answer == node);
        if agreed {
            self.until_drain_is_shown(node).await;
        }
        Ok(agreed)
    }

    /// Waits until an operator asks this node to stop, and returns the operator.
    pub async fn asked_to_drain(&self) -> String {
        let mut asked = self.0.drain_requested_by.subscribe();
        asked.wait_for(Option::is_some).await.expect("this handle has the sender").clone().unwrap_or_default()
    }
}

/// The question to a node.
#[derive(Serialize, Deserialize)]
struct DrainRequest {
    node: String,
    by: String,
}

impl SharedControl {
    /// Stops this node when an operator asks for it through another one.
    pub(super) async fn answer_drains(&self) {
        let answer = |question: bytes::Bytes| async move {
            let DrainRequest { node, by } = serde_json::from_slice(&question).ok()?;
            (node == self.options.node).then(|| {
                self.drain_requested_by.send_replace(Some(by));
                node.into()
            })
        };
        self.topic(DRAIN_SUBJECT).serve(answer, |unknown| tracing::debug!(%unknown, "drain_not_answered")).await;
    }

    /// The seats that only this node may hold.
    async fn seats_without_a_place(&self, node: &str, present: &Nodes) -> Option<StopReason> {
        let target = match self.deps.fleet_store.config().target().await {
            Ok(target) => target?,
            Err(error) => return Some(unknown(format!("the company's current revision is unknown: {error}"))),
        };
        let applied = self.deps.runtime.current().filter(|applied| applied.epoch == target.epoch);
        let Some(applied) = applied else {
            return Some(unknown(format!("{} has not applied the current company yet", self.options.node)));
        };
        let mut nodes: BTreeMap<String, PlacementNode> =
            present.iter().map(|(id, about)| (id.clone(), about.placement())).collect();
        let dark = |nodes: &BTreeMap<String, PlacementNode>| -> BTreeSet<String> {
            let roles = applied.company.roles.iter().map(|(seat, role)| (seat.as_str(), &role.placement));
            unplaceable(roles, nodes).map(|(seat, _)| seat.to_owned()).collect()
        };
        let before = dark(&nodes);
        nodes.remove(node);
        let lost: BTreeSet<String> = dark(&nodes).difference(&before).cloned().collect();
        (!lost.is_empty()).then(|| no(format!("no other live node may hold {}", list_names("seat", &lost))))
    }

    /// Objects if a reference has lost its value.
    /// The node still has the old value in memory, but would restart without a company.
    async fn missing_references(&self, node: &str, about: &Presence) -> Option<StopReason> {
        let would_fail = |why: &str| no(format!("{node} would have no company after a restart: {why}"));
        if let Some(fault) = about.faults.iter().flatten().find(|fault| fault.kind == Kind::ReferenceMissing) {
            return Some(would_fail(&fault.detail));
        }
        // The presence shows that fault only after some seconds, so this node also checks the references itself.
        let applied = self.deps.runtime.current()?;
        match self.unresolved(&applied.company).await.map(|all| all.into_iter().next()) {
            Ok(None) => None,
            Ok(Some(first)) if node == self.options.node => Some(would_fail(&first.why)),
            Ok(Some(first)) => {
                Some(unknown(format!("on {}, {}. {node} needs a variable of that name", self.options.node, first.why)))
            }
            Err(error) => Some(unknown(format!("it is not known whether the company's secrets exist: {error}"))),
        }
    }

    /// The keys that only this node has, if something is sealed with them.
    async fn keys_without_a_holder(&self, node: &str, present: &Nodes) -> Vec<StopReason> {
        let fleet_store = &self.deps.fleet_store;
        let mut own = present.get(node).and_then(|about| about.key_ids.clone()).unwrap_or_default();
        let mut silent = BTreeSet::new();
        for (id, about) in present.iter().filter(|(id, _)| *id != node) {
            match &about.key_ids {
                Some(keys) => own.retain(|key| !keys.contains(key)),
                None => drop(silent.insert(id.clone())),
            }
        }
        if own.is_empty() {
            return Vec::new();
        }
        let sealed = async {
            let mut keys: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
            let mut note = |sealed: &[u8], what: String| {
                if let Some(key) = sealed_with(sealed) {
                    keys.entry(key.to_owned()).or_default().insert(what);
                }
            };
            for row in fleet_store.secrets().list_by_quorum().await? {
                note(row.record.sealed.bytes(), format!("the secret {}", row.record.name));
            }
            if let Some(target) = fleet_store.config().target().await?
                && let RevisionBody::Body(body) = fleet_store.config().payload(&target.revision).await?
            {
                note(&body, "the configuration".to_owned());
            }
            for key in fleet_store.keys().get(()).await?.into_iter().flat_map(|row| row.record.keys) {
                keys.entry(key.0).or_default().insert("the conversations".to_owned());
            }
            Ok::<_, coordproto::answer::Error>(keys)
        };
        let sealed = match sealed.await {
            Ok(sealed) => sealed,
            Err(error) => return vec![unknown(format!("it is not known what is sealed with its keys: {error}"))],
        };
        let lost = own.iter().filter_map(|key| Some((key, sealed.get(key)?)));
        let reason = |(key, sealed): (&String, &BTreeSet<String>)| {
            let why = format!("it alone has the key {key}, which seals {}", list_names("record", sealed));
            match silent.is_empty() {
                true => no(why),
                false => unknown(format!("{why}; {} do not say which keys they have", list_names("node", &silent))),
            }
        };
        lost.map(reason).collect()
    }

    /// The current members. A node's file names a retired member until the node restarts,
    /// but the buckets show the successor.
    async fn after_replacement(&self, listed: BTreeSet<String>, present: &Nodes) -> BTreeSet<String> {
        let Some(store) = self.deps.fleet_store.nats() else { return listed };
        if listed.iter().all(|member| present.contains_key(member)) {
            return listed;
        }
        // `replicas_left` reports an unknown answer.
        let Ok(buckets) = store.replicas().await else { return listed };
        let actual: BTreeSet<String> = buckets.into_iter().flat_map(|(_, all)| all).map(|it| it.name).collect();
        if actual.len() == listed.len() { actual } else { listed }
    }

    /// Objects if the remaining members do not reach each other directly.
    /// Brokers forward a request over one link at most.
    async fn links_left(&self, node: &str, brokers: &BTreeSet<String>, present: &Nodes) -> Vec<StopReason> {
        let Dependencies { env, fleet_store, .. } = &self.deps;
        if fleet_store.nats().is_none() {
            return Vec::new();
        };
        let staying =
            brokers.iter().filter(|broker| *broker != node && present.contains_key(*broker)).cloned().collect();
        let links = margin::links(env, fleet_store, &staying).await;
        let reason = |(a, b)| match links.between(a, b) {
            Some(true) => None,
            Some(false) => Some(no(format!("the members that stay cannot reach each other: {a} and {b} have no link"))),
            None => Some(unknown(format!("it is not known whether {a} and {b} reach each other"))),
        };
        pairs(&staying).filter_map(reason).collect()
    }

    /// Whether each bucket keeps a majority of current replicas.
    async fn replicas_left(&self, node: &str) -> Vec<StopReason> {
        let Some(store) = self.deps.fleet_store.nats() else { return Vec::new() };
        let env = &self.deps.env;
        let by = env.now() + CATCH_UP_TIMEOUT;
        loop {
            let reasons = match store.replicas().await {
                Ok(buckets) => without_majority(node, &buckets),
                Err(error) => vec![unknown(format!("the state of the replicas is unknown: {error}"))],
            };
            if reasons.is_empty() || env.now() >= by {
                return reasons;
            }
            env.sleep(CATCH_UP_TIMEOUT / 10).await;
        }
    }
}

/// The roles that only this node has. Other checks cover its seats and its broker.
fn roles_left(node: &str, about: &Presence, present: &Nodes) -> Option<StopReason> {
    let mut own: BTreeSet<String> = about.roles.iter().flatten().cloned().collect();
    own.retain(|role| matches!(&**role, "ingress" | "workers"));
    let mut says_all = true;
    for (_, about) in present.iter().filter(|(id, _)| *id != node) {
        match &about.roles {
            Some(roles) => own.retain(|role| !roles.contains(role)),
            None => says_all = false,
        }
    }
    let reason = if says_all { no } else { unknown };
    (!own.is_empty()).then(|| reason(format!("no other live node reports {}", list_names("role", &own))))
}

/// The client nodes whose join credential no other live member admits.
fn clients_left(node: &str, about: &Presence, present: &Nodes) -> Option<StopReason> {
    let is_client = |about: &Presence| about.client == Some(true);
    let admitted = about.secret_ids.iter().flatten().filter(|id| id.starts_with(JOIN_ID) && !is_client(about));
    let mut only_here: BTreeSet<&String> = admitted.collect();
    for (_, other) in present.iter().filter(|(id, other)| *id != node && !is_client(other)) {
        only_here.retain(|id| !other.secret_ids.as_ref().is_some_and(|ids| ids.contains(*id)));
    }
    let depends =
        |about: &Presence| is_client(about) && about.secret_ids.iter().flatten().any(|id| only_here.contains(id));
    let clients: BTreeSet<String> =
        present.iter().filter(|(_, about)| depends(about)).map(|(id, _)| id.clone()).collect();
    (!clients.is_empty()).then(|| {
        let clients = list_names("client node", &clients);
        no(format!("no other live member admits {clients}. Give all members the same credentials_file"))
    })
}

/// Stopping the only node with the role `data` gives just a warning. Otherwise it would block every rolling upgrade.
fn data_warning(node: &str, present: &Nodes) -> Option<String> {
    let keepers = present.iter().filter(|(_, about)| about.roles.iter().flatten().any(|role| role == "data"));
    keepers.map(|(id, _)| id).eq([node]).then(|| {
        format!("no other live node reports the role data: events wait in the nodes' outboxes until {node} is back")
    })
}

/// The certificates that would keep the node from returning: its own, and those of the members.
fn bad_certificates(node: &str, about: &Presence, present: &Nodes) -> Vec<StopReason> {
    let needed =
        present.iter().filter(|(id, _)| *id == node || members_of(about, present).is_some_and(|all| all.contains(*id)));
    let faults = needed.flat_map(|(id, about)| about.faults.iter().flatten().map(move |fault| (id, fault)));
    let bad =
        faults.filter(|(_, fault)| fault.kind == Kind::CertificateInvalid && fault.subject.starts_with("stream."));
    // A member keeps its earlier join credentials while it runs.
    let bad = bad.filter(|(id, fault)| *id == node || fault.subject != CREDENTIALS_FILE);
    bad.map(|(id, fault)| no(format!("{node} could not connect again. On {id}, {}", fault.detail))).collect()
}

/// Whether a majority of the brokers is left.
fn brokers_left(node: &str, brokers: &BTreeSet<String>, present: &Nodes) -> Option<StopReason> {
    let left: BTreeSet<String> =
        brokers.iter().filter(|broker| *broker != node && present.contains_key(*broker)).cloned().collect();
    (left.len() <= brokers.len() / 2).then(|| match brokers.len() {
        1 => no("the fleet's records are in its broker only".to_owned()),
        all => no(format!("of {all} brokers with the fleet's records, {} would be left", left.len())),
    })
}

/// The brokers that are behind, if a bucket would have no majority of current replicas.
fn without_majority(node: &str, buckets: &[(String, Vec<ReplicaState>)]) -> Vec<StopReason> {
    let mut behind: BTreeMap<&str, (BTreeSet<String>, bool)> = BTreeMap::new();
    let mut alone = BTreeSet::new();
    for (bucket, replicas) in buckets.iter().filter(|(_, replicas)| replicas.iter().any(|replica| replica.name == node))
    {
        let others = || replicas.iter().filter(|replica| replica.name != node);
        let is_current = |replica: &&ReplicaState| replica.current && !replica.offline;
        if others().filter(is_current).count() > replicas.len() / 2 {
            continue;
        }
        if others().next().is_none() {
            alone.insert(bucket.clone());
        }
        for replica in others().filter(|replica| !is_current(replica)) {
            let (buckets, is_offline) = behind.entry(&replica.name).or_default();
            buckets.insert(bucket.clone());
            *is_offline |= replica.offline;
        }
    }
    let reason = |(broker, (buckets, is_offline)): (&str, (BTreeSet<String>, bool))| {
        let state = if is_offline { "is away" } else { "does not have all records yet" };
        no(format!("the broker of {broker} {state}: {}", list_names("bucket", &buckets)))
    };
    let alone =
        (!alone.is_empty()).then(|| no(format!("its broker has the only copy of {}", list_names("bucket", &alone))));
    alone.into_iter().chain(behind.into_iter().map(reason)).collect()
}

/// Lists at most [`NAMED_MAX`] of the names.
fn list_names(what: &str, names: &BTreeSet<String>) -> String {
    let first = names.iter().take(NAMED_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len() {
        1 => format!("the {what} {first}"),
        all if all <= NAMED_MAX => format!("the {what}s {first}"),
        all => format!("{all} {what}s: {first} and others"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_without_a_current_majority_names_the_brokers_behind() {
        let replica = |name: &str, current, offline| ReplicaState { name: name.to_owned(), current, offline, lag: 0 };
        let bucket = |name: &str, replicas: &[ReplicaState]| (name.to_owned(), replicas.to_vec());
        let three = [replica("n1", true, false), replica("n2", true, false), replica("n3", true, false)];
        let late = [three[0].clone(), three[1].clone(), replica("n3", false, false)];
        let away = [three[0].clone(), replica("n2", false, true), three[2].clone()];
        assert_eq!(without_majority("n1", &[bucket("a", &three), bucket("b", &[])]), []);
        assert_eq!(without_majority("n3", &[bucket("a", &late)]), [], "the others have everything");
        assert_eq!(without_majority("n9", &[bucket("a", &late)]), [], "it has no replica");
        let buckets = [bucket("a", &late), bucket("b", &late), bucket("c", &away)];
        let why: Vec<String> = without_majority("n1", &buckets).into_iter().map(|reason| reason.why).collect();
        let expected = [
            "the broker of n2 is away: the bucket c",
            "the broker of n3 does not have all records yet: the buckets a, b",
        ];
        assert_eq!(why, expected);
        let why = without_majority("n1", &[bucket("a", &three[..1])]).into_iter().map(|reason| reason.why);
        assert_eq!(why.collect::<Vec<_>>(), ["its broker has the only copy of the bucket a"]);
        let five = [&three[..], &[replica("n4", true, false), replica("n5", false, true)]].concat();
        assert_eq!(without_majority("n1", &[bucket("a", &five)]), []);
    }

    #[test]
    fn last_member_that_admits_a_live_client_must_not_stop() {
        let node = |id: &str, credentials: &[&str]| {
            let secret_ids = Vec::from_iter(credentials.iter().map(|name| format!("{JOIN_ID}{name}")));
            let about = serde_json::json!({"client": id.starts_with('c'), "secret_ids": secret_ids});
            (id.to_owned(), Presence::read(Some(&about)))
        };
        let members = [node("n1", &["old", "new", "unused"]), node("n2", &["old"]), node("n3", &[])];
        let clients = [node("c1", &["old"]), node("c2", &["new"]), node("c3", &["new"])];
        let present = Nodes::from_iter(members.into_iter().chain(clients));
        let refused = Vec::from_iter(present.iter().filter_map(|(id, about)| clients_left(id, about, &present)));
        let why = "no other live member admits the client nodes c2, c3. Give all members the same credentials_file";
        assert_eq!(refused, [no(why.to_owned())]);
    }

    #[test]
    fn only_node_with_the_role_data_may_stop_with_a_warning() {
        let node = |id: &str, role| (id.to_owned(), Presence::read(Some(&serde_json::json!({"roles": [role]}))));
        for (other, warns) in [("seats", true), ("data", false)] {
            let present = Nodes::from([node("n1", "data"), node("n2", other)]);
            assert_eq!(roles_left("n1", &present["n1"], &present), None);
            assert_eq!(["n1", "n2"].map(|id| data_warning(id, &present).is_some()), [warns, false]);
        }
    }
}
