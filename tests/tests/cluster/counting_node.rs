//! The node that counts the company's charges is killed or frozen, and so is the leader of the budgets. The other nodes go on,
//! and every charge counts once.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use coordproto::key::Key;
use coordproto::slot::BUDGETS;
use coordproto::window::{Windows, Zone};
use engine::env::Instant;
use engine::slots::BucketSettings;
use engine::slots::budgets::{Budgets, Caps};
use engine::store::{Bucket, ExpectedRevision, Store, WriteContent};
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use jiff::Timestamp;
use parking_lot::Mutex;
use tests::{Brokers, eventually};

use crate::{definite, with_own_brokers};

const NODES: usize = 8;
/// Time between two charges of a node.
const PACE: Duration = Duration::from_millis(20);
/// How often each fault happens.
const ROUNDS: usize = 1;
/// How long a node or a leader is frozen: longer than others wait for it.
const FROZEN: Duration = Duration::from_secs(6);

/// What a node does next.
const CHARGE: u8 = 0;
const FREEZE: u8 = 1;
const DIE: u8 = 2;

/// A node on a thread of its own. Every charge is one token.
#[derive(Default)]
struct Node {
    next: AtomicU8,
    writes_for_others: AtomicBool,
    begun: AtomicU64,
    counted: AtomicU64,
    unknown: Mutex<Vec<(Instant, Instant)>>,
    longest_ms: AtomicU64,
}

fn now() -> Timestamp {
    "2026-09-23T12:00:00Z".parse().expect("an instant")
}

fn windows() -> Windows {
    Windows::at(now(), &Zone::parse("timezone", "UTC").expect("a zone")).expect("windows")
}

impl Node {
    /// Runs until the end, or until the process is killed.
    async fn run(&self, brokers: &Brokers, settings: &BucketSettings, index: usize, over: &AtomicBool) {
        let env = &brokers.env;
        let budgets = Budgets::open(&brokers.store().await, settings).await.expect("the bucket opens");
        let mut open = FuturesUnordered::new();
        while !over.load(SeqCst) {
            if self.next.load(SeqCst) == FREEZE {
                // The thread runs the whole node, its connection too.
                stand_still(FROZEN);
                self.next.store(CHARGE, SeqCst);
            }
            self.begun.fetch_add(1, SeqCst);
            open.push(self.charge(brokers, &budgets, index));
            if self.next.load(SeqCst) == DIE {
                // The node ends with this charge on its way.
                let _unanswered = env.within(env.now() + Duration::from_millis(2), open.next()).await;
                return;
            }
            let next = env.now() + PACE;
            while let Ok(Some(())) = env.within(next, open.next()).await {}
            env.sleep_until(next).await;
            self.writes_for_others.store(budgets.writes_for_others(), SeqCst);
        }
        while open.next().await.is_some() {}
    }

    async fn charge(&self, brokers: &Brokers, budgets: &Budgets<impl Store>, index: usize) {
        let (env, began) = (&brokers.env, brokers.env.now());
        let charge = budgets.charge(&format!("s{index}"), 1, &windows(), &Caps::default(), now()).await;
        match charge {
            Ok(_) => drop(self.counted.fetch_add(1, SeqCst)),
            Err(_unknown) => self.unknown.lock().push((began, env.now())),
        }
        self.longest_ms.fetch_max(env.now().since(began).as_millis() as u64, SeqCst);
    }
}

#[expect(clippy::disallowed_methods, reason = "a frozen process runs nothing")]
fn stand_still(time: Duration) {
    std::thread::sleep(time);
}

