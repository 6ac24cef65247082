//! Opens a handle over a store: the fleet's own, or that of a group of shards.
//!
//! Uses [`Buckets`] and [`Leases`]. Tests: `tests/src/cases/coordination.rs`, `engine/tests/engine/connect.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::BadArgument;
use coordproto::key::Resource;
use coordproto::slot::{DUTIES, EPOCHS, LEASES, Retention, SLOTS};
use parking_lot::Mutex;

use super::beats::Beats;
use super::keeper::Keeper;
use super::records::Slots;
use super::waiters::{Peers, Queues};
use super::{Coordination, CoordinationInner, Error, Options};
use crate::broker::Cluster;
use crate::env::Env;
use crate::jetstream::Jetstream;
use crate::lease::{Config, Leases};
use crate::slots::Settings;
use crate::slots::buckets::Buckets;
use crate::store::Store;

/// The longest name of a budget or of a group of shards, in bytes.
const OWN_NAME_BYTES_MAX: usize = 64;

/// The settings of a handle beyond its [`Options`].
pub(super) struct Opening {
    /// Whether it leaves out the records of a node.
    pub(super) is_leases_only: bool,
    /// How many replicas the buckets of its budgets and shards have.
    pub(super) own_replicas: u8,
    pub(super) embedded: Option<Cluster>,
}

/// # For a Crewlet node: opening over any store
impl<S: Store> Coordination<Buckets<S>> {
    /// Opens every bucket of `store`, and starts to renew leases.
    ///
    /// # Errors
    /// An invalid setting, before anything is sent; or the buckets that cannot be used.
    pub async fn open(env: Env, store: &S, options: Options) -> Result<Coordination<Buckets<S>>, Error> {
        let opening = Opening { is_leases_only: false, own_replicas: options.replicas, embedded: None };
        Coordination::with(env, store, options, opening).await
    }

    pub(super) async fn with(
        env: Env,
        store: &S,
        options: Options,
        opening: Opening,
    ) -> Result<Coordination<Buckets<S>>, Error> {
        let Options { node, prefix, replicas, lease_ttl } = options;
        let node = node.unwrap_or_else(|| format!("{:012x}", env.random() >> 16));
        // Checks the name now, because it becomes part of a lease's name.
        presence_of(&node)?;
        let settings = Settings { prefix, replicas, retention: Retention { lease_ttl, ..Retention::default() } };
        let slots = if opening.is_leases_only { &[&LEASES, &DUTIES, &EPOCHS][..] } else { &SLOTS };
        let store = Buckets::open_slots(&env, store, &settings, slots).await?;
        Coordination::over(env, store, node, settings, opening).await
    }
}

impl<S: Store> Coordination<S> {
    async fn over(
        env: Env,
        store: S,
        node: String,
        settings: Settings,
        opening: Opening,
    ) -> Result<Coordination<S>, Error> {
        let config = Config {
            prefix: settings.prefix.clone(),
            replicas: settings.replicas,
            lease_ttl: settings.retention.lease_ttl,
            ..Config::default()
        };
        let leases = Leases::open(env.clone(), &store, &config).await?;
        let slots = if opening.is_leases_only { None } else { Some(Box::pin(Slots::open(&store, &settings)).await?) };
        let beats =
            Beats { first: env.now() + env.jitter(leases.lease_ttl() / 3), bursts: store.bursts(), has_groups: true };
        // A restarted node is a new owner, and does not own its old leases.
        let owner = format!("{node}:{:016x}", env.random());
        let broadcast = store.broadcast().below(&settings.prefix);
        let clocks = store.connection().map(Jetstream::clocks).cloned().unwrap_or_default();
        let queues = Queues::new(Peers {
            env: env.clone(),
            owner: owner.clone(),
            broadcast: broadcast.clone(),
            clocks: clocks.clone(),
            connection: store.connection().cloned(),
        });
        Ok(Coordination(Arc::new(CoordinationInner {
            keeper: Keeper::with(env.clone(), leases.clone(), beats, Some(queues.clone()), None),
            presence: presence_of(&node)?,
            env,
            node,
            owner,
            prefix: settings.prefix,
            own_replicas: opening.own_replicas,
            broadcast,
            bursts: store.bursts(),
            clocks,
            leases,
            queues,
            cached_names: Mutex::default(),
            announced: Mutex::default(),
            slots,
            store,
            embedded: opening.embedded,
        })))
    }

    /// The settings of a budget or a group of shards. Its prefix keeps it apart from the fleet and from the others.
    pub(super) fn own_settings(&self, kind: &'static str, name: &str) -> Result<Settings, BadArgument> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        if !(1..=OWN_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(BadArgument::new(kind, name, format!("1 to {OWN_NAME_BYTES_MAX} of A-Z a-z 0-9 _ -")));
        }
        let prefix = format!("{}-{kind}-{name}", self.0.prefix);
        Ok(Settings { prefix, replicas: self.0.own_replicas, retention: Retention::default() })
    }

    /// A handle to the leases of a group of shards, over the same connection.
    pub(super) async fn open_group(&self, name: &str, lease_ttl: Duration) -> Result<Coordination<S>, Error> {
        let mut settings = self.own_settings("group", name)?;
        settings.retention.lease_ttl = lease_ttl;
        settings.check().map_err(|error| BadArgument::new("ttl", format!("{lease_ttl:?}"), error.rule))?;
        let opening = Opening { is_leases_only: true, own_replicas: settings.replicas, embedded: None };
        Coordination::over(self.0.env.clone(), self.0.store.clone(), self.0.node.clone(), settings, opening).await
    }
}

fn presence_of(node: &str) -> Result<Resource, BadArgument> {
    Resource::parse(&format!("node:{node}")).map_err(|error| BadArgument { what: "node", ..error })
}
