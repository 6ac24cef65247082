//! The fleet's store as a node uses it: the engine's handle, and the records that only nodes keep.
//!
//! The store below is NATS, or memory for a single node. Uses [`engine::Coordination`] and [`crate::slots`]. Tests: those of its
//! callers.

pub mod ask;
pub mod duty;
mod nats_buckets;
mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use coordproto::clock::ClockOffsets;
use coordproto::slot::{CHANGES, CHANNELS, CLAIMS, CONFIG, HISTORIES, INBOX, INTEGRATIONS, LEDGER, OBJECTS, Slot};
pub use engine::coordination::once::SETTLE_TIMEOUT;
use engine::env::Env;
use engine::lease::LeaseView;
use engine::slots::buckets::Buckets;
use engine::slots::table::Table;
use engine::store::any::{AnyBucket, AnyStore};
use engine::store::{Bucket, Store, sweep};
use engine::{Connect, Coordination, Error, Unknown, coordination, failover};
use jiff::Timestamp;
use nodeproto::presence::{Presence, is_program};
use serde_json::Value;

pub use self::nats_buckets::NatsBuckets;
use crate::applied::Applied;
use crate::slots::brakes::Brakes;
use crate::slots::changes::Journals;
use crate::slots::conversations::Conversations;
use crate::slots::histories::Histories;
use crate::slots::inbox::Inbox;
use crate::slots::keys::Keys;
use crate::slots::newest_bodies::NewestBodies;
use crate::slots::outcomes::Outcomes;
use crate::slots::revisions::Revisions;
use crate::slots::{Chains, OpenSlot, Registrations};

/// How old the names of the nodes may be. The seat host reads them every 5 s, so they cost no request.
pub const NAMES_WITHIN: Duration = Duration::from_secs(6);

/// The one type of store below a node. A test puts faults or simulated brokers into it.
pub type NodeStore = Buckets<AnyStore>;

/// The store of a node. It has every method of the engine's [`Coordination`] too. Clones share everything.
#[derive(Clone)]
pub struct FleetStore(Arc<FleetStoreInner>);

struct FleetStoreInner {
    coordination: Coordination<NodeStore>,
    buckets: Vec<(&'static Slot, AnyBucket)>,
    nats: Option<NatsBuckets>,
    brakes: Brakes<NodeStore>,
    chains: Chains<NodeStore>,
    changes: Journals<NodeStore>,
    conversations: Conversations<NodeStore>,
    histories: Histories<NodeStore>,
    inbox: Inbox<NodeStore>,
    keys: Keys<NodeStore>,
    newest_bodies: NewestBodies<NodeStore>,
    outcomes: Outcomes<NodeStore>,
    registrations: Registrations<NodeStore>,
    revisions: Revisions<NodeStore>,
}

impl Deref for FleetStore {
    type Target = Coordination<NodeStore>;

    fn deref(&self) -> &Coordination<NodeStore> {
        &self.0.coordination
    }
}

impl FleetStore {
    /// Connects to NATS, and opens and checks every bucket.
    ///
    /// # Errors
    /// Those of the connection, or the buckets that cannot be used.
    pub async fn connect(connect: Connect) -> Result<FleetStore, Error> {
        Ok(FleetStore::new(Box::pin(connect.all_buckets().open_over(AnyStore::new)).await?))
    }

    /// Opens and checks every bucket of `store`.
    ///
    /// # Errors
    /// An invalid setting, or the buckets that cannot be used.
    pub async fn open(
        env: Env,
        store: &impl Store,
        options: coordination::CoordinationOptions,
    ) -> Result<FleetStore, Error> {
        Ok(FleetStore::new(Box::pin(Coordination::open(env, &AnyStore::new(store.clone()), options)).await?))
    }

