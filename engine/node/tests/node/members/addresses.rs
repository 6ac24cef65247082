//! The addresses and the files that a member's broker uses.

use std::fs;
use std::net::TcpListener;

use tokio::process::Command;

use super::*;

/// The peers are 127.0.0.1, 127.0.0.2 and 127.0.0.3, on one port. Without n1, only a link between n2 and n3 gives a quorum.
#[tokio::test(flavor = "multi_thread")]
async fn members_on_three_loopback_addresses_all_have_links() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let mut fleet = Fleet::new(dir.path(), 3);
    let peers = (1..=3).map(|number| (format!("n{number}"), json!(format!("127.0.0.{number}:{port}"))));
    set(&mut fleet, "peers", &Value::Object(peers.collect()));
    let mut nodes = fleet.start_all().await;
    drop(TcpListener::bind(("127.0.0.4", port)).expect("no broker listens on all addresses"));
    replicated(&nodes[1], 3, &["n1", "n2", "n3"]).await;
    stop(&mut nodes[0], Signal::INT).await;
    works(&nodes[1]).await;
}

/// `crewlet run node.yaml` in the file's directory, with relative paths of the certificates, the secret and the data. The
/// peers are an IPv6 address, `localhost` and 127.0.0.2.
#[tokio::test(flavor = "multi_thread")]
async fn relative_paths_begin_at_the_node_file_with_every_kind_of_loopback_address() {
    let dir = tempfile::tempdir().unwrap();
    let names = ["::1", "localhost", "127.0.0.1", "127.0.0.2"].map(str::to_owned);
    let certified = rcgen::generate_simple_self_signed(names).unwrap();
    let first = if TcpListener::bind("[::1]:0").is_ok() { "[::1]" } else { "127.0.0.1" };
    let [n1, n2, n3] = [first, "localhost", "127.0.0.2"].map(|host| format!("{host}:{}", free_port()));
    let mut fleet = Fleet::new(dir.path(), 3);
    set(&mut fleet, "peers", &json!({"n1": n1, "n2": n2, "n3": n3}));
    set(&mut fleet, "tls", &json!({"certificate": "cert.pem", "key": "../key.pem", "ca": "./cert.pem"}));
    set(&mut fleet, "secret", &Value::Null);
    set(&mut fleet, "secret_file", &json!("../secret"));
    fs::write(dir.path().join("key.pem"), certified.signing_key.serialize_pem()).unwrap();
    fs::write(dir.path().join("secret"), "a secret of the fleet").unwrap();

    let start = |index: usize| {
        let (mut node, mut command) = (fleet.node(index).unwrap(), Command::new(crate::CREWLET));
        fs::write(node.home.join("cert.pem"), certified.cert.pem()).unwrap();
        node.args[1] = "node.yaml".into();
        command.current_dir(&node.home);
        Node::launch(command, node, &[])
    };
    let nodes = [0, 1, 2].map(start);
    for node in &nodes {
        node.joined().await;
        assert!(node.home.join("node.db").exists());
    }
    replicated(&nodes[2], 3, &["n1", "n2", "n3"]).await;
}

/// Three members, and `stream.replicas = 5`.
#[tokio::test]
async fn more_replicas_than_members_are_refused_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 3);
    fleet.files[0]["stream"]["replicas"] = json!(5);
    let mut node = fleet.start(0, &[]);
    assert_eq!(node.ended().await, Some(2));
    assert!(node.read("log").contains("stream.replicas = 5: at most one on each of the 3"), "{}", node.read("log"));
}
