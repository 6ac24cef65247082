//! The size of the store, the retention of the ledger, and a fleet on the records of weeks.
#![cfg(target_os = "linux")]

use std::time::Duration;

use kit::provider::{Provider, Reply};
use kit::{Fleet, Node};
use serde_json::{Map, Value, json};
use testbed::aged::PastWork;

/// A sample of a node's page, once it has one.
async fn gauge(node: &Node, series: &str) -> f64 {
    node.eventually(async || {
        let page = node.http.get(format!("{}/metrics", node.url)).send().await.unwrap().text().await.unwrap();
        page.lines()
            .find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
            .ok_or_else(|| format!("no {series}"))
    })
    .await
}

#[tokio::test]
async fn retention_is_shortened_only_by_force_and_outlasts_a_restart_with_the_sizes() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(dir.path(), 1);
    let mut node = fleet.start_all().await.remove(0);
    let store = engine::connect_to(node.broker_access("crewlet").unwrap()).await.unwrap();
    for id in ["a", "b", "c"] {
        store.ledger().record("ada", id, &"x".repeat(100_000), node.env.wall()).await.unwrap();
    }
    let ledger = async |node: &Node| node.succeeds(&["store"], "").await.lines().nth(1).unwrap().to_owned();
    for (args, words) in [(&["2d"][..], "--force"), (&["24h", "--force"], "at least 25 h"), (&["8d"], "at most 7 days")]
    {
        let (exit, told) = node.crewlet(&[&["store", "retention"], args].concat(), "").await;
        assert!(exit == 2 && told.contains(words), "{exit}: {told}");
    }
    assert!(ledger(&node).await.ends_with("7 days"));
    node.succeeds(&["store", "retention", "2d", "--force"], "").await;
    node.stop().await;

    let node = fleet.start_all().await.remove(0);
    assert!(ledger(&node).await.ends_with("2 days") && !node.read("log").contains("retention_differs"));
    assert_eq!(gauge(&node, r#"crewlet_fleet_bucket_records{bucket="ledger"}"#).await as u64, 3);
    assert_eq!(gauge(&node, r#"crewlet_fleet_bucket_bytes{bucket="ledger"}"#).await as u64 / 1000, 300);
    let memory = gauge(&node, "crewlet_member_memory_bytes").await;
    assert!((1e6..gauge(&node, "crewlet_member_memory_limit_bytes").await).contains(&memory));
    assert_eq!(node.reply("/query/fleet?margin=true").await["inventory"]["store"]["buckets"][0]["records"], 3);
    node.succeeds(&["store", "retention", "7d"], "").await;
    assert!(ledger(&node).await.ends_with("7 days"));
}

async fn post(node: &Node, path: &str, body: Value) {
    let request = node.http.post(format!("{}{path}", node.url)).bearer_auth(&node.token);
    request.json(&body).send().await.unwrap().error_for_status().unwrap();
}

/// The brokers' CPU ticks for a number of acquires, and for as many messages with their turns.
async fn costs(nodes: &[Node], round: usize) -> [u64; 2] {
    const OPERATIONS: usize = 400;
    let stats = || nodes.iter().map(|node| testbed::process::stat(node.broker_pid().unwrap()).unwrap());
    let ticks = || stats().map(|stat| stat.utime + stat.stime).sum::<u64>();
    let (node, began) = (&nodes[0], ticks());
    for number in 0..OPERATIONS {
        post(node, &format!("/leases/cost:{round}-{number}/acquire"), json!({"ttl_ms": 5000})).await;
    }
    let acquired = ticks();
    for wave in 0..OPERATIONS / 100 {
        let (paths, id) = ((0..100).map(|seat| format!("/seats/s{seat}/messages")), format!("{round}-{wave}"));
        for path in paths.clone() {
            post(node, &path, json!({"id": id, "text": "hello"})).await;
        }
        for path in paths {
            node.shows(&format!("{path}/{id}"), |message| message["outcome"]["end"] == "done").await;
        }
    }
    [acquired - began, ticks() - acquired]
}

/// `AGED_PERCENT` makes the store smaller.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: five million outcomes on 20 GB of disk"]
async fn fleet_on_an_aged_store_lists_backs_up_refills_and_costs_as_an_empty_one() {
    let percent = std::env::var("AGED_PERCENT").map_or(100, |percent| percent.parse::<u32>().unwrap());
    let (dirs, week) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), 7.0 * 1440.0);
    let fleets = dirs.each_ref().map(|dir| Fleet::new(dir.path(), 3));
    let (mut aged, empty) = tokio::join!(fleets[0].start_all(), fleets[1].start_all());
    let (node, each) = (&aged[0], f64::from(percent) * 2500.0);
    let store = engine::connect_to(node.broker_access("crewlet").unwrap()).await.unwrap();
    let (messages_per_minute, asks_per_minute, conversations) =
        (each * 18.0 / week, each / week, u64::from(percent) * 2000);
    for work in [
        PastWork { messages_per_minute, asks_per_minute, conversations, ..PastWork::default() },
        PastWork { days: 0.125, locks_per_minute: each / 180.0, ..PastWork::default() },
    ] {
        Box::pin(work.write(&node.env, &store)).await.unwrap();
    }
    drop(store);

    // The duties begin with the company.
    let provider = Provider::start(|_| Reply::Says("yes".to_owned())).await;
    let roles = Map::from_iter((0..100).map(|seat| (format!("s{seat}"), json!({}))));
    let providers = json!({"main": {"base_url": provider.url, "model": "m", "api_keys": ["k"]}});
    for first in [node, &empty[0]] {
        first.apply(&json!({"name": "Acme", "providers": providers, "roles": roles})).await;
        first.succeeds(&["lead", "n1"], "").await;
    }
    post(node, "/leases/live/acquire", json!({"ttl_ms": 3_600_000})).await;
    for path in ["/leases?class=lock", "/leases?class=lock&wait=1"] {
        assert_eq!(node.reply(path).await["leases"].as_array().unwrap().len(), 1);
    }
    assert_eq!(node.run(&["conversations", "list", "s1"], "").await.lines().count() as u64, 1 + conversations / 100);
    let commands =
        "budgets,changes,events,fleet,leases,store,explain seat s1,seats dead-letters,seats log s1,seats show s1 aged1";
    for command in commands.split(',').chain(["conversations show s1 aged1", "conversations erase aged1"]) {
        node.run(&Vec::from_iter(command.split(' ')), "").await;
    }
    let mut rounds = Vec::new();
    for round in 0..5 {
        rounds.push((costs(&aged, round).await, costs(&empty, round).await));
    }
    for (kind, name) in ["an acquire", "a message"].into_iter().enumerate() {
        let mut ratios = Vec::from_iter(rounds.iter().map(|(aged, empty)| aged[kind] as f64 / empty[kind] as f64));
        ratios.sort_by(f64::total_cmp);
        println!("{name}, aged over empty: {ratios:.2?}");
        assert!(ratios[2] <= 1.3, "{name}");
    }

    let backup = dirs[0].path().join("backup");
    node.run(&["backup", backup.to_str().unwrap()], "").await;
    node.run(&["backup", "--verify", backup.to_str().unwrap()], "").await;
    aged[2].stop().await;
    std::fs::remove_dir_all(&aged[2].store_dir).unwrap();
    aged[2] = fleets[0].start(2, &[]);
    let leads = async || aged[0].crewlet(&["lead", "n3"], "").await.0 == 0;
    aged[0].wait(Duration::from_secs(600)).every_ms(2000).until("n3 is refilled", leads).await;
    assert!(aged[2].reply("/store").await["buckets"][0]["records"].as_f64().unwrap() >= each * 20.0);
    for log in aged.iter().map(|node| node.read("log")) {
        assert!(!["_not_maintained", "_unswept", "store_damaged"].iter().any(|event| log.contains(event)), "{log}");
    }
}
