//! A node that ran alone becomes one of three.

use std::path::Path;

use kit::provider::{Provider, Reply};

use super::*;
use crate::program::{self, Member};

const PROGRAM_SPEND: u64 = 9_924;

/// A fleet whose n1 ran alone, and has stopped.
struct Lone {
    fleet: Fleet,
    provider: Provider,
    budgets: Value,
    token: u64,
    shard_tokens: Vec<u64>,
}

async fn next_token(node: &Node) -> u64 {
    let client = client(node).await;
    let lease = node.eventually(async || {
        client.wait_for("worker:job", Duration::from_secs(10)).await.map_err(|error| error.to_string())
    });
    lease.await.token()
}

/// The status of an acquire over HTTP, for ten minutes.
async fn acquire(node: &Node, holder: &str) -> u16 {
    let terms = json!({"ttl_ms": 600_000, "secret": format!("the secret of the client {holder}")});
    node.eventually(async || {
        let request = node.http.post(format!("{}/leases/report/acquire", node.url)).bearer_auth(&node.token);
        let status = request.json(&terms).send().await.map_err(|error| error.to_string())?.status().as_u16();
        if status == 503 { Err("unknown".to_owned()) } else { Ok(status) }
    })
    .await
}

async fn budgets(node: &Node) -> Value {
    node.reply("/budgets").await
}

impl Lone {
    /// n1 gets a secret, a finished turn with its spend, a pause, a waiting message, a held lease and a fencing token.
    /// A program has held shards there, and charged its own budget.
    async fn new(dir: &Path) -> Lone {
        let mut fleet = Fleet::new(dir, 3);
        let cluster = fleet.files[0]["stream"].as_object_mut().unwrap().remove("cluster").unwrap();
        let provider = Provider::start(|_| Reply::Says("noted".to_owned())).await;
        let mut node = fleet.start(0, &[]);
        node.joined().await;
        let company = json!({
            "name": "Acme",
            "providers": {"p": {"base_url": provider.url, "model": "m", "api_keys": ["${LLM_KEY}"]}},
            "roles": {"ada": {}},
        });
        node.succeeds(&["secrets", "set", "LLM_KEY"], "the provider's key").await;
        node.succeeds(&["config", "apply", "-", "--wait"], &company.to_string()).await;
        let unspent = budgets(&node).await;
        node.succeeds(&["seats", "send", "ada", "worked alone", "--wait"], "").await;
        node.succeeds(&["seats", "pause", "ada", "--why", "we grow"], "").await;
        node.succeeds(&["seats", "send", "ada", "waits for the cluster"], "").await;
        let store = client(&node).await;
        program::run_ahead(&store).await;
        let shard_tokens = Member::join(&store).await.leave().await;
        assert_eq!(program::charge(&store, PROGRAM_SPEND).await, PROGRAM_SPEND);
        let (budgets, token) = (budgets(&node).await, next_token(&node).await);
        assert_ne!(budgets, unspent);
        assert_eq!(acquire(&node, "first").await, 200);
        stop(&mut node, Signal::INT).await;
        fleet.files[0]["stream"]["cluster"] = cluster;
        Lone { fleet, provider, budgets, token, shard_tokens }
    }

    /// Finds everything through this node, and works the waiting message.
    async fn is_all_in(&self, node: &Node) {
        assert_eq!(budgets(node).await, self.budgets);
        assert!(next_token(node).await > self.token);
        let store = client(node).await;
        program::assert_all_above(&Member::join(&store).await.leave().await, &self.shard_tokens);
        assert_eq!(program::spent(&store).await, PROGRAM_SPEND);
        assert_eq!([acquire(node, "second").await, acquire(node, "first").await], [409, 200]);
        assert!(node.succeeds(&["explain", "seat", "ada"], "").await.contains("we grow"));
        assert_eq!(self.provider.requests().len(), 1);
        let revealed = node.get("/secrets?reveal=true").await.unwrap().1;
        assert_eq!(revealed["secrets"][0]["value"], "the provider's key", "{revealed}");
        node.succeeds(&["seats", "resume", "ada"], "").await;
        let turn = node.eventually(async || self.provider.requests().into_iter().nth(1).ok_or_else(String::new)).await;
        assert!(turn.last().contains("waits for the cluster") && turn.body.to_string().contains("worked alone"));
    }
}

