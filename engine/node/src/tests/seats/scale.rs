//! What a host does once for many seats, and what it does for each.

use std::collections::BTreeSet;

use engine::Priority;

use super::bursts::{largest_burst, record, writes_seat};
use super::*;

const MS: Duration = Duration::from_millis(1);

/// A plan reads every seat of the company. Each begins a burst of claims here, so the bursts count the plans.
#[tokio::test(start_paused = true)]
async fn hand_over_in_a_large_company_plans_rarely() {
    let fleet = Fleet::new(0);
    let role = |at| if at < 400 { json!({}) } else { json!({"placement": {"node": "absent"}}) };
    let roles: BTreeMap<String, _> = (0..10_000).map(|at| (format!("s{at:04}"), role(at))).collect();
    fleet.runtime.publish(Arc::new(Applied {
        epoch: 2,
        revision: "cfg-2".to_owned(),
        activated_at: Timestamp::UNIX_EPOCH,
        company: Company::read(&json!({"name": "acme", "roles": roles})).unwrap(),
        values: Values::new(BTreeMap::new(), Arc::new(|_| None)),
    }));
    let (n1, n2) = (fleet.start("n1").await, fleet.start("n2").await);
    fleet.shared(&[("n1", 200), ("n2", 200)], 2 * SWEEP).await;
    fleet.env.sleep(SWEEP).await;
    let own = fleet.work.nodes().into_iter().filter(|(_, node)| node == "n1");
    let turns: Vec<_> = own.map(|(seat, _)| fleet.seat(&seat).begin_turn().unwrap()).collect();
    // A claim takes longer than the next seat needs to end.
    let claims = record(&fleet, &n2, 8 * MS, |call| writes_seat(call) && Priority::current() == Priority::Claim);
    n1.running.handle.drain();
    for turn in turns {
        fleet.env.sleep(5 * MS).await;
        drop(turn);
    }
    fleet.shared(&[("n2", 400)], 300 * MS).await;
    let bursts: BTreeSet<_> = claims.lock().iter().map(|claim| claim.at).collect();
    assert!(bursts.len() <= 20, "{} bursts in a hand-over of one second", bursts.len());
}

/// Claims of 500 and of 2,000 seats. The slow test in `tests/scale.rs` measures their CPU.
#[tokio::test(start_paused = true)]
async fn taking_four_times_the_seats_lists_them_once_and_claims_each_once() {
    for seats in [500, 2_000] {
        let fleet = Fleet::new(seats);
        let n1 = fleet.start("n1").await;
        let asked = record(&fleet, &n1, Duration::ZERO, |call| call.about.starts_with("seat."));
        fleet.shared(&[("n1", seats)], SWEEP).await;
        let asked = asked.lock().len();
        assert!((seats..seats + 20).contains(&asked), "{asked} requests for {seats} seats");
    }
}

#[tokio::test(start_paused = true)]
async fn seats_that_end_together_are_released_in_limited_bursts() {
    let fleet = Fleet::new(1_500);
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 1_500)], SWEEP).await;
    fleet.env.sleep(3_000 * MS).await;
    let releases = record(&fleet, &n1, 10 * MS, writes_seat);
    n1.running.handle.drain();
    n1.running.host.join().await;
    let releases = releases.lock();
    assert_eq!((releases.len(), largest_burst(&*releases)), (1_500, 512));
}

#[tokio::test(start_paused = true)]
async fn releases_without_an_answer_do_not_wait_for_each_other() {
    let fleet = Fleet::new(1_500);
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 1_500)], SWEEP).await;
    fleet.env.sleep(3_000 * MS).await;
    let releases = record(&fleet, &n1, TTL, writes_seat);
    n1.running.handle.drain();
    n1.running.host.join().await;
    assert!(largest_burst(&*releases.lock()) >= 1_500 - 512, "the others leave together after the first failure");
}

/// The mark on the second seat stays only if the host does not read that seat.
#[tokio::test(start_paused = true)]
async fn change_of_a_pause_reads_only_its_seat() {
    let fleet = Fleet::new(2);
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 2)], SWEEP).await;
    let (first, second) = (fleet.seat("s000"), fleet.seat("s001"));
    second.block(Block::Paused, true);
    let (handle, by, why) = ("s000".to_owned(), "grace".to_owned(), "a test".to_owned());
    let paused = SeatPause { handle, by, why, at: fleet.env.wall(), turn_stopped: false };
    assert!(pause(&fleet.env, &n1.fleet_store, &paused).await.unwrap().confirmed);
    assert!(!first.state().is_open());
    resume(&n1.fleet_store, "s000").await.unwrap();
    fleet.until("the seat is open", SWEEP, || first.state().is_open()).await;
    assert!(!second.state().is_open());
}
