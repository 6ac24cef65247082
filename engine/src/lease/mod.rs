//! Leases: which node runs what, with a fencing token.
//!
//! At most one owner holds a resource at a given epoch, and epochs only grow. A lease's epoch is its fencing token, and
//! its *tenure* is the time from its grant to its end. After an unknown renewal the holder keeps the lease until
//! [`Lease::good_until`]. See [`Lease::state_after`].
//!
//! There are three buckets. `leases` holds seats and presence, and its age is their TTL. `duties` holds all other
//! leases, each with its own deadline. `epochs` holds a counter and a placement hint for every resource, and never
//! expires.
//!
//! Uses [`crate::store`]. Protocol: `docs/internals/leases.md`. Requests of each operation:
//! `tests/tests/costs/README.md`. Tests: `tests/src/cases/lease_*.rs` and `version_gate.rs`.

// The life of a lease. Read `claim`, `held` and `renew` first.
mod claim;
mod counter;
mod guess;
mod held;
mod renew;
mod version_gate;

// Reading leases.
mod crowded;
mod observe;
mod records;

// Cleaning up after a failed claim, a lost lease or an ended process.
mod ended;
mod leftovers;
mod rollback;

// Seats that end with their node's presence.
mod bound;
mod presences;

// Holders outside this process, and waiters.
mod delegated;
mod successor;

// Expiry when clocks are wrong.
mod ages;
mod clock;
mod deadlines;

// Metrics.
mod operation;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Class, Key, Resource};
use coordproto::lease::{PROTOCOL, ends_by_age, split_bar};
use coordproto::listing::Version;
use coordproto::record::lease::{EpochRecord, TenureValue, node_of};
use coordproto::slot::{DUTIES, EPOCHS, LEASES};
use futures_util::future::try_join3;
use jiff::Timestamp;
use serde_json::Value;

use crate::clocks::Reading;
use crate::env::{Env, Instant};
use crate::store::listing::LIST_WITHIN;
use crate::store::{Barrier, Bucket, BucketSpec, OpenError, ROUNDS, ReadConsistency, Store, back_off};

pub use claim::{Claim, Refusal};
pub(crate) use claim::{ClaimMode, ClaimOptions};
pub use coordproto::lease::LeaseRequest;
pub(crate) use delegated::check as check_has_deadline;
pub use delegated::{Delegated, Grant, Occupant};
pub use held::{Lease, LeaseState};
pub use observe::Follower;
pub(crate) use observe::{Interest, LeaseEvent, LeaseEvents};
pub(crate) use operation::Family;
pub use renew::{Release, Renew, Renewal};
pub use successor::Handover;
pub(crate) use successor::Successor;
pub use version_gate::OlderLease;

/// The settings of a fleet's leases.
#[derive(Clone, Debug)]
pub struct Config {
    /// The prefix of every bucket's name.
    pub prefix: String,
    /// The TTL of seats and presence, used when the bucket is created.
    pub lease_ttl: Duration,
    /// The fewest replicas a bucket may have.
    pub replicas: u8,
    /// The lease protocol of this build, [`PROTOCOL`].
    pub protocol: u32,
}

impl Default for Config {
    fn default() -> Config {
        Config { prefix: "crewlet".into(), lease_ttl: Duration::from_secs(45), replicas: 1, protocol: PROTOCOL }
    }
}

/// The leases of a fleet, as one node sees them. Clones share their state.
pub struct Leases<S: Store> {
    inner: Arc<LeasesInner<S::Bucket>>,
}

impl<S: Store> Clone for Leases<S> {
    fn clone(&self) -> Self {
        Leases { inner: self.inner.clone() }
    }
}