/// The lone node's file gets `[stream.cluster]`. The two new nodes start before it, and it stops after the growth.
#[tokio::test(flavor = "multi_thread")]
async fn lone_node_brings_everything_into_its_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let lone = Lone::new(dir.path()).await;
    let new = [1, 2].map(|index| lone.fleet.start(index, &[]));
    let waits = |health: &Value| health["waiting_for"].as_str().is_some_and(|what| what.ends_with("answer from n1"));
    new[0].until("it waits for n1", ROUTED, waits).await;
    let mut n1 = lone.fleet.start(0, &[]);
    for node in new.iter().chain([&n1]) {
        node.joined().await;
    }
    replicated(&n1, 3, &["n1", "n2", "n3"]).await;
    assert!(n1.home.join("broker/alone/server/data").exists() && !n1.home.join("broker/growing").exists());
    stop(&mut n1, Signal::INT).await;
    lone.is_all_in(&new[1]).await;
}

/// The lone node starts first. It is killed during its export, while it waits for the others, and during its import.
#[tokio::test(flavor = "multi_thread")]
async fn growth_continues_after_a_kill_at_each_step() {
    let dir = tempfile::tempdir().unwrap();
    let lone = Lone::new(dir.path()).await;
    let mut new = Vec::new();
    // A step may be over before a probe sees it. Each list has the later ones too.
    for steps in [&["the export", "no answer from"][..], &["no answer from"], &["the import", "serves"]] {
        let mut n1 = lone.fleet.start(0, &[]);
        if steps.contains(&"the import") {
            new.extend([1, 2].map(|index| lone.fleet.start(index, &[])));
        }
        let reached =
            |health: &Value| steps.iter().any(|step| health["waiting_for"].as_str().unwrap_or("serves").contains(step));
        n1.until(steps[0], ROUTED, reached).await;
        stop(&mut n1, Signal::KILL).await;
    }
    let n1 = lone.fleet.start(0, &[]);
    for node in new.iter().chain([&n1]) {
        node.joined().await;
    }
    lone.is_all_in(&new[0]).await;
}

/// The nodes crash before the import is marked as finished, and the operator erases the two new ones.
#[tokio::test(flavor = "multi_thread")]
async fn import_that_has_lost_its_other_members_is_repeated_and_not_recovered_from() {
    let dir = tempfile::tempdir().unwrap();
    let lone = Lone::new(dir.path()).await;
    let n1 = waits_with_its_export(&lone.fleet, 0).await;
    let (export, copy) = (n1.store_dir.join("growing"), n1.home.join("export"));
    assert!(std::process::Command::new("cp").arg("-a").args([&export, &copy]).status().unwrap().success());
    let mut nodes = [n1, lone.fleet.start(1, &[]), lone.fleet.start(2, &[])];
    nodes[0].joined().await;
    crate::faults::end(&mut nodes[0], Signal::KILL).await;
    std::fs::rename(copy, export).unwrap();
    for node in &mut nodes[1..] {
        super::lost_disks::lose_disk(node).await;
    }
    let (exit, told) = nodes[0].crewlet(&["recover", kit::text(&lone.fleet.write(0).unwrap())], "").await;
    assert!(exit == 3 && told.contains("has not finished importing"), "{exit}: {told}");

    nodes = [0, 1, 2].map(|index| lone.fleet.start(index, &[]));
    super::lost_disks::waits_without_a_store(&nodes[1], "delete server/data in its stream.store_dir").await;
    crate::faults::end(&mut nodes[0], Signal::INT).await;
    std::fs::remove_dir_all(nodes[0].store_dir.join("server/data")).unwrap();
    nodes[0] = lone.fleet.start(0, &[]);
    for node in &nodes {
        node.joined().await;
    }
    lone.is_all_in(&nodes[1]).await;
}

