//! The public entry point: one connection, leases that renew themselves, and every slot.
//!
//! Uses [`crate::lease`], [`crate::slots`] and [`crate::broker`]. Tests: `tests/src/cases/coordination.rs`,
//! `engine/examples`.

// Rustdoc lists the methods in the order of these declarations.
mod essentials;

mod many;
mod metrics;

#[doc(hidden)]
pub mod balancer;
mod beats;
mod bound;
mod budget;
mod connect;
mod error;
pub mod keeper;
mod observer;
pub mod once;
mod open;
mod records;
mod reservations;
mod shards;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod waiters;
mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::BadArgument;
use coordproto::key::{KeyClass, Resource};
use coordproto::lease::LeaseRequest;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;

pub use self::budget::{Budget, OpenBudget, Reserved};
pub use self::connect::{Connect, connect, connect_to, embedded};
pub use self::error::Error;
use self::keeper::{Lease, LeaseKeeper, ReservedName};
pub use self::observer::{Leader, Observer};
use self::records::FleetRecords;
pub use self::shards::{JoinShards, Shard, Shards};
use self::waiters::Queues;
pub use self::watch::Watch;
use crate::broadcast::Broadcast;
use crate::broker::EmbeddedCluster;
use crate::bursts::Bursts;
use crate::clocks::{DRIFT, MemberClocks};
use crate::env::{Env, Instant};
use crate::jetstream::Jetstream;
use crate::lease::{ClaimMode, LeaseClaim, LeaseOperation, Leases, Refusal, Tenure};
use crate::metrics::answers::OperationEnd;
use crate::slots::BucketSettings;
use crate::slots::buckets::Buckets;
use crate::store::Store;
use crate::store::nats::NatsStore;

/// The answer to [`Coordination::acquire`].
#[must_use = "a lease that is dropped is released"]
pub enum Acquire<S: Store = Buckets<NatsStore>> {
    /// This process holds the lease.
    Held(Lease<S>),
    /// Another owner holds the lease.
    Refused(Refusal),
}

/// The handle of one process. [`connect()`] and [`embedded`] return it, and clones share the connection.
///
/// A program needs the ten methods that come first:
///
/// | to | call |
/// | --- | --- |
/// | take a lock | [`acquire`](Self::acquire), or [`wait_for`](Self::wait_for) to wait in line |
/// | elect a leader | [`campaign`](Self::campaign), [`observe`](Self::observe) |
/// | share partitions among processes | [`shards`](Self::shards) |
/// | limit a shared spend | [`budget`](Self::budget) |
/// | see who holds what | [`holder`](Self::holder), [`list`](Self::list), [`watch`](Self::watch) |
/// | appear in a list of live processes | [`announce`](Self::announce) |
///
/// [`metrics`](Self::metrics) follows them, and then the further kinds of record.
pub struct Coordination<S: Store = Buckets<NatsStore>>(Arc<CoordinationInner<S>>);

impl<S: Store> Clone for Coordination<S> {
    fn clone(&self) -> Self {
        Coordination(self.0.clone())
    }
}

/// What the clones of a [`Coordination`] share.
struct CoordinationInner<S: Store> {
    env: Env,
    node: String,
    /// The name of this node's presence.
    presence: Resource,
    owner: String,
    /// Whether the node has the same name after a restart.
    has_stable_name: bool,
    settings: BucketSettings,
    broadcast: Broadcast,
    bursts: Bursts,
    clocks: MemberClocks,
    leases: Leases<S>,
    keeper: LeaseKeeper<S>,
    /// The lines of waiters, one for each lease.
    queues: Queues,
    cached_names: Mutex<Option<CachedNames>>,
    /// The presence that [`Coordination::announce`] last acquired.
    announced: Mutex<Option<Tenure>>,
    records: Arc<FleetRecords<S>>,
    store: S,
    /// Stops when the last handle is dropped.
    embedded: Option<EmbeddedCluster>,
}

/// The last result of [`Coordination::names`].
struct CachedNames {
    class: String,
    asked_at: Instant,
    names: BTreeSet<String>,
}

/// The settings of a [`Coordination`].
#[derive(Clone, Debug)]
pub struct CoordinationOptions {
    /// The node's name. Default: a random one.
    pub node: Option<String>,
    /// The first part of every bucket's name.
    pub prefix: String,
    /// How many replicas the buckets have.
    pub replicas: u8,
    /// How long a lease of a seat or a node lasts without a renewal.
    pub lease_ttl: Duration,
}

