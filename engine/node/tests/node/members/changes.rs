//! A cluster changes its members or its secret while it runs.

use std::path::Path;

use super::*;

const FIVE: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// The files of five nodes, and the addresses of all.
fn five_files(dir: &Path) -> (Fleet, Value) {
    let fleet = Fleet::new(dir, 5);
    let addresses = fleet.files[0]["stream"]["cluster"]["peers"].clone();
    (fleet, addresses)
}

/// Lists these members in every file.
fn list(fleet: &mut Fleet, addresses: &Value, members: &[&str]) {
    let peers = members.iter().map(|member| ((*member).to_owned(), addresses[member].clone()));
    set(fleet, "peers", &Value::Object(peers.collect()));
}

async fn start_three(fleet: &mut Fleet, addresses: &Value) -> Vec<Node> {
    list(fleet, addresses, &FIVE[..3]);
    let nodes: Vec<_> = (0..3).map(|index| fleet.start(index, &[])).collect();
    for node in &nodes {
        node.joined().await;
    }
    // A replica that restarts before its first entry cannot make a majority, and these tests remove a member for good.
    replicated(&nodes[0], 3, &FIVE[..3]).await;
    nodes[0].succeeds(&["secrets", "set", "KEPT"], "from before").await;
    nodes
}

async fn has_the_records(node: &Node) {
    works(node).await;
    assert!(node.succeeds(&["secrets", "list"], "").await.contains("KEPT"));
}

async fn agrees(node: &Node) {
    node.until("the files and the brokers agree", ROUTED, |health| differences(health).is_empty()).await;
}

/// Five members with default settings. Two are killed.
#[tokio::test(flavor = "multi_thread")]
async fn five_members_survive_the_loss_of_two() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Fleet::new(dir.path(), 5).start_all().await;
    replicated(&nodes[0], 5, &FIVE).await;
    for node in &mut nodes[..2] {
        stop(node, Signal::KILL).await;
    }
    works(&nodes[4]).await;
}

/// Three members become five by a new list in every file, first with `stream.replicas = 3` on one. Then they become three.
#[tokio::test(flavor = "multi_thread")]
async fn three_members_grow_to_five_and_shrink_again() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, addresses) = five_files(dir.path());
    let mut nodes = start_three(&mut fleet, &addresses).await;
    list(&mut fleet, &addresses, &FIVE);
    fleet.files[3]["stream"]["replicas"] = json!(3);
    nodes.extend([3, 4].map(|index| fleet.start(index, &[])));
    let names = |health: &Value| differences(health).contains("n1 lists the members n1, n2, n3,");
    nodes[3].until("it names the old list", ROUTED, names).await;
    for index in 0..3 {
        restart(&fleet, &mut nodes, index).await;
    }
    for node in &nodes {
        agrees(node).await;
    }
    replicated(&nodes[0], 3, &FIVE).await;

    fleet.files[3]["stream"]["replicas"] = json!(5);
    restart(&fleet, &mut nodes, 3).await;
    replicated(&nodes[0], 5, &FIVE).await;

    list(&mut fleet, &addresses, &FIVE[2..]);
    fleet.files[3]["stream"]["replicas"] = json!(3);
    for index in 2..5 {
        restart(&fleet, &mut nodes, index).await;
    }
    nodes[4].until("it says what to stop", ROUTED, |health| differences(health).contains("stop n1 and")).await;
    for node in &mut nodes[..2] {
        stop(node, Signal::KILL).await;
    }
    replicated(&nodes[4], 3, &FIVE[2..]).await;
    agrees(&nodes[4]).await;
    stop(&mut nodes[2], Signal::INT).await;
    has_the_records(&nodes[4]).await;
}

/// n3 is killed, n4 starts with the new list, and the operator retires n3. n1 and n2 keep their old files.
#[tokio::test(flavor = "multi_thread")]
async fn retire_moves_the_records_to_the_new_member_and_is_refused_before() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, addresses) = five_files(dir.path());
    let mut nodes = start_three(&mut fleet, &addresses).await;
    let refused = async |node: &Node, reason: &str| {
        node.eventually(async || match node.crewlet(&["retire", "n3"], "").await {
            (3, told) if told.contains(reason) => Ok(()),
            (0, told) => panic!("{told}"),
            (exit, told) => Err(format!("{exit}: {told}")),
        })
        .await;
    };
    refused(&nodes[0], "stop n3 first").await;
    stop(&mut nodes[2], Signal::KILL).await;
    refused(&nodes[0], "start the node that replaces n3").await;

    list(&mut fleet, &addresses, &["n1", "n2", "n4"]);
    let n4 = fleet.start(3, &[]);
    n4.until("it names the command", ROUTED, |health| differences(health).contains("`crewlet retire n3`")).await;
    assert!(nodes[0].succeeds(&["retire", "n3"], "").await.ends_with("The members are n1, n2, n4.\n"));
    replicated(&n4, 3, &["n1", "n2", "n4"]).await;
    assert!(n4.succeeds(&["retire", "n3"], "").await.starts_with("n3 is not a member"));
    stop(&mut nodes[0], Signal::INT).await;
    has_the_records(&n4).await;
}

