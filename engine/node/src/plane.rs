//! The fleet's coordination store as a node uses it: over NATS, or in memory for a single node.
//!
//! One type for both, so that few parts above are generic. Uses [`engine::Coordination`]. Tests: those of its callers.

pub(crate) mod ask;
pub(crate) mod duty;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use coordproto::clock::Offsets;
use coordproto::presence::{Presence, is_program};
use coordproto::slot::Slot;
use engine::broadcast::Broadcast;
use engine::bursts::Bursts;
use engine::env::Env;
use engine::lease::LeaseView;
use engine::slots::buckets::Buckets;
use engine::store::Store;
use engine::store::memory::Memory;
use engine::{Coordination, Error, Unknown, election};
use jiff::Timestamp;
use serde_json::Value;

pub(crate) use engine::coordination::once::SETTLE_WITHIN;

/// How old the names of the nodes may be. The seat host reads them every 5 s, so they cost no request.
pub(crate) const NAMES_WITHIN: Duration = Duration::from_secs(6);

/// The coordination store of a node. Cheap to clone.
#[derive(Clone)]
pub enum Plane {
    /// Over a broker, for a fleet.
    Nats(Coordination),
    /// In this process, for a single node.
    Memory(Coordination<Buckets<Memory>>),
    /// On a store of a test, such as one with faults or on simulated brokers.
    #[cfg(test)]
    Test(Coordination<Buckets<kit::AnyStore>>),
}

impl From<Coordination> for Plane {
    fn from(coordination: Coordination) -> Plane {
        Plane::Nats(coordination)
    }
}

impl From<Coordination<Buckets<Memory>>> for Plane {
    fn from(coordination: Coordination<Buckets<Memory>>) -> Plane {
        Plane::Memory(coordination)
    }
}

/// Runs an expression on the coordination handle, whatever its store.
#[cfg(not(test))]
macro_rules! on {
    ($plane:expr, $handle:ident => $work:expr) => {
        match $plane {
            $crate::plane::Plane::Nats($handle) => $work,
            $crate::plane::Plane::Memory($handle) => $work,
        }
    };
}

/// Each store compiles the engine's generic code again, so unit tests have only one.
#[cfg(test)]
macro_rules! on {
    ($plane:expr, $handle:ident => $work:expr) => {
        match $plane {
            $crate::plane::Plane::Test($handle) => $work,
            _ => panic!("a unit test needs Plane::Test"),
        }
    };
}
pub(crate) use on;

impl Plane {
    /// When the bucket `objects` was created. It tells this store from every other one, also from a restored copy.
    pub(crate) async fn created(&self) -> Result<Option<jiff::Timestamp>, engine::Unknown> {
        use engine::store::Bucket;
        on!(self, store => {
            let objects = bucket_of(store, &coordproto::slot::OBJECTS);
            objects.standing(objects.deadline()).await.map(|_| objects.notes().created())
        })
    }

    /// Messages to every node that listens now.
    pub fn broadcast(&self) -> &Broadcast {
        on!(self, store => store.broadcast())
    }

    /// Gathers the requests that no caller waits for.
    pub(crate) fn bursts(&self) -> &Bursts {
        on!(self, store => store.bursts())
    }

    /// Whether the brokers answer this node, but have been slow for some seconds.
    pub(crate) fn is_overloaded(&self) -> bool {
        on!(self, store => store.is_overloaded())
    }

    /// A time limit for this many requests in a row. See [`Coordination::allow_for_distance`].
    pub(crate) fn allow(&self, usual: Duration, requests: u32) -> Duration {
        on!(self, store => store.allow_for_distance(usual, requests))
    }

    /// This node's clock beside those of the members. It sends no request.
    pub(crate) fn offsets(&self, env: &Env) -> Offsets {
        on!(self, store => store.clocks().offsets(env))
    }

    /// The time for every decision that other nodes share. It is this node's, unless the members contradict that.
    pub(crate) fn time(&self, env: &Env) -> Timestamp {
        self.offsets(env).fleet_time()
    }

