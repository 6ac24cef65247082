//! How many conversations of a seat run at once, and which ones a wait holds.

use nodeproto::record::delivery::Failures;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

impl Fleet {
    /// Gives `ada` this role, and a message in each of these many conversations.
    async fn crowded(role: serde_json::Value, conversations: usize) -> Fleet {
        let fleet = Fleet::new().await;
        fleet.runtime.publish(company(&json!({"name": "acme", "roles": {"ada": role, "bob": {}}})));
        for nth in 0..conversations {
            fleet.send_in(&nth.to_string(), &nth.to_string()).await;
        }
        fleet
    }

    /// Works a seat with turns of ten seconds.
    fn work_slowly(&self, inboxes: &Inboxes, seat: &Seat) -> Task<()> {
        let (inboxes, seat, env, turns) = (inboxes.clone(), seat.clone(), self.env.clone(), self.turns.clone());
        let run = move |deliveries: Vec<Delivery>| {
            turns.lock().push(deliveries.into_iter().map(|delivery| delivery.text).collect());
            let env = env.clone();
            async move { (env.sleep(SECOND * 10).await, Ok("")).1 }
        };
        spawn_seat(&self.env, inboxes, seat, run)
    }

    async fn turns_after(&self, seconds: u32) -> usize {
        self.env.sleep(SECOND * seconds).await;
        self.turns.lock().len()
    }
}

fn fails_with_poison(texts: &[String]) -> Option<Attempted> {
    if texts[0].starts_with("poison") { Some(failed("no")) } else { done(texts) }
}

#[tokio::test(start_paused = true)]
async fn seat_runs_what_its_role_and_its_node_allow_and_a_drain_waits_for_all() {
    for (role, places, at_once) in [
        (json!({}), 64, 1),
        (json!({"concurrent_conversations": 40}), 64, 40),
        (json!({"concurrent_conversations": 40}), 7, 7),
        (json!({"concurrent_conversations": 40, "rate": {"second": 3}}), 64, 3),
    ] {
        let (fleet, ada) = (Fleet::crowded(role, 100).await, Seat::new("ada", 1, []));
        let mut inboxes = fleet.inboxes_with(places);
        let (env, began) = (fleet.env.clone(), fleet.env.now());
        Arc::get_mut(&mut inboxes.0).unwrap().clock = Box::new(move || Timestamp::UNIX_EPOCH + env.now().since(began));
        let working = fleet.work_slowly(&inboxes, &ada);
        assert_eq!([fleet.turns_after(5).await, fleet.turns_after(10).await], [at_once, 2 * at_once]);
        ada.end(End::Voluntary);
        working.join().await;
        assert_eq!(fleet.fleet_store.inbox().waiting_count("ada").await, Ok(Some(100 - 2 * at_once)));
    }
}

