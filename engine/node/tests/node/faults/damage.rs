//! Damaged files below a broker's directory.

use std::fs;
use std::path::PathBuf;

use super::*;

const PAUSED: &str = "paused the seat ada";

/// The directory of the stream with the pauses.
pub(super) fn positions(node: &Node) -> PathBuf {
    node.home.join("broker/server/data/jetstream/CREWLET/streams/KV_crewlet_positions")
}

pub(super) fn change(file: &Path, how: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    how(&mut bytes);
    fs::write(file, bytes).unwrap();
}

/// Waits until the node names this file, and checks that it serves nothing.
async fn holds_for(node: &Node, file: &Path) -> String {
    let damage = named(node, "store_damaged").await;
    assert_eq!(damage["subject"], file.to_str().unwrap(), "{damage}");
    assert_eq!(node.ready().await.0, 503);
    damage["detail"].as_str().unwrap().to_owned()
}

/// Creates the file that the fault names at its end.
fn accept(detail: &str) {
    fs::write(detail.rsplit_once("create the file ").unwrap().1, "").unwrap();
}

async fn paused_node(fleet: &Fleet) -> Node {
    let node = fleet.start(0, &[]);
    activate(&node).await;
    pause(&node).await;
    node
}

/// A single node is killed after a pause. Then the block of `positions` is cut in half, or has one bit changed. The broker
/// itself logs nothing about either.
#[tokio::test]
async fn damaged_block_keeps_a_single_node_from_serving_until_an_operator_acts() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 1, 45);
    let mut node = paused_node(&fleet).await;
    end(&mut node, Signal::KILL).await;
    let block = positions(&node).join("msgs/1.blk");
    let sound = fs::read(&block).unwrap();

    change(&block, |bytes| bytes[40] ^= 1);
    let mut node = fleet.start(0, &[]);
    assert!(holds_for(&node, &block).await.contains("wrong checksum"));
    end(&mut node, Signal::KILL).await;

    fs::write(&block, &sound).unwrap();
    let mut node = fleet.start(0, &[]);
    fleet_says(&node, PAUSED).await;
    end(&mut node, Signal::KILL).await;

    change(&block, |bytes| bytes.truncate(bytes.len() / 2));
    let mut node = fleet.start(0, &[]);
    holds_for(&node, &block).await;
    end(&mut node, Signal::KILL).await;
    let mut node = fleet.start(0, &[]);
    let detail = holds_for(&node, &block).await;
    assert!(detail.contains("restore a backup"), "{detail}");
    assert_eq!(brokers(&node).len(), 2, "no broker has started on the damage");

    accept(&detail);
    assert!(!fleet_says(&node, "One broker has all records").await.contains(PAUSED));
    well(&node).await;
    end(&mut node, Signal::KILL).await;
    well(&fleet.start(0, &[])).await;
}

/// Records vanish and leave no broken one: a block is emptied or deleted, or a whole stream. Or a stream's settings change.
#[tokio::test]
async fn lost_records_without_a_broken_one_are_named_after_a_crash_and_after_a_stop() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 1, 45);
    let mut node = paused_node(&fleet).await;
    let is_noted = |_: &Value| {
        let notes = serde_json::from_str::<Value>(&node.read("broker/server/intact"));
        notes.is_ok_and(|notes| notes["reached"]["KV_crewlet_positions"].as_u64() > Some(0))
    };
    node.until("it has noted the pause", ROUTED, is_noted).await;
    end(&mut node, Signal::KILL).await;
    let (stream, aside) = (positions(&node), dir.path().join("aside"));
    let (block, settings) = (stream.join("msgs/1.blk"), stream.join("meta.inf"));
    for (file, words) in [(&block, "and now ends at 0"), (&settings, "meta.sum")] {
        let sound = fs::read(file).unwrap();
        fs::write(file, "").unwrap();
        let mut node = fleet.start(0, &[]);
        assert!(holds_for(&node, file).await.contains(words));
        end(&mut node, Signal::KILL).await;
        fs::write(file, sound).unwrap();
    }
    fs::rename(&stream, &aside).unwrap();
    let mut node = fleet.start(0, &[]);
    holds_for(&node, &stream).await;
    end(&mut node, Signal::KILL).await;
    fs::rename(&aside, &stream).unwrap();

    let mut node = fleet.start(0, &[]);
    fleet_says(&node, PAUSED).await;
    end(&mut node, Signal::INT).await;
    fs::remove_file(&block).unwrap();
    let node = fleet.start(0, &[]);
    assert!(holds_for(&node, &block).await.contains("the file is missing"));
}

