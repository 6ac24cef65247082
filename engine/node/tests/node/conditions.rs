//! Each condition of the testbed reaches real nodes.
#![cfg(target_os = "linux")]

use std::time::Duration;

use coordproto::key::Key;
use coordproto::record::lease::LeaseRecord;
use crewlet_state::fleet_store::FleetStore;
use engine::store::Bucket;
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node, ROUTED};
use serde_json::json;
use testbed::aged::PastWork;
use testbed::disk::{Damage, Files, SlowDisk, damage};
use testbed::provider::Pace;

/// How long the first successful write of a secret took.
async fn write_time(node: &Node) -> Duration {
    node.eventually(async || {
        let (request, sent) = (node.http.put(format!("{}/secrets/KEY", node.url)), node.env.now());
        let reply = request.bearer_auth(&node.token).timeout(ROUTED).body("a secret value").send().await;
        reply.and_then(|it| it.error_for_status()).map(|_| node.env.now().since(sent)).map_err(|it| it.to_string())
    })
    .await
}

async fn non_member_joins_and_each_node_pays_the_round_trip(mut fleet: Fleet) {
    let (network, round_trip) = (fleet.network(), Duration::from_millis(200));
    let added = fleet.add_non_member().await.unwrap();
    fleet.add_non_member().await.unwrap();
    network.set_round_trip(round_trip / 10);
    let nodes = fleet.start_all().await;
    nodes[added]
        .shows("/query/fleet?margin=true", |all| all["nodes"][3]["id"] == "n4" && all["margin"]["members"] == 3)
        .await;
    network.set_round_trip(round_trip);
    for (index, node) in nodes.iter().enumerate() {
        assert!(write_time(node).await >= round_trip * if index >= added { 2 } else { 1 }, "{}", node.name);
    }
    // Two nodes that are no members find each other through the members.
    let access = nodes[added].broker_access("system").unwrap();
    let system = Box::pin(access.connect_options().await.unwrap().connect(access.urls())).await.unwrap();
    let ping = async || {
        let sent = nodes[added].env.now();
        let reply = system.request("$SYS.REQ.SERVER.PING", r#"{"server_name": "n5"}"#.into()).await;
        reply.map(|_| nodes[added].env.now().since(sent)).map_err(|error| error.to_string())
    };
    assert!(nodes[added].eventually(ping).await >= round_trip);
}

#[tokio::test]
async fn plain_fleet_has_a_non_member_and_a_round_trip() {
    let dir = tempfile::tempdir().unwrap();
    non_member_joins_and_each_node_pays_the_round_trip(Fleet::new(dir.path(), 3)).await;
}

#[tokio::test]
async fn fleet_of_init_has_a_non_member_and_a_round_trip() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = testbed::Fleet::init(dir.path(), Some(crate::CREWLET.as_ref()), 3, &[]).await.unwrap();
    non_member_joins_and_each_node_pays_the_round_trip(Fleet(fleet)).await;
}

#[tokio::test]
async fn damage_needs_a_stopped_node_and_hits_the_files_that_it_reads() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(dir.path(), 1);
    let mut node = fleet.start_all().await.remove(0);
    write_time(&node).await;
    damage(&node, Files::Blocks, Damage::Halve).expect_err("it runs");
    node.stop().await;
    damage(&node, Files::RaftLogs, Damage::Halve).expect_err("a lone node has none");
    let sizes = |how| {
        Vec::from_iter(damage(&node, Files::Blocks, how).unwrap().iter().map(|file| file.metadata().unwrap().len()))
    };
    assert_eq!(Vec::from_iter(sizes(Damage::FlipBit).iter().map(|size| size / 2)), sizes(Damage::Halve));
    fleet.start(0, &[]).shows("/health", |health| health["faults"].to_string().contains("store_damaged")).await;
}

#[tokio::test]
#[ignore = "needs strace: .ci/run installs it"]
async fn strace_delays_and_hangs_the_writes_of_a_broker_until_it_heals() {
    let (dir, delay) = (tempfile::tempdir().unwrap(), Duration::from_millis(300));
    let node = Fleet::new(dir.path(), 1).start_all().await.remove(0);
    write_time(&node).await;
    let slow = SlowDisk::attach(node.broker_pid().unwrap(), delay).await.unwrap();
    assert!(write_time(&node).await >= delay);
    slow.heal().await.unwrap();
    let hung = SlowDisk::attach(node.broker_pid().unwrap(), SlowDisk::HUNG).await.unwrap();
    node.env.within(node.env.now() + 10 * delay, write_time(&node)).await.expect_err("no write is synced");
    hung.heal().await.unwrap();
    write_time(&node).await;
}

#[tokio::test]
async fn aged_store_has_outcomes_closed_asks_and_released_locks_that_a_node_reads() {
    let dir = tempfile::tempdir().unwrap();
    let node = Fleet::new(dir.path(), 1).start_all().await.remove(0);
    node.apply(&json!({"name": "Acme", "roles": {"s43": {}}})).await;
    let store = FleetStore::connect(engine::connect_to(node.broker_access("crewlet").unwrap())).await.unwrap();
    let rates =
        PastWork { messages_per_minute: 0.1, asks_per_minute: 0.05, locks_per_minute: 0.1, ..PastWork::default() };
    Box::pin(PastWork { days: 1.0, ..rates }.write(&node.env, &store)).await.unwrap();
    for id in ["aged143", "ask-aged42-1"] {
        assert_eq!(node.reply(&format!("/seats/s43/messages/{id}")).await["outcome"]["end"], "done");
    }
    assert!(store.channels().records().await.unwrap() >= 2 * 72);
    assert!(!store.channels().get("ask-aged71-1").await.unwrap().unwrap().record.is_open());
    let (_, duties) = store.buckets().iter().find(|(slot, _)| slot.name == "duties").unwrap();
    let stored = async |key| duties.get(&Key::parse(key).unwrap()).await.unwrap();
    assert_eq!(stored("lock.aged18").await, None, "an older lock leaves nothing");
    let released = LeaseRecord::of(&stored("lock.aged17").await.unwrap()).unwrap().unwrap();
    let next = node.run(&["lock", "aged17", "--api", &node.url, "--", "printenv", "CREWLET_TOKEN"], "").await;
    assert!(next.trim().parse::<u64>().unwrap() > released.epoch.unwrap(), "{next} after {released:?}");
}

#[tokio::test]
async fn provider_above_its_limit_of_tokens_states_a_wait_and_counts_nothing() {
    let pace = Pace { tokens_per_minute: 110.try_into().ok(), ..Pace::default() };
    let (provider, http) =
        (Provider::paced(pace, |_| Reply::Says("yes".to_owned())).await, testbed::node::http(None, ROUTED).unwrap());
    for (bytes, expected) in [(38, (200, false)), (38, (429, true)), (100, (429, false))] {
        let reply =
            http.post(format!("{}/chat/completions", provider.url)).json(&"x".repeat(bytes)).send().await.unwrap();
        assert_eq!((reply.status().as_u16(), reply.headers().contains_key("retry-after")), expected);
    }
    assert_eq!(provider.tokens(), 110);
}
