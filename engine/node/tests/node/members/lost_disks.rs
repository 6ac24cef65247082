//! Members that start on empty directories beside members that have records.

use super::*;

const THREE: [&str; 3] = ["n1", "n2", "n3"];

async fn start_with_a_record(fleet: &Fleet, members: &[&str]) -> Vec<Node> {
    let nodes = fleet.start_all().await;
    nodes[0].succeeds(&["secrets", "set", "KEPT"], "from before").await;
    replicated(&nodes[0], members.len(), members).await;
    nodes
}

/// Kills a node, and moves its broker's directory to `lost`.
pub(super) async fn lose_disk(node: &mut Node) {
    crate::faults::end(node, Signal::KILL).await;
    std::fs::rename(&node.store_dir, node.home.join("lost")).unwrap();
}

/// Waits for the warning, which follows several roll calls. The member must have created no store by then.
pub(super) async fn waits_without_a_store(node: &Node, reason: &str) {
    node.wait(ROUTED).until(reason, async || node.read("log").contains(reason)).await;
    assert!(!node.store_dir.join("server/data").exists());
    let shows_reason = |health: &Value| health["waiting_for"].as_str().is_some_and(|what| what.contains(reason));
    let health = node.until(reason, ROUTED, shows_reason).await;
    assert!(!health["faults"].to_string().contains("broker_down"), "{health}");
}

async fn has_the_record(node: &Node) {
    node.joined().await;
    assert!(node.succeeds(&["secrets", "list"], "").await.contains("KEPT"));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_empty_members_wait_instead_of_outvoting_the_last_copy() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(dir.path(), 3);
    let mut nodes = start_with_a_record(&fleet, &THREE).await;
    crate::faults::end(&mut nodes[2], Signal::KILL).await;
    for node in &mut nodes[..2] {
        lose_disk(node).await;
    }
    (nodes[0], nodes[1]) = (fleet.start(0, &[]), fleet.start(1, &[]));
    for node in &nodes[..2] {
        waits_without_a_store(node, "a new cluster needs all its members; no answer from n3").await;
    }
    nodes[2] = fleet.start(2, &[]);
    for node in &nodes[..2] {
        waits_without_a_store(node, "finds buckets on n3. Start the other members").await;
    }

    // One of the disks is found again. The other member then joins by itself.
    crate::faults::end(&mut nodes[1], Signal::INT).await;
    std::fs::remove_dir_all(&nodes[1].store_dir).unwrap();
    std::fs::rename(nodes[1].home.join("lost"), &nodes[1].store_dir).unwrap();
    nodes[1] = fleet.start(1, &[]);
    has_the_record(&nodes[0]).await;
    replicated(&nodes[0], 3, &THREE).await;
    assert!(nodes.iter().all(|node| !node.read("log").contains("records_lost")));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_empty_members_of_five_are_filled_by_the_others() {
    let members = ["n1", "n2", "n3", "n4", "n5"];
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(dir.path(), 5);
    let mut nodes = start_with_a_record(&fleet, &members).await;
    for node in &mut nodes[..2] {
        lose_disk(node).await;
    }
    (nodes[0], nodes[1]) = (fleet.start(0, &[]), fleet.start(1, &[]));
    for node in &nodes[..2] {
        has_the_record(node).await;
    }
    replicated(&nodes[0], 5, &members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_stores_that_vanish_under_running_nodes_restart_no_broker() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start_with_a_record(&Fleet::new(dir.path(), 3), &THREE).await;
    let brokers = [0, 1].map(|index| nodes[index].broker_pid().unwrap());
    for (node, broker) in nodes.iter().zip(brokers) {
        testbed::process::signal(broker, Signal::STOP).unwrap();
        std::fs::rename(node.store_dir.join("server/data"), node.home.join("lost")).unwrap();
    }
    for broker in brokers {
        testbed::process::signal(broker, Signal::KILL).unwrap();
    }
    for node in &nodes[..2] {
        let is_named = |health: &Value| health["faults"].to_string().contains("the store is gone");
        node.until("it names the loss", ROUTED, is_named).await;
        assert_eq!(crate::faults::means::brokers(node).len(), 1);
    }
}
