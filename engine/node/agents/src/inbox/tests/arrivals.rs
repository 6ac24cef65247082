//! How a holder finds new deliveries, and the first look at many inboxes.

use engine::bursts::TICK;
use futures_util::future::join_all;

use super::*;
use crate::testing;

/// Counts the requests of one verb to the inbox, and gives them this fault.
fn count(fleet: &Fleet, verb: BucketVerb, fault: Fault) -> impl Fn() -> usize + use<> {
    let count = Arc::new(Mutex::new(0));
    let counted = count.clone();
    fleet.store.choose(move |call| {
        let is_counted = call.verb == verb && call.bucket.ends_with("inbox");
        *counted.lock() += usize::from(is_counted);
        if is_counted { fault } else { Fault::None }
    });
    move || *count.lock()
}

async fn resting() -> (Fleet, Task<()>) {
    let fleet = Fleet::new().await;
    let working = fleet.work(&Seat::new("ada", 1, []), done);
    fleet.env.sleep(Duration::from_secs(1)).await;
    (fleet, working)
}

#[tokio::test(start_paused = true)]
async fn announced_delivery_needs_no_index_and_comes_after_one_whose_announcement_was_lost() {
    let (fleet, _working) = resting().await;
    let indexes = count(&fleet, BucketVerb::Index, Fault::None);
    fleet.fleet_store.inbox().send("ada", None, &delivery("lost")).await.unwrap();
    fleet.send(&["heard"]).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert_eq!((fleet.turns.lock().concat(), indexes()), (vec!["lost".to_owned(), "heard".to_owned()], 0));
}

#[tokio::test(start_paused = true)]
async fn only_delivery_is_read_beside_the_ledger_and_the_pause_unless_another_came_unannounced() {
    const SLOW: Duration = Duration::from_millis(10);
    let (fleet, _working) = resting().await;
    let (env, reads) = (fleet.env.clone(), Arc::new(Mutex::new(Vec::new())));
    let noted = reads.clone();
    fleet.store.choose(move |call| {
        if !matches!(call.verb, BucketVerb::ReadBatch | BucketVerb::Read) || call.about.starts_with("failed.") {
            return Fault::None;
        }
        noted.lock().push((env.now(), call.bucket.to_owned()));
        Fault::Delay(SLOW)
    });
    let began = fleet.env.now();
    fleet.send(&["a"]).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert_eq!(*reads.lock(), ["t_inbox", "t_ledger", "t_positions"].map(|bucket| (began, bucket.to_owned())));

    fleet.fleet_store.inbox().send("ada", None, &delivery("a")).await.unwrap();
    fleet.send(&["b"]).await;
    fleet.until("both have left", async || fleet.is_empty().await).await;
    fleet.send(&["b"]).await;
    fleet.until("the repeat has left", async || fleet.is_empty().await).await;
    assert_eq!(*fleet.turns.lock(), [["a"], ["b"]], "a repeated id starts no turn");
}

