//! The gauges of the whole fleet, on real nodes and brokers.
#![cfg(target_os = "linux")]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kit::provider::{Provider, Reply};
use kit::{Fleet, Node, ROUTED};
use rustix::process::Signal;
use serde_json::{Value, json};

const BACKUP_AGE: &str = "last_backup_age_seconds";
const OLDEST: &str = "oldest_delivery_age_seconds";

/// The fleet's gauges, without their common prefix.
type Gauges = BTreeMap<String, f64>;

fn fleet(dir: &Path, members: usize, lease_ttl: u64) -> Fleet {
    let mut fleet = Fleet::new(dir, members);
    for file in &mut fleet.files {
        file["coordination"] = json!({"lease_ttl_seconds": lease_ttl});
        file["secrets"] = json!({"keys": [{"id": "k1", "material": base64_simd::STANDARD.encode_to_string([7; 32])}]});
    }
    fleet
}

/// `None` without an answer.
async fn gauges(node: &Node) -> Option<Gauges> {
    let page = node.http.get(format!("{}/metrics", node.url)).send().await.ok()?.text().await.ok()?;
    let samples = page.lines().filter_map(|line| line.strip_prefix("crewlet_fleet_")?.split_once(' '));
    Some(samples.map(|(name, value)| (name.replace('"', ""), value.parse().unwrap())).collect())
}

/// Waits until exactly one of the nodes exports gauges, and they are as expected. Returns that node.
async fn until(nodes: &[Node], what: &str, holds: impl Fn(&Gauges) -> bool) -> usize {
    let holder = async || {
        let mut pages = Vec::new();
        for node in nodes {
            pages.push(gauges(node).await);
        }
        let shows = |index: &usize| pages[*index].as_ref().is_none_or(|page| !page.is_empty());
        match (0..nodes.len()).filter(shows).collect::<Vec<_>>()[..] {
            [holder] if pages[holder].as_ref().is_some_and(&holds) => Ok(holder),
            _ => Err(format!("{what}; {pages:#?}")),
        }
    };
    nodes[0].eventually(holder).await
}

async fn shown(nodes: &[Node], expected: &[(&str, f64)]) -> usize {
    let has_all = |page: &Gauges| expected.iter().all(|(name, value)| page.get(*name) == Some(value));
    until(nodes, &format!("{expected:?}"), has_all).await
}

async fn send(node: &Node, seat: &str) {
    let by = node.env.now() + ROUTED;
    loop {
        let request = node.http.post(format!("{}/seats/{seat}/messages", node.url)).bearer_auth(&node.token);
        let sent = request.json(&json!({"id": "m1", "text": "Hello"})).send().await;
        if sent.as_ref().is_ok_and(|reply| reply.status().is_success()) {
            return;
        }
        assert!(node.env.now() < by, "{sent:?}");
        node.env.sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn one_of_three_nodes_exports_the_gauges_until_the_quorum_is_lost() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("Hi".to_owned())).await);
    let mut nodes = fleet(dir.path(), 3, 15).start_all().await;
    let company = json!({
        "name": "Acme",
        "budget": {"month": 1_000_000},
        "providers": {"main": {"base_url": provider.url, "model": "m", "api_keys": ["k"]}},
        "roles": {"ada": {}, "bob": {}, "far": {"placement": {"node": "away"}}},
    });
    nodes[0].must(&["config", "apply", "-", "--force", "--wait"], &company.to_string()).await;
    nodes[0].must(&["seats", "pause", "ada", "--why", "on purpose"], "").await;
    send(&nodes[1], "ada").await;
    send(&nodes[2], "bob").await;
    let spent = |page: &Gauges| page.get("budget_spent_tokens{period=month}").copied();
    until(&nodes, "a turn is charged", |page| spent(page) > Some(0.0)).await;
    let same = [
        ("seats_wanted", 3.0),
        ("seats_held", 2.0),
        ("seats_unheld{reason=free}", 0.0),
        ("seats_unheld{reason=unplaceable}", 1.0),
        ("dead_letters", 0.0),
        ("budget_ceiling_tokens{period=month}", 1_000_000.0),
        ("members", 3.0),
        (BACKUP_AGE, f64::INFINITY),
    ];
    let sound = [("nodes", 3.0), ("members_reachable", 3.0), ("members_may_fail", 1.0), ("replicas_behind", 0.0)];
    let holder = shown(&nodes, &[&same[..], &sound, &[("deliveries_waiting", 1.0), (OLDEST, 0.0)]].concat()).await;
    let (_, budgets): (_, Value) = nodes[holder].get("/budgets").await.unwrap();
    assert_eq!(budgets[0]["windows"][2]["spent"], provider.tokens());
    shown(&nodes, &[("budget_spent_tokens{period=month}", provider.tokens() as f64)]).await;

    send(&nodes[0], "far").await;
    let holder = until(&nodes, "a delivery ages", |page| page.get(OLDEST) > Some(&1.0)).await;
    nodes.remove(holder).signal(Signal::KILL);
    let left = [("nodes", 2.0), ("members_reachable", 2.0), ("members_may_fail", 0.0), ("replicas_behind", 24.0)];
    let holder = shown(&nodes, &[&same[..], &left, &[("deliveries_waiting", 2.0)]].concat()).await;

    nodes.remove(1 - holder).signal(Signal::KILL);
    let names_it =
        |health: &Value| health["faults"].as_array().unwrap().iter().any(|fault| fault["kind"] == "no_quorum");
    nodes[0].until("it names the lost quorum", ROUTED, names_it).await;
    assert_eq!(gauges(&nodes[0]).await, Some(Gauges::new()));
}

