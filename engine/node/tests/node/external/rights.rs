//! A user with only the rights that `docs/operating/nats-external.md` lists.

use std::fs;
use std::time::Duration;

use coordproto::jetstream::requests::{StorageType, StreamConfig};
use crewlet_state::fleet_store::FleetStore;
use engine::env::Env;
use kit::SOON;

use super::{JETSTREAM, Server, connect};
use crate::program::{self, GROUP, SHARDS};

const RESTRICTED_USER: &str = r#"no_auth_user: ann
authorization { timeout: 60, users: [{ user: ann, password: hush, permissions: {
    publish: ["$KV.>", "$JS.API.>", "$JS.FC.>", "_CREWLET.>", "crewlet.>", "_INBOX.>"]
    subscribe: ["_CREWLET.>", "crewlet.>", "_INBOX.>"]
} }] }"#;

#[tokio::test]
async fn restricted_user_upgrades_the_store_and_hands_shards_over_without_a_refused_message() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env::system();
    let server = Server::start(dir.path(), "nats", &format!("{JETSTREAM}\n{RESTRICTED_USER}")).await;
    let link = connect(None, std::slice::from_ref(&server.url)).await;
    for older in ["crewlet_epochs", "crewlet-group-orders_epochs", "crewlet-group-orders_leases"] {
        let age = Duration::from_secs(if older.ends_with("leases") { 45 } else { 0 });
        link.create_stream(&StreamConfig::bucket(older, age, StorageType::File, 1), link.deadline()).await.unwrap();
    }
    link.publish("$KV.crewlet_epochs.seat.ada", r#"{"epoch":3,"preferred":"n1"}"#.into()).await.unwrap();

    let start = async || FleetStore::connect(engine::connect(&server.url)).await.unwrap();
    let first = start().await;
    let second = start().await;
    // Only the members' messages can move a shard before the end of this TTL.
    let join = async |store: &FleetStore| store.shards(GROUP, SHARDS).ttl(SOON * 10).await.unwrap();
    let leaving = program::Member::holding_all(join(&first).await).await;
    let staying = program::Member::holding_all(join(&second).await);
    let leave = async {
        env.within(env.now() + SOON, leaving.first_recall()).await.expect("the placer hears of the second member");
        leaving.leave().await
    };
    let (before, staying) = tokio::join!(leave, staying);
    let after = staying.leave().await;

    program::assert_all_above(&after, &before);
    assert_eq!(program::charge(&second, 7).await, 7);
    let log = fs::read_to_string(&server.log).unwrap();
    assert!(!log.contains("Violation"), "{log}");
}

#[tokio::test]
async fn user_who_may_delete_no_stream_gets_the_shards_of_an_older_group() {
    let dir = tempfile::tempdir().unwrap();
    let user = r#"{ user: ann, password: hush, permissions: { publish: { deny: "$JS.API.STREAM.DELETE.>" } } }"#;
    let settings = format!("{JETSTREAM}\nno_auth_user: ann\nauthorization {{ timeout: 60, users: [{user}] }}");
    let server = Server::start(dir.path(), "nats", &settings).await;
    let link = connect(None, std::slice::from_ref(&server.url)).await;
    let older = StreamConfig::bucket("crewlet-group-orders_leases", Duration::from_secs(45), StorageType::File, 1);
    link.create_stream(&older, link.deadline()).await.unwrap();

    let store = FleetStore::connect(engine::connect(&server.url)).await.unwrap();
    program::Member::holding_all(store.shards(GROUP, SHARDS).await.unwrap()).await;
    server.logged("Publish Violation").await;
}
