//! Which deliveries with a key share a turn, and in which order.

use super::webhooks::Door;
use super::*;

#[tokio::test(start_paused = true)]
async fn conversation_waits_only_for_turns_with_an_older_delivery() {
    let fleet = Fleet::new().await;
    for nth in 0..500 {
        fleet.send_in(if nth == 40 { "quiet" } else { "loud" }, &nth.to_string()).await;
    }
    let _working = fleet.work(&Seat::new("ada", 1, []), done);
    fleet.until("all are worked", async || fleet.is_empty().await).await;
    let mut turns = fleet.turns.lock().clone();
    assert_eq!(turns.remove(2), ["40"]);
    assert_eq!(turns.concat(), Vec::from_iter((0..500).filter(|nth| *nth != 40).map(|nth| nth.to_string())));
}

#[tokio::test(start_paused = true)]
async fn backlog_of_conversations_costs_each_turn_the_same() {
    let mut costs = Vec::new();
    for count in [100, 1000] {
        let fleet = Fleet::new().await;
        for nth in 0..count {
            fleet.send_in(&nth.to_string(), &nth.to_string()).await;
        }
        fleet.counts.take();
        let _working = fleet.work(&Seat::new("ada", 1, []), done);
        fleet.until("all are worked", async || fleet.turns.lock().len() as u64 == count).await;
        costs.push(fleet.counts.take().total() / count);
    }
    assert_eq!(costs, [5, 5], "the deliveries, the ledger, the attempt, the outcome and the removal");
}

#[tokio::test(start_paused = true)]
async fn webhooks_of_one_issue_share_a_turn_and_one_without_an_issue_shares_none() {
    let door = Door::new().await;
    let issue = |nth, number| {
        json!({"nth": nth, "repository": {"full_name": "acme/shop"}, "issue": {"number": number}}).to_string()
    };
    let bodies = ["a push".to_owned(), issue(1, 7), issue(2, 8), issue(3, 7), "another push".to_owned()];
    for body in &bodies {
        door.signed("code", &[], body.as_bytes()).await;
    }
    assert_eq!(door.handled().await, [0, 1, 3, 2, 4].map(|nth| bodies[nth].clone()));
}

#[tokio::test(start_paused = true)]
async fn direct_messages_of_two_people_in_slack_share_no_turn_and_no_history() {
    let door = Door::new().await;
    for (id, user, channel) in [("Ev1", "U1", "D1"), ("Ev2", "U2", "D2"), ("Ev3", "U1", "D1")] {
        let event = json!({"type": "message", "channel_type": "im", "channel": channel, "user": user, "ts": id});
        door.slack("chat", &json!({"event_id": id, "event": event})).await;
    }
    assert_eq!(door.handled().await.len(), 3);
    for (id, key) in [("hook:chat:Ev1", "chat:D1"), ("hook:chat:Ev2", "chat:D2"), ("hook:chat:Ev3", "chat:D1")] {
        let outcome = door.fleet.fleet_store.outcomes().outcome("ada", id).await.unwrap().unwrap();
        assert_eq!(outcome.conversation.unwrap().as_str(), key);
    }
}
