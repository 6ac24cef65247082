//! The ids of nodes that share one node file, and an id that is in use.

use super::*;

/// A host whose node file names the server, and no `node.id`.
fn host(dir: &Path, name: &str, server: &Server) -> Fleet {
    let mut host = client_of(&dir.join(name), &server.url, json!({}));
    host.set(&json!({"node": null, "logging": {"format": "json"}}));
    host
}

async fn id_of(node: &Node) -> String {
    node.reply("/health").await["node"].as_str().unwrap().to_owned()
}

async fn has_presence(node: &Node, times: usize) {
    node.logged("presence_announced", times).await;
}

/// The first node has run as `node-0`, which was the default id of every node.
#[tokio::test]
async fn nodes_with_one_file_get_distinct_ids_and_keep_them() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), "nats", JETSTREAM).await;
    let hosts = ["a", "b"].map(|name| host(dir.path(), name, &server));
    let mut earlier = serving(&hosts[0], &[("CREWLET_NODE_ID", "node-0")]).await;
    earlier.apply(&json!({"name": "Second", "roles": {"ada": {}}})).await;
    earlier.stop().await;

    let mut nodes = [hosts[0].start(0, &[]), hosts[1].start(0, &[])];
    has_presence(&nodes[0], 2).await;
    has_presence(&nodes[1], 1).await;
    let ids = [id_of(&nodes[0]).await, id_of(&nodes[1]).await];
    assert_ne!(ids[0], ids[1]);
    let first_line: Value = serde_json::from_str(nodes[1].read("log").lines().next().unwrap()).unwrap();
    assert_eq!(first_line["node"], ids[1].as_str());
    assert_eq!(nodes[0].reply("/config/revisions").await["revisions"].as_array().unwrap().len(), 2);
    nodes[1].joined().await;
    nodes[1].apply(&json!({"name": "Third", "roles": {"ada": {}}})).await;

    // The restart after a crash meets its own presence.
    nodes[0].signal(Signal::KILL);
    nodes[0].ended().await;
    let again = hosts[0].start(0, &[]);
    has_presence(&again, 3).await;
    assert_eq!(id_of(&again).await, ids[0]);
    let log = again.read("log");
    assert!(log.contains("earlier_leases_released") && !log.contains("node_id_in_use"), "{log}");
}

#[tokio::test]
async fn node_whose_id_is_in_use_serves_only_after_the_other_drains_or_dies() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), "nats", JETSTREAM).await;
    let hosts = ["a", "b", "c"].map(|name| host(dir.path(), name, &server));
    let id = [("CREWLET_NODE_ID", "n1")];
    let first = serving(&hosts[0], &id).await;
    has_presence(&first, 1).await;

    let mut second = hosts[1].start(0, &id);
    let names_the_id = |health: &Value| health["waiting_for"].to_string().contains("serves with the id n1");
    second.until("it waits for its id", SOON, names_the_id).await;
    assert_eq!((second.ready().await.0, first.ready().await.0), (503, 200));
    assert!(!second.read("log").contains("node_started"));

    // A rolling restart: the replacement serves while the first process drains.
    first.signal(Signal::TERM);
    second.joined().await;
    first.signal(Signal::KILL);

    // The presence of a dead process on another host refuses nothing, although the new one cannot release it.
    second.signal(Signal::KILL);
    second.ended().await;
    let third = hosts[2].start(0, &id);
    third.logged("node_started", 1).await;
    assert!(!third.read("log").contains("node_id_in_use"));
}