#[tokio::test(start_paused = true)]
async fn ledger_is_asked_again_after_a_slow_read_of_the_delivery() {
    let (fleet, _working) = resting().await;
    let _slow = count(&fleet, BucketVerb::ReadBatch, Fault::Delay(Duration::from_secs(2)));
    fleet.send(&["a"]).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    let dropped = Outcome::new(outcome::End::Dropped, fleet.env.wall());
    fleet.fleet_store.outcomes().conclude("ada", "a", &dropped).await.unwrap();
    fleet.until("it has left", async || fleet.is_empty().await).await;
    assert!(fleet.turns.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn announced_delivery_that_a_replica_lacks_is_read_through_the_leader() {
    let (fleet, _working) = resting().await;
    // Each stale copy repeats the first one, which has the worked delivery and lacks the next.
    let _stale = count(&fleet, BucketVerb::ReadBatch, Fault::Stale);
    fleet.send(&["a"]).await;
    fleet.until("a is worked", async || fleet.is_empty().await).await;
    fleet.send(&["b"]).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert_eq!(*fleet.turns.lock(), [["a"], ["b"]]);
}

#[tokio::test(start_paused = true)]
async fn first_attempt_that_fails_is_counted() {
    let fleet = Fleet::new().await;
    let _working = fleet.work(&Seat::new("ada", 1, []), |_| Some(failed("no")));
    fleet.env.sleep(Duration::from_secs(1)).await;
    fleet.send(&["a"]).await;
    fleet.until("it is given up", async || !fleet.dead_letters().await.is_empty()).await;
    assert_eq!(fleet.turns.lock().len(), FAILURES_MAX);
}

#[tokio::test(start_paused = true)]
async fn seats_that_start_together_share_one_look_and_miss_no_delivery() {
    let fleet = Fleet::new().await;
    fleet.send(&["before"]).await;
    let (indexes, inboxes) = (count(&fleet, BucketVerb::Index, Fault::None), fleet.inboxes());
    let handles = (0..200).map(|n| format!("s{n}")).chain(["ada".to_owned()]);
    let _working: Vec<_> = handles.map(|seat| fleet.work_in(inboxes.clone(), &Seat::new(seat, 1, []), done)).collect();
    fleet.env.sleep(TICK * 2).await;
    assert!(indexes() <= 6, "{} indexes for 201 seats", indexes());
    join_all(["s0", "s199"].map(async |seat| send(&fleet.fleet_store, seat, None, &delivery(seat)).await.unwrap()))
        .await;
    fleet.env.sleep(TICK * 2).await;
    assert_eq!(*fleet.turns.lock(), [["before"], ["s0"], ["s199"]]);
}

#[tokio::test(start_paused = true)]
async fn shared_look_that_times_out_is_repeated_once_for_all_seats() {
    let fleet = Fleet::new().await;
    fleet.send(&["before"]).await;
    let (_lost, inboxes) = (count(&fleet, BucketVerb::Index, Fault::DropRequest), fleet.inboxes());
    let handles = (0..200).map(|n| format!("s{n}")).chain(["ada".to_owned()]);
    let _working: Vec<_> = handles.map(|seat| fleet.work_in(inboxes.clone(), &Seat::new(seat, 1, []), done)).collect();
    fleet.env.sleep(TICK * 2).await;
    let indexes = count(&fleet, BucketVerb::Index, Fault::None);
    send(&fleet.fleet_store, "s100", None, &delivery("new")).await.unwrap();
    fleet.env.sleep(TICK * 2).await;
    assert_eq!(*fleet.turns.lock(), [["new"]], "an announced delivery does not wait for the look");
    fleet.env.sleep(Duration::from_secs(20)).await;
    assert_eq!(*fleet.turns.lock(), [["new"], ["before"]]);
    assert!(indexes() <= 8, "{} indexes for 201 seats", indexes());
}

#[tokio::test(start_paused = true)]
async fn announced_delivery_that_another_holder_has_begun_is_no_first_attempt() {
    let (fleet, _working) = resting().await;
    {
        fleet.fleet_store.inbox().send("ada", None, &delivery("a")).await.unwrap();
        fleet
            .fleet_store
            .inbox()
            .change_failures(&fleet.fleet_store.inbox().failures("ada").await.unwrap(), |counts| counts.begin("a", 7))
            .await
            .unwrap();
    };
    fleet.send(&["b"]).await;
    fleet.until("both are worked", async || fleet.is_empty().await).await;
    assert_eq!(*fleet.turns.lock(), [["a"], ["b"]], "a delivery with a failure runs alone");
}

#[tokio::test(start_paused = true)]
async fn removal_on_a_busy_node_waits_for_the_second_unless_the_holder_needs_it() {
    let fleet = testing::fleet_with_bursts(3);
    let env = fleet.env.clone();
    let (fleet_store, mut removals) = (fleet.join("n1").await, finish::PendingRemovals::default());
    let waiting = async || fleet_store.inbox().waiting("ada", 9).await.unwrap();
    for is_needed in [false, true] {
        join_all((0..9).map(|_| fleet_store.bursts().next())).await;
        assert_eq!(send(&fleet_store, "ada", None, &delivery(&is_needed.to_string())).await, Ok(true));
        let outcome = Outcome::new(outcome::End::Done, env.wall());
        removals.conclude_and_remove(&env, &fleet_store, waiting().await, outcome, finish::WriteTiming::InBurst).await;
        let began = env.now();
        env.sleep(TICK).await;
        assert_eq!(waiting().await.len(), 1);
        if is_needed {
            removals.flush().await
        } else {
            env.sleep(Duration::from_secs(1)).await
        }
        assert_eq!((waiting().await.len(), env.now() == began + TICK), (0, is_needed));
    }
}