/// The buckets, and everything that this process remembers about their leases. Each module adds its methods to it.
struct LeasesInner<B> {
    env: Env,
    leases: B,
    duties: B,
    epochs: B,
    /// The TTL of a presence and of an unbound seat. It equals the age of `leases`, unless seats are bound.
    lease_ttl: Duration,
    gate: version_gate::ProtocolGate,
    guesses: guess::SeatGuesses,
    crowded: crowded::Crowded,
    tenures: held::Tenures,
    leftovers: leftovers::Leftovers,
    counters: Box<operation::Counters>,
    clock: clock::BrokerClock,
    ages: ages::Ages,
    /// The first is for `duties`, and the second for `leases`.
    deadlines: [deadlines::Deadlines; 2],
    presences: presences::Presences,
    /// How often the store had gone back to an older copy when the counters were last raised.
    counters_raised_at_restarts: AtomicU64,
}

/// A live lease as a reader sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaseView {
    /// The leased resource.
    pub resource: Resource,
    /// The holder.
    pub owner: String,
    /// The fencing token.
    pub epoch: u64,
    /// When it ends without a renewal, on the broker's clock.
    pub deadline: Timestamp,
    /// The lease protocol of the build that holds it.
    pub protocol: u32,
    /// The node on which the resource should run.
    pub preferred: Option<String>,
    /// The holder's data about itself.
    pub meta: Option<Value>,
    /// When the tenure began, by the holder's wall clock.
    pub acquired_at: Option<Timestamp>,
    /// The record's revision.
    pub revision: u64,
}

impl LeaseView {
    /// The name of the holder's node, or the label of an HTTP client.
    pub fn holder(&self) -> &str {
        node_of(split_bar(&self.owner).0)
    }

    /// The value of this tenure, from [`campaign`](crate::Coordination::campaign) or from an acquire over HTTP.
    pub fn value(&self) -> Option<&str> {
        TenureValue::of(split_bar(&self.owner).0, self.meta.as_ref()?)
    }
}

