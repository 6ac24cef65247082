//! Members that are far apart.
#![cfg(target_os = "linux")]

use std::time::Duration;

use futures_util::future::join_all;
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node, ROUTED, text};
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
    let store = engine::connect_to(node.broker_access("crewlet").unwrap()).await.unwrap();
    let work = PastWork { days: 1.0, messages_per_minute: f64::from(count) / 1440.0, ..PastWork::default() };
    Box::pin(work.write(&node.env, &store)).await.unwrap();
}

pub(crate) async fn count_outcomes(node: &Node) -> usize {
    let store = engine::connect_to(node.broker_access("crewlet").unwrap()).await.unwrap();
    let (_, ledger) = store.buckets().iter().find(|(slot, _)| slot.name == "ledger").unwrap();
    let (mut count, mut next) = (0, Some(Default::default()));
    while let Some(cursor) = next {
        let entries;
        (entries, next) = Box::pin(engine::store::bulk::page(ledger, cursor)).await.unwrap();
        count += entries.iter().filter(|(key, _)| key.as_str().contains("aged")).count();
    }
    count
}

#[tokio::test]
async fn far_members_restore_a_backup_take_every_message_and_confirm_a_pause() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".into())).await);
    let (mut lone, mut fleet) = (
        Fleet::new(&dir.path().join("lone"), 1),
        crate::client_nodes::fleet(&dir.path().join("far"), crate::CREWLET).await,
    );
    let (network, far, backup) = (fleet.network(), fleet.add_non_member().await.unwrap(), dir.path().join("backup"));
    let keys = json!({"secrets": {"keys": [{"id": "k", "material": format!("{}=", "E".repeat(43))}]}});
    [&mut lone, &mut fleet].into_iter().for_each(|fleet| fleet.set(&keys));
    let client = fleet.add_client().unwrap();
    network.set_round_trip(Duration::from_millis(100));
    let source = async {
        let node = lone.start_all().await.remove(0);
        node.apply(&json!({"name": "Acme"})).await;
        store_outcomes(&node, 1200).await;
        node.run(&["backup", text(&backup)], "").await;
    };
    let (nodes, ()) = tokio::join!(fleet.start_all(), Box::pin(source));
    nodes[far].run(&["restore", text(&backup)], "").await;
    assert_eq!(count_outcomes(&nodes[0]).await, 1200);

    pinned_company(&nodes, &provider).await;
    works(&nodes[client], "n5").await;
    takes_messages_and_pauses(&nodes[client], "n2").await;
    network.set_round_trip(Duration::from_millis(150));
    takes_messages_and_pauses(&nodes[far], "n1").await;
}

async fn takes_messages_and_pauses(node: &Node, seat: &str) {
    works(node, seat).await;
    let send = async |number: u32| {
        node.env.sleep(Duration::from_millis(100) * number).await;
        let request =
            node.http.post(format!("{}/seats/n{}/messages", node.url, number % 4 + 1)).bearer_auth(&node.token);
        request.body("hello").timeout(ROUTED).send().await.unwrap().status().as_u16()
    };
    assert_eq!(join_all((0..120).map(send)).await, [202; 120], "{}", node.read("log"));
    let paused = node.run(&["seats", "pause", seat, "--why", "far", "--output", "json"], "").await;
    assert_eq!(serde_json::from_str::<Value>(&paused).unwrap()["confirmed"], true);
}
