//! The members of a cluster: where they listen, and how a fleet grows, replaces one, and rotates its secret.
#![cfg(target_os = "linux")]

mod addresses;
mod changes;
mod growth;
mod lost_disks;

use std::time::Duration;

use crewlet_state::fleet_store::FleetStore;
use kit::{Fleet, Node, ROUTED, free_port};
use rustix::process::Signal;
use serde_json::{Value, json};

async fn stop(node: &mut Node, signal: Signal) {
    node.signal(signal);
    node.ended().await;
}

/// Stops a node in order, and starts it with its current file.
async fn restart(fleet: &Fleet, nodes: &mut [Node], index: usize) {
    stop(&mut nodes[index], Signal::INT).await;
    nodes[index] = fleet.start(index, &[]);
    nodes[index].joined().await;
}

/// A client of the node's own broker.
async fn client(node: &Node) -> FleetStore {
    let url = crate::faults::means::broker_url(node);
    node.eventually(async || FleetStore::connect(engine::connect(&url)).await.map_err(|error| error.to_string())).await
}

/// Waits until every bucket has `count` current replicas, all on these members.
pub(crate) async fn replicated(node: &Node, count: usize, members: &[&str]) {
    let client = client(node).await;
    node.eventually(async || {
        let buckets = client.nats().unwrap().replicas().await.map_err(|error| error.to_string())?;
        assert_eq!(buckets.len(), 24);
        let short = buckets.iter().find(|(_, replicas)| {
            replicas.len() != count
                || !replicas.iter().all(|replica| replica.current && members.contains(&&*replica.name))
        });
        short.map_or(Ok(()), |bucket| Err(format!("{bucket:?}")))
    })
    .await;
}

/// Waits until every bucket has a leader, and a write through this node succeeds.
async fn works(node: &Node) {
    let client = client(node).await;
    node.eventually(async || client.nats().unwrap().replicas().await.map_err(|error| error.to_string())).await;
    node.succeeds(&["secrets", "set", "WRITTEN"], "a value").await;
}

/// The details of a node's faults `members_differ`.
fn differences(health: &Value) -> String {
    let faults = health["faults"].as_array().unwrap().iter().filter(|fault| fault["kind"] == "members_differ");
    faults.map(|fault| fault["detail"].as_str().unwrap()).collect::<Vec<_>>().join("\n")
}

/// Changes a key of `stream.cluster` in every file. `Null` removes it.
fn set(fleet: &mut Fleet, key: &str, value: &Value) {
    for file in &mut fleet.files {
        let cluster = file["stream"]["cluster"].as_object_mut().unwrap();
        cluster.insert(key.to_owned(), value.clone());
        cluster.retain(|_, value| !value.is_null());
    }
}