#[doc(hidden)]
impl<S: Store> Coordination<Buckets<S>> {
    /// The buckets of all slots, for a program that keeps records of its own in them, or copies records as they are stored.
    pub fn buckets(&self) -> &Buckets<S> {
        &self.0.store
    }
}

/// # This process and its connection
impl<S: Store> Coordination<S> {
    /// Like [`Coordination::acquire`], with a status.
    ///
    /// # Errors
    /// As [`Coordination::acquire`].
    pub async fn acquire_as(&self, request: Request) -> Result<Acquire<S>, Error> {
        self.claim(None, request).await
    }

    async fn claim(&self, presence: Option<&Tenure>, request: Request) -> Result<Acquire<S>, Error> {
        Ok(Box::pin(self.claim_and_keep(presence, &self.terms_of(request)?)).await?)
    }

    fn terms_of(&self, request: Request) -> Result<LeaseRequest, BadArgument> {
        let Request { name, ttl, status } = request;
        let resource = self.0.leases.resource(&name)?;
        Ok(LeaseRequest { meta: status, ..LeaseRequest::new(resource, &*self.0.owner, ttl) })
    }

    /// Claims a lease for a task of this process, and starts its renewals. A seat is claimed under `presence`, if
    /// given.
    async fn claim_and_keep(
        &self,
        presence: Option<&Tenure>,
        terms: &LeaseRequest,
    ) -> Result<Acquire<S>, coordproto::answer::Error> {
        let reserved = match self.reserve_name(terms.resource.name()) {
            Ok(reserved) => reserved,
            Err(refusal) => return Ok(Acquire::Refused(refusal)),
        };
        let claim = match presence {
            Some(presence) => self.0.leases.claim_under_as(presence, terms, ClaimMode::Reserved).await,
            None => self.0.leases.claim_as(terms, ClaimMode::Reserved).await,
        };
        Ok(match claim? {
            LeaseClaim::Held(tenure) => Acquire::Held(self.keep(tenure, terms.ttl, reserved)),
            LeaseClaim::Refused(refusal) => Acquire::Refused(refusal),
        })
    }

    /// Reserves a lease's name for one claim. It is refused while another task of this process holds or claims the
    /// lease.
    fn reserve_name(&self, name: &str) -> Result<ReservedName<S>, Refusal> {
        self.0.keeper.reserve(name).ok_or_else(|| {
            self.0.leases.count_unsent(LeaseOperation::Claim, OperationEnd::No);
            Refusal::Held { by: self.0.owner.clone(), epoch: None }
        })
    }

    /// Renews a granted lease from now on.
    fn keep(&self, tenure: Tenure, ttl: Duration, reserved: ReservedName<S>) -> Lease<S> {
        let mut lease = self.0.keeper.keep(tenure, ttl);
        lease.reserved = Some(reserved);
        lease
    }

