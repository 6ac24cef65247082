//! Compares the members in the node files with the members of the brokers, and plans the next safe change.
//!
//! Members are compared by id, never by address. `docs/internals/cluster.md` has the rules. Tests: `members/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use coordproto::jetstream::requests::StreamConfig;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// A leader hears from a running broker every second.
const SILENT_AFTER_NS: u64 = 5_000_000_000;

/// A replica under load is always some writes behind.
const LAG_MAX: u64 = 64;

/// What a node's file says about the members. The node's presence has these fields.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Listed {
    /// The ids in `stream.cluster.peers`.
    pub brokers: BTreeSet<String>,
    /// `stream.replicas`, if the file sets it.
    pub replicas: Option<u8>,
}

impl Listed {
    /// The members and the replicas of one file.
    pub fn new(brokers: impl IntoIterator<Item = String>, replicas: Option<u8>) -> Listed {
        Listed { brokers: brokers.into_iter().collect(), replicas }
    }
}

/// The members of a Raft group as its leader reports them: `meta_cluster` in `JSZ`, or `cluster` in a stream's info.
#[derive(Clone, Debug, Deserialize)]
pub struct Group {
    leader: String,
    #[serde(default)]
    replicas: Vec<Follower>,
}

#[derive(Clone, Debug, Deserialize)]
struct Follower {
    name: String,
    peer: String,
    current: bool,
    #[serde(default)]
    offline: bool,
    /// Nanoseconds since the leader heard from it. 0: never.
    #[serde(default)]
    active: u64,
    #[serde(default)]
    lag: u64,
}

/// One member of a group.
struct Peer {
    id: String,
    /// The node's id. The peer id, if the leader has never met the broker.
    name: String,
    runs: bool,
    is_current: bool,
}

impl Group {
    fn peers(&self) -> Vec<Peer> {
        let leader = Peer { id: peer_id(&self.leader), name: self.leader.clone(), runs: true, is_current: true };
        let follower = |Follower { name, peer, current, offline, active, lag }: &Follower| {
            let runs = !offline && (1..SILENT_AFTER_NS).contains(active);
            let name = if peer_id(name) == *peer { name } else { peer };
            Peer { id: peer.clone(), name: name.clone(), runs, is_current: runs && (*current || *lag <= LAG_MAX) }
        };
        std::iter::once(leader).chain(self.replicas.iter().map(follower)).collect()
    }
}

/// The stream of a bucket, from `STREAM.LIST`.
#[derive(Clone, Debug, Deserialize)]
pub struct Stream {
    /// Its settings.
    pub config: StreamConfig,
    cluster: Group,
}

impl Stream {
    /// The member that leads it.
    pub fn leader(&self) -> &str {
        &self.cluster.leader
    }

    /// Whether this member runs, and has its records.
    pub fn is_current_on(&self, member: &str) -> bool {
        self.cluster.peers().iter().any(|peer| peer.name == member && peer.is_current)
    }

    /// Whether a majority without this member has its records, and no other member is being filled.
    pub fn can_refill(&self, member: &str) -> bool {
        let peers = self.cluster.peers();
        let running = || peers.iter().filter(|peer| peer.runs && peer.id != peer_id(member));
        running().count() > peers.len() / 2 && running().all(|peer| peer.is_current)
    }
}

/// The reply to `POST /members/{member}/lead`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LeadersMoved {
    /// How many buckets the member leads now.
    pub buckets: usize,
    /// How many of them had another leader.
    pub moved: usize,
}

/// The reply to `POST /members/{member}/retire`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Retired {
    /// Whether this request removed the member. `false`: the brokers had no such member.
    pub removed: bool,
    /// The members that remain.
    pub members: BTreeSet<String>,
}

/// A change of the brokers that keeps every quorum.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Gives these streams their new settings, which have another number of replicas.
    Resize(Vec<StreamConfig>),
    /// Removes a member. The brokers move its replicas to the others.
    Remove {
        /// Its node id, if known.
        member: String,
        /// Its id among the brokers.
        peer: String,
    },
    /// Elects another leader of the members, which then fills every bucket that lacks a replica.
    Refill,
}

