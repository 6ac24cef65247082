//! Reads what format 6 adds: a program's budget, its groups of shards, an election and a held lock.

use std::collections::BTreeMap;

use coordproto::record::budget::Scope;
use coordproto::record::lease::LeaseRecord;
use coordproto::window::{Windows, Zone};
use engine::env::Env;
use engine::{Acquire, Coordination};
use jiff::Timestamp;
use kit::SOON;
use serde_json::json;

use super::format_1::{counters, spent};
use super::format_5::CONTINUED;
use super::sample::{HOUR, Sample};
use super::{format_3, format_5};

const FORMAT: &str = "format-6";

/// When the program ran.
const WRITTEN_AT: Timestamp = Timestamp::constant(1_799_166_350, 0);

/// The second group renews once for each process.
const GROUPS: [&str; 2] = ["orders", "devices"];
const SHARDS: [&str; 4] = ["0", "1", "2", "3"];

/// The fencing token of the lock, and of every shard.
const TOKEN: u64 = 3;

#[tokio::test]
async fn format_6_buckets_read_back() {
    let (sample, fleet) = Box::pin(format_5::read(FORMAT, 56)).await;
    lock_and_leader(&sample, &fleet).await;
    Box::pin(budget(&sample, &fleet)).await;
    for group in GROUPS {
        shards(&sample, group);
    }
    sample.assert_all_read();
}

async fn lock_and_leader(sample: &Sample, fleet: &Coordination) {
    let held = fleet.holder("lock:export").await.unwrap().unwrap();
    sample.check("duties", &["lock.export"], (&held.owner[..6], held.epoch), ("relay:", TOKEN));
    assert!(matches!(fleet.acquire("lock:export", HOUR).await.unwrap(), Acquire::Refused(_)));

    let leader = fleet.observe("leader:api").unwrap().next().await.unwrap().unwrap();
    sample.check("duties", &["leader.api"], (leader.token, leader.value.as_deref()), (2, Some("10.0.0.2:443")));
    counters(sample, &[("lock.export", TOKEN), ("leader.api", 2)]);
}

async fn budget(sample: &Sample, fleet: &Coordination) {
    const BUCKET: &str = "crewlet-budget-models_budgets";
    fleet.budget("models", "Europe/Berlin").await.unwrap();
    let Err(other_zone) = fleet.budget("models", "UTC").await else { panic!("the budget has forgotten its zone") };
    sample.check(BUCKET, &["zone"], other_zone.to_string().contains("counts its days in Europe/Berlin"), true);

    // A `Budget` shows only today's spend. The same counters under its prefix take a time.
    let own = engine::connect_to(sample.access()).prefix("crewlet-budget-models").await.unwrap();
    let windows = Windows::at(WRITTEN_AT, &Zone::parse("zone", "Europe/Berlin").unwrap()).unwrap();
    let meters = own.budgets().meters(&windows, WRITTEN_AT).await.unwrap();
    for (key, scope, tokens, reserved) in [
        ("org", Scope::Org, 2130, 600),
        ("seat=3Aada", Scope::Seat("ada".into()), 2000, 0),
        ("seat=3Abob", Scope::Seat("bob".into()), 30, 600),
    ] {
        let (_, meter) = meters.iter().find(|(found, _)| *found == scope).unwrap();
        sample.check(BUCKET, &[key], (spent(&meter.usage), meter.reserved), ([tokens; 3], reserved));
    }
}

/// The program has crashed. Its shards last for seconds, so this decodes them instead of asking for their holder.
fn shards(sample: &Sample, group: &str) {
    let leases = format!("crewlet-group-{group}_leases");
    let epochs = format!("crewlet-group-{group}_epochs");
    for key in SHARDS.iter().map(|shard| format!("seat.{shard}")).chain(["node.relay".to_owned()]) {
        let stored = sample.payload(&leases, &key);
        let token = LeaseRecord::decode(&stored).unwrap().epoch;
        let is_bound = LeaseRecord::under_in(&stored).unwrap().is_some();
        sample.check(&leases, &[&key], (token, is_bound), (Some(TOKEN), group == "devices" && key != "node.relay"));
        sample.check(&epochs, &[&key], sample.json(&epochs, &key)["epoch"].as_u64(), Some(TOKEN));
    }
    sample.check(&epochs, &["protocol.4"], sample.json(&epochs, "protocol.4"), json!({}));
}

#[tokio::test]
async fn format_6_program_takes_over_the_shards_with_higher_tokens() {
    let env = Env::system();
    let sample = Sample::restore(&format!("{FORMAT}/node-buckets.jsonl")).await;
    let program = engine::connect_to(sample.access()).leases_only().await.unwrap();
    let take_all = async |group: &str| {
        let mut member = program.shards(group, SHARDS).await.unwrap();
        let mut held = BTreeMap::new();
        while held.len() < SHARDS.len() {
            let shard = member.next().await;
            assert!(shard.token() > TOKEN, "{group} {}: token {}", shard.name(), shard.token());
            held.insert(shard.name().to_owned(), shard);
        }
    };
    let all = futures_util::future::join_all(GROUPS.map(|group| Box::pin(take_all(group))));
    env.within(env.now() + SOON, all).await.expect("the crashed program's shards expire");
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
