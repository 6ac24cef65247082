//! The fleet of the unit tests: nodes on one store in memory, which counts requests and fails as a test chooses.
//!
//! A part's tests add their own fields as `P`, and their own methods in `impl Fleet<P>`. Only the crate that has
//! the type can add those, so each crate of the node includes this file.

#![allow(dead_code, reason = "each crate uses a part of it")]

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use coordproto::jetstream::requests::StorageType;
use crewlet_state::applied::values::Values;
use crewlet_state::applied::{Applied, Runtime};
use crewlet_state::database::Database;
use crewlet_state::fleet_store::{FleetStore, NodeStore};
use engine::broker::{Access, Tls};
use engine::env::Env;
use engine::jetstream::{self, Jetstream};
use engine::store::counting::CountingStore;
use engine::store::faulty::{Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::store::nats::NatsStore;
use engine::{Acquire, Lease, coordination};
use nodeproto::company::Company;
use nodeproto::posture::{Decision, Inputs, Pointer, Posture, decide};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) const TTL: Duration = Duration::from_secs(45);

/// A connection to the store.
pub(crate) type Link = FaultyStore<CountingStore<MemoryStore>>;
pub(crate) type Held = Lease<NodeStore>;

pub(crate) struct Fleet<P = ()> {
    part: P,
    pub(crate) env: Env,
    pub(crate) memory: MemoryStore,
    /// The connection that nodes share, unless they have [their own](Fleet::join_apart).
    pub(crate) store: Link,
    /// The requests of that connection.
    pub(crate) counts: CountingStore<MemoryStore>,
    pub(crate) runtime: Runtime,
    pub(crate) dir: TempDir,
}

pub(crate) fn fleet(seed: u64) -> Fleet {
    fleet_on(Env::seeded(seed), MemoryStore::new)
}

/// A fleet whose wall clock is paused too. A check of the tokens' base ends by that clock, so a slow test would add requests.
pub(crate) fn fleet_on_paused_clocks(seed: u64) -> Fleet {
    fleet_on(Env::simulated(seed, Env::seeded(seed).wall()), MemoryStore::new)
}

/// A fleet whose store has ticks, counted from now.
pub(crate) fn fleet_with_bursts(seed: u64) -> Fleet {
    fleet_on(Env::seeded(seed), |env| MemoryStore::new(env).with_bursts())
}

fn fleet_on(env: Env, memory: fn(Env) -> MemoryStore) -> Fleet {
    let memory = memory(env.clone());
    let (counts, store) = link(&env, &memory);
    Fleet { part: (), env, memory, store, counts, runtime: Runtime::default(), dir: tempfile::tempdir().unwrap() }
}

fn link(env: &Env, memory: &MemoryStore) -> (CountingStore<MemoryStore>, Link) {
    let counts = CountingStore::new(memory.clone());
    (counts.clone(), FaultyStore::new(counts, env.clone(), |_| Fault::None))
}

impl Fleet {
    pub(crate) fn with_part<P>(self, part: P) -> Fleet<P> {
        let Fleet { part: (), env, memory, store, counts, runtime, dir } = self;
        Fleet { part, env, memory, store, counts, runtime, dir }
    }
}

impl<P> Fleet<P> {
    pub(crate) async fn join(&self, node: &str) -> FleetStore {
        open(&self.env, &self.store, node).await
    }

    /// Joins through a connection with its own counts and faults.
    pub(crate) async fn join_apart(&self, env: &Env, node: &str) -> (CountingStore<MemoryStore>, Link, FleetStore) {
        let (counts, store) = link(env, &self.memory);
        let joined = open(env, &store, node).await;
        (counts, store, joined)
    }

    /// Opens a node's database, which stays when the node ends.
    pub(crate) async fn database(&self, env: &Env, node: &str) -> Database {
        Database::open(&self.dir.path().join(node), env.clone()).await.unwrap()
    }

    pub(crate) fn within(&self, time: Duration) -> kit::Wait {
        kit::Wait::new(&self.env, time)
    }
}

impl<P> Deref for Fleet<P> {
    type Target = P;

    fn deref(&self) -> &P {
        &self.part
    }
}

impl<P> DerefMut for Fleet<P> {
    fn deref_mut(&mut self) -> &mut P {
        &mut self.part
    }
}

pub(crate) fn options(node: &str) -> coordination::CoordinationOptions {
    coordination::CoordinationOptions {
        node: Some(node.to_owned()),
        prefix: "t".to_owned(),
        replicas: 1,
        lease_ttl: TTL,
    }
}

pub(crate) async fn open(env: &Env, store: &Link, node: &str) -> FleetStore {
    FleetStore::open(env.clone(), store, options(node)).await.unwrap()
}

/// Joins the fleet of a real broker, as `engine::connect` does.
pub(crate) async fn connect(url: &str, node: &str, lease_ttl: Duration) -> FleetStore {
    let env = Env::system();
    let access = Access::external(url, None, Tls::default()).unwrap();
    let base = access.connect_options().await.unwrap();
    let link =
        Jetstream::connect(env.clone(), access.urls(), base, jetstream::ConnectionOptions::named(node)).await.unwrap();
    let store = NatsStore::new(link, StorageType::File);
    FleetStore::open(env, &store, coordination::CoordinationOptions { lease_ttl, ..options(node) }).await.unwrap()
}

/// Takes a node's presence, which must be free.
pub(crate) async fn announce(node: &FleetStore, about: Value) -> Held {
    match node.announce(about).await.unwrap() {
        Acquire::Held(presence) => presence,
        Acquire::Refused(by) => panic!("{}: {by}", node.node()),
    }
}

/// A company without secrets.
pub(crate) fn applied(epoch: u64, document: &Value) -> Arc<Applied> {
    Arc::new(Applied {
        epoch,
        revision: "cfg-1".to_owned(),
        activated_at: jiff::Timestamp::UNIX_EPOCH,
        company: Company::read(document).unwrap(),
        values: Values::new(BTreeMap::new(), Arc::new(|_| None)),
    })
}

pub(crate) fn decision(posture: Posture) -> Decision {
    let serves = Inputs { pointer: Pointer::Epoch(1), applied: Some(1), ..Inputs::default() };
    Decision { posture, ..decide(&serves, Duration::ZERO) }
}
