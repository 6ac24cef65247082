//! Several hosts on one store in memory, on a clock that runs only while they wait.

mod bound;
mod brokers;
mod bursts;
mod counted;
mod hints;
mod late;
mod placers;
mod rest;
mod scale;
mod withheld;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use coordproto::record::seat_pause::SeatPause;
use crewlet_agents::seats::watchdog::Beat;
use crewlet_agents::seats::{Block, Dependencies, End, Handle, Host, Options, PauseError, Seat, pause, resume};
use crewlet_state::applied::values::Values;
use crewlet_state::applied::{Applied, Runtime};
use crewlet_state::fleet_store::FleetStore;
use engine::env::Env;
use engine::store::counting::CountingStore;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::tasks::{self, Task};
use jiff::Timestamp;
use nodeproto::company::Company;
use nodeproto::posture::{Decision, Posture};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::{oneshot, watch};

use crate::run::presence::{PresenceSources, stay_present};
use crate::testing::{self, Link, TTL, decision, options};

const SWEEP: Duration = Duration::from_secs(5);

/// The seats of a node are in its hints this long after their last change.
const HINTS_STORED_WITHIN: Duration = Duration::from_secs(7);

type Fleet = testing::Fleet<Hosts>;

struct Hosts {
    work: Work,
}

/// What the nodes' workers do.
#[derive(Clone, Default)]
struct Work {
    /// The last holder of each seat.
    held: Arc<Mutex<BTreeMap<String, (String, Seat)>>>,
    /// How often a node began to work a seat.
    begun: Arc<AtomicUsize>,
    /// Whether the work of a seat does not end with it.
    is_stuck: Arc<AtomicBool>,
}

struct Node {
    counted: CountingStore<MemoryStore>,
    store: Link,
    fleet_store: FleetStore,
    running: Running,
}

/// A seat host, and the presence of its node.
struct Running {
    handle: Handle,
    posture: watch::Sender<Decision>,
    host: Task<()>,
    leave: oneshot::Sender<()>,
    presence: Task<()>,
}

/// Gives every node a company with this many seats.
fn apply(runtime: &Runtime, seats: usize) {
    runtime.publish(company(1, roles(seats)));
}

fn roles(seats: usize) -> BTreeMap<String, serde_json::Value> {
    (0..seats).map(|at| (format!("s{at:03}"), json!({}))).collect()
}

fn company(epoch: u64, roles: BTreeMap<String, serde_json::Value>) -> Arc<Applied> {
    testing::applied(epoch, &json!({"name": "acme", "roles": roles}))
}

/// Starts the seat host of a node.
fn start(env: &Env, fleet: &FleetStore, runtime: &Runtime, work: &Work) -> Running {
    let (work, node) = (work.clone(), fleet.node().to_owned());
    let worker = move |seat: Seat| -> futures_util::future::BoxFuture<'static, ()> {
        let before = work.held.lock().insert(seat.handle().to_owned(), (node.clone(), seat.clone()));
        assert!(before.is_none_or(|(_, before)| before.is_fenced()), "two nodes work {}", seat.handle());
        work.begun.fetch_add(1, Ordering::Relaxed);
        let is_stuck = work.is_stuck.clone();
        Box::pin(async move {
            let mut state = seat.watch();
            drop(state.wait_for(|state| state.end.is_some() && !state.has_turn).await);
            if is_stuck.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
        })
    };
    let fixed = nodeproto::presence::Presence::read(Some(&json!({"roles": ["seats"], "labels": {}})));
    let (handle, posture) = (Handle::default(), watch::Sender::new(decision(Posture::Serve)));
    let options = Options { about: fixed.placement(), worker: Arc::new(worker), turn_within: Duration::from_secs(20) };
    let deps = Dependencies {
        env: env.clone(),
        runtime: runtime.clone(),
        posture: posture.subscribe(),
        beat: Beat::new(env.clone()),
    };
    let (leave, left) = oneshot::channel();
    let sources = PresenceSources { fixed, status: Some(handle.status()), ..PresenceSources::default() };
    let presence = stay_present(env.clone(), fleet.clone(), sources, watch::Sender::new(false), left);
    let presence = async { presence.await.unwrap() };
    let host = Host::new(fleet.clone(), deps, options, handle.clone());
    Running { handle, posture, host: tasks::spawn(host.run(async {})), leave, presence: tasks::spawn(presence) }
}

