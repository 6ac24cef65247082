//! An id that its sender uses again: for a repeat, or for another delivery.

use crewlet_agents::inbox::intake::IntakeRefusal;
use nodeproto::company::Company;

use super::webhooks::Door;
use super::*;

impl Fleet {
    /// Sends a message with the id `m1`.
    async fn offer(&self, key: Option<&str>, text: &str) -> Result<(), IntakeRefusal> {
        let key = key.map(|key| key.parse().unwrap());
        let message = Delivery { id: "m1".to_owned(), ..delivery(text) };
        intake::message_with_id(&self.fleet_store, &self.skips(), "ada", key.as_ref(), &message).await
    }
}

#[tokio::test(start_paused = true)]
async fn id_takes_only_repeats_of_its_message_wherever_that_is() {
    for key in [None, Some("ticket-1")] {
        for state in ["waiting", "answered", "dropped", "dead letter"] {
            let fleet = Fleet::new().await;
            let fleet_store = &fleet.fleet_store;
            assert_eq!(fleet.offer(key, "mine").await, Ok(()));
            match state {
                "answered" => {
                    let _working = fleet.work(&Seat::new("ada", 1, []), done);
                    fleet.until("it is worked", async || fleet.is_empty().await).await;
                }
                "dropped" => assert_eq!(discard(&fleet.env, fleet_store, "ada", "m1", "grace").await, Ok(true)),
                "dead letter" => {
                    let row = fleet_store.inbox().delivery("ada", "m1").await.unwrap().unwrap();
                    let outcome = Outcome::dead_letter("it broke", Timestamp::UNIX_EPOCH);
                    fleet_store.inbox().give_up(&row, &outcome, None).await.unwrap();
                }
                _ => {}
            }
            let other_key = if key.is_some() { None } else { Some("ticket-1") };
            for (key, text) in [(key, "another's"), (Some("ticket-2"), "mine"), (other_key, "mine")] {
                assert_eq!(fleet.offer(key, text).await, Err(IntakeRefusal::IdReused), "{state}: {key:?} {text}");
            }
            assert_eq!(fleet.is_empty().await, state != "waiting", "{state}: a refused message stays");
            assert_eq!(fleet.offer(key, "mine").await, Ok(()), "{state}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn messages_of_one_turn_each_take_their_own_repeat() {
    let fleet = Fleet::new().await;
    fleet.send(&["first"]).await;
    assert_eq!(fleet.offer(None, "second").await, Ok(()));
    let _working = fleet.work(&Seat::new("ada", 1, []), done);
    fleet.until("they are worked", async || fleet.is_empty().await).await;
    assert_eq!(fleet.offer(None, "first").await, Err(IntakeRefusal::IdReused));
    assert_eq!(fleet.offer(None, "second").await, Ok(()));
    fleet.until("the repeat is removed", async || fleet.is_empty().await).await;
    assert_eq!(*fleet.turns.lock(), [["first", "second"]]);
}

#[tokio::test(start_paused = true)]
async fn outcome_without_a_digest_takes_any_text_of_its_conversation() {
    let fleet = Fleet::new().await;
    fleet.fleet_store.ledger().record("ada", "m1", "done", Timestamp::UNIX_EPOCH).await.unwrap();
    assert_eq!(fleet.offer(Some("ticket-1"), "any").await, Err(IntakeRefusal::IdReused));
    assert_eq!(fleet.offer(None, "any").await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn webhook_with_the_id_of_another_conversation_gets_its_turn_and_its_retry_does_not() {
    let door = Door::new().await;
    let issue = |number| json!({"repository": {"full_name": "acme/shop"}, "issue": {"number": number}}).to_string();
    let post = async |number| door.signed("code", &[("x-delivery-id", "1")], issue(number).as_bytes()).await;
    for number in [1, 2, 2] {
        post(number).await;
    }
    assert_eq!(door.handled().await, [issue(1), issue(2)]);
    // The claims have ended, so only the ledger knows the ids.
    door.fleet.env.set_forward(Duration::from_secs(3600));
    for number in [3, 2, 1] {
        post(number).await;
    }
    assert_eq!(door.handled().await, [issue(3)]);
}

#[test]
fn id_of_a_schedule_is_reserved_at_its_seat() {
    let ada = json!({"schedules": {"morning": {"cron": "0 9 * * *", "message": "What is open?"}}});
    let company = Company::adopt(&json!({"name": "acme", "roles": {"ada": ada, "bob": {}}})).unwrap();
    let is_free = |(seat, id)| intake::ids::check_unreserved(&company, seat, id).is_ok();
    let id = "morning@2030-01-02T09:00:00Z";
    assert_eq!([("ada", id), ("bob", id), ("ada", "morning@example.com")].map(is_free), [false, true, true]);
}
