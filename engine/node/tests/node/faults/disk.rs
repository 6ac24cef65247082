//! A broker whose disk refuses writes.

use super::*;

/// The file size limit of a single broker is lowered. The node's own limit first fails its trial write too.
#[tokio::test]
async fn write_error_is_named_and_the_broker_restarts_once_the_disk_takes_writes() {
    let dir = tempfile::tempdir().unwrap();
    let node = fleet(dir.path(), 1, 45).start(0, &[("RUST_LOG", "info,crewlet_cluster::broker::restart=debug")]);
    activate(&node).await;
    well(&node).await;
    let own = node.pid().unwrap();
    limit_files(own, Some((1 << 20) - 1));
    limit_files(brokers(&node)[0], Some(1));

    let (_, disk) = tokio::join!(node.crewlet(&["seats", "send", "ada", "hello"], ""), named(&node, "disk"));
    assert!(disk["detail"].as_str().unwrap().contains(".blk: file too large"), "{disk}");
    assert_eq!(metric(&node, "crewlet_faults{kind=\"disk\"}").await, "1");
    assert_eq!(node.ready().await.0, 200);
    node.until("it tries the disk", ROUTED, |_| node.read("log").contains("broker_disk_refuses_writes")).await;
    assert_eq!(brokers(&node).len(), 1, "a restart cannot help yet");

    limit_files(own, None);
    well(&node).await;
    assert_eq!(brokers(&node).len(), 2);
    pause(&node).await;
    assert!(!node.read("log").contains("store_damaged"));
}

/// The file size limit of one broker of three is lowered, so that it writes a part of a record.
#[tokio::test]
async fn member_with_a_write_error_restarts_and_catches_up() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = fleet(dir.path(), 3, 15).start_all().await;
    activate(&nodes[0]).await;
    limit_files(brokers(&nodes[1])[0], Some(5000));
    named(&nodes[1], "disk").await;
    for node in &nodes {
        well(node).await;
    }
    fleet_says(&nodes[0], "1 more of 3 members may fail.").await;
    assert_eq!(nodes.iter().map(|node| brokers(node).len()).collect::<Vec<_>>(), [1, 2, 1]);
}

/// Starts three members. The disk of the second then refuses every write of its broker, and the trial write of its node.
pub(super) async fn second_has_a_full_disk(dir: &Path) -> [Node; 3] {
    let fleet = fleet(dir, 3, 15);
    let nodes =
        [0, 1, 2].map(|place| fleet.start(place, &[("RUST_LOG", "info,crewlet_cluster::broker::restart=debug")]));
    for node in &nodes {
        node.joined().await;
    }
    activate(&nodes[0]).await;
    let node = &nodes[1];
    let probes = node.store_dir.join("server/data/jetstream/TRIAL/streams");
    node.wait(ROUTED).until("it measures its disk", async || probes.read_dir().is_ok_and(|all| all.count() > 0)).await;
    limit_files(node.pid().unwrap(), Some((1 << 20) - 1));
    limit_files(brokers(node)[0], Some(0));
    node.logged("broker_disk_refuses_writes", 1).await;
    nodes
}

#[tokio::test]
async fn member_with_a_full_disk_keeps_its_broker_and_names_no_hang() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = second_has_a_full_disk(dir.path()).await;
    let node = &nodes[1];
    // The node tries its disk once a second, so this is twice the time after which a silent disk counts as hung.
    node.logged("broker_disk_refuses_writes", 25).await;
    assert!(!node.read("log").contains("broker_disk_hangs"), "{}", node.read("log"));

    limit_files(node.pid().unwrap(), None);
    well(node).await;
}
