//! When hosts claim and release seats, and how many at once.

use std::collections::BTreeSet;

use engine::Priority;
use engine::env::Instant;
use engine::store::faulty::BucketCall;
use engine::store::follow::WatchEvent;
use futures_util::future::join_all;

use super::*;

const MS: Duration = Duration::from_millis(1);

/// A request of a node.
pub(super) struct Asked {
    pub(super) at: Instant,
    pub(super) bucket: String,
}

/// Records the node's requests that are `wanted` from now on, and delays them.
pub(super) fn record(
    fleet: &Fleet,
    node: &Node,
    delay: Duration,
    wanted: fn(&BucketCall<'_>) -> bool,
) -> Arc<Mutex<Vec<Asked>>> {
    let (env, asked) = (fleet.env.clone(), Arc::<Mutex<Vec<Asked>>>::default());
    let seen = asked.clone();
    node.store.choose(move |call| {
        if !wanted(call) {
            return Fault::None;
        }
        seen.lock().push(Asked { at: env.now(), bucket: call.bucket.to_owned() });
        if delay.is_zero() { Fault::None } else { Fault::Delay(delay) }
    });
    asked
}

pub(super) fn writes_seat(call: &BucketCall<'_>) -> bool {
    call.verb == BucketVerb::Put && call.bucket.ends_with("_leases") && call.about.starts_with("seat.")
}

fn is_about_seat_but_no_renewal(call: &BucketCall<'_>) -> bool {
    call.bucket.ends_with("_leases") && call.about.starts_with("seat.") && Priority::current() != Priority::Renewal
}

/// The most requests that were sent at one instant.
pub(super) fn largest_burst<'a>(asked: impl IntoIterator<Item = &'a Asked>) -> usize {
    let mut bursts = BTreeMap::<Instant, usize>::new();
    asked.into_iter().for_each(|asked| *bursts.entry(asked.at).or_default() += 1);
    bursts.into_values().max().unwrap_or_default()
}

async fn start_many(fleet: &Fleet, nodes: usize) -> Vec<Node> {
    join_all((0..nodes).map(async |number| fleet.start(&format!("n{number:02}")).await)).await
}

#[tokio::test(start_paused = true)]
async fn node_claims_in_growing_bursts_as_soon_as_it_has_settled() {
    let fleet = Fleet::new(2_000);
    let (began, n1) = (fleet.env.now(), fleet.start("n1").await);
    let asked = record(&fleet, &n1, 10 * MS, |call| writes_seat(call) || call.verb == BucketVerb::Index);
    // Eight at a time would take 2.5 s more, and the next tick would come a second later.
    fleet.shared(&[("n1", 2_000)], 2_800 * MS).await;
    let asked = asked.lock();
    assert!(largest_burst(asked.iter().filter(|asked| asked.at < began + 2_000 * MS)) < 8, "it waits for other nodes");
    assert!((256..=512).contains(&largest_burst(&*asked)), "{}", largest_burst(&*asked));
}

#[tokio::test(start_paused = true)]
async fn store_without_answers_gets_only_the_first_few_claims() {
    let fleet = Fleet::new(500);
    let n1 = fleet.start("n1").await;
    let asked = record(&fleet, &n1, TTL, writes_seat);
    fleet.env.sleep(4_000 * MS).await;
    assert_eq!(asked.lock().len(), 8);
}

#[tokio::test(start_paused = true)]
async fn nodes_of_a_large_fleet_limit_their_bursts_and_claim_each_seat_once() {
    let fleet = Fleet::new(800);
    let others = FleetStore::open(fleet.env.clone(), &fleet.memory, options("others")).await.unwrap();
    let _present = join_all((0..60).map(async |at| others.acquire(&format!("node:x{at}"), TTL).await.unwrap())).await;
    let nodes = start_many(&fleet, 4).await;
    let asked: Vec<_> = nodes.iter().map(|node| record(&fleet, node, 10 * MS, writes_seat)).collect();
    let begun = || fleet.work.begun.load(Ordering::Relaxed);
    fleet.until("all seats are held", SWEEP, || begun() >= 800).await;
    assert!(fleet.shares().values().all(|share| *share == 200) && begun() == 800);
    let largest = asked.iter().map(|asked| largest_burst(&*asked.lock())).max().unwrap();
    assert!((16..=32).contains(&largest), "{largest}");
}

#[tokio::test(start_paused = true)]
async fn node_that_missed_the_message_of_an_earlier_one_takes_only_its_share() {
    let fleet = Fleet::new(100);
    let n1 = fleet.start("n1").await;
    fleet.env.sleep(100 * MS).await;
    // The second node still lists this one as withdrawn.
    n1.running.posture.send_replace(decision(Posture::Shed));
    fleet.env.sleep(100 * MS).await;
    n1.running.posture.send_replace(decision(Posture::Serve));
    fleet.env.sleep(100 * MS).await;
    let _n2 = fleet.start("n2").await;
    let _slow = record(&fleet, &n1, 1_000 * MS, writes_seat);
    fleet.shared(&[("n1", 50), ("n2", 50)], 4 * SWEEP).await;
    assert_eq!(fleet.work.begun.load(Ordering::Relaxed), 100, "no seat has moved");
}

