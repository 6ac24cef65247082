//! A server's Raft groups, and the request that makes one of them elect.
//!
//! The request's format is private to nats-server, so only a verified series may get it. Uses `system`. Tests: in this file,
//! and `engine/node/tests/node/faults/early_elections.rs`.

use std::collections::{BTreeMap, BTreeSet};

use async_nats::Client;
use bytes::{BufMut, Bytes, BytesMut};
use coordproto::answer::Cause;
use futures_util::future::try_join;
use serde::Deserialize;

use super::system::{Reply, ask_server};

/// The candidate of a vote request. It has the length of a server's id in Raft, and names no server.
const CANDIDATE: &[u8; 8] = b"crewlet-";

/// One replica's view of its group.
#[derive(Deserialize)]
pub(super) struct RaftGroup {
    term: u64,
    /// The leader's id. `None` during an election.
    leader: Option<String>,
    quorum_needed: usize,
    /// The other replicas, by their ids.
    peers: BTreeMap<String, RaftPeer>,
}

#[derive(Deserialize)]
struct RaftPeer {
    name: String,
}

/// The groups of the client's server, by name: that of the members, and those of the fleet's streams and consumers.
pub(super) async fn read_all(client: &Client) -> Result<BTreeMap<String, RaftGroup>, Cause> {
    type ByAccount = BTreeMap<String, BTreeMap<String, RaftGroup>>;
    let read = |options| ask_server::<Reply<ByAccount>>(client, None, "RAFTZ", options);
    let (members, streams) = try_join(read("{}"), read(r#"{"account":"CREWLET"}"#)).await?;
    Ok(members.data.into_values().chain(streams.data.into_values()).flatten().collect())
}

impl RaftGroup {
    pub(super) fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Whether `member` leads, and a quorum of the replicas is among `witnesses`. `own` has this view.
    pub(super) fn has_lost_leader(&self, member: &str, own: &str, witnesses: &BTreeSet<&str>) -> bool {
        let leader = self.leader.as_ref().and_then(|id| self.peers.get(id));
        let replicas = self.peers.values().map(|peer| peer.name.as_str()).chain([own]);
        leader.is_some_and(|leader| leader.name == member)
            && replicas.filter(|replica| witnesses.contains(replica)).count() >= self.quorum_needed
    }

    /// Ends the term of this view. Each replica that has a log refuses the request, and campaigns within 0.1 to 0.8 s. A
    /// replica that has left that term ignores it.
    pub(super) async fn request_election(&self, name: &str, client: &Client) -> Result<(), Cause> {
        let request = vote_request(self.term + 1);
        let sent = client.publish_with_reply(format!("$NRG.V.{name}"), client.new_inbox(), request).await;
        sent.map_err(|_| Cause::Disconnected)
    }
}

/// A request for votes in `term`, from a candidate with an empty log.
fn vote_request(term: u64) -> Bytes {
    let last_log_term = 0;
    let last_log_index = 0;
    let mut request = BytesMut::new();
    request.put_u64_le(term);
    request.put_u64_le(last_log_term);
    request.put_u64_le(last_log_index);
    request.put_slice(CANDIDATE);
    request.freeze()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engine::broker::{ClusterOptions, EmbeddedCluster};
    use engine::env::Env;

    use super::*;

    /// Only the request can end the term of a sound leader.
    #[tokio::test]
    async fn request_makes_real_servers_elect_in_a_later_term() {
        let env = Env::system();
        let cluster = EmbeddedCluster::start(ClusterOptions::new(3), env.clone()).await.unwrap();
        let client = cluster.system_access().connect_once().await.unwrap();
        let led_after = async |term| loop {
            let group = read_all(&client).await.unwrap().remove("_meta_").unwrap();
            if group.has_leader() && group.term > term {
                return group;
            }
            env.sleep(Duration::from_millis(50)).await;
        };
        let elections = async {
            let first = led_after(0).await;
            let own = client.server_info().server_name;
            let names = BTreeSet::from_iter(first.peers.values().map(|peer| &*peer.name).chain([&*own]));
            assert_eq!((names, first.quorum_needed), (["n1", "n2", "n3"].into(), 2));
            first.request_election("_meta_", &client).await.unwrap();
            led_after(first.term + 1).await;
        };
        env.within(env.now() + Duration::from_secs(60), Box::pin(elections)).await.unwrap();
    }

    /// The view of `a`. Each other replica's id is its name in capitals.
    fn group(others: &str, leader: Option<&str>) -> RaftGroup {
        let peer = |name: &str| (name.to_uppercase(), RaftPeer { name: name.to_owned() });
        let peers = BTreeMap::from_iter(others.split(' ').map(peer));
        RaftGroup { term: 1, leader: leader.map(str::to_uppercase), quorum_needed: peers.len().div_ceil(2) + 1, peers }
    }

    #[test]
    fn leader_is_lost_only_to_a_quorum_of_its_own_replicas() {
        let cases = [
            ("b c", Some("c"), "a b", true),
            ("b c", Some("c"), "a", false),
            // A majority of five members, but the leader and b are a quorum of this group.
            ("b c", Some("c"), "a d e", false),
            ("b c d e", Some("c"), "a b", false),
            ("b c d e", Some("c"), "a d e", true),
            ("b c", Some("b"), "a b", false),
            ("b c", Some("a"), "a b", false),
            ("b c", None, "a b", false),
        ];
        for (others, leader, witnesses, expected) in cases {
            let is_lost = group(others, leader).has_lost_leader("c", "a", &witnesses.split(' ').collect());
            assert_eq!(is_lost, expected, "{others}, led by {leader:?}, with {witnesses}");
        }
    }
}
