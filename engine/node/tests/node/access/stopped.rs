//! Commands that can change a stopped node, when no node answers.

use kit::{run, text};
use tokio::net::TcpSocket;

use super::{Fleet, started};
use crate::CREWLET;

/// The node runs on its own port with its own `store.path`. The command asks at another address, and names no node file.
#[tokio::test]
async fn command_at_the_wrong_address_creates_no_store() {
    let (dir, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let fleet = Fleet::in_memory(dir.path());
    let _node = started(&fleet, &[]).await;
    // A bound socket that does not listen refuses connections, and no other process can take its port.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", closed.local_addr().unwrap());
    let variables = [("CREWLET_API", &*url), ("HOME", text(home.path()))];
    let file = fleet.home(0).join("node.yaml");
    for command in [["config", "apply", "-"], ["secrets", "set", "KEY"]] {
        let (exit, told) = run(CREWLET, &command, &variables, "name: Acme\n").await;
        assert!(exit == 4 && told.contains("no node answers") && told.contains("--node-file"), "{exit} {told}");
        assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0, "neither a database, a token nor a key");

        let args = [&command[..], &["--node-file", text(&file)]].concat();
        let (exit, told) = run(CREWLET, &args, &variables, "name: Acme\n").await;
        assert!(exit == 4 && told.contains("A node is running"), "{exit} {told}");
    }
}