    /// Every bucket of `coordination` must be open.
    fn new(coordination: Coordination<NodeStore>) -> FleetStore {
        let shared = |slot| coordination.buckets().of(slot).clone();
        let open = |slot| OpenSlot::of(shared(slot));
        let buckets = coordination.buckets().opened();
        FleetStore(Arc::new(FleetStoreInner {
            nats: NatsBuckets::among(&buckets),
            buckets,
            brakes: Brakes::on(shared(&CHANGES)),
            chains: Table::on(shared(&CHANNELS)),
            changes: Journals::on(shared(&CHANGES)),
            conversations: Conversations::on(open(&INBOX), open(&LEDGER), open(&HISTORIES)),
            histories: Histories::on(open(&HISTORIES)),
            inbox: Inbox::on(open(&INBOX)),
            keys: Table::on(shared(&OBJECTS)),
            newest_bodies: NewestBodies::on(open(&CLAIMS)),
            outcomes: Outcomes::on(open(&LEDGER)),
            registrations: Table::on(shared(&INTEGRATIONS)),
            revisions: Revisions::on(open(&CONFIG), coordination.config().clone()),
            coordination,
        }))
    }

    /// The engine's own handle.
    pub fn coordination(&self) -> &Coordination<NodeStore> {
        &self.0.coordination
    }

    /// Seats that ended the processes that worked them.
    pub fn brakes(&self) -> &Brakes<NodeStore> {
        &self.0.brakes
    }

    /// The counts of the asks that follow from one turn.
    pub fn chains(&self) -> &Chains<NodeStore> {
        &self.0.chains
    }

    /// What changed in the fleet lately.
    pub fn changes(&self) -> &Journals<NodeStore> {
        &self.0.changes
    }

    /// Seals and erases the records that hold conversations.
    pub fn conversations(&self) -> &Conversations<NodeStore> {
        &self.0.conversations
    }

    /// What was said last in the turns of each seat.
    pub fn histories(&self) -> &Histories<NodeStore> {
        &self.0.histories
    }

    /// Deliveries that wait for a seat.
    pub fn inbox(&self) -> &Inbox<NodeStore> {
        &self.0.inbox
    }

    /// The keys that seal the fleet's records, wrapped.
    pub fn keys(&self) -> &Keys<NodeStore> {
        &self.0.keys
    }

    /// The newest body of each source whose deliveries have no id.
    pub fn newest_bodies(&self) -> &NewestBodies<NodeStore> {
        &self.0.newest_bodies
    }

    /// How each delivery ended.
    pub fn outcomes(&self) -> &Outcomes<NodeStore> {
        &self.0.outcomes
    }

    /// How far the reconcile loop got with each integration.
    pub fn registrations(&self) -> &Registrations<NodeStore> {
        &self.0.registrations
    }

    /// Copies and trials of the company's revisions, and the starts of its schedules.
    pub fn revisions(&self) -> &Revisions<NodeStore> {
        &self.0.revisions
    }