#[tokio::test(start_paused = true)]
async fn busy_seat_starves_no_other_and_no_conversation_runs_beside_itself() {
    let fleet = Fleet::crowded(json!({"concurrent_conversations": 32}), 1).await;
    let inboxes = fleet.inboxes_with(4);
    let _working = ["ada", "bob"].map(|seat| fleet.work_slowly(&inboxes, &Seat::new(seat, 1, [])));
    assert_eq!(fleet.turns_after(1).await, 1);
    for nth in 0..100 {
        fleet.send_in(&nth.to_string(), &format!("later {nth}")).await;
    }
    fleet.turns_after(1).await;
    send(&fleet.fleet_store, "bob", None, &delivery("bob")).await.unwrap();
    fleet.turns_after(12).await;
    assert_eq!(fleet.turns.lock().concat()[..4], ["0", "later 1", "later 2", "later 3"]);
    assert!(fleet.turns.lock().concat().contains(&"bob".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn failing_conversations_keep_their_order_and_counts_and_hold_no_other() {
    let fleet = Fleet::new().await;
    fleet.send_in("a", "poison a").await;
    fleet.send(&["poison without a key"]).await;
    let behind = Vec::from_iter((0..200).map(|nth| nth.to_string()));
    for id in &behind {
        fleet.send_in("a", id).await;
    }
    let _working = fleet.work(&Seat::new("ada", 1, []), fails_with_poison);
    for id in ["b1", "b2"] {
        fleet.send_in("b", id).await;
        fleet.turns_after(1).await;
        assert!(fleet.turns.lock().contains(&vec![id.to_owned()]));
    }
    fleet.until("all have left", async || fleet.is_empty().await).await;
    let (failed, worked): (Vec<_>, Vec<_>) =
        fleet.turns.lock().drain(..).partition(|turn| turn[0].starts_with("poison"));
    assert_eq!((failed.len(), &worked.concat()[2..]), (2 * FAILURES_MAX, &behind[..]));
    let stored = fleet.fleet_store.inbox().failures("ada").await.unwrap().record;
    assert!(stored.deliveries().count() <= 2, "{stored:?}");
}

#[tokio::test(start_paused = true)]
async fn outage_is_retried_by_no_more_conversations_than_run_at_once() {
    let fleet = Fleet::crowded(json!({"concurrent_conversations": 2}), 100).await;
    let _working = fleet.work(&Seat::new("ada", 1, []), |_| Some(deferred("away")));
    assert!((20..100).contains(&fleet.turns_after(600).await));
    assert!(fleet.turns.lock().concat().iter().all(|id| id == "0" || id == "1"));
}

#[tokio::test(start_paused = true)]
async fn retry_costs_the_same_at_any_length_of_its_lane() {
    let mut costs = Vec::new();
    for length in [100, 1000] {
        let fleet = Fleet::new().await;
        for nth in 0..length {
            fleet.send(&[&format!("poison {nth}")]).await;
        }
        let _working = fleet.work(&Seat::new("ada", 1, []), fails_with_poison);
        let before = fleet.turns_after(10).await;
        fleet.counts.take();
        let retries = (fleet.turns_after(200).await - before) as u64;
        costs.push(fleet.counts.take().total() / retries);
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test(start_paused = true)]
async fn turns_that_two_deaths_have_interrupted_run_alone() {
    let fleet = Fleet::crowded(json!({}), 3).await;
    {
        let twice = |counts: &mut Failures| (0..6).for_each(|nth| counts.begin(&(nth % 3).to_string(), nth));
        fleet
            .fleet_store
            .inbox()
            .change_failures(&fleet.fleet_store.inbox().failures("ada").await.unwrap(), twice)
            .await
            .unwrap();
    };
    let _working = fleet.work_slowly(&fleet.inboxes(), &Seat::new("ada", 3, []));
    assert_eq!(fleet.turns_after(5).await, 1);
    fleet.runtime.publish(company(&json!({"name": "acme", "roles": {"ada": {"concurrent_conversations": 4}}})));
    for id in ["a", "b"] {
        fleet.send_in(id, id).await;
    }
    assert_eq!([fleet.turns_after(10).await, fleet.turns_after(10).await, fleet.turns_after(10).await], [2, 3, 5]);
}

#[tokio::test(start_paused = true)]
async fn wait_stays_visible_during_each_retry_and_ends_with_the_delivery() {
    for stop in [failed, deferred] {
        let fleet = Fleet::new().await;
        let (inboxes, turns) = (fleet.inboxes(), fleet.turns.clone());
        let (waits, shown) = (inboxes.0.waits.clone(), inboxes.0.waits.clone());
        let run = move |_| {
            turns.lock().push(Vec::from_iter(shown.of("ada").map(|wait| wait.why)));
            std::future::ready(if turns.lock().len() < 4 { stop("no") } else { Ok("") })
        };
        let _working = spawn_seat(&fleet.env, inboxes, Seat::new("ada", 1, []), run);
        // An announced delivery begins without the journal's head, so its first retry reads that.
        fleet.turns_after(5).await;
        fleet.send_in("a", "a1").await;
        fleet.turns_after(60).await;
        assert_eq!(Vec::from_iter(fleet.turns.lock().iter().map(Vec::len)), [0, 1, 1, 1]);
        assert_eq!(waits.of("ada"), None);
    }
}
