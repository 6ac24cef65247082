//! The fleet of the unit tests: nodes on one store in memory, which counts requests and fails as a test chooses.
//!
//! A part's tests add their own fields as `P`, and their own methods in `impl Fleet<P>`.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use coordproto::api::requests::Storage;
use coordproto::company::Company;
use coordproto::posture::{Decision, Inputs, Pointer, Posture, decide};
use engine::broker::{Access, Tls};
use engine::env::Env;
use engine::jetstream::{self, Jetstream};
use engine::slots::buckets::Buckets;
use engine::store::counting::Counting;
use engine::store::faulty::{Fault, Faulty};
use engine::store::memory::Memory;
use engine::store::nats::Nats;
use engine::{Acquire, Coordination, Lease, coordination};
use kit::AnyStore;
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::control;
use crate::duties::Parts;
use crate::local::Local;
use crate::plane::{Plane, node_of, on};
use crate::runtime::values::Values;
use crate::runtime::{Applied, Runtime};

pub(crate) const TTL: Duration = Duration::from_secs(45);

/// A connection to the store.
pub(crate) type Link = Faulty<Counting<Memory>>;
/// One node's handle on the store.
pub(crate) type Joined = Coordination<Buckets<AnyStore>>;
pub(crate) type Held = Lease<Buckets<AnyStore>>;

pub(crate) struct Fleet<P = ()> {
    part: P,
    pub(crate) env: Env,
    pub(crate) memory: Memory,
    /// The connection that nodes share, unless they have [their own](Fleet::join_apart).
    pub(crate) store: Link,
    /// The requests of that connection.
    pub(crate) counts: Counting<Memory>,
    pub(crate) runtime: Runtime,
    pub(crate) dir: TempDir,
}

pub(crate) fn fleet(seed: u64) -> Fleet {
    fleet_on(Env::seeded(seed), Memory::new)
}

/// A fleet whose wall clock is paused too. A check of the tokens' base ends by that clock, so a slow test would add requests.
pub(crate) fn fleet_on_paused_clocks(seed: u64) -> Fleet {
    fleet_on(Env::simulated(seed, Env::seeded(seed).wall()), Memory::new)
}

/// A fleet whose store has ticks, counted from now.
pub(crate) fn fleet_with_bursts(seed: u64) -> Fleet {
    fleet_on(Env::seeded(seed), |env| Memory::new(env).with_bursts())
}

fn fleet_on(env: Env, memory: fn(Env) -> Memory) -> Fleet {
    let memory = memory(env.clone());
    let (counts, store) = link(&env, &memory);
    Fleet { part: (), env, memory, store, counts, runtime: Runtime::default(), dir: tempfile::tempdir().unwrap() }
}

fn link(env: &Env, memory: &Memory) -> (Counting<Memory>, Link) {
    let counts = Counting::new(memory.clone());
    (counts.clone(), Faulty::new(counts, env.clone(), |_| Fault::None))
}

impl Fleet {
    pub(crate) fn with_part<P>(self, part: P) -> Fleet<P> {
        let Fleet { part: (), env, memory, store, counts, runtime, dir } = self;
        Fleet { part, env, memory, store, counts, runtime, dir }
    }
}

impl<P> Fleet<P> {
    pub(crate) async fn join(&self, node: &str) -> Joined {
        open(&self.env, &self.store, node).await
    }

    /// Joins through a connection with its own counts and faults.
    pub(crate) async fn join_apart(&self, env: &Env, node: &str) -> (Counting<Memory>, Link, Joined) {
        let (counts, store) = link(env, &self.memory);
        let joined = open(env, &store, node).await;
        (counts, store, joined)
    }

    pub(crate) async fn plane(&self, node: &str) -> Plane {
        Plane::Test(self.join(node).await)
    }

    /// Opens a node's database, which stays when the node ends.
    pub(crate) async fn database(&self, env: &Env, node: &str) -> Local {
        Local::open(&self.dir.path().join(node), env.clone()).await.unwrap()
    }

    /// The parts of a node's duties, and what stops them.
    pub(crate) async fn parts(&self, plane: Plane, posture: watch::Receiver<Decision>) -> (Parts, watch::Sender<()>) {
        let (env, runtime, name) =
            (self.env.clone(), self.runtime.clone(), on!(&plane, store => store.owner().to_owned()));
        let local = self.database(&env, &name).await;
        let deps = control::Dependencies { env, plane, local, keyring: Default::default(), runtime };
        let (parts, stop) = Parts::of(&control::new(deps, control::Options::new(node_of(&name))).1);
        (Parts { posture, ..parts }, stop)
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

pub(crate) fn options(node: &str) -> coordination::Options {
    coordination::Options { node: Some(node.to_owned()), prefix: "t".to_owned(), replicas: 1, lease_ttl: TTL }
}

pub(crate) async fn open(env: &Env, store: &Link, node: &str) -> Joined {
    let store = AnyStore::new(store.clone());
    Box::pin(Coordination::open(env.clone(), &store, options(node))).await.unwrap()
}

/// Joins the fleet of a real broker, as `engine::connect` does.
pub(crate) async fn connect(url: &str, node: &str, lease_ttl: Duration) -> Joined {
    let env = Env::system();
    let access = Access::external(url, None, Tls::default()).unwrap();
    let base = access.connect_options().await.unwrap();
    let link = Jetstream::connect(env.clone(), access.urls(), base, jetstream::Options::named(node)).await.unwrap();
    let store = AnyStore::new(Nats::new(link, Storage::File));
    Box::pin(Coordination::open(env, &store, coordination::Options { lease_ttl, ..options(node) })).await.unwrap()
}

/// Takes a node's presence, which must be free.
pub(crate) async fn announce(node: &Joined, about: Value) -> Held {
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
