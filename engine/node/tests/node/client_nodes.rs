//! Nodes that join with a credential, and run no broker.
#![cfg(target_os = "linux")]

mod hundred;
mod in_a_row;
mod procedures;

use std::fs;
use std::path::Path;
use std::time::Duration;

use engine::broker::{Access, JoinCredential};
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node, ROUTED, text};
use rustix::process::Signal;
use serde_json::{Value, json};
use testbed::Cut;

use crate::CREWLET;
use crate::distance::{pinned_company, works};

pub(crate) fn bare_client(fleet: &Fleet, name: &str) -> Node {
    let variables = [("CREWLET_NATS_SERVER", "/none"), ("CREWLET_JOIN_CREDENTIAL_FILE", ""), ("PROVIDER_KEY", name)];
    Node::launch(
        testbed::node::command(fleet.program.as_deref()).unwrap(),
        fleet.bare_client(name).unwrap(),
        &variables,
    )
}

async fn new_credential(ca: &Path) -> String {
    let (exit, credential) = kit::run(CREWLET, &["join-credential", text(ca)], &[], "").await;
    assert_eq!(exit, 0, "{credential}");
    credential
}

#[tokio::test]
async fn pool_joins_gets_each_key_and_is_rotated_and_revoked_without_a_restart_of_members() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".into())).await);
    let mut fleet = Fleet::with_client_port(dir.path(), CREWLET).await;
    fleet.add_client().unwrap();
    fleet.files[..3].iter_mut().for_each(|file| file["coordination"] = json!({"lease_ttl_seconds": 30}));
    let (mut bare, mut nodes) = (bare_client(&fleet, "bare"), fleet.start_all().await);
    let shown = nodes[3].shows("/query/fleet", |all| all["nodes"][4]["roles"].is_array()).await;
    assert_eq!(shown["nodes"][0]["roles"], json!(["seats", "workers"]));
    let marks = |told: &str| {
        [" member", "  client ", ", leader", "1 more of 3"].map(|it| told.replace("members", "").matches(it).count())
    };
    nodes[3].until_told(&["fleet"], "", |_, told| marks(told) == [3, 2, 1, 1]).await;
    assert!(!bare.read("log").contains("http_listening"));
    bare.stop().await;
    assert_eq!(fs::read_dir(&bare.home).unwrap().count(), 2, "only its two outputs");
    pinned_company(&nodes, &provider).await;
    works(&nodes[3], "n4").await;

    let old = fs::read_to_string(fleet.join_credential()).unwrap();
    let access = Access::join(&fleet.client_address(), &old.parse().unwrap()).unwrap();
    let program = engine::connect_to(access.clone()).await.unwrap();
    assert_eq!(program.lease_ttl().as_secs(), 30);
    let stranger = engine::connect_to(access.clone()).prefix("relay").await.err().unwrap();
    assert!(!stranger.is_retriable() && stranger.to_string().contains("has the prefix \"crewlet\""), "{stranger}");
    let mut greeting = String::new();
    let plain = std::net::TcpStream::connect(fleet.client_address()).unwrap();
    std::io::BufRead::read_line(&mut std::io::BufReader::new(plain), &mut greeting).unwrap();
    assert!(greeting.contains(r#""tls_required":true"#), "{greeting}");

    let (new, foreign) = (
        new_credential(&dir.path().join("n1/ca.pem")).await,
        new_credential(&kit::Authority::new(dir.path(), "other").file).await,
    );
    for (credential, status, words) in
        [(&*new, 1, "do not admit"), (&foreign, 1, "for another fleet"), (&old[..99], 2, "cut off")]
    {
        let (exit, told) = kit::run(
            CREWLET,
            &["run", "--join", &fleet.client_address()],
            &[("CREWLET_JOIN_CREDENTIAL", credential)],
            "",
        )
        .await;
        assert!(exit == status && told.contains(words) && !told.contains(&credential[24..56]), "{exit}: {told}");
    }

    // A bad certificate file must not keep the old credential valid.
    fs::write(nodes[0].home.join("node.pem"), "").unwrap();
    let revoke = |node: &Node| fs::write(node.home.join("join-credentials"), format!("# pool\r\n{new}")).unwrap();
    nodes[..2].iter().for_each(revoke);
    nodes[2].until("it was missed", ROUTED, |health| health["faults"].to_string().contains(&old[15..23])).await;
    revoke(&nodes[2]);
    for node in &nodes[..3] {
        node.logged("join_credentials_reloaded", 1).await;
    }
    nodes[3].until("it is locked out", ROUTED, |health| health["broker_fault"] == "no connection").await;
    assert!(!engine::connect_to(access).await.err().unwrap().is_retriable());
    fs::write(fleet.join_credential(), &new).unwrap();
    let index = fleet.add_client().unwrap();
    nodes[3] = fleet.start(index, &[]);
    nodes[3].joined().await;
    for (index, node) in nodes[..3].iter().enumerate() {
        fleet.files[index]["secrets"] = json!({"keys": [{"id": "own", "material": format!("{}=", "E".repeat(43))}]});
        fleet.write(index).unwrap();
        node.signal(Signal::HUP);
    }
    nodes[0].succeeds(&["secrets", "rekey"], "").await;
    pinned_company(&nodes, &provider).await;
    works(&nodes[3], "n5").await;
    let wraps =
        |credential: &str| nodes[0].read("data/node.db.keys").matches(&format!("join-{}", &credential[15..23])).count();
    nodes[0]
        .wait(ROUTED)
        .until("only the new credential has wraps", async || (wraps(&old), wraps(&new)) == (0, 2))
        .await;
}

#[tokio::test]
async fn client_node_leaves_a_member_that_is_cut_off_and_keeps_its_seat() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".into())).await);
    let mut fleet = Fleet::with_client_port(dir.path(), CREWLET).await;
    let (client, network) = (fleet.add_client().unwrap(), fleet.network());
    let nodes = fleet.start_all().await;
    pinned_company(&nodes, &provider).await;
    works(&nodes[client], "n4").await;
    network.cut(&[Cut::silent(&["n1"])]);
    nodes[client].logged("broker_stalled", 1).await;
    works(&nodes[client], "n4").await;
    let log = nodes[client].read("log");
    assert_eq!(log.matches("seat_claimed").count(), 1, "{log}");
}