impl Running {
    /// Stops in order.
    async fn stop(self) {
        self.handle.drain();
        self.host.join().await;
        drop(self.leave);
        self.presence.join().await;
    }
}

impl Work {
    /// How many seats each node works.
    fn shares(&self) -> BTreeMap<String, usize> {
        let mut shares = BTreeMap::new();
        for (node, seat) in self.held.lock().values() {
            if seat.state().end.is_none() {
                *shares.entry(node.clone()).or_default() += 1;
            }
        }
        shares
    }

    /// The node of each seat.
    fn nodes(&self) -> BTreeMap<String, String> {
        self.held.lock().iter().map(|(seat, (node, _))| (seat.clone(), node.clone())).collect()
    }
}

impl Fleet {
    fn new(seats: usize) -> Fleet {
        Fleet::on(testing::fleet_on_paused_clocks(1), seats)
    }

    fn on(fleet: testing::Fleet, seats: usize) -> Fleet {
        apply(&fleet.runtime, seats);
        fleet.with_part(Hosts { work: Work::default() })
    }

    /// A fleet whose store has ticks, counted from now.
    fn with_bursts(seats: usize) -> Fleet {
        Fleet::on(testing::fleet_with_bursts(1), seats)
    }

    fn apply(&self, seats: usize) {
        apply(&self.runtime, seats);
    }

    async fn start(&self, name: &str) -> Node {
        self.start_with(name, &self.runtime).await
    }

    /// Starts a node that follows a company of its own.
    async fn start_with(&self, name: &str, runtime: &Runtime) -> Node {
        let env = Env::simulated(name.bytes().map(u64::from).sum(), self.env.wall());
        let (counted, store, fleet) = self.join_apart(&env, name).await;
        let running = start(&env, &fleet, runtime, &self.work);
        Node { counted, store, fleet_store: fleet, running }
    }

    fn shares(&self) -> BTreeMap<String, usize> {
        self.work.shares()
    }

    async fn until(&self, what: &str, within: Duration, mut holds: impl FnMut() -> bool) {
        self.within(within).until_or(async || holds(), || format!("{what}; {:?}", self.shares())).await;
    }

    async fn shared(&self, shares: &[(&str, usize)], within: Duration) {
        let shares = shares.iter().map(|(node, share)| ((*node).to_owned(), *share)).collect();
        self.until(&format!("shares are {shares:?}"), within, || self.shares() == shares).await;
    }

    fn seat(&self, handle: &str) -> Seat {
        self.work.held.lock()[handle].1.clone()
    }

    fn tokens(&self) -> Vec<u64> {
        self.work.held.lock().values().map(|(_, seat)| seat.token()).collect()
    }
}

impl Node {
    /// Cuts the node off from the store.
    fn cut(&self, is_cut: bool) {
        self.store.choose(move |_| if is_cut { Fault::DropRequest } else { Fault::None });
    }

    /// Ends the node without a release or a message.
    fn kill(self, fleet: &Fleet) {
        self.store.crash();
        let name = self.fleet_store.node();
        fleet.work.held.lock().retain(|_, (node, _)| node != name);
    }

    /// Stops the node in order.
    async fn stop(self) {
        self.running.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn seats_of_a_dead_node_move_within_a_ttl_and_a_sweep() {
    let fleet = Fleet::new(30);
    let _n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 30)], SWEEP).await;
    let (_n2, n3) = (fleet.start("n2").await, fleet.start("n3").await);
    fleet.shared(&[("n1", 10), ("n2", 10), ("n3", 10)], Duration::from_secs(90)).await;
    let settled = fleet.tokens();
    fleet.env.sleep(Duration::from_secs(300)).await;
    assert_eq!(fleet.tokens(), settled, "a fleet at rest moves nothing");
    n3.cut(true);
    fleet.shared(&[("n1", 15), ("n2", 15)], TTL + SWEEP).await;
    n3.cut(false);
    fleet.shared(&[("n1", 10), ("n2", 10), ("n3", 10)], Duration::from_secs(120)).await;
}

