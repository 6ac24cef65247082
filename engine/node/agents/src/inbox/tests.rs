//! Seats and their inboxes on a store in memory, on a clock that runs only while they wait.

mod arrivals;
mod lanes;
mod outcomes;
pub(crate) mod rig;
mod skips;
mod valve;

use coordproto::window::Windows;
use crewlet_state::mail::post::send;
use engine::slots::budgets::Caps;
use engine::store::faulty::{BucketVerb, Fault};
use engine::tasks::{self, Task};
use jiff::Timestamp;
use nodeproto::record::delivery::Delivery;
use nodeproto::record::outcome::{self, Outcome};
use nodeproto::wait::Reason;
use serde_json::json;

use self::rig::*;
use super::attempts::FAILURES_MAX;
use super::*;
use crate::seats::{Block, End};
use crate::turn::{AttemptStop, TurnAttempt};

#[tokio::test(start_paused = true)]
async fn seat_waiting_for_a_permit_gets_all_deliveries_in_one_turn() {
    let (fleet, bob, ada) = (Fleet::new().await, Seat::new("bob", 1, []), Seat::new("ada", 2, []));
    let inboxes = fleet.inboxes_with(1);
    assert_eq!(send(&fleet.fleet_store, "bob", None, &delivery("x")).await, Ok(true));
    let _bob = fleet.work_in(inboxes.clone(), &bob, |_| None);
    fleet.until("bob's turn runs", async || !fleet.turns.lock().is_empty()).await;
    let _ada = fleet.work_in(inboxes, &ada, done);
    for id in ["a", "b"] {
        fleet.send(&[id]).await;
        fleet.env.sleep(Duration::from_secs(60)).await;
    }
    assert_eq!(fleet.failures("a").await, 0, "ada's turn has not begun");
    assert_eq!(fleet.turns.lock().len(), 1);
    bob.end(End::Fenced);
    fleet.until("ada's turn runs", async || fleet.turns.lock().len() > 1).await;
    assert_eq!(*fleet.turns.lock(), [vec!["x"], vec!["a", "b"]]);
}

#[tokio::test(start_paused = true)]
async fn deliveries_that_wait_become_one_turn() {
    let fleet = Fleet::new().await;
    fleet.send(&["b", "a", "c"]).await;
    let seat = Seat::new("ada", 1, [Block::Paused]);
    let working = fleet.work(&seat, done);
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert!(fleet.turns.lock().is_empty(), "the seat is paused");
    seat.block(Block::Paused, false);
    fleet.until("they are handled", async || fleet.is_empty().await).await;
    assert_eq!(*fleet.turns.lock(), [["b", "a", "c"]]);

    let sent = fleet.env.now();
    fleet.send(&["d"]).await;
    fleet.until("the next is handled", async || fleet.is_empty().await).await;
    assert!(fleet.env.now().since(sent) < Duration::from_secs(1), "it was announced");
    // A late copy of a request brings back what was handled.
    fleet.send(&["a"]).await;
    fleet.until("it is removed", async || fleet.is_empty().await).await;
    assert_eq!(fleet.turns.lock()[1..], [["d"]]);
    seat.end(End::Voluntary);
    working.join().await;
}

#[tokio::test(start_paused = true)]
async fn delivery_that_was_not_announced_is_found() {
    let fleet = Fleet::new().await;
    let (inboxes, seat) = (fleet.inboxes(), Seat::new("ada", 1, []));
    let _working = fleet.work_in(inboxes.clone(), &seat, done);
    let _polling = tasks::spawn(async move { inboxes.run(&Notify::new()).await });
    fleet.env.sleep(Duration::from_secs(10)).await;
    fleet.fleet_store.inbox().send("ada", None, &delivery("a")).await.unwrap();
    let sent = fleet.env.now();
    fleet.until("it is found", async || fleet.is_empty().await).await;
    assert!(fleet.env.now().since(sent) <= ASK_AFTER.1 + Duration::from_secs(1));
    assert_eq!(*fleet.turns.lock(), [["a"]]);
}

