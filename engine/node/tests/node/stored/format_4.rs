//! Reads what format 4 adds: conversations, open work, reservations, bound seats, bars, values of leases and audit events.

use coordproto::record::budget::BudgetScope;
use coordproto::record::charge::ChargeRecord;
use coordproto::record::lease::BoundPresence;
use coordproto::window::{Windows, Zone};
use crewlet_state::fleet_store::FleetStore;
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::newest_body::Arrival;
use serde_json::json;

use super::format_1::spent;
use super::format_3;
use super::sample::{HOUR, Sample};

const FORMAT: &str = "format-4";

/// The waiting message of a conversation gets its template and its own history.
const CONTINUED: &[&[&str]] = &[&["Be kind.", "my name is Kim", "who am I"]];

#[tokio::test]
async fn format_4_buckets_read_back() {
    let (sample, _) = Box::pin(read(FORMAT, 1265, 10)).await;
    sample.assert_all_read();
}

/// Restores the buckets, and reads what later formats have too. `total` is the company's spend, and `presence` the revision
/// of the node's first presence.
pub(super) async fn read(format: &str, total: u64, presence: u64) -> (Sample, FleetStore) {
    let (sample, fleet, at) = Box::pin(format_3::read(format)).await;
    leases(&sample, &fleet, presence).await;
    Box::pin(conversations(&sample, &fleet)).await;
    format_3::accounts(&sample, &fleet, at, total, &["shop=7Cd2"]).await;
    let windows = Windows::at(at, &Zone::parse("zone", "UTC").unwrap()).unwrap();
    let meters = fleet.budgets().meters(&windows, at).await.unwrap();
    for (seat, tokens, reserved) in [("bob", 37, 600), ("dee", 7, 0)] {
        let (_, meter) = meters.iter().find(|(scope, _)| *scope == BudgetScope::Seat(seat.into())).unwrap();
        sample.check(
            "budgets",
            &[&format!("seat=3A{seat}")],
            (spent(meter), meter.day.reserved),
            ([tokens; 3], reserved),
        );
    }
    for key in ["charge.settled.reserve", "charge.settled.settle", "charge.open.reserve"] {
        sample.check_whole("ledger", key, ChargeRecord::decode(&sample.payload("ledger", key)).unwrap());
    }
    let key = sample.key("claims", "bodies");
    let retry = Arrival::new(sample.json("claims", key)["digest"].as_str().unwrap().to_owned(), 99, at + HOUR / 60);
    let other = Arrival::new("another body".to_owned(), 100, at + HOUR / 60);
    let claimed = fleet.newest_bodies().claim_bodies("shop", &[retry, other], HOUR / 2).await.unwrap();
    sample.check("claims", &[key], claimed, vec![false, true]);
    (sample, fleet)
}

/// The node was killed. Its own leases last for seconds, so this decodes them instead of asking for their holder.
async fn leases(sample: &Sample, fleet: &FleetStore, presence: u64) {
    let seats = ["seat.ada", "seat.bob", "seat.cyd", "seat.dee", "node.n1"].map(|key| ("leases", key.to_owned()));
    let duties =
        ["ingress", "maintenance", "scheduler", "gauges", "integrations"].map(|it| ("duties", format!("worker.{it}")));
    for (bucket, key) in seats.iter().chain(&duties) {
        let record = sample.lease(bucket, key);
        let under = record.under.map(|under| *under);
        let bound = key.starts_with("seat").then(|| BoundPresence::new("n1", 1, presence));
        sample.check(bucket, &[key], (&record.owner.unwrap()[..3], record.epoch, under), ("n1:", Some(1), bound));
    }
    for (key, barred) in [("lock.report", false), ("lock.barred", true)] {
        let held = crewlet::http::listed_lease(fleet.holder(&key.replace('.', ":")).await.unwrap().unwrap());
        sample.check(
            "duties",
            &[key],
            (held.token, held.barred, held.value.as_deref()),
            (1, barred, barred.then_some("shard 7")),
        );
    }
}

async fn conversations(sample: &Sample, fleet: &FleetStore) {
    let [t1, t2, t3] = ["t1", "t2", "t3"].map(|key| Some(key.parse::<ConversationKey>().unwrap()));
    let history = fleet.histories().get(("bob", t1.as_ref())).await.unwrap().unwrap().record;
    sample.check(
        "histories",
        &["conversation.bob.t1"],
        history.exchanges[0].asked.lines().last(),
        Some("my name is Kim"),
    );
    let key = sample.key("ledger", "bob=7C");
    let outcome = fleet.outcomes().outcome("bob", &key["bob=7C".len()..]).await.unwrap().unwrap();
    sample.check("ledger", &[key], &outcome.conversation, &t1);

    let inbox = fleet.inbox();
    let waiting = inbox.waiting("bob", 10).await.unwrap();
    let keys = waiting.iter().map(|letter| &letter.record.conversation).collect();
    sample.check("inbox", &[sample.key("inbox", "wait.bob.msg")], keys, vec![&t3, &t1]);
    sample.check_whole("inbox", "failed.bob", inbox.failures("bob").await.unwrap().record);
    let dead = inbox.dead_letter("dee", &inbox.dead_ids("dee").await.unwrap()[0]).await.unwrap().unwrap();
    assert_eq!(dead.record.conversation, t2);
    let chain = fleet.chains().list().await.unwrap().remove(0).record;
    sample.check("channels", &[sample.key("channels", "chain.")], (chain.asks.len(), &chain.conversation), (1, &t3));
    let work = fleet.conversations().open_work().get(("cyd", &chain.id, t3.as_ref())).await.unwrap().unwrap().record;
    sample.check(
        "inbox",
        &[sample.key("inbox", "work.")],
        [&*work.heard[0].text, &work.questions[&1]],
        ["ask bob", "How many?"],
    );
}

#[tokio::test]
async fn format_4_database_reads_back_with_its_audit_events() {
    let payloads = format_3::read_database(FORMAT, 16).await;
    let count =
        |field: &str, value: serde_json::Value| payloads.iter().filter(|payload| payload[field] == value).count();
    assert_eq!([count("by", json!("ops")), count("tokens", json!(7)), count("epoch", json!(2))], [10, 5, 1]);
}

#[tokio::test]
async fn format_4_node_takes_over_the_bound_seats_and_continues_their_work() {
    Box::pin(format_3::starts(FORMAT, 4, CONTINUED)).await;
}

#[tokio::test]
async fn format_4_backup_restores_and_work_continues() {
    Box::pin(format_3::restores(FORMAT, 4, CONTINUED)).await;
}