/// One bit of the pause changes on disk while the node runs. The broker would answer that no pause exists.
#[tokio::test]
async fn damage_under_a_running_node_stops_its_broker() {
    let dir = tempfile::tempdir().unwrap();
    let node = paused_node(&fleet(dir.path(), 1, 45)).await;
    let block = positions(&node).join("msgs/1.blk");
    change(&block, |bytes| bytes[40] ^= 1);
    let damage = named(&node, "store_damaged").await;
    assert_eq!(damage["subject"], block.to_str().unwrap());
    named(&node, "broker_down").await;
    accept(damage["detail"].as_str().unwrap());
    well(&node).await;
}

/// The block of `positions` is cut in half on one member of three.
#[tokio::test]
async fn damaged_member_stays_out_and_is_refilled_by_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 3, 15);
    let mut nodes = fleet.start_all().await;
    activate(&nodes[0]).await;
    pause(&nodes[0]).await;
    fleet_says(&nodes[0], "1 more of 3 members may fail.").await;
    end(&mut nodes[2], Signal::INT).await;
    let block = positions(&nodes[2]).join("msgs/1.blk");
    change(&block, |bytes| bytes.truncate(bytes.len() / 2));
    nodes[2] = fleet.start(2, &[]);
    assert!(holds_for(&nodes[2], &block).await.contains("the other members"));
    assert_eq!(named(&nodes[0], "member_unreachable").await["subject"], "n3");

    end(&mut nodes[2], Signal::INT).await;
    fs::rename(nodes[2].home.join("broker/server"), dir.path().join("aside")).unwrap();
    nodes[2] = fleet.start(2, &[]);
    assert!(fleet_says(&nodes[2], "1 more of 3 members may fail.").await.contains(PAUSED));
    for node in &nodes {
        well(node).await;
    }
}

/// The broker erases the traces of damage, so a saved verdict stands. One of release 0.4.0 had no proof.
#[tokio::test]
async fn saved_verdict_stands_unless_it_compared_sizes() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 1, 45);
    let mut node = paused_node(&fleet).await;
    let restart_with = async |node: &mut Node, verdict: &str| {
        end(node, Signal::KILL).await;
        let notes = json!({"found": {"data/jetstream/CREWLET/streams/KV_crewlet_positions": verdict}});
        fs::write(node.store_dir.join("server/intact"), notes.to_string()).unwrap();
        *node = fleet.start(0, &[]);
    };
    restart_with(&mut node, "the broker found a broken record").await;
    holds_for(&node, &positions(&node)).await;
    restart_with(&mut node, "its blocks have 30 bytes, and its records need 187").await;
    fleet_says(&node, PAUSED).await;
    well(&node).await;
}

/// An operator deletes the bucket, so that the next start creates it with another age.
#[tokio::test]
async fn single_node_starts_after_its_leases_were_deleted_and_tokens_rise() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 1, 45);
    let mut node = paused_node(&fleet).await;
    node.logged("seat_claimed", 1).await;
    end(&mut node, Signal::INT).await;

    fleet.files[0]["node"]["roles"] = json!(["data"]);
    let mut node = fleet.start_all().await.remove(0);
    node.wait(ROUTED).until("it has notes", async || node.read("broker/server/intact").contains("positions")).await;
    let access = node.broker_access("crewlet").unwrap();
    let options = access.connect_options().await.unwrap().request_timeout(Some(ROUTED));
    let client = Box::pin(options.connect(access.urls())).await.unwrap();
    let deleted = client.request("$JS.API.STREAM.DELETE.KV_crewlet_leases", "".into()).await.unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&deleted.payload).unwrap()["success"], true);
    end(&mut node, Signal::INT).await;

    fleet.files[0]["node"].as_object_mut().unwrap().remove("roles");
    fleet.files[0]["coordination"]["lease_ttl_seconds"] = json!(30);
    let node = fleet.start_all().await.remove(0);
    node.logged("seat_claimed", 2).await;
    let tokens = super::elections::tokens(&node);
    assert!(matches!(tokens[..], [before, after] if before < after), "{tokens:?}");
    let log = node.read("log");
    assert!(!log.contains("store_damaged") && !log.contains("lease_ttl_differs"), "{log}");
}
