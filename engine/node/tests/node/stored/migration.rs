//! The migration of every sample to one claim protocol, also after crashes and by several processes at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_nats::RequestErrorKind;
use coordproto::key::Key;
use coordproto::record::hints::HintRecord;
use coordproto::record::token_base::{self, BASE_MIN};
use coordproto::slot::{EPOCHS, LEASES};
use crewlet_state::fleet_store::FleetStore;
use engine::Acquire;
use engine::env::Env;
use engine::lease::{LeaseConfig, Leases};
use engine::store::memory::MemoryStore;
use engine::store::{Bucket, BucketSpec, ExpectedRevision, OpenError, Store, WriteContent};
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use kit::{Fleet, SOON};
use serde_json::json;

use super::format_6;
use super::sample::{HOUR, Sample, subject};
use crate::program;

/// Opens a sample once its processes have ended, and checks what became of its `epochs`.
pub(super) async fn open(sample: &Sample) -> FleetStore {
    sample.expire_older_processes().await;
    let fleet = FleetStore::connect(engine::connect_to(sample.access())).await.unwrap();
    let mut seats_by_node = BTreeMap::<String, Vec<&str>>::new();
    for key in sample.keys("epochs").filter(|key| key.contains('.')) {
        let stored = program::bucket(&fleet, &EPOCHS).get(&Key::parse(key).unwrap()).await.unwrap();
        sample.check("epochs", &[key], stored, None);
        assert_closed(sample, "epochs", key).await;
        if let Some(node) = sample.json("epochs", key)["preferred"].as_str() {
            seats_by_node.entry(node.to_owned()).or_default().push(key.strip_prefix("seat.").unwrap());
        }
    }
    assert!(!seats_by_node.is_empty(), "every sample has hints");
    for (node, mut seats) in seats_by_node {
        seats.sort_unstable();
        assert_eq!(hints(&fleet, &node).await, HintRecord::of(seats));
    }
    fleet
}

pub(super) async fn hints(fleet: &FleetStore, node: &str) -> HintRecord {
    let stored = program::bucket(fleet, &EPOCHS).get(&HintRecord::key(node).unwrap()).await.unwrap();
    HintRecord::decode(&stored.unwrap().value.unwrap()).unwrap()
}

/// Asserts that no stream takes the write of an older process.
pub(super) async fn assert_closed(sample: &Sample, bucket: &str, key: &str) {
    let written = sample.client().request(subject(bucket, key), "{}".into()).await;
    assert_eq!(written.map(drop).map_err(|error| error.kind()), Err(RequestErrorKind::NoResponders), "{bucket} {key}");
}

/// Claims a free lease. No counter of a sample has come near [`BASE_MIN`].
pub(super) async fn claim_above_older_tokens(fleet: &FleetStore, name: &str) -> u64 {
    let Acquire::Held(lease) = fleet.acquire(name, HOUR).await.unwrap() else { panic!("{name} is free") };
    assert!(lease.token() > BASE_MIN, "{name}: {}", lease.token());
    lease.token()
}

async fn assert_whole(sample: &Sample) {
    let fleet = Box::pin(open(sample)).await;
    Box::pin(format_6::read_program(sample, &fleet)).await;
    claim_above_older_tokens(&fleet, "seat:ada").await;
}