#[tokio::test]
async fn only_a_complete_backup_sets_its_age_and_a_restore_keeps_it() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (fleet(&dir.path().join("old"), 1, 6), fleet(&dir.path().join("new"), 1, 6));
    let (old, new) = tokio::join!(old.start_all(), new.start_all());
    let backup = dir.path().join("backup");
    shown(&old, &[(BACKUP_AGE, f64::INFINITY), ("seats_wanted", 0.0), ("members", 1.0)]).await;

    // A backup that ends before its manifest, and one that cannot begin. The next backup shows what the store had then.
    let keys = old[0].http.post(format!("{}/backup-keys", old[0].url)).bearer_auth(&old[0].token).json(&json!([]));
    assert_eq!(keys.send().await.unwrap().status(), 200);
    assert_eq!(old[0].crewlet(&["backup", dir.path().to_str().unwrap()], "").await.0, 3);
    let began = old[0].env.now();
    old[0].must(&["backup", backup.to_str().unwrap()], "").await;
    let objects = nodeproto::backup::frame::split(std::fs::read(backup.join("objects.records")).unwrap().into());
    assert!(objects.unwrap().iter().all(|(key, _)| key != nodeproto::backup::last::KEY));

    let is_recent = |page: &Gauges| {
        page.get(BACKUP_AGE).is_some_and(|age| *age <= old[0].env.now().since(began).as_secs_f64() + 1.0)
    };
    new[0].must(&["restore", backup.to_str().unwrap()], "").await;
    until(&old, "the backup has an age", is_recent).await;
    until(&new, "the restored backup has an age", is_recent).await;
}

#[tokio::test]
async fn node_without_roles_takes_the_duty_and_one_without_an_api_does_not() {
    let (dir, store) =
        (tempfile::tempdir().unwrap(), engine::embedded().lease_ttl(Duration::from_secs(15)).await.unwrap());
    let mut fleet = fleet(dir.path(), 2, 15);
    for file in &mut fleet.files {
        file["stream"] = json!({"type": "nats", "urls": [store.embedded_url().unwrap()]});
    }
    (fleet.files[0]["api"], fleet.files[1]["node"]["roles"]) = (json!({"port": 0}), json!([]));
    let first = fleet.start(0, &[]);
    let by = first.env.now() + ROUTED;
    while !first.read("log").contains("node_started") {
        assert!(first.env.now() < by, "{}", first.read("log"));
        first.env.sleep(Duration::from_millis(100)).await;
    }
    shown(&[fleet.start(1, &[])], &[("nodes", 2.0)]).await;
}