    /// As [`Coordination::delegated`], with the line of waiters. It serves the node, and is no part of the promised
    /// API.
    #[doc(hidden)]
    pub fn queued(&self) -> waiters::QueuedLeases<'_, S> {
        waiters::QueuedLeases(self)
    }

    /// The same leases, for holders outside this process, such as the clients of a node's API.
    #[doc(hidden)]
    pub fn delegated(&self) -> crate::lease::DelegatedLeases<'_, S> {
        self.0.leases.delegated()
    }

    /// The names of a class that have a record, in one request. Some may have ended already. A change of the result
    /// shows that a [listing](Coordination::list) is worth its cost.
    ///
    /// # Errors
    /// An invalid class, or unknown. Only a cut-off leader gives fewer names, for up to 20 s.
    #[doc(hidden)]
    pub async fn names(&self, class: &str) -> Result<BTreeSet<String>, Error> {
        let asked_at = self.0.env.now();
        let names = self.0.leases.names(&KeyClass::parse(class)?).await?;
        *self.0.cached_names.lock() = Some(CachedNames { class: class.to_owned(), asked_at, names: names.clone() });
        Ok(names)
    }

    /// As [`Coordination::names`]. It reuses the result of the last such call, if that was for this class and began
    /// `within` this time.
    ///
    /// # Errors
    /// As [`Coordination::names`].
    #[doc(hidden)]
    pub async fn recent_names(&self, class: &str, within: Duration) -> Result<BTreeSet<String>, Error> {
        let is_recent =
            |cached: &&CachedNames| cached.class == class && self.0.env.now().since(cached.asked_at) < within;
        let recent = self.0.cached_names.lock().as_ref().filter(is_recent).map(|cached| cached.names.clone());
        match recent {
            Some(names) => Ok(names),
            None => self.names(class).await,
        }
    }

    /// Whether the brokers answer this connection, but have been slow for some seconds. A caller should then start less
    /// work.
    #[doc(hidden)]
    pub fn is_overloaded(&self) -> bool {
        self.0.store.connection().is_some_and(Jetstream::is_overloaded)
    }

    /// A time limit for this many requests in a row: `usual`, or more if the measured distance to the brokers needs it.
    #[doc(hidden)]
    pub fn allow_for_distance(&self, usual: Duration, requests: u32) -> Duration {
        self.0.store.connection().map_or(usual, |connection| connection.distance().allow(usual, requests))
    }

    /// How long this many requests in a row may take because of the distance alone. A queue at the brokers does not
    /// raise it.
    #[doc(hidden)]
    pub fn transit_time(&self, requests: u32) -> Duration {
        self.0
            .store
            .connection()
            .map_or(Duration::ZERO, |connection| connection.distance().slow_after(Duration::ZERO, requests))
    }

    /// The clocks of the members that have answered this connection.
    #[doc(hidden)]
    pub fn clocks(&self) -> &MemberClocks {
        &self.0.clocks
    }

    /// Whether the leader's clock has jumped ahead within the last TTL. A seat without a record may then still have a
    /// holder.
    #[doc(hidden)]
    pub fn seats_may_expire_early(&self) -> bool {
        let now = self.0.env.now();
        let ttl = self.lease_ttl();
        self.0.leases.clock_jumped().is_some_and(|seen| now.since(seen) < ttl + ttl / DRIFT)
    }

    /// Releases the leases of a class that another [owner](Coordination::owner) holds, and returns their number.
    ///
    /// The caller must know that the owner's process has ended. One that still runs would work beside the next holder.
    ///
    /// # Errors
    /// An invalid class, or unknown: call it again.
    #[doc(hidden)]
    pub async fn release_ended(&self, class: &str, owner: &str) -> Result<usize, Error> {
        Ok(Box::pin(self.0.leases.release_ended(&KeyClass::parse(class)?, owner)).await?)
    }

    /// Reports each burst of renewals from now on. Keep receiving, or drop the result. A later call replaces the
    /// observer.
    #[doc(hidden)]
    pub fn observe_renewals(&self) -> tokio::sync::mpsc::UnboundedReceiver<keeper::RenewalBurst> {
        self.0.keeper.observe()
    }

    /// Messages to every node of the fleet that listens now.
    #[doc(hidden)]
    pub fn broadcast(&self) -> &Broadcast {
        &self.0.broadcast
    }

    /// Gathers requests that no caller waits for. Await [`Bursts::next`] before such a request.
    #[doc(hidden)]
    pub fn bursts(&self) -> &Bursts {
        &self.0.bursts
    }

    /// This machine's wall clock, for the slots' operations.
    pub fn now(&self) -> Timestamp {
        self.0.env.wall()
    }

    /// The node's name.
    pub fn node(&self) -> &str {
        &self.0.node
    }

    /// The owner name in this process's leases.
    pub fn owner(&self) -> &str {
        &self.0.owner
    }

    /// How long a lease of a seat or a node lasts.
    pub fn lease_ttl(&self) -> Duration {
        self.0.leases.lease_ttl()
    }

    /// The URL of the embedded broker, with its password. `None` without an embedded broker.
    pub fn embedded_url(&self) -> Option<String> {
        self.0.embedded.as_ref().map(|cluster| cluster.access().exposed())
    }
}

/// A request for a lease.
#[derive(Clone, Debug)]
pub struct Request {
    /// The name of the lease: `class:name`.
    pub name: String,
    /// How long the lease lasts without a renewal.
    pub ttl: Duration,
    /// The holder's status, which listings show.
    pub status: Option<Value>,
}

impl Request {
    /// A request for 30 s, without a status.
    pub fn new(name: impl Into<String>) -> Request {
        Request { name: name.into(), ttl: Duration::from_secs(30), status: None }
    }
}
