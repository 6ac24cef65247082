//! Tests [`crewlet_cluster::broker::NodeBroker`] with the real nats-server: alone, in a cluster, and after a loss.
#![cfg(target_os = "linux")]

mod series;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use async_nats::Client;
use crewlet_cluster::broker::{ClusterSettings, NodeBroker, NodeBrokerError, NodeSettings, RouteTls, ServerState};
use engine::broker::{BrokerError, Secret};
use engine::env::{Env, Instant};
use engine::tasks;
use futures_util::StreamExt;
use futures_util::future::join_all;
use kit::Wait;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(90);

/// Starts a node. A process that another test starts at this moment may still hold the lock for a short time.
async fn start(settings: &NodeSettings) -> Result<NodeBroker, NodeBrokerError> {
    let env = Env::system();
    let deadline = env.now() + WITHIN;
    loop {
        let started = env.within(deadline, NodeBroker::start(settings.clone(), env.clone())).await;
        match started.expect("the server answers in time") {
            Err(NodeBrokerError::Server(BrokerError::InUse { .. })) if env.now() < deadline => {}
            told => return told,
        }
    }
}

async fn connect(node: &NodeBroker) -> Client {
    let env = Env::system();
    let deadline = env.now() + WITHIN;
    loop {
        let options = node.access().connect_options().await.expect("no files are named");
        match options.connect(node.access().urls()).await {
            Ok(client) => return client,
            Err(error) => assert!(env.now() < deadline, "no client connects: {error}"),
        }
    }
}

/// Repeats a request until its reply satisfies `good`.
async fn until(client: &Client, subject: &str, body: &Value, good: impl Fn(&Value) -> bool) -> Value {
    let env = Env::system();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let ask = async || {
        let request = client.request(subject.to_owned(), body.clone().into());
        let Ok(Ok(reply)) = env.within(env.now() + Duration::from_secs(1), request).await else {
            return Err(format!("{subject}: no reply"));
        };
        let reply = serde_json::from_slice(&reply.payload).expect("an answer in JSON");
        if good(&reply) { Ok(reply) } else { Err(format!("{subject}: {reply}")) }
    };
    Wait::new(&env, WITHIN).get(ask).await
}

async fn create_stream(client: &Client, name: &str, replicas: usize) {
    let stream = json!({"name": name, "subjects": [name], "num_replicas": replicas});
    until(client, &format!("$JS.API.STREAM.CREATE.{name}"), &stream, |reply| reply["config"].is_object()).await;
}

/// Writes one message. Returns the sequence of the acknowledgement.
async fn write(client: &Client, stream: &str) -> u64 {
    until(client, stream, &json!(1), |reply| reply["seq"].is_u64()).await["seq"].as_u64().expect("a sequence")
}

async fn first_message(client: &Client, stream: &str) {
    let get = format!("$JS.API.STREAM.MSG.GET.{stream}");
    until(client, &get, &json!({"seq": 1}), |reply| reply["message"]["subject"] == stream).await;
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).expect("a process id"), signal).expect("it runs");
}

fn is_gone(pid: u32) -> bool {
    !Path::new(&format!("/proc/{pid}")).exists()
}

/// Waits until the server of `node` was started again, and returns its process id.
async fn restarted(node: &NodeBroker, before: u32) -> u32 {
    let env = Env::system();
    let mut state = node.state();
    let restarting = |state: &ServerState| matches!(state, ServerState::Restarting { .. });
    let seen = env
        .within(env.now() + WITHIN, state.wait_for(restarting))
        .await
        .expect("the end is reported")
        .expect("the node lives");
    let ServerState::Restarting { attempt: 1, why } = &*seen else { panic!("{seen:?}") };
    assert_eq!(*why, format!("process {before} ended: signal: 9 (SIGKILL)"));
    drop(seen);
    let running = state.wait_for(|state| *state == ServerState::Running);
    drop(env.within(env.now() + WITHIN, running).await.expect("it starts again").expect("the node lives"));
    let pid = node.pid().expect("it runs");
    assert_ne!(pid, before);
    pid
}

/// A free port on loopback.
fn free_port() -> SocketAddr {
    ([127, 0, 0, 1], kit::free_port()).into()
}