    /// Every slot with its bucket, in the order of the table.
    pub fn buckets(&self) -> &[(&'static Slot, AnyBucket)] {
        &self.0.buckets
    }

    /// The bucket of a slot.
    pub fn bucket(&self, slot: &Slot) -> &AnyBucket {
        &self.0.buckets.iter().find(|(open, _)| open.name == slot.name).expect("all slots are open").1
    }

    /// The buckets as streams with replicas and sizes. `None` for a store in memory.
    pub fn nats(&self) -> Option<&NatsBuckets> {
        self.0.nats.as_ref()
    }

    /// Deletes old removal markers from every bucket that keeps them, and logs the results.
    pub async fn sweep_markers(&self) {
        // The log has each bucket's result, and the next sweep repeats what failed.
        let _logged = sweep::coordination_markers(self.buckets(), sweep::MARKER_RETENTION).await;
    }

    /// When the bucket `objects` was created. It tells this store from every other one, also from a restored copy.
    pub async fn created(&self) -> Result<Option<Timestamp>, Unknown> {
        let objects = self.bucket(&OBJECTS);
        objects.stream_state(objects.deadline()).await?;
        Ok(objects.notes().created())
    }

    /// This node's clock beside those of the members. It sends no request.
    pub fn offsets(&self, env: &Env) -> ClockOffsets {
        self.clocks().offsets(env)
    }

    /// The time for every decision that other nodes share. It is this node's, unless the members contradict that.
    pub fn time(&self, env: &Env) -> Timestamp {
        self.offsets(env).fleet_time()
    }

    /// The epoch of the fleet's company, confirmed by a quorum.
    pub async fn confirmed_epoch(&self) -> Result<Option<u64>, Unknown> {
        let target = failover::by_quorum(self.config().target());
        Ok(Box::pin(target).await?.map(|target| target.epoch))
    }

    /// Whether the fleet has no newer company than this one. A quorum confirms that, because its callers delete.
    pub async fn is_current(&self, applied: &Applied) -> Result<bool, Unknown> {
        Ok(self.confirmed_epoch().await? == Some(applied.epoch))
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
    /// As [`FleetStore::live_nodes`].
    pub async fn presence(&self) -> Result<BTreeMap<String, Value>, Error> {
        let leases = self.node_leases().await?;
        let node = |lease: LeaseView| {
            let id = lease.resource.name().strip_prefix("node:")?.to_owned();
            Some((id, lease.meta.unwrap_or_default()))
        };
        Ok(leases.into_iter().filter_map(node).collect())
    }

    /// What each live node says about itself, by its id. An error is that of [`FleetStore::live_nodes`].
    pub async fn nodes(&self) -> Result<Nodes, Error> {
        Ok(nodes_of(&self.node_leases().await?))
    }

    /// The presences of the live nodes, without those of library programs.
    pub async fn node_leases(&self) -> Result<Vec<LeaseView>, Error> {
        let mut leases = self.list("node").await?;
        leases.retain(is_node);
        Ok(leases)
    }

    /// The live nodes whose builds do not know this version of the company document.
    pub async fn nodes_before(&self, version: u32) -> Result<Vec<String>, Error> {
        // A node that names no version is known to read only the first.
        let older = self.nodes().await?.into_iter().filter(|(_, about)| about.company_version.unwrap_or(1) < version);
        Ok(older.map(|(id, _)| id).collect())
    }
}

/// What live nodes say about themselves, by id.
pub type Nodes = BTreeMap<String, Presence>;

/// The members as a node knows them. A client node takes the list of the member that started last, whose file is the newest.
pub fn members_of<'a>(about: &'a Presence, present: &'a Nodes) -> Option<&'a BTreeSet<String>> {
    if about.client != Some(true) {
        return about.brokers.as_ref();
    }
    let members = present.iter().filter(|(id, about)| about.brokers.iter().any(|all| all.contains(*id)));
    members.max_by_key(|(_, about)| about.started_at)?.1.brokers.as_ref()
}

/// Whether a lease of the class `node` is a node's. Library programs announce themselves in the same class.
pub fn is_node(lease: &LeaseView) -> bool {
    !is_program(lease.meta.as_ref())
}

/// Reads the nodes in a listing of the class `node`.
pub fn nodes_of(leases: &[LeaseView]) -> Nodes {
    let node = |lease: &LeaseView| {
        Some((lease.resource.name().strip_prefix("node:")?.to_owned(), Presence::read(lease.meta.as_ref())))
    };
    leases.iter().filter(|lease| is_node(lease)).filter_map(node).collect()
}

/// The node of a lease's owner: an owner is a node and the number of its process.
pub fn node_of(owner: &str) -> String {
    nodeproto::record::brake::node_of(owner).to_owned()
}

/// A node's id is in hexadecimal digits, because it may have dots.
pub fn subject(topic: &str, node: &str) -> String {
    node.bytes().fold(format!("{topic}."), |mut subject, byte| {
        write!(subject, "{byte:02x}").expect("a string takes every write");
        subject
    })
}
