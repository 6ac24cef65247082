//! Steps for tests of members that are far apart. The program `far_members` shares them.
#![cfg(target_os = "linux")]

use crewlet_state::fleet_store::FleetStore;
use kit::Node;
use kit::provider::Provider;
use serde_json::{Value, json};
use testbed::aged::PastWork;

/// Activates a company in which each node has a seat of its own name.
pub(crate) async fn pinned_company(nodes: &[Node], provider: &Provider) {
    let roles = Value::from_iter(nodes.iter().map(|node| (&node.name, json!({"placement": {"node": node.name}}))));
    activate(&nodes[0], roles, provider).await;
}

pub(crate) async fn activate(node: &Node, roles: Value, provider: &Provider) {
    let providers = json!({"p": {"base_url": provider.url, "model": "m", "api_keys": ["k"]}});
    let company = json!({"name": "Acme", "providers": providers, "roles": roles});
    node.succeeds(&["config", "apply", "-", "--allow-removal"], &company.to_string()).await;
}

pub(crate) async fn answers(node: &Node, seat: &str) {
    assert!(node.succeeds(&["seats", "send", seat, "hello", "--wait"], "").await.contains("yes"));
}

/// Waits until a seat answers a message through this node, and the node grants a lease. Returns the fencing token.
pub(crate) async fn works(node: &Node, seat: &str) -> u64 {
    answers(node, seat).await;
    node.eventually(async || {
        let request = node.http.post(format!("{}/leases/lock:{seat}/acquire", node.url)).bearer_auth(&node.token);
        let reply = request.json(&json!({"ttl_ms": 5000})).send().await.map_err(|error| error.to_string())?;
        let reply: Value = reply.json().await.unwrap();
        reply["token"].as_u64().filter(|_| reply["error"].is_null()).ok_or_else(|| reply.to_string())
    })
    .await
}

/// Stores the outcomes `aged0`, `aged1` and so on.
pub(crate) async fn store_outcomes(node: &Node, count: u32) {
    let store = FleetStore::connect(engine::connect_to(node.broker_access("crewlet").unwrap())).await.unwrap();
    let work = PastWork { days: 1.0, messages_per_minute: f64::from(count) / 1440.0, ..PastWork::default() };
    Box::pin(work.write(&node.env, &store)).await.unwrap();
}

pub(crate) async fn count_outcomes(node: &Node) -> usize {
    let store = FleetStore::connect(engine::connect_to(node.broker_access("crewlet").unwrap())).await.unwrap();
    let (_, ledger) = store.buckets().iter().find(|(slot, _)| slot.name == "ledger").unwrap();
    let (mut count, mut next) = (0, Some(Default::default()));
    while let Some(cursor) = next {
        let entries;
        (entries, next) = Box::pin(engine::store::bulk::page(ledger, cursor)).await.unwrap();
        count += entries.iter().filter(|(key, _)| key.as_str().contains("aged")).count();
    }
    count
}