#[tokio::test]
async fn single_node_keeps_its_port_and_its_data() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("node");
    let settings = NodeSettings { directory: Some(directory.clone()), ..NodeSettings::new("a") };
    let node = start(&settings).await.unwrap();
    let urls = node.access().urls().to_vec();
    let client = connect(&node).await;
    create_stream(&client, "S", 1).await;
    write(&client, "S").await;

    let second = NodeBroker::start(settings.clone(), Env::system()).await.map(drop).unwrap_err();
    assert!(matches!(second, NodeBrokerError::Server(BrokerError::InUse { .. })), "{second}");

    // The same client reconnects by itself, with the same password.
    let before = node.pid().unwrap();
    signal(before, Signal::KILL);
    let after = restarted(&node, before).await;
    first_message(&client, "S").await;
    assert_eq!(node.access().urls(), urls);
    node.stop().await.unwrap();
    assert!(is_gone(before) && is_gone(after));

    // Another program has the port.
    let taken = TcpListener::bind(urls[0].strip_prefix("nats://").unwrap()).unwrap();
    let error = start(&settings).await.map(drop).unwrap_err().to_string();
    let port = taken.local_addr().unwrap();
    assert!(error.contains(&format!("{port} for clients")) && error.contains("node/port"), "{error}");
    kit::stop_listening(taken);

    let node = start(&settings).await.unwrap();
    assert_eq!(node.access().urls(), urls);
    first_message(&connect(&node).await, "S").await;
    let pid = node.pid().unwrap();
    drop(node);
    assert!(is_gone(pid), "a drop ends the server before it returns");

    // A cluster would delete the streams of a node that ran alone.
    let joins = NodeSettings { cluster: Some(fleet(&["a", "b", "c"]).remove("a").unwrap()), ..settings };
    let error = start(&joins).await.map(drop).unwrap_err();
    assert!(matches!(error, NodeBrokerError::OtherOwner { .. }), "{error}");
    assert!(error.to_string().contains("a node that runs alone, not of node a of cluster fleet"), "{error}");
}

#[tokio::test]
async fn node_without_a_directory_leaves_nothing_behind() {
    let settings = NodeSettings { port: free_port().port(), ..NodeSettings::new("a") };
    let node = start(&settings).await.unwrap();
    assert_eq!(node.access().urls(), [format!("nats://127.0.0.1:{}", settings.port)]);
    create_stream(&connect(&node).await, "S", 1).await;
    let (directory, pid) = (node.directory().to_owned(), node.pid().unwrap());
    node.stop().await.unwrap();
    assert!(!directory.exists() && is_gone(pid));
}

/// The cluster settings of three members on loopback, and of two nodes that are no members.
fn fleet(members: &[&str]) -> BTreeMap<String, ClusterSettings> {
    let nodes: Vec<_> = members.iter().copied().chain(["x", "y"]).map(|name| (name.to_owned(), free_port())).collect();
    let peers: BTreeMap<_, _> =
        nodes[..members.len()].iter().map(|(name, address)| (name.clone(), address.to_string())).collect();
    let settings = |listen| ClusterSettings {
        name: "fleet".to_owned(),
        listen,
        peers: peers.clone(),
        secret: Secret::new("a secret of the fleet"),
        tls: None,
    };
    nodes.into_iter().map(|(name, listen)| (name, settings(listen))).collect()
}

async fn info(client: &Client, good: impl Fn(&Value) -> bool) -> Value {
    until(client, "$JS.API.STREAM.INFO.S", &Value::Null, good).await
}

/// Whether the stream has three replicas, all up to date.
fn is_whole(info: &Value) -> bool {
    let replicas = info["cluster"]["replicas"].as_array().map(Vec::as_slice).unwrap_or_default();
    let leader = info["cluster"]["leader"].is_string();
    leader
        && replicas.len() == 2
        && replicas.iter().all(|replica| replica["current"] == true && replica["lag"].as_u64().unwrap_or(0) == 0)
}

fn took(what: &str, env: &Env, since: Instant) {
    eprintln!("{what}: {} ms", env.now().since(since).as_millis());
}