#[tokio::test(start_paused = true)]
async fn drain_moves_seats_in_two_seconds_and_a_return_moves_them_back() {
    let fleet = Fleet::new(30);
    let (_n1, _n2, n3) = (fleet.start("n1").await, fleet.start("n2").await, fleet.start("n3").await);
    fleet.shared(&[("n1", 10), ("n2", 10), ("n3", 10)], Duration::from_secs(90)).await;
    let began = fleet.env.now();
    let ((), ()) = tokio::join!(n3.stop(), fleet.shared(&[("n1", 15), ("n2", 15)], Duration::from_secs(2)));
    assert!(fleet.env.now().since(began) < Duration::from_secs(2));
    let moved = fleet.tokens();
    fleet.env.sleep(Duration::from_secs(30)).await;
    assert_eq!(fleet.tokens(), moved, "each moved once");
    let _n3 = fleet.start("n3").await;
    fleet.shared(&[("n1", 10), ("n2", 10), ("n3", 10)], Duration::from_secs(30)).await;
}

#[tokio::test(start_paused = true)]
async fn shed_node_keeps_its_seats_until_a_current_peer_takes_them() {
    let fleet = Fleet::new(6);
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 6)], SWEEP).await;
    n1.running.posture.send_replace(decision(Posture::Shed));
    fleet.until("no turn starts", SWEEP, || !fleet.seat("s000").state().is_open()).await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert_eq!(fleet.shares(), [("n1".to_owned(), 6)].into(), "no other node is there");
    let n2 = fleet.start("n2").await;
    fleet.shared(&[("n2", 6)], 2 * SWEEP).await;
    n1.running.posture.send_replace(decision(Posture::Serve));
    fleet.shared(&[("n1", 3), ("n2", 3)], 4 * SWEEP).await;
    n2.running.posture.send_replace(decision(Posture::Stuck));
    fleet.shared(&[("n1", 6)], SWEEP).await;
}

#[tokio::test(start_paused = true)]
async fn paused_seat_starts_nothing_until_it_is_resumed() {
    let fleet = Fleet::new(2);
    let n1 = fleet.start("n1").await;
    fleet.until("turns may start", SWEEP, || fleet.shares().len() == 1 && fleet.seat("s001").state().is_open()).await;
    let record = |turn_stopped| SeatPause {
        handle: "s000".to_owned(),
        by: "ada".to_owned(),
        why: "a test".to_owned(),
        at: Timestamp::UNIX_EPOCH,
        turn_stopped,
    };
    let first = fleet.seat("s000");
    let paused = pause(&fleet.env, &n1.fleet_store, &record(false)).await.unwrap();
    assert_eq!((paused.holder.as_deref(), paused.confirmed), (Some("n1"), true));
    assert!(first.state().blocks.contains(&Block::Paused) && !first.is_fenced(), "its turn may finish");
    assert!(matches!(pause(&fleet.env, &n1.fleet_store, &record(false)).await, Err(PauseError::Already(_))));
    assert!(pause(&fleet.env, &n1.fleet_store, &record(true)).await.unwrap().confirmed);
    assert!(first.is_fenced(), "its turn was stopped");
    fleet.until("the node holds it again", SWEEP, || fleet.shares()["n1"] == 2).await;
    assert!(!fleet.seat("s000").state().is_open() && fleet.seat("s001").state().is_open());
    n1.stop().await;
    let n2 = fleet.start("n2").await;
    fleet.until("another node holds it", SWEEP, || fleet.shares().get("n2") == Some(&2)).await;
    fleet.until("the other seat works", SWEEP, || fleet.seat("s001").state().is_open()).await;
    assert!(!fleet.seat("s000").state().is_open());
    resume(&n2.fleet_store, "s000").await.unwrap();
    fleet.until("it works again", SWEEP, || fleet.seat("s000").state().is_open()).await;
    assert!(matches!(resume(&n2.fleet_store, "s000").await, Err(PauseError::NotPaused)));
}

