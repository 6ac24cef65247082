//! Reads what format 5 adds: tool calls in a history, and several open turns of one seat.

use coordproto::window::{Windows, Zone};
use crewlet_state::fleet_store::FleetStore;
use nodeproto::record::journal::Entry;
use serde_json::json;

use super::format_1::spent;
use super::sample::{Sample, records};
use super::{format_3, format_4};

const FORMAT: &str = "format-5";

/// Both open turns of one seat go on after their tool calls, and so does the work of format 4.
pub(super) const CONTINUED: &[&[&str]] =
    &[&["look up one", "tool_call_id"], &["look up two", "tool_call_id"], &["Be kind.", "my name is Kim", "who am I"]];

#[tokio::test]
async fn format_5_buckets_read_back() {
    let (sample, _) = Box::pin(read(FORMAT, 35)).await;
    sample.assert_all_read();
}

/// Restores the buckets, and reads what later formats have too. `of_eve` is the spend of the seat with the open turns.
pub(super) async fn read(format: &str, of_eve: u64) -> (Sample, FleetStore) {
    let (sample, fleet) = Box::pin(format_4::read(format, 1265 + of_eve, 12)).await;
    Box::pin(open_turns(&sample, &fleet)).await;

    let history = fleet.histories().get(("eve", None)).await.unwrap().unwrap().record;
    let calls =
        Vec::from_iter(history.calls.iter().map(|call| (call.exchange, &*call.tool, call.arguments.contains('7'))));
    sample.check("histories", &["eve"], calls, vec![(0, "look_up", true)]);
    let key = sample.key("ledger", "eve=7C");
    let outcome = fleet.outcomes().outcome("eve", &key["eve=7C".len()..]).await.unwrap().unwrap();
    sample.check("ledger", &[key], (outcome.reply.as_deref(), outcome.calls.len()), (Some("noted"), 1));

    let windows = Windows::at(outcome.at, &Zone::parse("zone", "UTC").unwrap()).unwrap();
    let used = fleet.budgets().used("eve", &windows).await.unwrap();
    sample.check("budgets", &["seat=3Aeve"], spent(&used.seat), [of_eve; 3]);
    sample.check("leases", &["seat.eve"], sample.lease("leases", "seat.eve").epoch, Some(1));
    // A resume leaves a marker.
    sample.check("positions", &["seat_pause.eve"], fleet.pauses().get("eve").await.unwrap().is_none(), true);
    (sample, fleet)
}

async fn open_turns(sample: &Sample, fleet: &FleetStore) {
    let inbox = fleet.inbox();
    let head = inbox.journal("eve").await.unwrap().record;
    sample.check_whole("inbox", "journal.eve", &head);
    sample.check_whole("inbox", "failed.eve", inbox.failures("eve").await.unwrap().record);
    let waiting = records(inbox.waiting("eve", 10).await.unwrap());
    assert_eq!((waiting.len(), head.turns.len()), (2, 2));
    for (one, text) in waiting.iter().zip(["look up one", "look up two"]) {
        let id = &one.delivery.id;
        sample.check("inbox", &[&format!("wait.eve.{id}")], &*one.delivery.text, text);
        let turn = &head.turn_with(id).unwrap().id;
        let entries = inbox.entries("eve", turn).await.unwrap();
        let [Entry::Round(round), Entry::Called { text, .. }] = &entries[..] else { panic!("{entries:?}") };
        sample.check("inbox", &[&format!("entry.eve.{turn}.0")], &*round.answer.calls[0].name, "look_up");
        sample.check("inbox", &[&format!("entry.eve.{turn}.1")], text.contains("look_up"), true);
    }
}

#[tokio::test]
async fn format_5_database_reads_back() {
    let payloads = format_3::read_database(FORMAT, 22).await;
    let count =
        |field: &str, value: serde_json::Value| payloads.iter().filter(|payload| payload[field] == value).count();
    assert_eq!([payloads.len(), count("tokens", json!(14)), count("epoch", json!(2))], [22, 1, 1]);
}

#[tokio::test]
async fn format_5_node_starts_and_continues_every_open_turn() {
    Box::pin(format_3::starts(FORMAT, 5, CONTINUED)).await;
}

#[tokio::test]
async fn format_5_backup_restores_and_work_continues() {
    Box::pin(format_3::restores(FORMAT, 5, CONTINUED)).await;
}