impl<S: Store> Leases<S> {
    /// Opens or creates the three buckets, and records this build's protocol.
    ///
    /// A `leases` bucket with another age than `config.lease_ttl` is used as it is, and the difference is logged.
    ///
    /// # Errors
    /// A setting that no broker accepts, a bucket with fewer replicas than configured, or unknown.
    pub async fn open(env: Env, store: &S, config: &Config) -> Result<Leases<S>, OpenError> {
        let spec = |slot| BucketSpec::of(slot, &config.prefix, config.lease_ttl, config.replicas);
        let specs = [&LEASES, &DUTIES, &EPOCHS].map(|slot| (slot, spec(slot)));
        for (_, spec) in &specs {
            spec.check()?;
        }
        let [leases, duties, epochs] = specs.each_ref().map(|(slot, spec)| store.open_or_create(slot, spec));
        let (leases, duties, epochs) = try_join3(leases, duties, epochs).await?;
        let age = leases.age().ok_or_else(|| OpenError::Endless { bucket: leases.name().to_owned() })?;
        let age = leases.notes().ages().map_or(age, |ages| ages.lease_ttl);
        // A TTL is a whole number of milliseconds, and an age may be finer.
        let lease_ttl = Duration::from_millis(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let counters_raised_at_restarts = AtomicU64::new(epochs.notes().restarts());
        let inner = LeasesInner {
            env,
            leases,
            duties,
            epochs,
            lease_ttl,
            gate: version_gate::ProtocolGate::new(config.protocol),
            guesses: guess::SeatGuesses::default(),
            crowded: crowded::Crowded::default(),
            tenures: held::Tenures::default(),
            leftovers: leftovers::Leftovers::default(),
            counters: Box::default(),
            clock: clock::BrokerClock::default(),
            ages: ages::Ages::default(),
            deadlines: Default::default(),
            presences: presences::Presences::default(),
            counters_raised_at_restarts,
        };
        inner.declare_protocol().await?;
        Ok(Leases { inner: Arc::new(inner) })
    }

    /// The TTL of a presence and of an unbound seat. Their bucket sets it, so it may differ from this node's setting.
    pub fn lease_ttl(&self) -> Duration {
        self.inner.lease_ttl
    }

    /// Checks the terms of a claim. It sends nothing.
    pub(crate) fn check_terms(&self, terms: &LeaseRequest) -> Result<(), coordproto::answer::Error> {
        claim::ClaimAttempt::new(&self.inner, terms, ClaimOptions::OWN).map(drop)
    }

    /// The live lease on a resource, or `None`. A claim under way does not count.
    ///
    /// # Errors
    /// Unknown, also for a record that does not decode.
    pub async fn get(&self, resource: &Resource) -> Result<Option<LeaseView>, Unknown> {
        self.counted(Family::Get, async {
            let inner = &self.inner;
            let with_context = |unknown: Unknown| unknown.during("get", resource.name());
            let mut found = inner.read_record(resource).await.map_err(with_context)?;
            if let Some(found) = found.as_mut().filter(|found| inner.awaits_epoch(found)) {
                let counter = inner.epochs.get(resource.key()).await.map_err(with_context)?;
                found.fill_epoch(resource, counter.as_ref()).map_err(with_context)?;
            }
            if let Some(found) = found.as_mut().filter(|found| found.live && found.under.is_some()) {
                Box::pin(inner.follow_presence(found)).await.map_err(with_context)?;
            }
            let Some(found) = found.filter(|found| found.live) else { return Ok(None) };
            Ok(found.view(resource.clone(), inner.expiry(resource)))
        })
        .no_if(Option::is_none)
        .await
    }

    /// The live leases of a class, in key order. For quorum consistency, take the [`Leases::barrier`] from a lease in
    /// the same bucket.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn list(&self, class: &Class, consistency: &ReadConsistency) -> Result<Vec<LeaseView>, Unknown> {
        self.counted(Family::List, async {
            let by = self.inner.env.now() + LIST_WITHIN;
            let mut views = self.inner.list(class, consistency, by).await?;
            self.inner.fill_epochs(class, &mut views, consistency, by).await?;
            if views.iter().any(|listed| listed.found.under.is_some()) {
                Box::pin(self.inner.follow_presences(&mut views, consistency, by)).await?;
            }
            Ok(views.into_iter().filter_map(|listed| listed.found.view(listed.resource, listed.expiry)).collect())
        })
        .await
    }

    /// The names of a class that have a record, in one request: all live leases, claims under way, and leases that
    /// ended less than their bucket's age ago.
    ///
    /// While seats are bound, an ended presence is left out within a lease TTL. That takes further reads, and a write
    /// for an expired one.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives fewer names, for up to 20 s.
    pub async fn names(&self, class: &Class) -> Result<BTreeSet<String>, Unknown> {
        self.counted(Family::List, async {
            let bucket = self.inner.bucket_of(class.as_str());
            let asked = held::SendTime::now(&self.inner.env);
            let index = bucket.paged_index(&class.filter(), bucket.deadline()).await;
            let index = index.map_err(|unknown| unknown.during("names", class.as_str()))?;
            self.inner.clock.read(index.clock, asked);
            if ends_by_age(class.as_str()) {
                self.inner.follow_ages(Reading::new(index.clock, asked.at, &self.inner.env), index.last_seq, None);
            }
            if class.as_str() == "node" && self.inner.seat_ttl().is_some() {
                return Box::pin(self.inner.live_names(&index))
                    .await
                    .map_err(|unknown| unknown.during("names", "node"));
            }
            let resources = index.keys().filter_map(|key| Resource::from_key(&key).ok());
            Ok(resources.map(|resource| resource.name().to_owned()).collect())
        })
        .await
    }

    /// A barrier from the last successful write of a lease, for a listing of its bucket. The listing begins when that
    /// write was sent.
    pub fn barrier(&self, lease: &Lease) -> Barrier {
        let bucket = self.inner.bucket(lease.resource()).name().into();
        let last = lease.last();
        Barrier { bucket, key: lease.resource().key().clone(), revision: last.revision, sent: last.sent.at }
    }

