//! The event `turn_trigger_skipped`. `webhooks.rs` has that of a repeated webhook, and `turn/tests` that of a dead letter.

use super::*;
use crate::local::{EventQuery, TRIGGER_SKIPPED};

/// The payloads of a node's skipped deliveries, by their id and reason.
pub(crate) async fn skipped(local: &Local) -> Vec<serde_json::Value> {
    let query = EventQuery { kind: Some(TRIGGER_SKIPPED.to_owned()), limit: 400, ..EventQuery::default() };
    let mut payloads = Vec::new();
    for row in local.events(&query).await.unwrap() {
        payloads.push(local.event(&row.id).await.unwrap().unwrap().payload);
    }
    payloads.sort_by_key(|payload| (payload["delivery"].to_string(), payload["reason"].to_string()));
    payloads
}

#[tokio::test(start_paused = true)]
async fn repeated_message_leaves_an_event_while_it_waits_and_after_its_outcome() {
    let (fleet, dir, seat) = (Fleet::new().await, tempfile::tempdir().unwrap(), Seat::new("ada", 1, []));
    let (env, plane, runtime) = (&fleet.env, &fleet.plane, &fleet.runtime);
    let local = Local::open(&dir.path().join("n1"), env.clone()).await.unwrap();
    let skips = || Skips::new(env, plane, &local);
    let post = async |id| assert_eq!(intake::message(plane, &skips(), "ada", None, &delivery(id)).await, Ok(()));
    let event = |reason| json!({"seat": "ada", "delivery": "a", "from": "operator:ada", "reason": reason});
    for id in ["a", "b", "a"] {
        post(id).await;
    }
    let inboxes =
        Inboxes::with_waits(env.clone(), plane.clone(), runtime.clone(), 4, Waits::new(env.clone()), Some(skips()));
    let working = fleet.work_in(inboxes, &seat, done);
    for id in ["c", "a"] {
        fleet.until("they are worked", async || fleet.is_empty().await).await;
        assert_eq!(skipped(&local).await, [event("waiting")], "a first delivery leaves no event");
        post(id).await;
    }
    fleet.until("it is removed", async || fleet.is_empty().await).await;
    seat.end(End::Voluntary);
    working.join().await;
    assert_eq!(skipped(&local).await, [event("waiting"), event("worked")]);
    assert_eq!(fleet.turns.lock().concat(), ["a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn ask_without_a_channel_leaves_an_event() {
    let (fleet, dir, seat) = (Fleet::new().await, tempfile::tempdir().unwrap(), Seat::new("ada", 1, []));
    let (env, plane, runtime) = (&fleet.env, &fleet.plane, &fleet.runtime);
    let local = Local::open(&dir.path().join("n1"), env.clone()).await.unwrap();
    let (waits, skips) = (Waits::new(env.clone()), Some(Skips::new(env, plane, &local)));
    let id = "ask-0123456789abcdef-1";
    assert_eq!(send(plane, "ada", None, &Delivery { from: "seat:bob".to_owned(), ..delivery(id) }).await, Ok(true));
    let inboxes = Inboxes::with_waits(env.clone(), plane.clone(), runtime.clone(), 4, waits, skips);
    let _working = fleet.work_in(inboxes, &seat, done);
    fleet.until("it is skipped", async || !skipped(&local).await.is_empty()).await;
    let event = json!({"seat": "ada", "delivery": id, "from": "seat:bob", "reason": "no_channel"});
    assert_eq!((skipped(&local).await, fleet.turns.lock().len()), (vec![event], 0));
}