#[tokio::test(start_paused = true)]
async fn seat_that_moves_during_a_turn_loses_no_delivery() {
    let fleet = Fleet::new().await;
    fleet.send(&["a", "b"]).await;
    let seat = Seat::new("ada", 1, []);
    let working = fleet.work(&seat, |_| None);
    fleet.until("a turn runs", async || !fleet.turns.lock().is_empty()).await;
    seat.end(End::Voluntary);
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert!(!working.is_finished(), "the turn may end in its own time");
    seat.end(End::Fenced);
    working.join().await;

    let mut next = fleet;
    next.fleet_store = next.join("n2").await;
    let _working = next.work(&Seat::new("ada", 2, []), done);
    next.until("they are handled", async || next.is_empty().await).await;
    assert_eq!(next.turns.lock()[1..].concat(), ["a", "b"]);
    assert_eq!(next.turns.lock()[0], ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn deferred_turn_is_not_counted_as_failure() {
    let fleet = Fleet::new().await;
    fleet.send(&["a"]).await;
    let asked = fleet.turns.clone();
    let _working = fleet.work(&Seat::new("ada", 1, []), move |texts| match asked.lock().len() {
        ..=40 => Some(deferred("no provider answers")),
        _ => done(texts),
    });
    fleet.until("40 are deferred", async || fleet.turns.lock().len() == 40).await;
    fleet.env.sleep(Duration::from_millis(100)).await;
    assert_eq!(fleet.failures("a").await, 0);
    fleet.until("it is handled", async || fleet.is_empty().await).await;
    assert_eq!(fleet.dead_letters().await, [""; 0]);
    assert_eq!(fleet.turns.lock().len(), 41);
}

#[tokio::test(start_paused = true)]
async fn turn_that_an_outage_cut_off_is_not_counted_as_failure() {
    let fleet = Fleet::new().await;
    fleet.send(&["a"]).await;
    let seat = Seat::new("ada", 1, []);
    let working = fleet.work(&seat, |_| None);
    fleet.until("a turn runs", async || !fleet.turns.lock().is_empty()).await;
    assert_eq!(fleet.failures("a").await, 1, "its process may die");
    fleet.store.choose(|_| Fault::DropRequest);
    seat.end(End::Fenced);
    working.join().await;
    fleet.env.sleep(Duration::from_secs(120)).await;
    fleet.store.choose(|_| Fault::None);
    fleet.until("it is taken back", async || fleet.failures("a").await == 0).await;
}

#[tokio::test(start_paused = true)]
async fn seat_without_budget_waits_for_a_higher_ceiling_or_the_next_window() {
    let fleet = Fleet::new().await;
    let budget = |day: u64| company(&json!({"name": "acme", "roles": {"ada": {"budget": {"day": day}}}}));
    fleet.runtime.publish(budget(5));
    let applied = fleet.runtime.current().unwrap();
    let windows = Windows::at(fleet.env.wall(), &applied.company.time_zone).unwrap();
    let caps = Caps { org: applied.company.budget, seat: applied.company.roles["ada"].budget };
    fleet.fleet_store.budgets().post_charge("ada", 9, &windows).await.map(drop).unwrap();
    let refused = fleet.fleet_store.budgets().refuse("ada", &windows, &caps, fleet.env.wall()).await;
    let refused = refused.unwrap().expect("it is spent");
    fleet.send(&["a"]).await;
    let asked = fleet.turns.clone();
    let _working = fleet.work(&Seat::new("ada", 1, []), move |texts| match asked.lock().len() {
        1 | 3 | 5 => Some(Err(AttemptStop::NoBudget(Box::new(refused.clone())))),
        _ => done(texts),
    });
    let hours = Duration::from_secs(5 * 3600);
    fleet.env.sleep(hours).await;
    fleet.runtime.publish(budget(9));
    fleet.env.sleep(hours).await;
    assert_eq!(fleet.turns.lock().len(), 1, "9 tokens leave no room");
    assert_eq!(fleet.failures("a").await, 0);
    fleet.runtime.publish(budget(10));
    fleet.until("it tries again", async || fleet.is_empty().await).await;
    fleet.runtime.publish(budget(5));
    fleet.send(&["b"]).await;
    fleet.env.sleep(hours).await;
    assert_eq!(fleet.turns.lock().len(), 3);
    let moved = json!({"name": "acme", "time_zone": "Pacific/Kiritimati", "roles": {"ada": {"budget": {"day": 5}}}});
    fleet.runtime.publish(company(&moved));
    fleet.until("another time zone ends the wait", async || fleet.is_empty().await).await;
    fleet.runtime.publish(budget(5));
    fleet.send(&["c"]).await;
    fleet.env.sleep(hours / 5).await;
    assert_eq!(fleet.turns.lock().len(), 5);
    fleet.env.set_forward(Duration::from_secs(24 * 3600));
    fleet.until("the next day has room", async || fleet.is_empty().await).await;
}

#[tokio::test(start_paused = true)]
async fn delivery_that_always_fails_is_given_up_and_the_others_run() {
    let fleet = Fleet::new().await;
    fleet.send(&["a", "b", "poison", "c"]).await;
    let _working = fleet.work(&Seat::new("ada", 1, []), |texts| match texts.iter().any(|text| text == "poison") {
        true => Some(failed("it is poisonous")),
        false => done(texts),
    });
    fleet.until("the inbox is empty", async || fleet.is_empty().await).await;
    assert_eq!(fleet.dead_letters().await, ["poison: it is poisonous"]);
    let turns = std::mem::take(&mut *fleet.turns.lock());
    assert_eq!(turns[..3], [vec!["a", "b", "poison", "c"], vec!["a"], vec!["b"]]);
    assert!(turns[3..28].iter().all(|turn| *turn == ["poison"]), "{turns:?}");
    assert_eq!(turns[28..], [["c"]]);

    assert_eq!(replay(&fleet.fleet_store, "ada", "poison").await, Ok(true));
    fleet.until("it failed again", async || !fleet.dead_letters().await.is_empty()).await;
    assert_eq!(fleet.turns.lock().len(), 25);
}

/// The first turn of each process kills it.
#[tokio::test(start_paused = true)]
async fn delivery_that_kills_its_process_is_given_up() {
    let fleet = Fleet::new().await;
    fleet.send(&["a", "b"]).await;
    for killed in 1..=FAILURES_MAX {
        let working = fleet.work(&Seat::new("ada", 1, []), |_| None);
        fleet.until("a turn runs", async || fleet.turns.lock().len() == killed).await;
        drop(working);
    }
    let _working = fleet.work(&Seat::new("ada", 1, []), done);
    fleet.until("the inbox is empty", async || fleet.is_empty().await).await;
    assert_eq!(fleet.dead_letters().await, ["a: the node ended during the turn"]);
    assert_eq!(fleet.turns.lock()[FAILURES_MAX..], [["b"]]);
}

#[tokio::test(start_paused = true)]
async fn turn_that_cannot_be_recorded_does_not_run_again() {
    let fleet = Fleet::new().await;
    fleet.send(&["a"]).await;
    let store = fleet.store.clone();
    let seat = Seat::new("ada", 1, []);
    let working = fleet.work(&seat, move |texts| {
        store.choose(|call| if call.verb == BucketVerb::Put { Fault::DropRequest } else { Fault::None });
        done(texts)
    });
    fleet.env.sleep(Duration::from_secs(120)).await;
    seat.end(End::Voluntary);
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert!(!fleet.is_empty().await && !working.is_finished());
    fleet.store.choose(|_| Fault::None);
    working.join().await;
    assert!(fleet.is_empty().await);
    assert_eq!(*fleet.turns.lock(), [["a"]]);
}

#[tokio::test(start_paused = true)]
async fn turn_whose_seat_is_lost_before_it_is_recorded_does_not_run_again() {
    let fleet = Fleet::new().await;
    fleet.send(&["a"]).await;
    let (store, seat) = (fleet.store.clone(), Seat::new("ada", 1, []));
    let working = fleet.work(&seat, move |texts| {
        store.choose(|call| if call.verb == BucketVerb::Put { Fault::DropRequest } else { Fault::None });
        done(texts)
    });
    fleet.env.sleep(Duration::from_secs(60)).await;
    seat.end(End::Fenced);
    working.join().await;
    fleet.store.choose(|_| Fault::None);
    fleet.until("it is handled", async || fleet.is_empty().await).await;
    assert_eq!(*fleet.turns.lock(), [["a"]]);
}
