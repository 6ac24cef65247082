//! Placement when the placer's advice is missing or wrong.

use crewlet_state::fleet_store::NodeStore;
use engine::{Acquire, Lease};
use futures_util::future::join_all;

use super::bursts::writes_seat;
use super::*;

const SECOND: Duration = Duration::from_secs(1);
const THREE: [(&str, usize); 3] = [("n1", 10), ("n2", 10), ("n3", 10)];

type Held = Lease<NodeStore>;

/// A node that holds the first `seats` seats, and whose messages are all lost.
async fn unheard(fleet: &Fleet, seats: usize) -> (FleetStore, Held, Vec<Held>) {
    let node = FleetStore::open(fleet.env.clone(), &fleet.memory, options("n9")).await.unwrap();
    let Ok(Acquire::Held(presence)) = node.announce(json!({"roles": ["seats"]})).await else { panic!("it is new") };
    let held = join_all((0..seats).map(async |at| node.wait_for(&format!("seat:s{at:03}"), TTL).await.unwrap())).await;
    (node, presence, held)
}

/// Starts `n1`, and waits until it is the placer. It has not listed the seats yet.
async fn start_placer(fleet: &Fleet, runtime: &Runtime) -> Node {
    let observer = fleet.join("observer").await;
    let mut announcements = observer.broadcast().listen(engine::coordination::balancer::SUBJECT).await.unwrap();
    let node = fleet.start_with("n1", runtime).await;
    announcements.next().await.unwrap();
    node
}

#[tokio::test(start_paused = true)]
async fn release_whose_message_is_lost_is_found_by_rare_listings() {
    let fleet = Fleet::new(20);
    let (_unheard, _presence, mut held) = unheard(&fleet, 11).await;
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 9)], SWEEP).await;
    n1.counted.take_records_read("seat");
    fleet.env.sleep(600 * SECOND).await;
    let read = n1.counted.take_records_read("seat");
    // One listing in each TTL.
    assert!((20..=14 * 2 * 20).contains(&read), "{read} records in ten minutes");
    held.pop().unwrap().release().await.unwrap();
    fleet.shared(&[("n1", 10)], TTL + SWEEP).await;
}

#[tokio::test(start_paused = true)]
async fn dead_placer_is_passed_over_before_its_presence_ends() {
    let fleet = Fleet::new(30);
    let n1 = start_placer(&fleet, &fleet.runtime).await;
    let _others = tokio::join!(fleet.start("n2"), fleet.start("n3"));
    fleet.shared(&THREE, SWEEP).await;
    n1.kill(&fleet);
    fleet.apply(60);
    fleet.shared(&[("n2", 25), ("n3", 25)], SWEEP).await;
    fleet.shared(&[("n2", 30), ("n3", 30)], TTL + SWEEP).await;
}

#[tokio::test(start_paused = true)]
async fn placer_with_an_older_company_places_the_new_seats_on_the_others() {
    let (fleet, behind) = (Fleet::new(30), Runtime::default());
    apply(&behind, 30);
    let _n1 = start_placer(&fleet, &behind).await;
    let _others = tokio::join!(fleet.start("n2"), fleet.start("n3"));
    fleet.shared(&THREE, SWEEP).await;
    fleet.runtime.publish(company(2, roles(60)));
    fleet.until("all seats are held", 2 * SWEEP, || fleet.shares().values().sum::<usize>() == 60).await;
    assert!(fleet.work.nodes().values().skip(30).all(|node| node != "n1"));
    behind.publish(company(2, roles(60)));
    fleet.shared(&[("n1", 20), ("n2", 20), ("n3", 20)], SWEEP).await;
}

#[tokio::test(start_paused = true)]
async fn placer_whose_listings_fail_waits_longer_each_time_and_is_passed_over() {
    let fleet = Fleet::new(20);
    let n1 = start_placer(&fleet, &fleet.runtime).await;
    let _n2 = fleet.start("n2").await;
    let (env, times) = (fleet.env.clone(), Arc::<Mutex<Vec<engine::env::Instant>>>::default());
    let seen = times.clone();
    n1.store.choose(move |call| {
        let lists = call.verb == BucketVerb::Index && call.about.starts_with("seat.");
        seen.lock().extend(lists.then(|| env.now()));
        if lists { Fault::DropRequest } else { Fault::None }
    });
    fleet.shared(&[("n1", 10), ("n2", 10)], 120 * SECOND).await;
    let pauses: Vec<Duration> = times.lock().windows(2).map(|pair| pair[1].since(pair[0])).collect();
    assert!(pauses.len() >= 2 && pauses[0] < pauses[1] && pauses.is_sorted(), "{pauses:?}");
}

#[tokio::test(start_paused = true)]
async fn unknown_claim_returns_the_rest_of_its_offer_and_causes_no_listing() {
    let fleet = Fleet::new(300);
    let n1 = fleet.start("n1").await;
    let mut writes = 0;
    n1.store.choose(move |call| {
        writes += usize::from(writes_seat(call));
        match writes_seat(call) {
            true if writes == 1 => Fault::DropRequest,
            true => Fault::Delay(2 * SECOND),
            false => Fault::None,
        }
    });
    fleet.until("it claims", 3 * SWEEP, || !fleet.shares().is_empty()).await;
    n1.counted.take_records_read("seat");
    fleet.shared(&[("n1", 300)], TTL).await;
    let read = n1.counted.take_records_read("seat");
    assert!(read < 20, "{read} records");
}

#[tokio::test(start_paused = true)]
async fn seats_that_get_a_pin_move_to_its_node() {
    let fleet = Fleet::new(30);
    let _nodes = tokio::join!(fleet.start("n1"), fleet.start("n2"), fleet.start("n3"));
    fleet.shared(&THREE, SWEEP).await;
    let mut pinned = roles(30);
    pinned.values_mut().step_by(2).for_each(|role| *role = json!({"placement": {"node": "n2"}}));
    fleet.runtime.publish(company(2, pinned));
    fleet.shared(&[("n1", 5), ("n2", 20), ("n3", 5)], SWEEP).await;
    assert!(fleet.work.nodes().values().step_by(2).all(|node| node == "n2"));
}

#[tokio::test(start_paused = true)]
async fn seats_of_a_dead_node_move_while_listings_of_the_nodes_fail() {
    let fleet = Fleet::new(30);
    let (n1, n2, n3) = tokio::join!(fleet.start("n1"), fleet.start("n2"), fleet.start("n3"));
    fleet.shared(&THREE, SWEEP).await;
    for node in [&n1, &n2] {
        node.store.choose(|call| {
            let goes_on = matches!(call.verb, BucketVerb::Index | BucketVerb::Put | BucketVerb::StreamState)
                || call.about.starts_with("seat.")
                || !call.bucket.ends_with("_leases");
            if goes_on { Fault::None } else { Fault::DropRequest }
        });
    }
    fleet.env.sleep(2 * TTL).await;
    assert!(n1.fleet_store.nodes().await.is_err());
    n3.kill(&fleet);
    fleet.shared(&[("n1", 15), ("n2", 15)], TTL + 3 * SWEEP).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_drains_while_it_waits_gets_no_offer() {
    let fleet = Fleet::new(30);
    let _unheard = unheard(&fleet, 30).await;
    let (_n1, n2, _n3) = tokio::join!(fleet.start("n1"), fleet.start("n2"), fleet.start("n3"));
    fleet.env.sleep(2 * SWEEP).await;
    n2.stop().await;
    fleet.env.sleep(SECOND).await;
    fleet.apply(60);
    fleet.until("the new seats are held", SWEEP, || fleet.work.nodes().len() == 30).await;
}
