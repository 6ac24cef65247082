//! Members that ask for an election when they have lost the leader's broker, and only then.

use reqwest::Method;

use super::elections::{ask, lead};
use super::*;

const REQUESTED: &str = "broker_election_requested";

/// The requests in the logs of these nodes.
fn requests(nodes: &[Node]) -> Vec<String> {
    let mut lines = Vec::new();
    for node in nodes {
        lines.extend(node.read("log").lines().filter(|line| line.contains(REQUESTED)).map(str::to_owned));
    }
    lines
}

async fn grants(node: &Node, name: &str) {
    let acquire = async || match ask(node, Method::POST, &format!("/leases/{name}/acquire"), json!({})).await {
        (200, _) => Ok(()),
        refused => Err(format!("{refused:?}")),
    };
    node.eventually(acquire).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_or_killed_leader_is_replaced_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = fleet(dir.path(), 3, 45).start_all().await;
    activate(&nodes[0]).await;
    for (signal, name) in [(Signal::STOP, "frozen"), (Signal::KILL, "killed")] {
        lead(&nodes[2], &["leases", "duties", "epochs"]).await;
        let about_n3 = || requests(&nodes[..2]).iter().filter(|line| line.contains("n3")).count();
        let before = about_n3();
        let broker = nodes[2].broker_pid().unwrap();
        nodes[2].signal(Signal::STOP);
        process::signal(broker, signal).unwrap();
        nodes[0].wait(ROUTED).until("a survivor requests an election", async || about_n3() > before).await;
        grants(&nodes[0], name).await;

        if signal == Signal::STOP {
            process::signal(broker, Signal::CONT).unwrap();
        }
        nodes[2].signal(Signal::CONT);
        if signal == Signal::STOP {
            well(&nodes[2]).await;
        }
    }
}

/// The survivors first suspect each other, and the frozen member answers no question.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: five members"]
async fn leader_that_dies_after_a_false_alarm_is_replaced_beside_a_frozen_member() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = fleet(dir.path(), 5, 45).start_all().await;
    lead(&nodes[0], &["leases", "duties", "epochs"]).await;
    let env = &nodes[0].env;
    let brokers = Vec::from_iter(nodes.iter().map(|node| node.broker_pid().unwrap()));
    nodes[4].signal(Signal::STOP);
    process::signal(brokers[4], Signal::STOP).unwrap();
    for (signal, millis) in [(Signal::STOP, 900), (Signal::CONT, 500)] {
        brokers[1..4].iter().for_each(|broker| process::signal(*broker, signal).unwrap());
        env.sleep(Duration::from_millis(millis)).await;
    }
    nodes[0].signal(Signal::KILL);
    let is_requested = async || requests(&nodes[1..4]).iter().any(|line| line.contains("n1"));
    nodes[1].wait(ROUTED).until("a survivor requests an election", is_requested).await;
    grants(&nodes[1], "two-lost").await;
    nodes[4].signal(Signal::KILL);
}

/// Each member leads some buckets.
async fn spread_leaders(nodes: &[Node]) {
    for (node, bucket) in nodes.iter().zip(["leases", "duties", "epochs"]) {
        lead(node, &[bucket]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: it waits for three faults"]
async fn stalled_node_or_one_lost_link_causes_no_request() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 3, 24);
    let network = fleet.network();
    let nodes = fleet.start_all().await;
    activate(&nodes[0]).await;
    spread_leaders(&nodes).await;

    nodes[2].signal(Signal::STOP);
    named(&nodes[0], "node_silent").await;
    nodes[2].signal(Signal::CONT);
    for cut in [Cut::silent(&["n1", "n2"]), Cut::closed(&["n1", "n3"])] {
        well(&nodes[0]).await;
        network.cut(&[cut]);
        named(&nodes[0], "route_missing").await;
        network.heal_all();
    }
    assert_eq!(requests(&nodes), [""; 0]);
}

/// The first round is a rolling restart. The next two rotate the secret.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: nine restarts"]
async fn far_members_restart_and_rotate_their_secret_without_a_request() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 3, 45);
    let network = fleet.network();
    network.set_round_trip(Duration::from_millis(30));
    let mut nodes = fleet.start_all().await;
    activate(&nodes[0]).await;
    let old = fleet.files[0]["stream"]["cluster"]["secret"].clone();
    let new = json!("the next secret of the fleet");
    for (secret, previous) in [(&old, &Value::Null), (&new, &old), (&new, &Value::Null)] {
        fleet.set(&json!({"stream": {"cluster": {"secret": secret, "previous_secret": previous}}}));
        for index in [1, 0, 2] {
            spread_leaders(&nodes).await;
            end(&mut nodes[index], Signal::INT).await;
            nodes[index] = fleet.start(index, &[]);
            for node in &nodes {
                well(node).await;
            }
        }
    }
    assert_eq!(requests(&nodes), [""; 0]);
}