/// Injects every fault in turn. Returns the times without a leader.
async fn faults(brokers: &Brokers, settings: &BucketSettings, nodes: &[Node]) -> Vec<(Instant, Instant)> {
    let (env, stream) = (&brokers.env, format!("KV_{}_budgets", settings.prefix));
    let probe = brokers.store().await.open(&settings.spec(&BUDGETS)).await.expect("the bucket opens");
    let key = Key::parse("probe").expect("a key");
    let charges = async |what: &str| {
        let before: Vec<u64> = nodes.iter().map(|node| node.counted.load(SeqCst)).collect();
        eventually(env, what, || async {
            nodes.iter().zip(&before).all(|(node, before)| node.counted.load(SeqCst) > before + 10).then_some(())
        })
        .await;
        let longest = nodes.iter().map(|node| node.longest_ms.swap(0, SeqCst)).max();
        println!("{what}: longest charge {} ms", longest.unwrap_or_default());
    };
    let counting = async || {
        let counts = || nodes.iter().find(|node| node.writes_for_others.load(SeqCst));
        eventually(env, "a node counts for the others", || async { counts() }).await
    };
    let elected = async |began: Instant| {
        let _stored = definite(brokers, async || {
            let written = probe.put(&key, WriteContent::Value("x".into()), ExpectedRevision::Any).await;
            written.map_err(|error| error.unknown().cloned().expect("a small value"))
        })
        .await;
        println!("a new leader after {:?}", env.now().since(began));
        (began, env.now())
    };
    charges("at first").await;
    let mut elections = Vec::new();
    for _ in 0..ROUNDS {
        counting().await.next.store(DIE, SeqCst);
        charges("after a kill of the counting node").await;
        counting().await.next.store(FREEZE, SeqCst);
        charges("after a freeze of the counting node").await;

        let (began, leader) = (env.now(), brokers.leader(&stream).await);
        leader.kill().await.expect("killed");
        elections.push(elected(began).await);
        charges("after a kill of the leader").await;
        brokers.start_the_rest().await;

        let (began, leader) = (env.now(), brokers.leader(&stream).await);
        leader.pause().await.expect("paused");
        elections.push(elected(began).await);
        env.sleep_until(began + FROZEN).await;
        leader.resume().expect("resumed");
        charges("after a freeze of the leader").await;
    }
    elections
}

#[test]
fn charges_are_exact_while_the_counting_node_or_the_leader_is_lost() {
    with_own_brokers(3, async |brokers| {
        let settings = brokers.settings("counting");
        let nodes: Vec<Node> = (0..NODES).map(|_| Node::default()).collect();
        let over = AtomicBool::new(false);
        let elections = std::thread::scope(|threads| {
            for (index, node) in nodes.iter().enumerate() {
                let (settings, over) = (&settings, &over);
                threads.spawn(move || {
                    while !over.load(SeqCst) {
                        let runtime =
                            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                        runtime.block_on(node.run(brokers, settings, index, over));
                        node.next.store(CHARGE, SeqCst);
                    }
                });
            }
            tokio::task::block_in_place(|| {
                // The nodes must also end after a failure, because the scope waits for them.
                let faults = AssertUnwindSafe(faults(brokers, &settings, &nodes)).catch_unwind();
                let elections = tokio::runtime::Handle::current().block_on(faults);
                over.store(true, SeqCst);
                elections.unwrap_or_else(|panic| resume_unwind(panic))
            })
        });
        let budgets = Budgets::open(&brokers.store().await, &settings).await.expect("the bucket opens");
        let spent = budgets.used("s0", &windows()).await.expect("an answer").org.month.spent;
        let sum = |of: fn(&Node) -> &AtomicU64| nodes.iter().map(|node| of(node).load(SeqCst)).sum::<u64>();
        let (begun, counted) = (sum(|node| &node.begun), sum(|node| &node.counted));
        let unknown: Vec<(Instant, Instant)> = nodes.iter().flat_map(|node| node.unknown.lock().clone()).collect();
        println!("{begun} charges, {counted} acknowledged, {} unknown, {spent} counted", unknown.len());
        // Only unknown charges, and those of a killed node, may be counted or not.
        assert!((counted..=begun).contains(&spent), "{spent} of {counted} to {begun}");
        let in_an_election =
            |(began, ended): &(Instant, Instant)| elections.iter().any(|(from, until)| ended >= from && began <= until);
        let others: Vec<_> = unknown.iter().filter(|unknown| !in_an_election(unknown)).collect();
        assert!(others.is_empty(), "unknown though there was a leader: {others:?}");
    });
}
