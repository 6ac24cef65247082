//! The settings of a connection, with a real broker.

use std::time::Duration;

use coordproto::answer::Cause;
use engine::broker::{ClusterOptions, EmbeddedCluster, Tls};
use engine::env::Env;
use engine::slots::rate::Permit;
use engine::{Error, connect_to};
use futures_util::FutureExt;
use futures_util::future::join_all;
use kit::Authority;

pub(crate) async fn broker() -> EmbeddedCluster {
    // Longer than the default, because several test suites may share two cores.
    let settings = ClusterOptions { ready_within: Duration::from_secs(60), ..ClusterOptions::new(1) };
    EmbeddedCluster::start(settings, Env::system()).await.unwrap()
}

async fn streams(broker: &EmbeddedCluster) -> u64 {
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
    let connect = || connect_to(broker.access().clone()).within(Duration::from_secs(2));
    assert!(matches!(connect().tls(tls).await, Err(Error::Connect(_))), "the broker has no TLS");
    assert!(matches!(connect().credentials(dir.path().join("missing.creds")).await, Err(Error::Access(_))));
    assert_eq!(streams(&broker).await, 0);
}

#[tokio::test]
async fn handle_opens_each_bucket_at_its_first_use() {
    let broker = broker().await;
    let program = connect_to(broker.access().clone()).await.unwrap();
    let lease = program.wait_for("lock:report", Duration::from_secs(30)).await.unwrap();
    assert_eq!(streams(&broker).await, 3);
    program.budget("models", "UTC").await.unwrap();
    assert_eq!(streams(&broker).await, 4);
    let mut shards = program.shards("orders", 0..2).await.unwrap();
    drop(shards.next().await);
    shards.leave().await;
    assert_eq!(streams(&broker).await, 4);

    let calls = (0..50).map(|_| program.rate().allow("mail", 50, Duration::from_secs(1), program.now()));
    assert!(join_all(calls).await.contains(&Ok(Permit::Allowed)));
    assert_eq!(streams(&broker).await, 5);

    let node = connect_to(broker.access().clone()).all_buckets().await.unwrap();
    assert_eq!(node.holder("lock:report").await.unwrap().unwrap().epoch, lease.token());
    assert_eq!(streams(&broker).await, 24);
}

#[tokio::test]
async fn first_use_without_a_connection_is_unknown_at_once() {
    let env = Env::system();
    let broker = broker().await;
    let program = connect_to(broker.access().clone()).await.unwrap();
    broker.members()[0].kill().await.unwrap();
    let by = env.now() + Duration::from_secs(60);
    while program.broadcast().is_connected() {
        assert!(env.now() < by, "the connection stays");
        env.sleep(Duration::from_millis(10)).await;
    }

    let permit = program.rate().allow("mail", 1, Duration::from_secs(1), program.now()).now_or_never();
    let budget = program.budget("models", "UTC").into_future().now_or_never();
    for error in [permit.unwrap().unwrap_err().into(), budget.unwrap().map(drop).unwrap_err()] {
        assert!(matches!(&error, Error::Unknown(unknown) if unknown.cause == Cause::Disconnected), "{error}");
    }
}

#[tokio::test]
async fn group_spares_a_fleet_whose_buckets_are_named_like_those_of_an_older_group() {
    let broker = broker().await;
    let connect = |prefix| connect_to(broker.access().clone()).prefix(prefix);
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
    let program = connect_to(broker.access().clone()).await.unwrap();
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
