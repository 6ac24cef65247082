//! Nodes that die while their machine and their broker live.

use std::os::unix::net::UnixDatagram;

use super::elections::{answering, answers, tokens};
use super::*;

fn supervised(fleet: &Fleet, index: usize, variables: &[(&str, &str)]) -> Node {
    let mut node = fleet.node(index).unwrap();
    node.args.push("--supervise".into());
    Node::launch(tokio::process::Command::new(crate::CREWLET), node, variables)
}

/// A broker writes a stream's index when it stops in order, and otherwise after minutes.
fn index(node: &Node) -> std::path::PathBuf {
    super::damage::positions(node).join("msgs/index.db")
}

/// The TTL is longer than the test waits for an answer.
#[tokio::test(flavor = "multi_thread")]
async fn parent_of_a_killed_node_lets_its_broker_stop_and_gives_its_seat_away() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 3, 3 * ROUTED.as_secs());
    let mut nodes = Vec::from_iter((0..3).map(|index| supervised(&fleet, index, &[])));
    let _provider = answering(&nodes).await;
    nodes.sort_by_key(|node| tokens(node).pop());
    let mut holder = nodes.pop().unwrap();
    holder.succeeds(&["lead", &holder.name], "").await;
    let killed = holder.env.now();
    process::signal(process::children(holder.pid().unwrap())[0], Signal::KILL).unwrap();
    answers(&nodes[0]).await;
    println!("the seat answers after {:?}", holder.env.now().since(killed));
    assert_eq!(holder.ended().await, Some(137));
    assert!(
        holder.read("log").contains("earlier_leases_released") && index(&holder).exists(),
        "{}",
        holder.read("log")
    );

    let family = process::descendants(nodes[0].pid().unwrap());
    process::signal(nodes[0].pid().unwrap(), Signal::KILL).unwrap();
    kit::until_gone(&family).await;
}

#[tokio::test]
async fn parent_passes_on_readiness_the_watchdog_signals_and_the_status() {
    let dir = tempfile::tempdir().unwrap();
    let (path, mut heard) = (dir.path().join("notify"), String::new());
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_nonblocking(true).unwrap();
    let variables = [("NOTIFY_SOCKET", path.to_str().unwrap()), ("WATCHDOG_USEC", "4000000")];
    let mut node = supervised(&Fleet::in_memory(dir.path()), 0, &variables);
    let has_both = async || {
        let mut bytes = [0; 512];
        let length = manager.recv(&mut bytes).unwrap_or_default();
        heard += &String::from_utf8_lossy(&bytes[..length]);
        heard.contains("READY=1\n") && heard.contains("WATCHDOG=1\n")
    };
    node.wait(ROUTED).until("the manager hears of it", has_both).await;
    drop(manager);
    node.stop().await;
}

#[tokio::test]
async fn next_start_kills_a_broker_that_has_outlived_its_node() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 3, 45);
    let mut node = fleet.start(0, &[]);
    node.logged("broker_server_ready", 1).await;
    end(&mut node, Signal::KILL).await;
    // It stands in for a broker that ignores SIGTERM, and has the lock.
    let (lock, home) = (std::fs::File::open(node.store_dir.join("lock")).unwrap(), node.store_dir.join("server"));
    lock.lock().unwrap();
    let mut orphan = {
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", "read line", "-c"]).arg(home.join("nats.conf")).current_dir(home);
        command.stdin(std::process::Stdio::piped()).stdout(lock).kill_on_drop(true).spawn().unwrap()
    };
    fleet.start(0, &[]).logged("broker_server_ready", 2).await;
    assert_eq!(orphan.wait().await.unwrap().code(), None);
}
