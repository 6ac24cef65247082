//! Opens a handle over a store: the fleet's own, or that of a group of shards.
//!
//! Uses [`Buckets`] and [`Leases`]. Tests: `tests/src/cases/coordination.rs`, `engine/tests/engine/connect.rs`.

use std::sync::Arc;

use coordproto::answer::BadArgument;
use coordproto::key::{Resource, escaped};
use coordproto::record::hints::is_transient;
use coordproto::slot::{DUTIES, EPOCHS, LEASES, RetentionSettings, SLOTS, Slot};
use parking_lot::Mutex;

use super::beats::RenewalSchedule;
use super::keeper::LeaseKeeper;
use super::records::FleetRecords;
use super::waiters::{Peers, Queues};
use super::{Coordination, CoordinationInner, CoordinationOptions, Error};
use crate::broadcast::Broadcast;
use crate::broker::EmbeddedCluster;
use crate::env::Env;
use crate::jetstream::Jetstream;
use crate::lease::{GroupTerms, LeaseConfig, Leases};
use crate::slots::BucketSettings;
use crate::slots::buckets::Buckets;
use crate::store::Store;

/// The slots that every handle needs.
pub(super) const LEASE_SLOTS: &[&Slot] = &[&LEASES, &DUTIES, &EPOCHS];

/// The settings of a handle beyond its [`CoordinationOptions`].
pub(super) struct OpeningOptions {
    /// The slots whose buckets open at once. Each other one opens at its first use.
    pub(super) slots: &'static [&'static Slot],
    pub(super) embedded: Option<EmbeddedCluster>,
}

#[doc(hidden)]
impl<S: Store> Coordination<Buckets<S>> {
    /// Opens every bucket of `store`, and starts to renew leases.
    ///
    /// # Errors
    /// An invalid setting, before anything is sent; or the buckets that cannot be used.
    pub async fn open(env: Env, store: &S, options: CoordinationOptions) -> Result<Coordination<Buckets<S>>, Error> {
        let opening = OpeningOptions { slots: &SLOTS, embedded: None };
        Coordination::with(env, store, options, opening).await
    }

    pub(super) async fn with(
        env: Env,
        store: &S,
        options: CoordinationOptions,
        opening: OpeningOptions,
    ) -> Result<Coordination<Buckets<S>>, Error> {
        let CoordinationOptions { node, prefix, replicas, lease_ttl } = options;
        let has_stable_name = node.as_deref().is_some_and(|node| !is_transient(node));
        let node = node.unwrap_or_else(|| format!("{:012x}", env.random() >> 16));
        // Checks the name now, because it becomes part of a lease's name.
        presence_of(&node)?;
        let settings = BucketSettings {
            prefix,
            replicas,
            retention: RetentionSettings { lease_ttl, ..RetentionSettings::default() },
        };
        let store = Buckets::open_slots(&env, store, &settings, opening.slots).await?;
        let config = LeaseConfig { prefix: settings.prefix.clone(), replicas, lease_ttl };
        let leases = Leases::open(env.clone(), &store, &config).await?;
        let records = Arc::new(FleetRecords::new(&store));
        let broadcast = store.broadcast().below(&settings.prefix);
        let parts = HandleParts { env, store, node, has_stable_name, settings, leases, records, broadcast };
        Ok(Coordination(Arc::new(CoordinationInner { embedded: opening.embedded, ..parts.assemble(None)? })))
    }
}

impl<S: Store> Coordination<S> {
    /// A handle to the leases of a group of shards, over the same connection. It sends nothing.
    pub(super) fn open_group(&self, name: &str, terms: GroupTerms) -> Result<Coordination<S>, BadArgument> {
        let fleet = &self.0;
        let parts = HandleParts {
            env: fleet.env.clone(),
            store: fleet.store.clone(),
            node: fleet.node.clone(),
            has_stable_name: fleet.has_stable_name,
            settings: fleet.settings.clone(),
            leases: fleet.leases.group(terms),
            records: fleet.records.clone(),
            broadcast: fleet.store.broadcast().below(&format!("{}.group.{}", fleet.settings.prefix, escaped(name))),
        };
        Ok(Coordination(Arc::new(parts.assemble(Some(&fleet.keeper))?)))
    }
}

/// What the handle of a fleet and that of a group are made of.
struct HandleParts<S: Store> {
    env: Env,
    store: S,
    node: String,
    has_stable_name: bool,
    settings: BucketSettings,
    leases: Leases<S>,
    records: Arc<FleetRecords<S>>,
    broadcast: Broadcast,
}

impl<S: Store> HandleParts<S> {
    /// Starts to renew leases. Those of a group count in the metrics of the `fleet`.
    fn assemble(self, fleet: Option<&LeaseKeeper<S>>) -> Result<CoordinationInner<S>, BadArgument> {
        let HandleParts { env, store, node, has_stable_name, settings, leases, records, broadcast } = self;
        let beats = RenewalSchedule {
            first: env.now() + env.jitter(leases.lease_ttl() / 3),
            bursts: store.bursts(),
            has_groups: true,
        };
        // A restarted node is a new owner, and does not own its old leases.
        let owner = format!("{node}:{:016x}", env.random());
        let clocks = store.connection().map(Jetstream::clocks).cloned().unwrap_or_default();
        let queues = Queues::new(Peers {
            env: env.clone(),
            owner: owner.clone(),
            broadcast: broadcast.clone(),
            clocks: clocks.clone(),
            connection: store.connection().cloned(),
        });
        let keeper = LeaseKeeper::with(env.clone(), leases.clone(), beats, Some(queues.clone()), None);
        if let Some(fleet) = fleet {
            fleet.count_with(&keeper);
        }
        Ok(CoordinationInner {
            keeper,
            presence: presence_of(&node)?,
            env,
            node,
            owner,
            has_stable_name,
            settings,
            broadcast,
            bursts: store.bursts(),
            clocks,
            leases,
            queues,
            cached_names: Mutex::default(),
            announced: Mutex::default(),
            records,
            store,
            embedded: None,
        })
    }
}

fn presence_of(node: &str) -> Result<Resource, BadArgument> {
    Resource::parse(&format!("node:{node}")).map_err(|error| BadArgument { what: "node", ..error })
}
