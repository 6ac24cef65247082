//! What became of a delivery, charged attempts, and the cost of a long inbox.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::inbox::attempts::CHARGED_FAILURES_MAX;

impl Fleet {
    async fn outcome(&self, id: &str) -> Outcome {
        match find(&self.fleet_store, "ada", id).await.unwrap() {
            Found::Ended(outcome) => *outcome,
            found => panic!("{id}: {found:?}"),
        }
    }

    async fn drop_message(&self, id: &str) -> bool {
        discard(&self.env, &self.fleet_store, "ada", id, "grace").await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_delivery_never_runs_and_a_running_one_keeps_its_reply() {
    let fleet = Fleet::new().await;
    fleet.send(&["a", "b"]).await;
    assert_eq!(find(&fleet.fleet_store, "ada", "a").await, Ok(Found::Waiting(delivery("a"))));
    assert_eq!(find(&fleet.fleet_store, "ada", "x").await, Ok(Found::Absent));
    assert_eq!((fleet.drop_message("a").await, fleet.drop_message("a").await), (true, false));
    let dropped = fleet.outcome("a").await;
    assert_eq!((dropped.end, dropped.error.as_deref()), (outcome::End::Dropped, Some("grace dropped it")));

    let (inboxes, env, turns) = (fleet.inboxes(), fleet.env.clone(), fleet.turns.clone());
    let run = move |deliveries: Vec<Delivery>| {
        turns.lock().push(deliveries.into_iter().map(|delivery| delivery.text).collect());
        let env = env.clone();
        async move {
            env.sleep(Duration::from_secs(10)).await;
            Ok("yes")
        }
    };
    let _working = spawn_seat(&fleet.env, inboxes, Seat::new("ada", 1, []), run);
    fleet.until("a turn runs", async || !fleet.turns.lock().is_empty()).await;
    assert!(fleet.drop_message("b").await);
    fleet.until("it has its reply", async || fleet.outcome("b").await.reply.is_some()).await;
    assert_eq!(*fleet.turns.lock(), [["b"]]);
}

#[tokio::test(start_paused = true)]
async fn unanswered_read_is_not_an_absent_delivery() {
    let fleet = Fleet::new().await;
    fleet.store.choose(|call| if call.about.starts_with("dead.") { Fault::DropRequest } else { Fault::None });
    assert!(matches!(find(&fleet.fleet_store, "ada", "a").await, Err(Error::Unknown(_))));
}

/// A provider that takes the request `slow`, and never answers it.
struct Timeouts(Arc<AtomicUsize>);

impl Agent for Timeouts {
    async fn attempt(
        &self,
        TurnAttempt { deliveries, spent, .. }: TurnAttempt<'_, '_, '_>,
    ) -> Result<Outcome, AttemptStop> {
        if deliveries[0].id != "slow" {
            return Ok(Outcome::new(outcome::End::Done, Timestamp::UNIX_EPOCH));
        }
        self.0.fetch_add(1, Ordering::SeqCst);
        spent.estimated = 100;
        Err(AttemptStop::Failed { error: "no answer in time".to_owned(), is_charged: true })
    }
}

#[tokio::test(start_paused = true)]
async fn charged_attempts_without_an_answer_end_in_a_dead_letter() {
    let (fleet, attempts) = (Fleet::new().await, Arc::new(AtomicUsize::new(0)));
    fleet.send(&["slow", "b"]).await;
    let (inboxes, agent, began) = (fleet.inboxes(), Timeouts(attempts.clone()), fleet.env.now());
    let _working = tasks::spawn(async move { inboxes.work(&Seat::new("ada", 1, []), &agent).await });
    fleet.until("the inbox is empty", async || fleet.is_empty().await).await;
    assert_eq!(fleet.dead_letters().await, ["slow: no answer in time"]);
    assert_eq!(
        (attempts.load(Ordering::SeqCst), fleet.outcome("slow").await.tokens),
        (CHARGED_FAILURES_MAX, Some(500))
    );
    assert!(fleet.env.now().since(began) > Duration::from_secs(120), "they outlast a short outage");
}

#[tokio::test(start_paused = true)]
async fn long_inbox_is_listed_once_and_worked_in_its_order() {
    let fleet = Fleet::new().await;
    let ids: Vec<String> = (0..1000).rev().map(|n| format!("m{n}")).collect();
    fleet.send(&ids.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let listings = Arc::new(AtomicUsize::new(0));
    let counted = listings.clone();
    fleet.store.choose(move |call| {
        let lists = matches!(call.verb, BucketVerb::Index | BucketVerb::KeyScan) && call.about.starts_with("wait.ada");
        counted.fetch_add(usize::from(lists), Ordering::SeqCst);
        Fault::None
    });
    let _working = fleet.work(&Seat::new("ada", 1, []), done);
    fleet.until("they are handled", async || fleet.is_empty().await).await;
    assert_eq!(fleet.turns.lock().concat(), ids);
    assert_eq!(fleet.turns.lock().len(), ids.len().div_ceil(32));
    // An index and a scan, then the index of the empty inbox, and the same after the first announcement.
    assert!((2..=4).contains(&listings.load(Ordering::SeqCst)), "{listings:?}");
}
