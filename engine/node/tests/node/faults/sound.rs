//! Stores that look unusual and have lost nothing. The node serves on them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use async_nats::{Client, ConnectOptions};
use engine::broker::{BinaryLookup, resolve};

use super::*;

fn stream(node: &Node, name: &str) -> PathBuf {
    node.home.join("broker/server/data/jetstream/CREWLET/streams").join(name)
}

async fn client(node: &Node) -> Client {
    let file = node.read("broker/server/nats.conf");
    let after = |text: &str| file.split_once(text).unwrap().1.split('"').next().unwrap().to_owned();
    let options = ConnectOptions::with_user_and_password("crewlet".to_owned(), after("\"crewlet\", password: \""));
    options.request_timeout(Some(ROUTED)).connect(after("listen: \"")).await.unwrap()
}

async fn ask(client: &Client, subject: &str, body: String) {
    let reply = client.request(subject.to_owned(), body.into()).await.unwrap();
    let reply: Value = serde_json::from_slice(&reply.payload).unwrap();
    assert!(reply["error"].is_null(), "{subject}: {reply}");
}

async fn create(client: &Client, name: &str) {
    let settings = json!({"name": name, "subjects": [format!("{name}.*")], "max_msgs_per_subject": 1});
    ask(client, &format!("$JS.API.STREAM.CREATE.{name}"), settings.to_string()).await;
}

/// Stops the node and starts it. It must not call its store damaged.
async fn restart(fleet: &Fleet, node: &mut Node) {
    end(node, Signal::INT).await;
    start(fleet, node, &[]).await;
}

async fn start(fleet: &Fleet, node: &mut Node, variables: &[(&str, &str)]) {
    *node = fleet.start(0, variables);
    let is_decided = |health: &Value| health["status"] == "ok" || fault(health, "store_damaged").is_some();
    let health = node.until("it has verified its store", ROUTED, is_decided).await;
    assert_eq!(fault(&health, "store_damaged"), None);
}

/// The broker compacts the newest record of a bucket away, and keeps only older tombstones in the last block. Another client
/// deletes its own stream just before a stop. A crash interrupts a purge between its two renames.
#[tokio::test]
async fn compaction_a_deleted_foreign_stream_and_an_interrupted_purge_are_no_damage() {
    const BUCKET: &str = "KV_crewlet_trial";
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 1, 45);
    let mut node = fleet.start(0, &[]);
    activate(&node).await;
    let nats = client(&node).await;
    create(&nats, "foreign").await;
    create(&nats, BUCKET).await;
    for key in 0..41 {
        ask(&nats, &format!("{BUCKET}.{key}"), "x".repeat(102_000)).await;
    }
    // The last record leaves room for one tombstone in its block of 4 MiB.
    let (first, last) = (stream(&node, BUCKET).join("msgs/1.blk"), format!("{BUCKET}.z"));
    let size = || usize::try_from(fs::metadata(&first).unwrap().len()).unwrap();
    ask(&nats, &last, "x".repeat((4 << 20) - size() - last.len() - 70)).await;
    for seq in [42].into_iter().chain(2..=30) {
        let delete = json!({"seq": seq, "no_erase": true});
        ask(&nats, &format!("$JS.API.STREAM.MSG.DELETE.{BUCKET}"), delete.to_string()).await;
    }
    assert!(size() < 3 << 20, "the broker has compacted the block");

    restart(&fleet, &mut node).await;
    let noted = format!("\"{BUCKET}\":42");
    node.until("it has noted the bucket", ROUTED, |_| node.read("broker/server/intact").contains(&noted)).await;
    ask(&client(&node).await, "$JS.API.STREAM.DELETE.foreign", String::new()).await;
    restart(&fleet, &mut node).await;

    ask(&client(&node).await, &format!("$JS.API.STREAM.PURGE.{BUCKET}"), String::new()).await;
    end(&mut node, Signal::KILL).await;
    fs::rename(stream(&node, BUCKET).join("msgs"), stream(&node, BUCKET).join("__new_msgs__")).unwrap();
    start(&fleet, &mut node, &[]).await;
}

/// A crash comes between the renames of `meta.inf` and `meta.sum`.
#[tokio::test]
async fn interrupted_update_of_settings_is_no_damage_and_a_changed_file_is() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 1, 45);
    let mut node = fleet.start(0, &[]);
    activate(&node).await;
    pause(&node).await;
    let positions = stream(&node, "KV_crewlet_positions");
    node.until("it has noted the bucket", ROUTED, |_| node.read("broker/server/intact").contains("positions")).await;
    let change_settings = || {
        let path = positions.join("meta.inf");
        fs::write(&path, fs::read_to_string(&path).unwrap() + " ").unwrap();
        fs::File::open(path).unwrap()
    };
    end(&mut node, Signal::KILL).await;
    change_settings();
    start(&fleet, &mut node, &[]).await;
    fleet_says(&node, "paused the seat ada").await;

    end(&mut node, Signal::KILL).await;
    change_settings().set_modified(positions.join("meta.sum").metadata().unwrap().modified().unwrap()).unwrap();
    assert!(named(&fleet.start(0, &[]), "store_damaged").await.to_string().contains("meta.sum"));
}

/// A server reports version 2.99.0, and a block has bytes that are no record of 2.15.
#[tokio::test]
async fn records_of_a_later_server_are_unknown_and_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 1, 45);
    let mut node = fleet.start(0, &[]);
    activate(&node).await;
    pause(&node).await;
    end(&mut node, Signal::KILL).await;
    assert!(!node.read("log").contains("broker_store_not_verified"));
    let block = stream(&node, "KV_crewlet_positions").join("msgs/1.blk");
    fs::write(&block, [fs::read(&block).unwrap(), [&[40, 0, 0, 0][..], &[7; 36]].concat()].concat()).unwrap();

    let (real, later) =
        (resolve(&BinaryLookup::system(), &node.env).await.unwrap().path, dir.path().join("nats-server"));
    let version = "[ \"$1\" = --version ] && echo 'nats-server: v2.99.0' && exit";
    fs::write(&later, format!("#!/bin/sh\n{version}\nexec '{}' \"$@\"\n", real.display())).unwrap();
    fs::set_permissions(&later, fs::Permissions::from_mode(0o700)).unwrap();
    start(&fleet, &mut node, &[("CREWLET_NATS_SERVER", later.to_str().unwrap())]).await;
    fleet_says(&node, "paused the seat ada").await;
    assert!(node.read("log").contains("broker_store_not_verified"));
    assert!(node.get("/health").await.unwrap().1["unverified"].to_string().contains("checksums"));
    let health = node.until("it names the version", ROUTED, |health| fault(health, "store_unverified").is_some()).await;
    assert_eq!(health["status"], "ok");
    assert_eq!(metric(&node, r#"crewlet_faults{kind="store_unverified"}"#).await, "1");
    assert_eq!(node.ready().await.0, 200);
}