#[tokio::test(start_paused = true)]
async fn added_seats_are_claimed_without_a_listing_and_without_a_race() {
    let fleet = Fleet::new(103);
    let nodes = start_many(&fleet, 7).await;
    let begun = || fleet.work.begun.load(Ordering::Relaxed);
    fleet.until("the first seats are held", SWEEP, || begun() == 103).await;
    fleet.env.sleep(SWEEP).await;
    let asked: Vec<_> = nodes.iter().map(|node| record(&fleet, node, 10 * MS, is_about_seat_but_no_renewal)).collect();
    fleet.apply(250);
    fleet.until("all seats are held", SWEEP, || begun() == 250).await;
    let asked: usize = asked.iter().map(|asked| asked.lock().len()).sum();
    assert_eq!(asked, 250 - 103, "one write for each seat, and no read");
}

#[tokio::test(start_paused = true)]
async fn offered_seat_is_claimed_in_one_write_and_without_a_read() {
    let fleet = Fleet::new(30);
    let (n1, n2, n3) = tokio::join!(fleet.start("n1"), fleet.start("n2"), fleet.start("n3"));
    fleet.shared(&[("n1", 10), ("n2", 10), ("n3", 10)], SWEEP).await;
    fleet.env.sleep(TTL).await;
    let asked = [&n1, &n2].map(|node| record(&fleet, node, Duration::ZERO, is_about_seat_but_no_renewal));
    n3.stop().await;
    fleet.shared(&[("n1", 15), ("n2", 15)], SWEEP).await;
    assert_eq!(asked.map(|asked| asked.lock().len()), [5, 5], "the placer, and a node that has its offer");
}

#[tokio::test(start_paused = true)]
async fn nodes_that_keep_joining_take_their_shares_at_once() {
    let fleet = Fleet::new(100);
    let mut nodes = Vec::new();
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        nodes.push(fleet.start(name).await);
        fleet.env.sleep(800 * MS).await;
    }
    fleet.shared(&[("n1", 20), ("n2", 20), ("n3", 20), ("n4", 20), ("n5", 20)], SWEEP).await;
    assert_eq!(fleet.work.begun.load(Ordering::Relaxed), 100, "no seat has moved");
}

#[tokio::test(start_paused = true)]
async fn node_lists_again_when_its_free_seats_are_stale() {
    let fleet = Fleet::new(1_000);
    let n1 = fleet.start("n1").await;
    fleet.env.sleep(50 * MS).await;
    let _n2 = fleet.start("n2").await;
    let other = FleetStore::open(fleet.env.clone(), &fleet.memory, options("other")).await.unwrap();
    // The first node misses one seat of its share. All others that it listed as free go to the second node meanwhile.
    let asked =
        record(&fleet, &n1, 100 * MS, |call| call.bucket.ends_with("_leases") && call.about.starts_with("seat.s"));
    fleet.until("it claims", SWEEP, || !asked.lock().is_empty()).await;
    let Ok(engine::Acquire::Held(_taken)) = other.acquire("seat:s998", TTL).await else { panic!("it is free") };
    fleet.shared(&[("n1", 499), ("n2", 500)], SWEEP).await;
    asked.lock().clear();
    fleet.env.sleep(Duration::from_secs(10)).await;
    let tries: BTreeSet<Instant> = asked.lock().iter().map(|asked| asked.at).collect();
    assert!(tries.len() <= 20, "it tried {} seats of the other node", tries.len());
}

#[tokio::test(start_paused = true)]
async fn seats_that_end_within_a_tick_are_released_in_one_burst() {
    let fleet = Fleet::with_bursts(50);
    let began = fleet.env.now();
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 50)], SWEEP).await;
    let turns: Vec<_> = (0..50).map(|at| fleet.seat(&format!("s{at:03}")).begin_turn().unwrap()).collect();
    fleet.env.sleep_until(began + 3_000 * MS).await;
    let asked = record(&fleet, &n1, Duration::ZERO, writes_seat);
    n1.running.handle.drain();
    for turn in turns {
        fleet.env.sleep(MS).await;
        drop(turn);
    }
    let ended = fleet.env.now();
    n1.running.host.join().await;
    assert!(fleet.env.now().since(ended) <= engine::bursts::TICK);
    let asked = asked.lock();
    assert_eq!((asked.len(), largest_burst(&*asked)), (50, 49), "the first one goes at once");
}

#[tokio::test(start_paused = true)]
async fn one_node_of_a_large_fleet_aligns_the_watches_and_pauses_no_seat() {
    let fleet = Fleet::new(16);
    let mut nodes = start_many(&fleet, 7).await;
    let reader = FleetStore::open(fleet.env.clone(), &fleet.memory, options("reader")).await.unwrap();
    let mut watch = reader.pauses().watch();
    let mut markers_in_a_minute = async || {
        let (by, mut markers) = (fleet.env.now() + Duration::from_secs(60), 0);
        while let Ok(event) = fleet.env.within(by, watch.next()).await {
            markers += usize::from(matches!(event, WatchEvent::Changed(_, None)));
        }
        markers
    };
    assert_eq!(markers_in_a_minute().await, 0);
    nodes.push(fleet.start("n07").await);
    let markers = markers_in_a_minute().await;
    assert!((4..=5).contains(&markers), "{markers}");
    assert_eq!(reader.pauses().list().await.unwrap(), []);
    assert!(fleet.work.held.lock().values().all(|(_, seat)| seat.state().is_open()));
}