    /// The epoch of the fleet's company, confirmed by a quorum.
    pub(crate) async fn confirmed_epoch(&self) -> Result<Option<u64>, Unknown> {
        let target = election::by_quorum(async { on!(self, store => store.config().target().await) });
        Ok(Box::pin(target).await?.map(|target| target.epoch))
    }

    /// The ids of the nodes whose presence is current.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn live_nodes(&self) -> Result<Vec<String>, Error> {
        Ok(self.presence().await?.into_keys().collect())
    }

    /// What each live node says about itself, as it is stored. [`Presence::read`] decodes it.
    ///
    /// # Errors
    /// As [`Plane::live_nodes`].
    pub async fn presence(&self) -> Result<BTreeMap<String, Value>, Error> {
        let leases = self.node_leases().await?;
        let node = |lease: LeaseView| {
            let id = lease.resource.name().strip_prefix("node:")?.to_owned();
            Some((id, lease.meta.unwrap_or_default()))
        };
        Ok(leases.into_iter().filter_map(node).collect())
    }

    /// What each live node says about itself, by its id. An error is that of [`Plane::live_nodes`].
    pub(crate) async fn nodes(&self) -> Result<Nodes, Error> {
        Ok(nodes_of(&self.node_leases().await?))
    }

    /// The presences of the live nodes, without those of library programs.
    pub(crate) async fn node_leases(&self) -> Result<Vec<LeaseView>, Error> {
        let mut leases = on!(self, store => store.list("node").await)?;
        leases.retain(is_node);
        Ok(leases)
    }

    /// The live nodes whose builds do not know this version of the company document.
    pub(crate) async fn nodes_before(&self, version: u32) -> Result<Vec<String>, Error> {
        // A node that names no version is known to read only the first.
        let older = self.nodes().await?.into_iter().filter(|(_, about)| about.company_version.unwrap_or(1) < version);
        Ok(older.map(|(id, _)| id).collect())
    }
}

/// What live nodes say about themselves, by id.
pub(crate) type Nodes = BTreeMap<String, Presence>;

pub(crate) fn bucket_of<'a, S: Store>(store: &'a Coordination<Buckets<S>>, slot: &Slot) -> &'a S::Bucket {
    &store.buckets().iter().find(|(open, _)| open.name == slot.name).expect("all slots are open").1
}

/// The members as a node knows them. A client node takes the list of the member that started last, whose file is the newest.
pub(crate) fn members_of<'a>(about: &'a Presence, present: &'a Nodes) -> Option<&'a BTreeSet<String>> {
    if about.client != Some(true) {
        return about.brokers.as_ref();
    }
    let members = present.iter().filter(|(id, about)| about.brokers.iter().any(|all| all.contains(*id)));
    members.max_by_key(|(_, about)| about.started_at)?.1.brokers.as_ref()
}

/// Whether a lease of the class `node` is a node's. Library programs announce themselves in the same class.
pub(crate) fn is_node(lease: &LeaseView) -> bool {
    !is_program(lease.meta.as_ref())
}

/// Reads the nodes in a listing of the class `node`.
pub(crate) fn nodes_of(leases: &[LeaseView]) -> Nodes {
    let node = |lease: &LeaseView| {
        Some((lease.resource.name().strip_prefix("node:")?.to_owned(), Presence::read(lease.meta.as_ref())))
    };
    leases.iter().filter(|lease| is_node(lease)).filter_map(node).collect()
}

/// The node of a lease's owner: an owner is a node and the number of its process.
pub(crate) fn node_of(owner: &str) -> String {
    coordproto::record::brake::node_of(owner).to_owned()
}

/// A node's id is in hexadecimal digits, because it may have dots.
pub(crate) fn subject(topic: &str, node: &str) -> String {
    node.bytes().fold(format!("{topic}."), |mut subject, byte| {
        write!(subject, "{byte:02x}").expect("a string takes every write");
        subject
    })
}
