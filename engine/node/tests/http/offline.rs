//! `crewlet config apply` and `crewlet secrets set` while the node is stopped.

use super::cli::{Ended, run_with};
use super::*;

/// An address that refuses connections for as long as the socket lives.
fn no_node() -> (tokio::net::TcpSocket, String) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    (socket, url)
}

#[tokio::test]
async fn document_for_a_stopped_node_is_stored_for_its_start() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let (_socket, url) = no_node();
    let run = async |args: &[&str], input: &str| -> Ended {
        run_with(args, &[("CREWLET_API", &url), ("XDG_DATA_HOME", data), ("USER", "grace")], input).await
    };
    // The node of `crewlet run` has run before.
    Database::open(&dir.path().join("crewlet/node.db"), Env::system()).await.unwrap().close().await;
    let apply = ["config", "apply", "-"];
    let (exit, output, messages) = run(&apply, "name: one\nroles: {ada: {}}\n").await;
    assert!(exit == 0 && output.contains("node.db") && messages.contains("crewlet run"), "{exit} {output}{messages}");
    let (exit, output, _) = run(&apply, "name: one\nroles: {ada: {}}\n").await;
    assert_eq!((exit, &*output), (0, "unchanged: nothing was written\n"));
    assert_eq!(run(&apply, "nmae: one\n").await.0, 2);
    let (exit, _, messages) = run(&apply, "name: one\nroles: {bob: {}}\n").await;
    assert!(exit == 3 && messages.contains("--allow-removal"), "{exit} {messages}");
    // Only a fleet can answer this.
    let (exit, _, messages) = run(&["config", "apply", "-", "--wait"], "name: two\n").await;
    assert!(exit == 4 && messages.contains("no node answers"), "{exit} {messages}");

    let local = Database::open(&dir.path().join("crewlet/node.db"), Env::system()).await.unwrap();
    let stored = local.revisions(9, 0).await.unwrap();
    assert_eq!((stored.len(), &*stored[0].author, &*stored[0].source), (1, "grace", "import"));
    let (exit, _, messages) = run(&apply, "name: two\n").await;
    assert!(exit == 4 && messages.contains("--api"), "the database is in use: {exit} {messages}");
}

#[tokio::test]
async fn secret_for_a_stopped_node_is_sealed_with_its_own_key_or_that_of_its_file() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let (_socket, url) = no_node();
    let run = async |args: &[&str]| run_with(args, &[("CREWLET_API", &url), ("XDG_DATA_HOME", data)], "hush").await;
    Database::open(&dir.path().join("crewlet/node.db"), Env::system()).await.unwrap().close().await;
    let (exit, _, messages) = run(&["secrets", "set", "KEY"]).await;
    assert!(exit == 0 && dir.path().join("crewlet/node.db.key").is_file(), "{exit} {messages}");
    std::fs::remove_file(dir.path().join("crewlet/node.db.key")).unwrap();
    let (exit, _, messages) = run(&["secrets", "set", "OTHER"]).await;
    assert!(exit != 0 && messages.contains("put back"), "a lost key is not replaced: {exit} {messages}");
    let file = dir.path().join("node.toml");
    std::fs::write(&file, "stream = {type = \"nats\", urls = [\"nats://127.0.0.1:1\"]}\nstore.path = \"own.db\"\n")
        .unwrap();
    let (exit, _, messages) = run(&["secrets", "set", "KEY", "--node-file", file.to_str().unwrap()]).await;
    assert!(exit == 3 && messages.contains("crewlet secrets keygen"), "{exit} {messages}");
    let key = run_with(&["secrets", "keygen"], &[], "").await.1;
    std::fs::write(&file, format!("{key}[store]\npath = \"own.db\"\n")).unwrap();
    let (exit, _, messages) = run(&["secrets", "set", "KEY", "--node-file", file.to_str().unwrap()]).await;
    assert!(exit == 0 && messages.contains("crewlet run"), "{exit} {messages}");
    let local = Database::open(&dir.path().join("own.db"), Env::system()).await.unwrap();
    let stored = local.secrets().await.unwrap();
    assert!(stored[0].name == "KEY" && !stored[0].sealed.windows(4).any(|part| part == b"hush"));
}
