//! JetStream domains behind leaf nodes, and two fleets in one account.

use bytes::Bytes;
use coordproto::answer::Cause;
use coordproto::jetstream::PublishVerdict;
use coordproto::jetstream::requests::{StorageType, StreamConfig};
use engine::broker::{Access, Tls};
use engine::env::Env;
use engine::jetstream::{BatchGet, PublishOptions, ScanValues};
use engine::store::Bucket;
use kit::{SOON, run};
use serde_json::json;

use super::{Hub, JETSTREAM, Server, client_of, connect, serving};
use crate::CREWLET;

/// The node reaches only a leaf node, which has a JetStream of its own. The fleet's records belong into the hub.
#[tokio::test]
async fn node_behind_a_leaf_keeps_its_records_in_the_domain() {
    let dir = tempfile::tempdir().unwrap();
    let hub = Hub::start(dir.path()).await;
    let leaf = hub.leaf("leaf").await;
    let node = serving(&client_of(dir.path(), &leaf.url, json!({"domain": "hub"})), &[]).await;
    let (exit, told) = node.crewlet(&["fleet"], "").await;
    assert!(exit == 0 && told.contains("n1"), "{told}");
    let args = ["lock", "job", "--url", &leaf.url, "--domain", "hub", "--replicas", "1", "--", "true"];
    assert_eq!(run(CREWLET, &args, &[], "").await, (0, String::new()));
    for (domain, has_records) in [(Some("hub"), true), (None, false)] {
        let link = connect(domain, std::slice::from_ref(&leaf.url)).await;
        let info = link.info("KV_crewlet_config", None, link.deadline()).await.unwrap();
        assert_eq!(info.map(|info| info.messages > 0), has_records.then_some(true), "{domain:?}");
    }
}

/// Each kind of request crosses the leaf node. The scans are larger than one window of flow control and one pull.
#[tokio::test]
async fn writes_reads_direct_gets_and_consumers_cross_the_leaf() {
    const RECORDS: u64 = 48;
    let dir = tempfile::tempdir().unwrap();
    let hub = Hub::start(dir.path()).await;
    let leaf = hub.leaf("leaf").await;
    let link = connect(Some("hub"), std::slice::from_ref(&leaf.url)).await;
    let (config, by) = (StreamConfig::bucket("b", std::time::Duration::ZERO, StorageType::File, 1), link.deadline());
    link.create_stream(&config, by).await.unwrap();
    // The hub announces the new stream's subjects to the leaf node before this reply.
    link.info("KV_b", None, by).await.unwrap().unwrap();
    let (value, subject) = (Bytes::from(vec![7; 256 << 10]), |n: u64| format!("$KV.b.k{n}"));
    for n in 1..=RECORDS {
        let put = link.put(&subject(n), PublishOptions::at(0), value.clone(), by).await.unwrap();
        assert_eq!(put, PublishVerdict::Stored { revision: n, duplicate: false });
    }
    assert!(matches!(
        link.put(&subject(1), PublishOptions::at(0), Bytes::new(), by).await.unwrap(),
        PublishVerdict::Refused(_)
    ));
    assert_eq!(link.last("KV_b", &subject(2), 0, by).await.unwrap().unwrap().value, value);
    let BatchGet::Snapshot(got) = link.last_many("KV_b", &[subject(3), subject(4)], by).await.unwrap() else {
        panic!()
    };
    assert_eq!(got.records.iter().map(|record| &*record.subject).collect::<Vec<_>>(), [subject(3), subject(4)]);

    let mut scan = link.scan_keys("KV_b", "$KV.b.>", ScanValues::With, by).await.unwrap();
    for n in 1..=RECORDS {
        assert_eq!(&*scan.next(by).await.unwrap().record.subject, subject(n));
    }
    scan.end(by).await.unwrap();
    let mut pulled = Vec::new();
    let scan = link.scan_all("KV_b", ">", by, |record| pulled.push(record.subject.to_string())).await.unwrap();
    scan.end(by).await.unwrap();
    assert_eq!(pulled, (1..=RECORDS).map(subject).collect::<Vec<_>>());
    assert_eq!(link.purge("KV_b", &subject(1), None, by).await.unwrap(), 1);
}

#[tokio::test]
async fn lone_leaf_keeps_one_replica_unless_the_program_asks_for_more() {
    let dir = tempfile::tempdir().unwrap();
    let hub = Hub::start(dir.path()).await;
    let leaf = hub.leaf("leaf").await;
    let connect = || engine::connect(&leaf.url);
    let refused = connect().replicas(3).await.err().unwrap().to_string();
    assert!(refused.starts_with("3 buckets cannot be used") && refused.contains("Connect::replicas"), "{refused}");
    // The first creates the buckets, and the second finds them.
    for _ in 0..2 {
        let program = connect().await.unwrap();
        assert!(program.wait_for("lock:report", SOON).await.unwrap().release().await.unwrap());
        program.budget("models", "UTC").await.unwrap().charge(1).await.unwrap().unwrap();
    }
    assert!(!connect().replicas(3).await.err().unwrap().is_retriable());
}

/// Both sites use the default prefix. One process reaches the hub's store through the leaf node.
#[tokio::test]
async fn messages_reach_only_the_processes_of_their_own_store() {
    let env = Env::system();
    let dir = tempfile::tempdir().unwrap();
    let hub = Hub::start(dir.path()).await;
    let leaf = hub.leaf("leaf").await;
    let at_hub = engine::connect(&hub.server.url).await.unwrap();
    let through_leaf = Access::external(&leaf.url, None, Tls::default()).unwrap().with_domain("hub").unwrap();
    let through_leaf = engine::connect_to(through_leaf).await.unwrap();
    let at_leaf = engine::connect(&leaf.url).await.unwrap();

    let _served = at_hub.buckets().opened()[0].1.serve("n2").await.unwrap();
    let mut heard = at_hub.broadcast().listen("drain").await.unwrap();
    // The leaf node learns of both subscriptions before these replies.
    at_hub.holder("lock:any").await.unwrap();
    through_leaf.holder("lock:any").await.unwrap();

    at_leaf.broadcast().send("drain", "of the other site".into()).await.unwrap();
    let asked = at_leaf.buckets().opened()[0].1.ask("n2", Bytes::new(), env.now() + SOON / 10).await;
    assert_eq!(asked.unwrap_err().cause, Cause::NoResponders);
    through_leaf.broadcast().send("drain", "of its own store".into()).await.unwrap();
    let first = env.within(env.now() + SOON, heard.next()).await.unwrap().unwrap();
    assert_eq!(first.payload, "of its own store");
}

/// Two nodes with one id and different prefixes share an account.
#[tokio::test]
async fn fleets_with_different_prefixes_share_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), "nats", JETSTREAM).await;
    let _blue = serving(&client_of(&dir.path().join("blue"), &server.url, json!({"prefix": "blue"})), &[]).await;
    let green = client_of(&dir.path().join("green"), &server.url, json!({"prefix": "green"})).start(0, &[]);
    green.logged("node_started", 1).await;
    assert_eq!(green.get("/config").await.unwrap().0, 404, "it has no company");
    let args = ["lock", "job", "--url", &server.url, "--prefix", "blue", "--", "true"];
    assert_eq!(run(CREWLET, &args, &[], "").await, (0, String::new()));
    let link = connect(None, std::slice::from_ref(&server.url)).await;
    for (stream, exists) in [("KV_blue_leases", true), ("KV_green_leases", true), ("KV_crewlet_leases", false)] {
        assert_eq!(link.info(stream, None, link.deadline()).await.unwrap().is_some(), exists, "{stream}");
    }
}
