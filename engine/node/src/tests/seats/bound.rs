//! Hosts whose seats are bound to their presence.

use super::*;

/// Three nodes with ten bound seats each.
async fn bound() -> (Fleet, [Node; 3]) {
    let fleet = Fleet::new(30);
    let nodes = [fleet.start("n1").await, fleet.start("n2").await, fleet.start("n3").await];
    fleet.shared(&[("n1", 10), ("n2", 10), ("n3", 10)], TTL).await;
    let tokens = fleet.tokens();
    nodes[0].fleet_store.bind_seats(TTL * 20).await.unwrap();
    fleet.env.sleep(TTL).await;
    nodes[2].counted.take();
    fleet.apply(30);
    fleet.env.sleep(TTL).await;
    assert!(nodes[2].counted.take().put <= 3 + 10, "the seats of a running node are bound");
    assert_eq!(fleet.tokens(), tokens, "neither that nor an apply moves a seat");
    (fleet, nodes)
}

#[tokio::test(start_paused = true)]
async fn seats_of_the_two_first_nodes_move_within_a_ttl_and_return() {
    let (fleet, [n1, n2, _n3]) = Box::pin(bound()).await;
    [n1, n2].into_iter().for_each(|node| node.kill(&fleet));
    fleet.shared(&[("n3", 30)], TTL + Duration::from_secs(2)).await;
    let _n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 15), ("n3", 15)], SWEEP * 3).await;
}

#[tokio::test(start_paused = true)]
async fn seats_whose_work_outlasts_a_drain_stay_held_until_the_presence_expires() {
    let (fleet, [_n1, _n2, n3]) = Box::pin(bound()).await;
    fleet.work.is_stuck.store(true, Ordering::Relaxed);
    let tokens = fleet.tokens();
    n3.stop().await;
    fleet.env.sleep(TTL / 2).await;
    assert_eq!(fleet.tokens(), tokens);
    fleet.shared(&[("n1", 15), ("n2", 15)], TTL / 2 + SWEEP).await;
}

#[tokio::test(start_paused = true)]
async fn most_seats_of_a_dead_node_are_claimed_without_a_read() {
    let fleet = Fleet::new(600);
    let (n1, n2) = (fleet.start("n1").await, fleet.start("n2").await);
    n1.fleet_store.bind_seats(TTL * 20).await.unwrap();
    fleet.env.sleep(TTL).await;
    let reads = bursts::record(&fleet, &n1, TTL / 1000, |call| {
        call.verb == BucketVerb::Read && call.about.starts_with("seat.")
    });
    n2.kill(&fleet);
    fleet.shared(&[("n1", 600)], TTL + SWEEP).await;
    assert!(reads.lock().len() < 50, "{} reads for 300 seats", reads.lock().len());
}

#[tokio::test(start_paused = true)]
async fn node_whose_presence_has_ended_claims_no_seat_although_it_is_listed() {
    let fleet = Fleet::new(1);
    let n1 = fleet.start("n1").await;
    n1.fleet_store.bind_seats(TTL * 20).await.unwrap();
    fleet.env.sleep(TTL).await;
    // Its seat still works, so the record of the presence stays.
    drop(n1.running.leave);
    n1.running.presence.join().await;
    fleet.apply(2);
    fleet.env.sleep(TTL).await;
    assert_eq!(fleet.work.begun.load(Ordering::Relaxed), 1);
}