#[tokio::test(start_paused = true)]
async fn store_without_answers_changes_nothing_until_the_leases_end() {
    let fleet = Fleet::new(10);
    let (n1, n2) = (fleet.start("n1").await, fleet.start("n2").await);
    let both = [("n1", 5), ("n2", 5)];
    fleet.shared(&both, Duration::from_secs(60)).await;
    let cut = |is_cut| [&n1, &n2].map(|node| node.cut(is_cut));
    let tokens = fleet.tokens();
    cut(true);
    let is_open = || fleet.work.held.lock().values().any(|(_, seat)| seat.state().is_open());
    fleet.until("no turn starts", TTL / 2 + Duration::from_secs(2), || !is_open()).await;
    assert_eq!((fleet.shares().len(), fleet.tokens()), (2, tokens.clone()));
    cut(false);
    fleet.until("turns start again", SWEEP, is_open).await;
    fleet.env.sleep(TTL).await;
    assert_eq!(fleet.tokens(), tokens, "no seat moved");
    cut(true);
    fleet.shared(&[], TTL).await;
    assert!(fleet.work.held.lock().values().all(|(_, seat)| seat.state().end == Some(End::Fenced)));
    cut(false);
    fleet.shared(&both, 2 * TTL).await;
}

#[tokio::test(start_paused = true)]
async fn seat_is_not_released_while_its_work_runs() {
    let fleet = Fleet::new(1);
    fleet.work.is_stuck.store(true, Ordering::Relaxed);
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 1)], SWEEP).await;
    let (_n2, began) = (fleet.start("n2").await, fleet.env.now());
    n1.running.handle.drain();
    n1.running.host.join().await;
    let took = fleet.env.now().since(began);
    assert!(took > Duration::from_secs(30) && took < Duration::from_secs(40), "{took:?}");
    assert!(fleet.seat("s000").is_fenced(), "its turn had to stop");
    fleet.env.sleep(2 * TTL).await;
    assert_eq!(fleet.work.held.lock()["s000"].0, "n1");
    // The process ends.
    n1.store.choose(|_| Fault::DropRequest);
    fleet.shared(&[("n2", 1)], TTL + SWEEP).await;
}