/// The lone node takes the place of a member in a cluster that has a company.
#[tokio::test(flavor = "multi_thread")]
async fn growth_into_a_cluster_with_data_is_refused_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut lone = Lone::new(dir.path()).await;
    let file = lone.fleet.files[0].clone();
    lone.fleet.files[0]["stream"]["store_dir"] = json!("other");
    lone.fleet.files[0]["store"]["path"] = json!("other.db");
    let mut nodes = lone.fleet.start_all().await;
    nodes[1].succeeds(&["config", "apply", "-"], "name: Other").await;
    stop(&mut nodes[0], Signal::INT).await;

    lone.fleet.files[0] = file;
    let mut n1 = lone.fleet.start(0, &[]);
    assert_eq!(n1.ended().await, Some(3), "{}", n1.read("log"));
    let aside = n1.home.join("broker/alone");
    assert!(n1.read("log").contains(&format!("set stream.store_dir to {}", aside.display())), "{}", n1.read("log"));
    assert!(nodes[1].succeeds(&["config", "show"], "").await.contains("Other"));

    // The helpers of this file look for the broker in its usual place.
    std::fs::rename(n1.home.join("broker"), n1.home.join("refused")).unwrap();
    std::os::unix::fs::symlink("refused/alone", n1.home.join("broker")).unwrap();
    lone.fleet.files[0]["stream"] = json!({"store_dir": "refused/alone"});
    let n1 = lone.fleet.start(0, &[]);
    n1.joined().await;
    lone.is_all_in(&n1).await;
}

/// Starts a node that ends with status 3, and finds the advice in its log.
async fn is_refused(fleet: &Fleet, index: usize, advice: &str) {
    let mut node = fleet.start(index, &[]);
    assert_eq!(node.ended().await, Some(3), "{}", node.read("log"));
    assert!(node.read("log").contains(advice), "{}", node.read("log"));
}

/// Starts a node that exports its records, and then waits for members that do not run.
async fn waits_with_its_export(fleet: &Fleet, index: usize) -> Node {
    let node = fleet.start(index, &[]);
    let waits = |health: &Value| health["waiting_for"].as_str().is_some_and(|what| what.contains("no answer from"));
    node.until("it waits for the others", ROUTED, waits).await;
    node
}

/// n2 was tried alone too, before both files got `[stream.cluster]`.
#[tokio::test(flavor = "multi_thread")]
async fn two_lone_nodes_are_told_to_choose_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut lone = Lone::new(dir.path()).await;
    let cluster = lone.fleet.files[1]["stream"].as_object_mut().unwrap().remove("cluster").unwrap();
    let mut n2 = lone.fleet.start(1, &[]);
    n2.joined().await;
    stop(&mut n2, Signal::INT).await;
    lone.fleet.files[1]["stream"]["cluster"] = cluster;

    let mut both = [waits_with_its_export(&lone.fleet, 0).await, lone.fleet.start(1, &[])];
    let is_told = |node: &Node| node.read("log").contains("also ran alone");
    let told = both[1].eventually(async || both.iter().position(is_told).ok_or_else(String::new)).await;
    assert_eq!(both[told].ended().await, Some(3));
    if both[1 - told].pid().is_some_and(testbed::process::is_alive) {
        stop(&mut both[1 - told], Signal::INT).await;
    }

    std::fs::remove_dir_all(n2.home.join("broker/growing")).unwrap();
    let nodes = lone.fleet.start_all().await;
    lone.is_all_in(&nodes[1]).await;
}

/// The cluster's name has a typing error. The operator corrects it, runs the node alone on `alone/` for a while, and then goes
/// back to the first directory, whose export is now outdated.
#[tokio::test(flavor = "multi_thread")]
async fn unfinished_growth_names_the_directory_with_the_latest_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut lone = Lone::new(dir.path()).await;
    let corrected = lone.fleet.files[0].clone();
    lone.fleet.files[0]["stream"]["cluster"]["name"] = json!("flet");
    let mistyped = lone.fleet.files[0].clone();
    let mut n1 = waits_with_its_export(&lone.fleet, 0).await;
    stop(&mut n1, Signal::INT).await;
    let aside = n1.home.join("broker/alone");

    lone.fleet.files[0] = corrected;
    is_refused(&lone.fleet, 0, &format!("set stream.store_dir to {}, which has the records", aside.display())).await;

    lone.fleet.files[0]["stream"] = json!({"store_dir": aside});
    let mut n1 = lone.fleet.start(0, &[]);
    n1.joined().await;
    assert_eq!(budgets(&n1).await, lone.budgets);
    stop(&mut n1, Signal::INT).await;

    lone.fleet.files[0] = mistyped;
    is_refused(&lone.fleet, 0, "since the export. To bring its records").await;
}
