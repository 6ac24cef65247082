//! Reads what format 6 adds: a program's budget, its groups of shards, an election and a held lock.

use std::time::Duration;

use coordproto::key::{Key, KeyPrefix};
use coordproto::record::budget::BudgetRecord;
use coordproto::record::token_base::BASE_MIN;
use coordproto::slot::BUDGETS;
use crewlet_state::fleet_store::FleetStore;
use engine::Acquire;
use engine::env::Env;
use engine::store::Bucket;
use serde_json::{Value, json};

use super::format_5::CONTINUED;
use super::sample::{HOUR, Sample};
use super::{format_3, format_5, migration};
use crate::program::{self, Member, SHARDS};

const FORMAT: &str = "format-6";
pub(super) const BUCKETS: &str = "format-6/node-buckets.jsonl";

/// The second group renews once for each process.
const GROUPS: [&str; 2] = ["orders", "devices"];
const GROUP_TTL: Duration = Duration::from_secs(20);

/// The fencing token of the lock, and of every shard.
const TOKEN: u64 = 3;

#[tokio::test]
async fn format_6_buckets_read_back() {
    let (sample, fleet) = Box::pin(format_5::read(FORMAT, 56)).await;
    Box::pin(read_program(&sample, &fleet)).await;
    sample.assert_all_read();
}

/// Checks what the program has left, in a migrated store.
pub(super) async fn read_program(sample: &Sample, fleet: &FleetStore) {
    lock_and_leader(sample, fleet).await;
    budget(sample, fleet).await;
    for group in GROUPS {
        shards(sample, group).await;
    }
}

async fn lock_and_leader(sample: &Sample, fleet: &FleetStore) {
    let held = fleet.holder("lock:export").await.unwrap().unwrap();
    sample.check("duties", &["lock.export"], (&held.owner[..6], held.epoch), ("relay:", TOKEN));
    assert!(matches!(fleet.acquire("lock:export", HOUR).await.unwrap(), Acquire::Refused(_)));

    let leader = fleet.observe("leader:api").unwrap().next().await.unwrap().unwrap();
    sample.check("duties", &["leader.api"], (leader.token, leader.value.as_deref()), (2, Some("10.0.0.2:443")));
}

async fn budget(sample: &Sample, fleet: &FleetStore) {
    const BUCKET: &str = "crewlet-budget-models_budgets";
    let Err(other_zone) = fleet.budget("models", "UTC").await else { panic!("the budget has forgotten its zone") };
    sample.check(BUCKET, &["zone"], other_zone.to_string().contains("counts its days in Europe/Berlin"), true);

    fleet.budget("models", "Europe/Berlin").await.unwrap();

    // A `Budget` shows only today's spend, so this reads its records.
    for (key, tokens) in [("org", 2130), ("seat=3Aada", 2000), ("seat=3Abob", 30)] {
        let moved = KeyPrefix::budget("models").unwrap().key(&Key::parse(key).unwrap());
        let moved = program::bucket(fleet, &BUDGETS).get(&moved).await.unwrap().unwrap().value.unwrap();
        let slots = BudgetRecord::decode(&moved).unwrap().slots;
        assert_eq!([slots.day.spent, slots.week.spent, slots.month.spent], [tokens; 3], "{key}");
        // The whole record has the open reservation too.
        sample.check(BUCKET, &[key], serde_json::from_slice::<Value>(&moved).unwrap(), sample.json(BUCKET, key));
        migration::assert_closed(sample, BUCKET, key).await;
    }
}

/// The program has crashed. Its shards last for seconds, so this decodes them instead of asking for their holder.
async fn shards(sample: &Sample, group: &str) {
    let leases = format!("crewlet-group-{group}_leases");
    let epochs = format!("crewlet-group-{group}_epochs");
    for key in SHARDS.iter().map(|shard| format!("seat.{shard}")).chain(["node.relay".to_owned()]) {
        let lease = sample.lease(&leases, &key);
        let is_bound = group == "devices" && key != "node.relay";
        sample.check(&leases, &[&key], (lease.epoch, lease.under.is_some()), (Some(TOKEN), is_bound));
        sample.check(&epochs, &[&key], sample.json(&epochs, &key)["epoch"].as_u64(), Some(TOKEN));
        migration::assert_closed(sample, &epochs, &key).await;
    }
    sample.check(&epochs, &["protocol.4"], sample.json(&epochs, "protocol.4"), json!({}));
}

#[tokio::test]
async fn format_6_program_takes_over_the_shards_after_their_ttl_with_higher_tokens() {
    let env = Env::system();
    let restored_after = env.now();
    let sample = Sample::restore(BUCKETS).await;
    sample.expire_older_processes().await;
    let store = FleetStore::connect(engine::connect_to(sample.access())).await.unwrap();
    let take_all = async |group: &str| {
        let member = Member::holding_all(store.shards(group, SHARDS).await.unwrap()).await;
        assert!(env.now().since(restored_after) >= GROUP_TTL, "{group}: the older shards were still live");
        program::assert_all_above(&member.tokens(), &[BASE_MIN]);
    };
    futures_util::future::join_all(GROUPS.map(|group| Box::pin(take_all(group)))).await;

    let names = sample.client().request("$JS.API.STREAM.NAMES", "".into()).await.unwrap();
    let names: Value = serde_json::from_slice(&names.payload).unwrap();
    let mut left = Vec::from_iter(names["streams"].as_array().unwrap().iter().filter_map(Value::as_str));
    left.retain(|stream| stream.contains("-group-"));
    assert_eq!(left, ["KV_crewlet-group-devices_epochs", "KV_crewlet-group-orders_epochs"]);
}

#[tokio::test]
async fn format_6_database_reads_back() {
    let payloads = format_3::read_database(FORMAT, 24).await;
    let count =
        |field: &str, value: serde_json::Value| payloads.iter().filter(|payload| payload[field] == value).count();
    assert_eq!([payloads.len(), count("tokens", json!(14)), count("epoch", json!(2))], [24, 2, 1]);
}

#[tokio::test]
async fn format_6_node_starts_and_continues_every_open_turn() {
    Box::pin(format_3::starts(FORMAT, 5, CONTINUED)).await;
}

#[tokio::test]
async fn format_6_backup_restores_and_work_continues() {
    Box::pin(format_3::restores(FORMAT, 5, CONTINUED)).await;
}
