//! The settings of a connection, with a real broker.

use std::time::Duration;

use engine::broker::{Cluster, Settings, Tls};
use engine::env::Env;
use engine::{Error, connect_to};
use kit::Authority;

pub(crate) async fn broker() -> Cluster {
    // Longer than the default, because several test suites may share two cores.
    let settings = Settings { ready_within: Duration::from_secs(60), ..Settings::new(1) };
    Cluster::start(settings, Env::system()).await.unwrap()
}

async fn streams(broker: &Cluster) -> u64 {
    let options = broker.access().connect_options().await.unwrap();
    let client = Box::pin(options.connect(broker.access().urls())).await.unwrap();
    let reply = client.request("$JS.API.INFO", "".into()).await.unwrap();
    serde_json::from_slice::<serde_json::Value>(&reply.payload).unwrap()["streams"].as_u64().unwrap()
}

#[tokio::test]
async fn connect_to_applies_tls_and_credentials() {
    let broker = broker().await;
    let dir = tempfile::tempdir().unwrap();
    let tls = Tls { ca: Some(Authority::new(dir.path(), "ca").file), client: None };
    let connect = || connect_to(broker.access().clone()).leases_only().within(Duration::from_secs(2));
    assert!(matches!(connect().tls(tls).await, Err(Error::Connect(_))), "the broker has no TLS");
    assert!(matches!(connect().credentials(dir.path().join("missing.creds")).await, Err(Error::Access(_))));
    assert_eq!(streams(&broker).await, 0);
}

#[tokio::test]
async fn leases_only_opens_only_the_buckets_in_use() {
    let broker = broker().await;
    let program = connect_to(broker.access().clone()).leases_only().await.unwrap();
    let lease = program.wait_for("lock:report", Duration::from_secs(30)).await.unwrap();
    assert_eq!(streams(&broker).await, 3);
    program.budget("models", "UTC").await.unwrap();
    assert_eq!(streams(&broker).await, 4);
    let mut shards = program.shards("orders", 0..2).await.unwrap();
    drop(shards.next().await);
    shards.leave().await;
    assert_eq!(streams(&broker).await, 4);

    let node = connect_to(broker.access().clone()).await.unwrap();
    assert_eq!(node.holder("lock:report").await.unwrap().unwrap().epoch, lease.token());
    assert_eq!(streams(&broker).await, 24);
}

#[tokio::test]
async fn group_spares_a_fleet_whose_buckets_are_named_like_those_of_an_older_group() {
    let broker = broker().await;
    let connect = |prefix| connect_to(broker.access().clone()).prefix(prefix).leases_only();
    let other_fleet = connect("acme-group-eu").await.unwrap();
    let lock = other_fleet.wait_for("lock:report", Duration::from_secs(60)).await.unwrap();
    let fleet = connect("acme").await.unwrap();
    let streams_before = streams(&broker).await;
    let mut shards = fleet.shards("eu", 0..1).await.unwrap();
    drop(shards.next().await);
    assert_eq!(streams(&broker).await, streams_before);
    assert!(lock.release().await.unwrap());
}

#[tokio::test]
async fn metrics_count_the_shards_and_the_charges_of_a_program() {
    let broker = broker().await;
    let program = connect_to(broker.access().clone()).leases_only().await.unwrap();
    let budget = program.budget("models", "UTC").await.unwrap();
    for _ in 0..20 {
        budget.charge(1).await.unwrap().unwrap();
    }
    let mut shards = program.shards("orders", 0..8).await.unwrap();
    let mut held = Vec::new();
    while held.len() < 8 {
        held.push(shards.next().await);
    }
    let metrics = program.metrics().prometheus();
    for line in [
        r#"crewlet_leases_held{class="seat"} 8"#,
        r#"crewlet_store_operations_total{family="budgets",answer="yes",cause="none"} 20"#,
        // The shards, and the presence.
        r#"crewlet_store_operations_total{family="lease_claim",answer="yes",cause="none"} 9"#,
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is missing in {metrics}");
    }
}
