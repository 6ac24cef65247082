//! The event `turn_trigger_skipped`. `engine/node/src/tests/inbox/webhooks.rs` has that of a repeated webhook, and `turn/tests` that of a dead letter.

use super::*;

#[tokio::test(start_paused = true)]
async fn repeated_message_leaves_an_event_while_it_waits_and_after_its_outcome() {
    let (fleet, seat) = (Fleet::new().await, Seat::new("ada", 1, []));
    let (fleet_store, local) = (&fleet.fleet_store, &fleet.local);
    let post = async |id| {
        assert_eq!(intake::message_with_id(fleet_store, &fleet.skips(), "ada", None, &delivery(id)).await, Ok(()))
    };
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
    let (fleet_store, local) = (&fleet.fleet_store, &fleet.local);
    let id = "ask-0123456789abcdef-1";
    assert_eq!(
        send(fleet_store, "ada", None, &Delivery { from: "seat:bob".to_owned(), ..delivery(id) }).await,
        Ok(true)
    );
    let _working = fleet.work(&seat, done);
    fleet.until("it is skipped", async || !skipped(local).await.is_empty()).await;
    let event = json!({"seat": "ada", "delivery": id, "from": "seat:bob", "reason": "no_channel"});
    assert_eq!((skipped(local).await, fleet.turns.lock().len()), (vec![event], 0));
}