#[tokio::test]
async fn message_that_is_sent_while_a_client_node_is_cut_off_runs_right_after_its_reconnect() {
    let dir = tempfile::tempdir().unwrap();
    let provider = Provider::start(|_| Reply::Says("yes".into())).await;
    let mut fleet = Fleet::with_client_port(dir.path(), CREWLET).await;
    let network = fleet.network();
    let client = fleet.add_client().unwrap();
    // It would reconnect to another member at once. Only that of its first address is left to it.
    for member in &mut fleet.files[1..3] {
        member["stream"]["cluster"].as_object_mut().unwrap().remove("clients");
    }
    let nodes = fleet.start_all().await;
    pinned_company(&nodes, &provider).await;
    works(&nodes[client], "n4").await;
    // The node's regular look comes every 30 to 45 s. So it cannot explain three turns in a row within 10 s of their reconnects.
    for round in 1..=3 {
        network.cut(&[Cut::closed(&["n4"])]);
        nodes[client].logged("broker_disconnected", round).await;
        nodes[1].must(&["seats", "send", "n4", "hello"], "").await;
        network.heal_all();
        nodes[client].logged("broker_reconnected", round).await;
        let has_begun = async || provider.requests().len() > round;
        nodes[client].wait(Duration::from_secs(10)).until("the turn begins", has_begun).await;
    }
}

#[tokio::test]
async fn pool_with_a_killed_and_a_stopped_node_gets_a_rollout_and_keeps_its_runs() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::with_client_port(dir.path(), CREWLET).await;
    fleet.set(&json!({"node": {"roles": ["ingress", "data"]}}));
    let nodes = fleet.start_all().await;
    let mut stopped = bare_client(&fleet, "stopped");
    stopped.logged("presence_announced", 1).await;
    let schedules = json!({"tick": {"cron": "* * * * *", "message": "Tick."}});
    let mut company = json!({"name": "Acme", "roles": {"ada": {"schedules": schedules}}});
    nodes[0].succeeds(&["config", "apply", "-", "--wait"], &company.to_string()).await;
    let sent = nodes[0].shows("/query/scheduled-runs", |all| all["runs"][0].is_object()).await["runs"][0].clone();
    let mut killed = bare_client(&fleet, "killed");
    killed.logged("config_applied", 1).await;
    stopped.stop().await;
    nodes[0].until_told(&["fleet"], "", |_, told| told.contains("  stopped  ") && !told.contains("gone")).await;

    killed.kill(&engine::env::Env::system()).await.unwrap();
    company["name"] = "Acme Ltd".into();
    let told = nodes[0].run(&["config", "apply", "-", "--wait"], &company.to_string()).await;
    assert!(told.contains("warning: the client node client.") && !told.contains("--force"), "{told}");
    let runs = nodes[1].reply("/query/scheduled-runs").await;
    assert_eq!(runs["runs"].as_array().unwrap().iter().filter(|run| **run == sent).count(), 1, "{sent} in {runs}");
}

