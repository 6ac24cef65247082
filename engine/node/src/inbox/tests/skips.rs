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
    let (fleet, seat) = (Fleet::new().await, Seat::new("ada", 1, []));
    let (plane, local) = (&fleet.plane, &fleet.local);
    let post =
        async |id| assert_eq!(intake::message_with_id(plane, &fleet.skips(), "ada", None, &delivery(id)).await, Ok(()));
    let event = |reason| json!({"seat": "ada", "delivery": "a", "from": "operator:ada", "reason": reason});
    for id in ["a", "b", "a"] {
        post(id).await;
    }
    let working = fleet.work(&seat, done);
    for id in ["c", "a"] {
        fleet.until("they are worked", async || fleet.is_empty().await).await;
        assert_eq!(skipped(local).await, [event("waiting")], "a first delivery leaves no event");
        post(id).await;
    }
    fleet.until("it is removed", async || fleet.is_empty().await).await;
    seat.end(End::Voluntary);
    working.join().await;
    assert_eq!(skipped(local).await, [event("waiting"), event("worked")]);
    assert_eq!(fleet.turns.lock().concat(), ["a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn ask_without_a_channel_leaves_an_event() {
    let (fleet, seat) = (Fleet::new().await, Seat::new("ada", 1, []));
    let (plane, local) = (&fleet.plane, &fleet.local);
    let id = "ask-0123456789abcdef-1";
    assert_eq!(send(plane, "ada", None, &Delivery { from: "seat:bob".to_owned(), ..delivery(id) }).await, Ok(true));
    let _working = fleet.work(&seat, done);
    fleet.until("it is skipped", async || !skipped(local).await.is_empty()).await;
    let event = json!({"seat": "ada", "delivery": id, "from": "seat:bob", "reason": "no_channel"});
    assert_eq!((skipped(local).await, fleet.turns.lock().len()), (vec![event], 0));
}
