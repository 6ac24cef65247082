//! What whole nodes ask for while nothing happens.

use crewlet_agents::inbox::{Inboxes, SkipLog};
use crewlet_agents::mcp::Servers;
use crewlet_agents::turn::{self, Turns};
use crewlet_cluster::monitor::{self, Joined, Monitor};
use crewlet_state::database::Database;
use crewlet_state::observe::faults::Faults;
use crewlet_state::observe::waits::Waits;
use crewlet_state::seal::Keyring;
use engine::store::counting::RequestCounts;
use nodeproto::fault::Kind;
use tempfile::TempDir;

use super::bursts::record;
use super::*;
use crate::control::{self, Control};
use crate::duties::{Parts, gauges, ingress, maintenance, schedule};

/// The other parts of a node, beside its seat host.
async fn start_rest(fleet: &Fleet, node: &Node, dir: &TempDir, name: &str) -> (Task<()>, Turns) {
    let (env, fleet_store, runtime) = (fleet.env.clone(), node.fleet_store.clone(), fleet.runtime.clone());
    let local = Database::open(&dir.path().join(name), env.clone()).await.unwrap();
    let (keyring, servers) = (Keyring::default(), Servers::new(env.clone()));
    let deps = control::Dependencies {
        env: env.clone(),
        fleet_store: fleet_store.clone(),
        local: local.clone(),
        keyring,
        runtime: runtime.clone(),
    };
    let (reconciler, control): (_, Control) = control::new(deps, control::Options::new(name));
    let (monitor, _) = start_monitor(fleet, node, &local, name);
    let gauges = start_gauges(fleet, &fleet_store, control.watch()).await;
    let skips = SkipLog::new(&env, &fleet_store, &local);
    let inboxes = Inboxes::new(env.clone(), fleet_store.clone(), runtime.clone(), 4, Waits::new(env.clone()), skips);
    let turns = Turns::new(Faults::new(env.clone()), turn::TurnOptions { env, fleet_store, local, runtime, servers });
    let running = async move {
        let _parts = (monitor, gauges);
        let reconcile = async { reconciler.run().await.unwrap() };
        let (parts, _runs) = Parts::of(&control);
        let duties = async { tokio::join!(ingress::run(&parts), schedule::run(&parts), maintenance::run(&parts)) };
        tokio::join!(reconcile, duties, inboxes.run(&parts.faults.lossy));
    };
    (tasks::spawn(running), turns)
}

fn start_monitor(fleet: &Fleet, node: &Node, local: &Database, name: &str) -> (Monitor, Faults) {
    let (env, faults) = (fleet.env.clone(), Faults::new(fleet.env.clone()));
    let (members, lease_ttl) = (Default::default(), Duration::from_secs(45));
    let monitor =
        Monitor::start(monitor::Options { env, node: name.to_owned(), members, lease_ttl, faults: faults.clone() });
    let present = watch::channel(true).1;
    monitor.joined(Joined {
        fleet_store: node.fleet_store.clone(),
        local: local.clone(),
        present,
        runtime: fleet.runtime.clone(),
    });
    (monitor, faults)
}

async fn start_gauges(fleet: &Fleet, fleet_store: &FleetStore, posture: watch::Receiver<Decision>) -> Task<()> {
    let (parts, _runs) = fleet.parts(fleet_store.clone(), posture).await;
    tasks::spawn(async move {
        let _runs = _runs;
        gauges::run(&parts).await;
    })
}

/// A scan creates and deletes a consumer.
fn requests(calls: RequestCounts) -> u64 {
    calls.total() + calls.key_scans
}

