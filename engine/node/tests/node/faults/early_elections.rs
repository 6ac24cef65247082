//! Members that ask for an election when they have lost the leader's broker, and only then.

use reqwest::Method;

use super::elections::{ask, lead};
use super::*;
use crate::members::replicated;

/// The buckets of a claim.
const BUCKETS: [&str; 3] = ["leases", "duties", "epochs"];

/// A busy machine can stall a sound leader, or delay a verdict beyond its use. A fault of the members shows in every try.
const TRIES: usize = 4;

/// For how many losses of a member, or of any, these nodes have requested an election.
pub(crate) fn requests(nodes: &[Node], member: &str) -> usize {
    let parts = ["broker_election_requested", member, "attempt=1"];
    let is_request = |line: &&str| parts.iter().all(|part| line.contains(part));
    nodes.iter().map(|node| node.read("log").lines().filter(is_request).count()).sum()
}

async fn grants(node: &Node, name: &str) {
    let acquire = async || match ask(node, Method::POST, &format!("/leases/{name}/acquire"), json!({})).await {
        (200, _) => Ok(()),
        refused => Err(format!("{refused:?}")),
    };
    node.eventually(acquire).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_leader_is_replaced_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = fleet(dir.path(), 3, 45).start_all().await;
    for number in 0..TRIES {
        lead(&nodes[2], &BUCKETS).await;
        let before = requests(&nodes, "n3");
        let broker = nodes[2].broker_pid().unwrap();
        nodes[2].signal(Signal::STOP);
        process::signal(broker, Signal::STOP).unwrap();
        grants(&nodes[0], &format!("frozen-{number}")).await;
        process::signal(broker, Signal::CONT).unwrap();
        nodes[2].signal(Signal::CONT);
        if requests(&nodes, "n3") > before {
            return;
        }
    }
    panic!("no survivor has requested an election");
}

/// The survivors first suspect each other, and the frozen member answers no question.
#[tokio::test(flavor = "multi_thread")]
async fn leader_that_dies_after_a_false_alarm_is_replaced_beside_a_frozen_member() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = fleet(dir.path(), 5, 45).start_all().await;
    // A new bucket has three replicas at first, and the two members that are lost could be two of them.
    replicated(&nodes[0], 5, &["n1", "n2", "n3", "n4", "n5"]).await;
    lead(&nodes[0], &BUCKETS).await;
    let env = &nodes[0].env;
    let brokers = Vec::from_iter(nodes.iter().map(|node| node.broker_pid().unwrap()));
    nodes[4].signal(Signal::STOP);
    process::signal(brokers[4], Signal::STOP).unwrap();
    for (signal, millis) in [(Signal::STOP, 900), (Signal::CONT, 500)] {
        brokers[1..4].iter().for_each(|broker| process::signal(*broker, signal).unwrap());
        env.sleep(Duration::from_millis(millis)).await;
    }
    nodes[0].signal(Signal::KILL);
    let is_requested = async || requests(&nodes, "n1") > 0;
    nodes[1].wait(ROUTED).until("a survivor requests an election", is_requested).await;
    grants(&nodes[1], "two-lost").await;
    nodes[4].signal(Signal::KILL);
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_stalled_node_and_one_lost_link_gets_no_request() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 3, 24);
    let network = fleet.network();
    let nodes = fleet.start_all().await;
    for _ in 0..TRIES {
        lead(&nodes[2], &BUCKETS).await;
        let before = requests(&nodes, "n3");
        nodes[2].signal(Signal::STOP);
        network.cut(&[Cut::closed(&["n1", "n3"])]);
        let misses_n3 = |health: &Value| health["faults"].as_array().unwrap().iter().any(|it| it["subject"] == "n3");
        nodes[0].until("it misses n3", ROUTED, misses_n3).await;
        network.heal_all();
        nodes[2].signal(Signal::CONT);
        if requests(&nodes, "n3") == before {
            return;
        }
        nodes[0].until("n3 is back", ROUTED, |health| !misses_n3(health)).await;
    }
    panic!("each try has deposed a leader that had a quorum");
}
