//! A node that stands still for longer than its leases last.

use super::*;

#[tokio::test]
async fn frozen_node_ends_when_it_wakes() {
    let home = tempfile::tempdir().unwrap();
    let (port, file) = (free_port(), home.path().join("node.yaml"));
    let text = format!("stream: {{type: memory}}\ncoordination: {{lease_ttl_seconds: 5}}\napi: {{port: {port}}}\n");
    fs::write(&file, text).unwrap();
    let mut node = Node::start(home.path(), &[file.to_str().unwrap()], port, None, &[]);
    node.until("it started", Duration::from_secs(30), |health| health["waiting_for"].is_null()).await;
    node.signal(Signal::STOP);
    node.env.sleep(Duration::from_secs(6)).await;
    node.signal(Signal::CONT);
    assert_eq!(node.ended().await, Some(75));
    assert!(node.read("log").contains("watchdog_ended_the_process"), "{}", node.read("log"));
}