#[tokio::test]
async fn added_member_without_a_join_credential_is_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::with_client_port(dir.path(), CREWLET).await;
    let file = fleet.home(0).join("node.toml");
    let peers = "[stream.cluster.peers]\n";
    let further = format!("{peers}n4 = '127.0.0.4:1'\nn5 = '127.0.0.5:1'\n");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(peers, &further)).unwrap();
    for (member, warns) in [("n4=127.0.0.4", false), ("n5=127.0.0.5", true)] {
        let (exit, told) = kit::run(CREWLET, &["init", text(dir.path()), "--add", member], &[], "").await;
        assert_eq!((exit, told.contains("admits no client node")), (0, warns), "{told}");
        fs::write(fleet.home(0).join("join-credentials"), "# revoked\n").unwrap();
    }
}

#[tokio::test]
async fn added_non_member_gets_no_join_credential_also_after_the_members_have_moved() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::with_client_port(dir.path(), CREWLET).await;
    for member in 0..3 {
        fs::remove_dir_all(fleet.home(member)).unwrap();
        let added = fleet.add_non_member().await.unwrap();
        assert!(!fleet.home(added).join("join-credentials").exists());
    }
}

#[tokio::test]
async fn credential_that_is_revoked_before_the_first_store_stays_revoked() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::with_client_port(dir.path(), CREWLET).await;
    let old: JoinCredential = fs::read_to_string(fleet.join_credential()).unwrap().parse().unwrap();
    let new = new_credential(&dir.path().join("n1/ca.pem")).await;
    let n1 = fleet.start(0, &[]);
    n1.logged("broker_server_ready", 1).await;
    fs::write(n1.home.join("join-credentials"), &new).unwrap();
    n1.logged("join_credentials_reloaded", 1).await;
    let _others = [1, 2].map(|index| fleet.start(index, &[]));
    n1.joined().await;
    let users = fs::read_to_string(n1.store_dir.join("server/users.conf")).unwrap();
    assert!(users.contains(&new.parse::<JoinCredential>().unwrap().id()) && !users.contains(&old.id()));
}

#[tokio::test]
async fn settings_that_contradict_a_client_node_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::with_client_port(dir.path(), CREWLET).await;
    let leaf = fleet.home(0).join("node.pem");
    for (args, words) in
        [(["join-credential", text(&leaf)], "has no CA"), (["run", "--join=127.0.0.1:1"], "--join-credential-file")]
    {
        let (exit, told) = kit::run(CREWLET, &args, &[], "").await;
        assert!(exit == 2 && told.contains(words), "{exit}: {told}");
    }
    let member = fs::read_to_string(fleet.home(0).join("node.toml")).unwrap();
    let join = "stream.join = { members = ['127.0.0.1:1'], credential_file = 'join-credentials' }\n";
    for (file, words) in [
        (format!("{join}stream.type = 'memory'"), "not for a client node"),
        (format!("{join}node.roles = ['data']"), "needs a database"),
        (join.replace("127", "https://127"), "without a scheme"),
        (join.replace("join-credentials", "token"), "\"token\": a join credential begins with crewlet-join-1"),
        (member.replace("join-credentials", "token"), "line 1: a join credential"),
        (join.replace("join-credentials", "crewlet-join-1.id.secret"), "credential_file: the name of a file"),
        (member.replacen("tls =", "# tls =", 1), "needs stream.cluster.tls"),
    ] {
        let path = fleet.home(0).join("tried.toml");
        fs::write(&path, file).unwrap();
        let (exit, told) = kit::run(CREWLET, &["check", text(&path)], &[], "").await;
        assert!(exit != 0 && told.contains(words), "{words}: {told}");
    }
}