/// The files and the brokers at one moment.
pub struct Survey {
    own: Listed,
    /// What the listed members announce. A member that does not run is absent.
    announced: BTreeMap<String, Listed>,
    peers: Vec<Peer>,
    /// The peer ids of the members that joined after this node had read its file.
    newcomers: BTreeSet<String>,
    streams: Vec<Stream>,
}

impl Survey {
    /// `own` is this node's file, `announced` has those of the live nodes, and `meta` is the brokers' meta group.
    pub fn new(own: Listed, mut announced: BTreeMap<String, Listed>, meta: &Group, streams: Vec<Stream>) -> Survey {
        let mut peers = meta.peers();
        for name in announced.values().chain([&own]).flat_map(|listed| &listed.brokers) {
            let id = peer_id(name);
            peers.iter_mut().filter(|peer| peer.id == id).for_each(|peer| peer.name.clone_from(name));
        }
        announced.retain(|node, _| own.brokers.contains(node));
        Survey { own, announced, peers, newcomers: BTreeSet::new(), streams }
    }

    /// The peer ids of the brokers' members.
    pub fn peer_ids(&self) -> BTreeSet<String> {
        self.peers.iter().map(|peer| peer.id.clone()).collect()
    }

    /// Makes [`next_step`](Self::next_step) keep every member that is not in `first`, the peer ids of the node's first survey.
    /// The node's file is older than such a member, so it does not ask for its removal.
    pub fn keep_newer_than(&mut self, first: &BTreeSet<String>) {
        self.newcomers = &self.peer_ids() - first;
    }

    /// Every difference: its subject, and what mends it.
    pub fn differences(&self) -> BTreeMap<String, String> {
        let mut found = BTreeMap::new();
        for (node, listed) in self.announced.iter().filter(|(_, listed)| listed.brokers != self.own.brokers) {
            let theirs = names(&listed.brokers);
            let ours = names(&self.own.brokers);
            let detail = format!(
                "{node} lists the members {theirs}, and this node lists {ours}: \
                 give all nodes the same stream.cluster.peers, and restart them one by one"
            );
            found.insert(node.clone(), detail);
        }
        for name in self.own.brokers.iter().filter(|name| self.peer(name).is_none()) {
            let detail = format!(
                "stream.cluster.peers lists {name}, and the brokers have no such member: \
                 start {name} with this list, or correct the list and restart this node"
            );
            found.insert(name.clone(), detail);
        }
        for Peer { name, runs, .. } in self.unlisted() {
            let stop = if *runs { format!("stop {name} and ") } else { String::new() };
            let detail = format!(
                "the brokers have the member {name}, and stream.cluster.peers does not list it: \
                 {stop}run `crewlet retire {name}`, or correct the list and restart this node"
            );
            found.insert(name.clone(), detail);
        }
        let wanted = self.own.replicas.map_or_else(|| self.replicas(), usize::from);
        let held = |stream: &Stream| stream.config.replicas.min(stream.cluster.replicas.len() + 1);
        let short: Vec<_> = self.streams.iter().map(held).filter(|held| *held < wanted).collect();
        if let Some(fewest) = short.iter().min() {
            let detail = format!(
                "{} buckets have {fewest} of {wanted} replicas: the nodes add the others \
                 when all members run with the same stream.cluster.peers and stream.replicas",
                short.len()
            );
            found.insert(String::new(), detail);
        }
        found
    }