/// Each process ends when the broker gets its first change that no earlier process has sent.
#[tokio::test]
async fn migration_that_crashes_after_each_change_is_finished_by_the_next_process() {
    let sample = Sample::restore_for(format_6::BUCKETS, HOUR).await;
    sample.expire_older_processes().await;
    let mut subscriptions = Vec::new();
    for changes in ["$JS.API.STREAM.UPDATE.*", "$JS.API.STREAM.PURGE.*", "$KV.>"] {
        subscriptions.push(sample.client().subscribe(changes).await.unwrap());
    }
    // The reply proves that the broker has the subscriptions.
    sample.api("INFO", "epochs", &json!({})).await;
    let mut changes = futures_util::stream::select_all(subscriptions);
    let mut sent = BTreeSet::new();
    let last_base = subject("epochs", token_base::key(token_base::SLOTS[1]).as_str());
    while !sent.contains(&last_base) {
        let new_change = async {
            loop {
                let subject = changes.next().await.unwrap().subject.to_string();
                if !subject.ends_with("=probe") && sent.insert(subject) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = new_change => {}
            opened = FleetStore::connect(engine::connect_to(sample.access())) => drop(opened.unwrap()),
        }
    }
    let count = |verb: &str| sent.iter().filter(|subject| subject.contains(verb)).count();
    assert_eq!([count("UPDATE"), count("=budget"), count("hints"), count("PURGE")], [4, 4, 1, 1], "{sent:#?}");
    for mut subscription in changes {
        subscription.unsubscribe().await.unwrap();
    }
    Box::pin(assert_whole(&sample)).await;
}

#[tokio::test]
async fn processes_that_migrate_at_once_agree_on_the_tokens() {
    let sample = Sample::restore_for(format_6::BUCKETS, HOUR).await;
    sample.expire_older_processes().await;
    let processes =
        try_join_all((0..3).map(|_| FleetStore::connect(engine::connect_to(sample.access())))).await.unwrap();
    let mut tokens = Vec::new();
    for process in processes.iter().cycle().take(6) {
        let lease = process.wait_for("lock:shared", HOUR).await.unwrap();
        tokens.push(lease.token());
        lease.release().await.unwrap();
    }
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    Box::pin(assert_whole(&sample)).await;
}

/// An earlier release restored this store with a clock that was far ahead. Its counters followed the lifted sequence.
#[tokio::test]
async fn tokens_of_a_lifted_store_continue_above_its_sequence() {
    const LIFTED: u64 = 1 << 52;
    let sample = Sample::restore("format-1/buckets.jsonl").await;
    sample.expire_older_processes().await;
    sample.api("PURGE", "epochs", &json!({"filter": ">", "seq": LIFTED})).await;
    let fleet = FleetStore::connect(engine::connect_to(sample.access())).await.unwrap();
    for name in ["seat:new", "lock:new"] {
        assert!(claim_above_older_tokens(&fleet, name).await > LIFTED, "{name}");
    }
}

/// The presence and the seat of this sample last for an hour.
#[tokio::test]
async fn node_that_meets_an_older_process_names_it_and_changes_nothing_until_it_ends() {
    let sample = Sample::restore("format-1/buckets.jsonl").await;
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 1);
    fleet.files[0]["stream"] = json!({"type": "nats", "urls": [sample.access().exposed()]});
    // The sample's configuration is no document of a node.
    sample.api("PURGE", "config", &json!({})).await;
    let node = fleet.start(0, &[]);
    node.logged(r#"upgrade_waits_for_older_process lease="node:n1" owner="n1:1""#, 1).await;
    assert_eq!(node.ready().await.0, 503);
    assert_eq!(sample.api("INFO", "epochs", &json!({})).await["config"]["subjects"][0], subject("epochs", ">"));

    sample.expire_older_processes().await;
    node.until("it has joined", SOON, |health| health["waiting_for"].is_null()).await;
    assert_closed(&sample, "epochs", "seat.ada").await;
}

#[tokio::test(start_paused = true)]
async fn opening_beside_a_running_older_process_ends_with_its_name() {
    let env = Env::seeded(1);
    let store = MemoryStore::new(env.clone());
    let config = LeaseConfig::default();
    let leases = store.open(&BucketSpec::of(&LEASES, &config.prefix, config.lease_ttl, 1)).await.unwrap();
    let presence = r#"{"resource":"node:n2","owner":"n2:7","epoch":1,"ttl_ms":45000,"protocol":4}"#;
    let renew = async {
        loop {
            let key = Key::parse("node.n2").unwrap();
            let _stored = leases.put(&key, WriteContent::Value(presence.into()), ExpectedRevision::Any).await.unwrap();
            env.sleep(Duration::from_secs(15)).await;
        }
    };
    let error = tokio::select! {
        biased;
        () = renew => unreachable!("it renews for ever"),
        opened = Leases::open(env.clone(), &store, &config) => opened.map(drop).unwrap_err(),
    };
    assert_eq!(error, OpenError::OlderProcess { lease: "node:n2".into(), owner: "n2:7".into() });
    assert!(error.is_retriable());
    Leases::open(env.clone(), &store, &config).await.map(drop).expect("the presence ends during the wait");
}