    /// The placement hints of a class: every resource ever leased with a hint, held or not, and its node. A hint
    /// decides nothing, so an unreadable one is logged and left out.
    ///
    /// # Errors
    /// Unknown, as for any listing.
    pub async fn hints(&self, class: &Class) -> Result<Vec<(Resource, String)>, Unknown> {
        self.counted(Family::List, async {
            let epochs = &self.inner.epochs;
            let by = self.inner.env.now() + LIST_WITHIN;
            let listing = epochs.list(&class.filter(), &ReadConsistency::Leader, by).await;
            let listing = listing.map_err(|unknown| unknown.during("hints", class.as_str()))?;
            Ok(listing.entries.into_iter().filter_map(placement_hint).collect())
        })
        .await
    }

    /// The placement hints of these resources, from any replica.
    pub(crate) async fn hints_of(&self, resources: &[Resource]) -> Result<Vec<(Resource, String)>, Unknown> {
        let counters = read_from_any_replica(&self.inner.epochs, resources, self.inner.env.now() + LIST_WITHIN).await?;
        Ok(counters.into_iter().filter_map(placement_hint).collect())
    }
}

/// The versions of these resources, with one request for many. Some may be stale or missing.
async fn read_from_any_replica<B: Bucket>(
    bucket: &B,
    resources: &[Resource],
    by: Instant,
) -> Result<Vec<(Key, Version)>, Unknown> {
    let mut found = Vec::new();
    // Without a head, the bucket may not allow the direct gets that a batched read needs.
    let has_batches = !resources.is_empty() && bucket.head(by).await?.is_some();
    for part in resources.chunks(KEYS_PER_BATCH) {
        let names: Vec<&str> = part.iter().map(|resource| resource.key().as_str()).collect();
        if has_batches && let crate::store::Copy::Whole(copy) = bucket.copy(&names, by).await? {
            found.extend(copy.entries);
            continue;
        }
        let reads: Vec<_> = part.iter().map(|resource| bucket.read(resource.key(), by)).collect();
        let read = part.iter().zip(futures_util::future::try_join_all(reads).await?);
        found.extend(read.filter_map(|(resource, version)| Some((resource.key().clone(), version?))));
    }
    Ok(found)
}

/// The keys of one batched read.
const KEYS_PER_BATCH: usize = 1000;

/// The placement hint in a counter.
fn placement_hint((key, version): (Key, Version)) -> Option<(Resource, String)> {
    let (Ok(resource), Some(value)) = (Resource::from_key(&key), version.value) else { return None };
    match EpochRecord::decode(&value) {
        Ok(record) => Some((resource, record.preferred?)),
        Err(cause) => {
            tracing::warn!(%resource, %cause, "placement_hint_unreadable");
            None
        }
    }
}

impl<B: Bucket> LeasesInner<B> {
    fn bucket(&self, resource: &Resource) -> &B {
        self.bucket_of(resource.class())
    }

    fn bucket_of(&self, class: &str) -> &B {
        if ends_by_age(class) { &self.leases } else { &self.duties }
    }

    /// How long a bound seat lasts. `None` while seats are not bound.
    fn seat_ttl(&self) -> Option<Duration> {
        self.leases.notes().ages().map(|ages| ages.seat_ttl)
    }

    /// The current age of the bucket `leases`, after which the broker deletes a record.
    fn age(&self) -> Duration {
        self.seat_ttl().unwrap_or(self.lease_ttl)
    }

    /// Waits before round `round` of a contended loop: jittered, 1 ms doubling to 32 ms.
    async fn back_off(&self, round: u32) {
        back_off(&self.env, round.min(5), 0).await;
    }
}

/// The answer of an operation that met a conflict in each of its rounds.
fn contended(op: &'static str, resource: &Resource) -> Unknown {
    Unknown::settled(op, resource.name(), Cause::Contended { rounds: ROUNDS })
}
