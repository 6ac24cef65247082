//! Opens a handle over a store: the fleet's own, or that of a group of shards.
//!
//! Uses [`Buckets`] and [`Leases`]. Tests: `tests/src/cases/coordination.rs`, `engine/tests/engine/connect.rs`.

use std::sync::{Arc, OnceLock};

use coordproto::answer::BadArgument;
use coordproto::key::{Resource, escaped};
use coordproto::presence::is_transient;
use coordproto::slot::{DUTIES, EPOCHS, LEASES, Retention, SLOTS};
use parking_lot::Mutex;

use super::beats::Beats;
use super::keeper::Keeper;
use super::records::Slots;
use super::waiters::{Peers, Queues};
use super::{Coordination, CoordinationInner, Error, Options};
use crate::broadcast::Broadcast;
use crate::broker::Cluster;
use crate::env::Env;
use crate::jetstream::Jetstream;
use crate::lease::{Config, GroupTerms, Leases};
use crate::slots::Settings;
use crate::slots::buckets::Buckets;
use crate::store::Store;

/// The settings of a handle beyond its [`Options`].
pub(super) struct Opening {
    /// Whether it leaves out the records of a node.
    pub(super) is_leases_only: bool,
    pub(super) embedded: Option<Cluster>,
}

/// # For a Crewlet node: opening over any store
impl<S: Store> Coordination<Buckets<S>> {
    /// Opens every bucket of `store`, and starts to renew leases.
    ///
    /// # Errors
    /// An invalid setting, before anything is sent; or the buckets that cannot be used.
    pub async fn open(env: Env, store: &S, options: Options) -> Result<Coordination<Buckets<S>>, Error> {
        let opening = Opening { is_leases_only: false, embedded: None };
        Coordination::with(env, store, options, opening).await
    }

    pub(super) async fn with(
        env: Env,
        store: &S,
        options: Options,
        opening: Opening,
    ) -> Result<Coordination<Buckets<S>>, Error> {
        let Options { node, prefix, replicas, lease_ttl } = options;
        let has_stable_name = node.as_deref().is_some_and(|node| !is_transient(node));
        let node = node.unwrap_or_else(|| format!("{:012x}", env.random() >> 16));
        // Checks the name now, because it becomes part of a lease's name.
        presence_of(&node)?;
        let settings = Settings { prefix, replicas, retention: Retention { lease_ttl, ..Retention::default() } };
        let slots = if opening.is_leases_only { &[&LEASES, &DUTIES, &EPOCHS][..] } else { &SLOTS };
        let store = Buckets::open_slots(&env, store, &settings, slots).await?;
        let config = Config { prefix: settings.prefix.clone(), replicas, lease_ttl };
        let leases = Leases::open(env.clone(), &store, &config).await?;
        let slots = if opening.is_leases_only { None } else { Some(Box::pin(Slots::open(&store, &settings)).await?) };
        let broadcast = store.broadcast().below(&settings.prefix);
        let parts = HandleParts { env, store, node, has_stable_name, settings, leases, broadcast };
        Ok(Coordination(Arc::new(CoordinationInner { slots, embedded: opening.embedded, ..parts.assemble(None)? })))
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
    settings: Settings,
    leases: Leases<S>,
    broadcast: Broadcast,
}

impl<S: Store> HandleParts<S> {
    /// Starts to renew leases. Those of a group count in the metrics of the `fleet`.
    fn assemble(self, fleet: Option<&Keeper<S>>) -> Result<CoordinationInner<S>, BadArgument> {
        let HandleParts { env, store, node, has_stable_name, settings, leases, broadcast } = self;
        let beats =
            Beats { first: env.now() + env.jitter(leases.lease_ttl() / 3), bursts: store.bursts(), has_groups: true };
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
        let keeper = Keeper::with(env.clone(), leases.clone(), beats, Some(queues.clone()), None);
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
            slots: None,
            budgets: OnceLock::new(),
            store,
            embedded: None,
        })
    }
}

fn presence_of(node: &str) -> Result<Resource, BadArgument> {
    Resource::parse(&format!("node:{node}")).map_err(|error| BadArgument { what: "node", ..error })
}
