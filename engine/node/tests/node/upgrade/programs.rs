//! Programs of the last release on a cluster that is upgraded or recovered.

use std::process::Stdio;
use std::time::Duration;

use engine::Acquire;
use engine::broker::{Access, Tls};
use futures_util::StreamExt;
use futures_util::future::join_all;
use tokio::process::{Child, Command};

use super::*;

async fn released_cluster(dir: &Path) -> (Fleet, Vec<Node>) {
    let mut fleet = Fleet::new(dir, 3);
    fleet.set(&json!({"coordination": {"lease_ttl_seconds": 20}}));
    fleet.program = Some(released());
    let nodes = fleet.start_all().await;
    fleet.program = None;
    nodes[0].succeeds(&["ok-to-stop", "n1"], "").await;
    run_released_program(&nodes[0]).await;
    (fleet, nodes)
}

/// Starts the last release's `crewlet lock` on the lock `job`. Its command creates a file, and works until its input ends.
fn released_lock(url: &str, file: &Path) -> Child {
    let mut lock = Command::new(released());
    lock.args(["lock", "job", "--ttl", "10m", "--wait", "10m", "--url", url, "--", "sh", "-c"]);
    lock.arg(format!("touch {}; cat", file.display())).stdin(Stdio::piped()).kill_on_drop(true).spawn().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release: .ci/long upgrade"]
async fn cluster_waits_for_its_older_nodes_and_keeps_a_programs_lock_and_spend() {
    let dir = tempfile::tempdir().unwrap();
    let (fleet, mut nodes) = released_cluster(dir.path()).await;
    nodes[0].stop().await;
    nodes[0] = fleet.start(0, &[]);
    nodes[0].logged(r#"upgrade_waits_for_older_process lease="node:n2""#, 1).await;
    assert_eq!(nodes[0].ready().await.0, 503);
    join_all(nodes.split_off(1).into_iter().map(stop)).await;
    nodes.extend([1, 2].map(|index| fleet.start(index, &[])));
    join_all(nodes.iter().map(Node::joined)).await;
    Box::pin(program_continues(&nodes[1])).await;
}

/// The brokers run throughout, as an external NATS does.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release: .ci/long upgrade"]
async fn older_program_that_was_left_running_keeps_its_lock_and_gets_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let brokers = broker(&released(), &dir.path().join("home"), "3").await;
    let [holder_works, waiter_works] = ["holder", "waiter"].map(|name| dir.path().join(name));
    let mut holder = released_lock(&brokers.url, &holder_works);
    brokers.wait(ROUTED).until("the holder works", async || holder_works.exists()).await;
    let access = Access::external(&brokers.url, None, Tls::default()).unwrap();
    let observer = Box::pin(access.connect_options().await.unwrap().connect(access.urls())).await.unwrap();
    let mut counter_writes = observer.subscribe("$KV.crewlet_epochs.lock.job").await.unwrap();
    observer.flush().await.unwrap();
    let mut next_counter_write = async |what: &str| {
        brokers.env.within(brokers.env.now() + ROUTED, counter_writes.next()).await.expect(what);
    };
    let _waiter = released_lock(&brokers.url, &waiter_works);
    next_counter_write("the waiter takes a token ahead").await;

    let store = engine::connect(&brokers.url).await.unwrap();
    assert!(matches!(store.acquire("lock:job", ROUTED).await.unwrap(), Acquire::Refused(_)));
    let late = ["lock", "other", "--url", &brokers.url, "--", "true"];
    assert_ne!(kit::run(text(&released()), &late, &[], "").await.0, 0, "an older program cannot start");
    // The waiter trusts its token for a second without reading the counter.
    brokers.env.sleep(Duration::from_secs(1)).await;
    drop(holder.stdin.take());
    assert!(holder.wait().await.unwrap().success());
    next_counter_write("the waiter asks for another token").await;
    let next = brokers.env.within(brokers.env.now() + ROUTED, store.wait_for("lock:job", ROUTED)).await;
    assert!(next.expect("the lock is free").unwrap().token() > BASE_MIN);
    assert!(!waiter_works.exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release: .ci/long upgrade"]
async fn last_member_of_an_older_cluster_recovers_with_a_programs_spend() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, nodes) = released_cluster(dir.path()).await;
    join_all(nodes.into_iter().map(stop)).await;
    fleet.set(&json!({"stream": {"cluster": {"name": "second"}}}));
    for lost in [0, 1] {
        std::fs::remove_dir_all(fleet.home(lost)).unwrap();
    }
    let file = fleet.node(2).unwrap().home.join("node.yaml");
    let (exit, told) = kit::run(crate::CREWLET, &["recover", text(&file)], &[], "").await;
    assert_eq!(exit, 0, "{told}");
    let nodes = fleet.start_all().await;
    Box::pin(program_continues(&nodes[0])).await;
}
