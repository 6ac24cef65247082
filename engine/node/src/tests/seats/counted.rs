//! How many seat records a whole fleet reads and writes for one change.

use std::sync::atomic::AtomicU64;

use engine::Priority;
use futures_util::future::join_all;

use super::*;

const SEATS_OF_A_NODE: usize = 5;

/// A fleet, and the counters of every process that it ever had.
struct Counted {
    fleet: Fleet,
    reads: Mutex<Vec<CountingStore<MemoryStore>>>,
    /// Writes of seats, without renewals.
    writes: Arc<AtomicU64>,
}

impl Counted {
    async fn start(&self, number: usize) -> Node {
        let (node, writes) = (self.fleet.start(&format!("n{number:03}")).await, self.writes.clone());
        node.store.choose(move |call| {
            let is_write = call.verb == BucketVerb::Put && call.about.starts_with("seat.");
            writes.fetch_add(u64::from(is_write && Priority::current() != Priority::Renewal), Ordering::Relaxed);
            Fault::None
        });
        self.reads.lock().push(node.counted.clone());
        node
    }

    async fn even(&self, nodes: usize, seats: usize, within: Duration) {
        let by = self.fleet.env.now() + within;
        loop {
            self.fleet.env.sleep(Duration::from_secs(1)).await;
            let shares = self.fleet.shares();
            let is_even = shares.values().all(|share| (seats / nodes..=seats.div_ceil(nodes)).contains(share));
            if is_even && shares.len() == nodes && shares.values().sum::<usize>() == seats {
                return;
            }
            assert!(self.fleet.env.now() < by, "not within {within:?}: {shares:?}");
        }
    }

    /// Checks the records since the last check. It first waits for the listings that a change may cause later.
    async fn check(&self, change: &str, seats: usize, moves_max: usize) {
        self.fleet.env.sleep(Duration::from_secs(70)).await;
        let reads: u64 = self.reads.lock().iter().map(|node| node.take_records_read("seat")).sum();
        let (reads, writes) = (reads as usize, self.writes.swap(0, Ordering::Relaxed) as usize);
        let moved = self.fleet.work.begun.swap(0, Ordering::Relaxed);
        println!("{change}: {moved} of {seats} seats moved, {reads} records read, {writes} written");
        assert!((1..=moves_max).contains(&moved) && writes >= moved, "{change}");
        assert!(reads + writes < 10 * moved + 3 * seats, "{change}");
    }
}

async fn changes_cost_what_moved(count: usize) {
    let seats = count * SEATS_OF_A_NODE;
    let counted = Counted { fleet: Fleet::new(seats), reads: Mutex::default(), writes: Arc::default() };
    let mut nodes = join_all((0..count).map(|number| counted.start(number))).await;
    counted.even(count, seats, 2 * SWEEP).await;
    counted.check("cold start", seats, seats).await;

    let seats = 2 * seats;
    counted.fleet.apply(seats);
    counted.even(count, seats, SWEEP).await;
    counted.check("doubling", seats, seats / 2).await;

    for number in 0..count {
        nodes.remove(number).stop().await;
        counted.even(count - 1, seats, Duration::from_secs(2)).await;
        nodes.insert(number, counted.start(number).await);
        counted.even(count, seats, 2 * SWEEP).await;
    }
    counted.check("rolling restart", seats, 2 * seats).await;

    for (change, number) in [("dead node", count / 2), ("dead placer", 0)] {
        nodes.remove(number).kill(&counted.fleet);
        counted.even(nodes.len(), seats, TTL + SWEEP).await;
        counted.check(change, seats, seats.div_ceil(nodes.len() + 1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn changes_on_10_nodes_cost_what_moved() {
    Box::pin(changes_cost_what_moved(10)).await;
}

#[tokio::test(start_paused = true)]
async fn changes_on_100_nodes_cost_what_moved() {
    Box::pin(changes_cost_what_moved(100)).await;
}