#[tokio::test(start_paused = true)]
async fn node_at_rest_asks_at_most_sixty_requests_a_minute_beside_its_renewals() {
    let (fleet, dir) = (Fleet::new(100), tempfile::tempdir().unwrap());
    // The duty of the gauges has its own bound, so its holder has a connection of its own here.
    let (of_gauges, posture) = (CountingStore::new(fleet.memory.clone()), watch::Sender::new(decision(Posture::Serve)));
    let store = FaultyStore::new(of_gauges.clone(), fleet.env.clone(), |_| Fault::None);
    let holder = crate::testing::open(&fleet.env, &store, "holder").await;
    let _holder = start_gauges(&fleet, &holder, posture.subscribe()).await;
    let nodes = tokio::join!(fleet.start("n1"), fleet.start("n2"));
    let nodes = [("n1", nodes.0), ("n2", nodes.1)];
    let mut rest = Vec::new();
    for (name, node) in &nodes {
        rest.push(start_rest(&fleet, node, &dir, name).await);
    }
    fleet.shared(&[("n1", 50), ("n2", 50)], Duration::from_secs(10)).await;
    fleet.env.sleep(Duration::from_secs(120)).await;
    for (_, node) in &nodes {
        node.counted.take();
    }
    of_gauges.take();
    let minutes = 30;
    fleet.env.sleep(Duration::from_secs(60 * minutes)).await;
    let calls = of_gauges.take();
    assert!((20..=40).contains(&(requests(calls) / minutes)), "the gauges: {calls:?}");
    for (name, node) in &nodes {
        let calls = node.counted.take();
        // Each seat and the presence are renewed three times within a TTL.
        let renewals = 51 * 4 * minutes;
        let each_minute = (requests(calls) - renewals) / minutes;
        assert!((20..=60).contains(&each_minute), "{name}: {each_minute} a minute; {calls:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_at_rest_asks_at_whole_seconds_and_sweeps_as_often() {
    let (fleet, dir) = (Fleet::with_bursts(4), tempfile::tempdir().unwrap());
    let began = fleet.env.now();
    fleet.env.sleep(Duration::from_millis(337)).await;
    // The first node takes the duties, and the second keeps asking for them.
    let n1 = fleet.start("n1").await;
    let _first = start_rest(&fleet, &n1, &dir, "n1").await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    let n2 = fleet.start("n2").await;
    let _second = start_rest(&fleet, &n2, &dir, "n2").await;
    fleet.env.sleep(Duration::from_secs(120)).await;
    // Renewals keep their own times.
    let reads = record(&fleet, &n2, Duration::ZERO, |call| call.verb != BucketVerb::Put);
    fleet.env.sleep(Duration::from_secs(600)).await;
    let reads = reads.lock();
    for bucket in ["leases", "duties", "config", "cooldowns"] {
        let times: Vec<Duration> =
            reads.iter().filter(|read| read.bucket.ends_with(bucket)).map(|read| read.at.since(began)).collect();
        assert!(times.len() >= 39 && times.iter().all(|at| at.subsec_millis() == 0), "{bucket}: {times:?}");
        assert!(bucket != "leases" || times.windows(2).all(|pair| pair[1] - pair[0] <= SWEEP), "{times:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn reads_that_time_out_are_an_overload_while_writes_are_stored() {
    for (of_writes, expected) in [(Fault::None, Kind::Overloaded), (Fault::DropRequest, Kind::NoQuorum)] {
        let (fleet, dir) = (Fleet::new(1), tempfile::tempdir().unwrap());
        let node = fleet.start("n1").await;
        let local = Database::open(&dir.path().join("n1"), fleet.env.clone()).await.unwrap();
        let (_monitor, faults) = start_monitor(&fleet, &node, &local, "n1");
        let kinds = || {
            let kinds = faults.all().into_iter().map(|fault| fault.kind);
            kinds.filter(|kind| matches!(kind, Kind::Overloaded | Kind::NoQuorum)).collect::<Vec<_>>()
        };
        node.store.choose(move |call| if call.verb == BucketVerb::Put { of_writes } else { Fault::DropRequest });
        fleet.env.sleep(Duration::from_secs(60)).await;
        assert_eq!(kinds(), [expected]);
        node.store.choose(|_| Fault::None);
        fleet.env.sleep(Duration::from_secs(30)).await;
        assert_eq!(kinds(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn programs_with_the_first_ids_neither_watch_nor_count_as_silent() {
    let (fleet, dir) = (Fleet::new(1), tempfile::tempdir().unwrap());
    let mut others = Vec::new();
    for (id, status) in [("a", json!("ready")), ("b", json!({})), ("n2", json!({"company_version": 1}))] {
        let (_, link, store) = fleet.join_apart(&fleet.env, id).await;
        others.push((link, crate::testing::announce(&store, status).await, store));
    }
    let node = fleet.start("n1").await;
    let (_monitor, faults) =
        start_monitor(&fleet, &node, &Database::open(&dir.path().join("n1"), fleet.env.clone()).await.unwrap(), "n1");
    others[1..].iter().for_each(|(link, ..)| link.choose(|_| Fault::DropRequest));
    fleet.env.sleep(Duration::from_secs(60)).await;
    let silent = faults.all().into_iter().filter(|fault| fault.kind == Kind::NodeSilent);
    assert_eq!(silent.map(|fault| fault.subject).collect::<Vec<_>>(), ["n2"]);
}