/// n4 starts with the new list, and is away for a while before the operator stops n3. The others keep their old files.
#[tokio::test(flavor = "multi_thread")]
async fn new_member_that_is_away_is_not_retired_by_the_older_files() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, addresses) = five_files(dir.path());
    let mut nodes = start_three(&mut fleet, &addresses).await;
    for node in &nodes {
        works(node).await;
    }
    list(&mut fleet, &addresses, &["n1", "n2", "n4"]);
    let mut n4 = fleet.start(3, &[]);
    n4.until("it is a member", ROUTED, |health| differences(health).contains("stop n3 and")).await;
    stop(&mut n4, Signal::INT).await;
    for node in &nodes {
        node.until("it misses n4", ROUTED, |health| differences(health).contains(": run `crewlet retire n4`")).await;
    }
    let n4 = fleet.start(3, &[]);
    stop(&mut nodes[2], Signal::INT).await;
    nodes[0].succeeds(&["retire", "n3"], "").await;
    replicated(&n4, 3, &["n1", "n2", "n4"]).await;
}

/// n3 is replaced by n4 in every `peers` list, and no command is run. Then one more member is lost.
#[tokio::test(flavor = "multi_thread")]
async fn member_that_every_file_replaces_gets_the_records() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, addresses) = five_files(dir.path());
    let mut nodes = start_three(&mut fleet, &addresses).await;
    stop(&mut nodes[2], Signal::KILL).await;
    list(&mut fleet, &addresses, &["n1", "n2", "n4"]);
    let n4 = fleet.start(3, &[]);
    for index in 0..2 {
        restart(&fleet, &mut nodes, index).await;
    }
    n4.joined().await;
    replicated(&n4, 3, &["n1", "n2", "n4"]).await;
    agrees(&n4).await;
    stop(&mut nodes[1], Signal::KILL).await;
    has_the_records(&n4).await;
}

/// The new member's id sorts first, so the others would dial it, but their files lack it.
#[tokio::test(flavor = "multi_thread")]
async fn new_member_that_no_other_file_lists_dials_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, mut addresses) = five_files(dir.path());
    let mut nodes = start_three(&mut fleet, &addresses).await;
    stop(&mut nodes[2], Signal::INT).await;
    (addresses["a4"], fleet.files[3]["node"]["id"]) = (addresses["n4"].clone(), json!("a4"));
    list(&mut fleet, &addresses, &["a4", "n1", "n2"]);
    let a4 = fleet.start(3, &[]);
    a4.succeeds(&["retire", "n3"], "").await;
    replicated(&a4, 3, &["a4", "n1", "n2"]).await;
    let names = |health: &Value| differences(health).contains("lists n3, and the brokers have no such member");
    nodes[0].until("it names its outdated file", ROUTED, names).await;
}

/// Each node restarts with a new secret and the previous one, and then without the previous one.
#[tokio::test(flavor = "multi_thread")]
async fn rotation_of_the_secret_keeps_every_replica_current() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, addresses) = five_files(dir.path());
    let mut nodes = start_three(&mut fleet, &addresses).await;
    let old = fleet.files[0]["stream"]["cluster"]["secret"].clone();
    set(&mut fleet, "secret", &json!("the next secret of the fleet"));
    for previous in [&old, &Value::Null] {
        set(&mut fleet, "previous_secret", previous);
        for index in [1, 0, 2] {
            // The other two have a quorum while this one is away.
            stop(&mut nodes[index], Signal::INT).await;
            works(&nodes[(index + 1) % 3]).await;
            nodes[index] = fleet.start(index, &[]);
            nodes[index].joined().await;
            replicated(&nodes[index], 3, &FIVE[..3]).await;
        }
    }
    let requests = crate::faults::early_elections::requests(&nodes, "");
    assert!(requests < 5, "{requests} elections for six orderly stops, more than a busy machine explains");
    let revealed = nodes[0].get("/secrets?reveal=true").await.unwrap().1;
    assert!(revealed.to_string().contains("from before"), "{revealed}");

    set(&mut fleet, "secret", &old);
    let outdated = fleet.start(3, &[]);
    outdated.until("it is refused", ROUTED, |_| outdated.read("log").contains("Authorization Violation")).await;
    let names_secret = |health: &Value| health["faults"].to_string().contains("the members' cluster secrets");
    outdated.until("a fault names the secret", ROUTED, names_secret).await;
}