    /// The change that a node makes by itself. Except for a refill, every listed member must run, and announce the same members.
    pub fn next_step(&self) -> Option<Step> {
        // A removal leaves this gap if the successor had only just connected. The brokers do not close it later.
        let has_gap = |Stream { config, cluster }: &Stream| {
            cluster.replicas.len() + 1 < config.replicas && config.replicas <= self.peers.len()
        };
        if self.streams.iter().any(has_gap) && self.peers.iter().all(|peer| peer.runs) {
            return Some(Step::Refill);
        }
        let agrees = |name: &String| {
            self.announced.get(name).is_some_and(|listed| listed.brokers == self.own.brokers)
                && self.peer(name).is_some_and(|peer| peer.runs)
        };
        if !self.own.brokers.iter().all(agrees) || self.unlisted().any(|peer| peer.runs) {
            return None;
        }
        let members = self.own.brokers.len();
        let wanted = self.replicas();
        let resize = |selected: &dyn Fn(usize) -> bool, replicas| {
            let streams = self.streams.iter().filter(|stream| selected(stream.config.replicas));
            let resized: Vec<_> = streams.map(|stream| StreamConfig { replicas, ..stream.config.clone() }).collect();
            (!resized.is_empty()).then_some(Step::Resize(resized))
        };
        if let Some(fewer) = resize(&|replicas| replicas > members, members) {
            return Some(fewer);
        }
        match self.unlisted().find(|peer| !self.newcomers.contains(&peer.id)) {
            Some(peer) if self.obstacle(peer).is_some() => None,
            Some(peer) => Some(Step::Remove { member: peer.name.clone(), peer: peer.id.clone() }),
            // A running node reads a bucket with one replica in a way that is wrong for several.
            None => resize(&|replicas| 1 < replicas && replicas < wanted, wanted),
        }
    }

    /// What an operator's request to remove `member` leads to: the peer id to remove, if any, and the reply.
    ///
    /// # Errors
    /// Why the member must stay.
    pub fn retire(&self, member: &str) -> Result<(Option<String>, Retired), String> {
        let leaves = self.peer(member);
        if let Some(obstacle) = leaves.and_then(|peer| self.obstacle(peer)) {
            return Err(obstacle);
        }
        let id = leaves.map(|peer| peer.id.clone());
        let stay = self.peers.iter().filter(|peer| Some(&peer.id) != id.as_ref());
        let retired = Retired { removed: id.is_some(), members: stay.map(|peer| peer.name.clone()).collect() };
        Ok((id, retired))
    }

    /// Why this member must stay.
    fn obstacle(&self, Peer { id, name, runs, .. }: &Peer) -> Option<String> {
        if *runs {
            return Some(format!("the broker of {name} answered in the last 5 s: stop {name} first"));
        }
        let stay = self.peers.len() - 1;
        let needed = self.streams.iter().map(|stream| stream.config.replicas).fold(self.own.brokers.len(), usize::max);
        if stay < needed {
            return Some(format!("{stay} of {needed} members would remain: start the node that replaces {name} first"));
        }
        if self.peers.iter().filter(|peer| peer.runs).count() <= self.peers.len() / 2 {
            return Some("most of the members do not answer: start them first".to_owned());
        }
        self.streams.iter().find_map(|Stream { config, cluster }| {
            let holders = cluster.peers();
            let current = holders.iter().filter(|holder| holder.is_current && holder.id != *id).count();
            let is_held = holders.iter().any(|holder| holder.id == *id);
            if is_held && current <= holders.len() / 2 {
                return Some(format!("only {current} other replicas of {} are current: try again later", config.name));
            }
            // The brokers choose the successor once, among the members that run.
            let is_successor = |peer: &Peer| peer.runs && holders.iter().all(|holder| holder.id != peer.id);
            (is_held && !self.peers.iter().any(is_successor)).then(|| {
                format!("no running member can take over {}: start the node that replaces {name}", config.name)
            })
        })
    }

    /// The replicas of each bucket: the lowest setting of any member, or else one on each member.
    fn replicas(&self) -> usize {
        let set = self.announced.values().chain([&self.own]).filter_map(|listed| listed.replicas);
        set.map(usize::from).fold(self.own.brokers.len(), usize::min)
    }

    /// The member with this node id or peer id.
    fn peer(&self, name: &str) -> Option<&Peer> {
        let id = peer_id(name);
        self.peers.iter().find(|peer| peer.id == id || peer.id == name)
    }

    fn unlisted(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| !self.own.brokers.contains(&peer.name))
    }
}

/// The id of a server in Raft groups. After a restart, a leader knows an absent member only by this id.
fn peer_id(name: &str) -> String {
    const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    Sha256::digest(name).iter().take(8).map(|byte| char::from(DIGITS[usize::from(byte % 62)])).collect()
}

fn names(members: &BTreeSet<String>) -> String {
    members.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