#[tokio::test]
async fn three_nodes_form_a_cluster_that_survives_a_kill_and_an_empty_disk() {
    let env = Env::system();
    let parent = tempfile::tempdir().unwrap();
    let fleet = fleet(&["a", "b", "c"]);
    let settings = |name: &str| NodeSettings {
        directory: Some(parent.path().join(name)),
        cluster: Some(fleet[name].clone()),
        ..NodeSettings::new(name)
    };

    let began = env.now();
    let members = join_all(["a", "b", "c"].map(async |name| start(&settings(name)).await.unwrap())).await;
    let mut members: BTreeMap<_, _> = ["a", "b", "c"].into_iter().zip(members).collect();
    let client = connect(&members["a"]).await;
    create_stream(&client, "S", 3).await;
    write(&client, "S").await;
    took("three empty nodes acknowledge a write", &env, began);

    assert!(is_plain_text(fleet["a"].listen));

    // A killed member comes back on its own data, while the others go on.
    let before = members["b"].pid().unwrap();
    let through_b = connect(&members["b"]).await;
    let began = env.now();
    signal(before, Signal::KILL);
    restarted(&members["b"], before).await;
    took("a killed server answers again", &env, began);
    first_message(&through_b, "S").await;
    info(&client, is_whole).await;
    took("a killed server is up to date", &env, began);

    // A member whose disk was replaced gets the data from the others.
    members.remove("c").unwrap().stop().await.unwrap();
    std::fs::remove_dir_all(parent.path().join("c")).unwrap();
    let last = write(&client, "S").await;
    let began = env.now();
    members.insert("c", start(&settings("c")).await.unwrap());
    let through_c = connect(&members["c"]).await;
    info(&client, is_whole).await;
    took("a member with an empty disk is up to date", &env, began);
    let system = system(&members["c"]).await;
    let own = format!("$SYS.REQ.SERVER.{}.JSZ", system.server_info().server_id);
    until(&system, &own, &Value::Null, |reply| {
        reply["data"]["messages"].as_u64().is_some_and(|messages| messages >= last)
    })
    .await;
    first_message(&through_c, "S").await;

    // Nodes that are no members use the same streams, and hear each other.
    let began = env.now();
    let others = join_all(["x", "y"].map(async |name| start(&settings(name)).await.unwrap())).await;
    let (x, y) = (connect(&others[0]).await, connect(&others[1]).await);
    create_stream(&x, "T", 3).await;
    write(&x, "T").await;
    took("a node without streams wrote to three replicas", &env, began);
    first_message(&y, "S").await;
    let mut heard = y.subscribe("hello").await.unwrap();
    let deadline = env.now() + WITHIN;
    loop {
        x.publish("hello", "y".into()).await.unwrap();
        if let Ok(Some(_)) = env.within(env.now() + Duration::from_millis(100), heard.next()).await {
            break;
        }
        assert!(env.now() < deadline, "x and y have no route");
    }
    let coordination = engine::connect_to(others[0].access().clone()).node("x").await.unwrap();
    let replicas =
        until(&x, "$JS.API.STREAM.INFO.KV_crewlet_leases", &Value::Null, |reply| reply["config"].is_object());
    assert_eq!(replicas.await["config"]["num_replicas"], 3, "the default in a cluster");
    drop(coordination);

    // An existing bucket whose expiry markers can delete renewed leases is refused.
    let (ttl, unsafe_stream) = (60_000_000_000_u64, "$JS.API.STREAM.CREATE.KV_old_leases");
    let stream = json!({
        "name": "KV_old_leases", "subjects": ["$KV.old_leases.>"], "num_replicas": 3, "max_msgs_per_subject": 1,
        "max_age": ttl, "allow_msg_ttl": true, "allow_rollup_hdrs": true, "subject_delete_marker_ttl": ttl,
    });
    until(&x, unsafe_stream, &stream, |reply| reply["config"].is_object()).await;
    let refused = engine::connect_to(others[0].access().clone()).prefix("old").await.map(drop).unwrap_err();
    assert!(refused.to_string().contains("bucket old_leases has subject_delete_marker_ttl"), "{refused}");
    assert!(!refused.is_retriable());

    let pids: Vec<_> = members.values().chain(&others).map(|node| node.pid().unwrap()).collect();
    for node in others.into_iter().chain(members.into_values()) {
        node.stop().await.unwrap();
    }
    assert!(pids.into_iter().all(is_gone));
}