#[tokio::test(start_paused = true)]
async fn removed_role_is_given_up_at_once_and_a_new_one_is_claimed() {
    let fleet = Fleet::new(8);
    let (_n1, _n2) = (fleet.start("n1").await, fleet.start("n2").await);
    fleet.shared(&[("n1", 4), ("n2", 4)], Duration::from_secs(60)).await;
    fleet.apply(2);
    fleet.until("two are left", Duration::from_secs(1), || fleet.shares().values().sum::<usize>() == 2).await;
    fleet.apply(12);
    fleet.shared(&[("n1", 6), ("n2", 6)], 2 * SWEEP).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_start_together_take_their_shares_at_once() {
    let fleet = Fleet::new(100);
    let _nodes = tokio::join!(fleet.start("n1"), fleet.start("n2"), fleet.start("n3"));
    fleet.shared(&[("n1", 34), ("n2", 33), ("n3", 33)], Duration::from_secs(10)).await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert_eq!(fleet.work.begun.load(Ordering::Relaxed), 100, "no seat has moved");
}

/// In a large fleet, a listing of all seats costs the brokers more than many claims.
#[tokio::test(start_paused = true)]
async fn node_that_claims_seats_does_not_list_them_again() {
    let fleet = Fleet::new(80);
    let n1 = fleet.start("n1").await;
    let listings = Arc::new(AtomicUsize::new(0));
    let counted = listings.clone();
    n1.store.choose(move |call| {
        let is_listing =
            call.verb == BucketVerb::Index && call.bucket.ends_with("_leases") && call.about.starts_with("seat");
        counted.fetch_add(usize::from(is_listing), Ordering::Relaxed);
        Fault::Delay(Duration::from_millis(500))
    });
    fleet.shared(&[("n1", 80)], Duration::from_secs(60)).await;
    assert_eq!(listings.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn node_that_joins_gets_idle_seats_and_waits_for_running_turns() {
    let fleet = Fleet::new(90);
    let _n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 90)], Duration::from_secs(10)).await;
    let turns: Vec<_> = (0..40).map(|at| fleet.seat(&format!("s{at:03}")).begin_turn().unwrap()).collect();
    let _n2 = fleet.start("n2").await;
    fleet.shared(&[("n1", 45), ("n2", 45)], Duration::from_secs(10)).await;
    assert!((0..40).all(|at| fleet.seat(&format!("s{at:03}")).state().end.is_none()), "they have turns");

    // With a third node, some of these seats have to move.
    let _n3 = fleet.start("n3").await;
    fleet.until("only turns are left", Duration::from_secs(10), || fleet.shares().get("n1") == Some(&30)).await;
    fleet.env.sleep(Duration::from_secs(3600)).await;
    assert!((0..40).all(|at| !fleet.seat(&format!("s{at:03}")).is_fenced()), "they end in their own time");
    drop(turns);
    fleet.shared(&[("n1", 30), ("n2", 30), ("n3", 30)], Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
async fn seats_return_to_their_nodes_after_an_outage() {
    let fleet = Fleet::new(100);
    let nodes = tokio::join!(fleet.start("n1"), fleet.start("n2"), fleet.start("n3"));
    let nodes = [nodes.0, nodes.1, nodes.2];
    let shares = [("n1", 34), ("n2", 33), ("n3", 33)];
    fleet.shared(&shares, Duration::from_secs(10)).await;
    let before = fleet.work.nodes();
    for outage in [60, 180] {
        fleet.env.sleep(HINTS_STORED_WITHIN).await;
        nodes.iter().for_each(|node| node.cut(true));
        fleet.env.sleep(Duration::from_secs(outage)).await;
        assert_eq!(fleet.shares(), BTreeMap::new());
        nodes.iter().for_each(|node| node.cut(false));
        fleet.shared(&shares, Duration::from_secs(15)).await;
        let same = fleet.work.nodes().iter().filter(|(seat, node)| before[*seat] == **node).count();
        assert!(same >= 95, "{same} seats are where they were");
    }
}

#[tokio::test(start_paused = true)]
async fn node_alone_takes_a_lost_seat_back_at_once() {
    let fleet = Fleet::new(1);
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 1)], Duration::from_secs(10)).await;
    n1.cut(true);
    fleet.shared(&[], TTL).await;
    n1.cut(false);
    fleet.shared(&[("n1", 1)], Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_stops_before_it_takes_its_share_leaves_no_seat_without_a_holder() {
    let fleet = Fleet::new(90);
    let _others = tokio::join!(fleet.start("n1"), fleet.start("n2"));
    let both = [("n1", 45), ("n2", 45)];
    fleet.shared(&both, Duration::from_secs(10)).await;
    let n3 = fleet.start("n3").await;
    n3.running.posture.send_replace(decision(Posture::Shed));
    fleet.env.sleep(Duration::from_secs(10)).await;
    n3.running.posture.send_replace(decision(Posture::Serve));
    fleet.env.sleep(Duration::from_millis(100)).await;
    n3.stop().await;
    for _ in 0..60 {
        fleet.env.sleep(Duration::from_secs(1)).await;
        assert_eq!(fleet.work.begun.load(Ordering::Relaxed), 90, "no seat has moved");
    }
    fleet.shared(&both, Duration::ZERO).await;
}

#[tokio::test(start_paused = true)]
async fn client_node_in_a_crash_loop_costs_the_members_at_most_one_share() {
    for (life, least) in [(1, 12), (4, 9)] {
        let fleet = Fleet::new(12);
        let _members = tokio::join!(fleet.start("n1"), fleet.start("n2"), fleet.start("n3"));
        fleet.shared(&[("n1", 4), ("n2", 4), ("n3", 4)], SWEEP).await;
        let mut held = Vec::new();
        for number in 0..120 / life {
            let client = fleet.start(&format!("client.{number}")).await;
            fleet.env.sleep(Duration::from_secs(life)).await;
            client.kill(&fleet);
            held.push(fleet.shares().values().sum::<usize>());
        }
        assert_eq!((held.iter().min(), held.last()), (Some(&least), Some(&12)), "{held:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn quick_restart_moves_only_the_seats_of_its_node() {
    let fleet = Fleet::new(90);
    let (n1, _n2, _n3) = tokio::join!(fleet.start("n1"), fleet.start("n2"), fleet.start("n3"));
    let all = [("n1", 30), ("n2", 30), ("n3", 30)];
    fleet.shared(&all, Duration::from_secs(10)).await;
    n1.stop().await;
    let _n1 = fleet.start("n1").await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    fleet.shared(&all, Duration::ZERO).await;
    assert!(fleet.work.begun.load(Ordering::Relaxed) <= 90 + 30 + 30, "away, and back");
}