/// Writes a certificate for loopback, its key and its authority.
fn certificate(directory: &Path) -> RouteTls {
    let mut params = CertificateParams::new(vec![]).expect("no names");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("an authority");
    let key = KeyPair::generate().expect("a key");
    let certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()])
        .expect("an address")
        .signed_by(&key, &issuer)
        .expect("a certificate");
    let write = |name: &str, text: String| {
        std::fs::write(directory.join(name), text).expect("written");
        directory.join(name)
    };
    let (ca, key) = (write("ca.pem", issuer.pem()), write("key.pem", key.serialize_pem()));
    RouteTls { certificate: write("node.pem", certificate.pem()), key, ca }
}

/// Whether the server at a route address speaks to a client without TLS.
fn is_plain_text(route: SocketAddr) -> bool {
    let mut socket = TcpStream::connect(route).expect("it listens");
    socket.write_all(b"no TLS handshake\r\n").expect("sent");
    let mut heard = Vec::new();
    // A server that expects TLS may reset the connection.
    let ended = socket.read_to_end(&mut heard);
    assert!(ended.is_ok() || heard.is_empty(), "{ended:?}");
    heard.starts_with(b"INFO ")
}

#[tokio::test]
async fn routes_with_certificates_form_a_cluster_and_require_them() {
    let files = tempfile::tempdir().unwrap();
    let (tls, fleet) = (certificate(files.path()), fleet(&["a", "b", "c"]));
    let members = join_all(["a", "b", "c"].map(async |name| {
        let cluster = ClusterSettings { tls: Some(tls.clone()), ..fleet[name].clone() };
        start(&NodeSettings { cluster: Some(cluster), ..NodeSettings::new(name) }).await.unwrap()
    }));
    let members = members.await;
    let client = connect(&members[0]).await;
    create_stream(&client, "S", 3).await;
    write(&client, "S").await;

    assert!(!is_plain_text(fleet["a"].listen), "a route without TLS is refused");

    let missing = RouteTls { key: files.path().join("other.key"), ..tls };
    let cluster = ClusterSettings { tls: Some(missing), ..fleet["x"].clone() };
    let error = start(&NodeSettings { cluster: Some(cluster), ..NodeSettings::new("x") }).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("route key") && error.to_string().contains("other.key"), "{error}");
}

/// The node's next server gets the same port and other passwords, and would log each attempt as an error.
#[tokio::test]
async fn request_that_outlives_its_server_does_not_keep_dialling() {
    let env = Env::system();
    let node = start(&NodeSettings::new("x")).await.unwrap();
    let address: SocketAddr = node.access().urls()[0].rsplit('/').next().unwrap().parse().unwrap();
    let witness = system(&node).await;
    let mut requests = witness.subscribe("$SYS.REQ.SERVER.PING.ROUTEZ").await.unwrap();
    // The server handles a connection's messages in order, so this reply follows the subscription.
    until(&witness, "$SYS.REQ.SERVER.PING.IDZ", &Value::Null, |_| true).await;
    let membership = node.membership();
    let unanswered = tasks::spawn(async move { membership.tags("absent", WITHIN).await });
    env.within(env.now() + WITHIN, requests.next()).await.expect("the request is sent");
    node.stop().await.unwrap();
    drop(unanswered);

    let listener = tokio::net::TcpListener::bind(address).await.unwrap();
    let by = env.now() + Duration::from_secs(3);
    let mut dials = 0;
    while env.within(by, listener.accept()).await.is_ok() {
        dials += 1;
    }
    // The request's client and the witness may each have one attempt under way.
    assert!(dials <= 2, "{dials}");
}

/// A client of the system account, whose password is in the server's configuration file.
async fn system(node: &NodeBroker) -> Client {
    let file = std::fs::read_to_string(node.directory().join("server/nats.conf")).expect("a configuration");
    let password = file
        .split("user: \"system\", password: \"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("a password");
    let options =
        async_nats::ConnectOptions::new().user_and_password("system".into(), password.into()).max_reconnects(1);
    options.connect(node.access().urls()).await.expect("the server runs")
}
