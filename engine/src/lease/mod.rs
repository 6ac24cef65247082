//! Leases: which node runs what, with a fencing token.
//!
//! There are three buckets. `leases` holds seats and presence, and its age is their TTL. `duties` holds all other leases, each
//! with its own deadline. `epochs` holds a counter and a placement hint for every resource, and never expires.
//!
//! At most one owner holds a resource at a given epoch, and epochs only grow. After an unknown renewal the holder keeps the
//! lease until [`Lease::good_until`]. See [`Lease::state_after`].
//!
//! Requests of each operation: `docs/internals/costs.md`. Tests: `tests/src/cases/lease_*.rs` and `version_gate.rs`.

mod ages;
mod claim;
mod clock;
mod counter;
mod deadlines;
mod delegated;
mod ended;
mod guess;
mod held;
mod leftovers;
mod operation;
mod renew;
mod rollback;
mod two_writes;
mod version_gate;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Class, Key, Resource};
use coordproto::lease::{Expiry, PROTOCOL, ends_by_age};
use coordproto::listing::Version;
use coordproto::record::lease::{EpochRecord, LeaseRecord};
use coordproto::slot::{DUTIES, EPOCHS, LEASES};
use futures_util::future::{try_join, try_join3};
use jiff::Timestamp;
use serde_json::Value;

use crate::clocks::Reading;
use crate::env::{Env, Instant};
use crate::store::listing::LIST_WITHIN;
use crate::store::{Barrier, Bucket, BucketSpec, OpenError, ROUNDS, ReadConsistency, Store, back_off};

pub use claim::{Claim, Refusal};
pub use coordproto::lease::LeaseRequest;
pub use delegated::{Delegated, Grant, Occupant};
pub use held::{Lease, LeaseState};
pub(crate) use operation::Family;
pub use renew::{Release, Renew, Renewal};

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
    inner: Arc<Inner<S::Bucket>>,
}

impl<S: Store> Clone for Leases<S> {
    fn clone(&self) -> Self {
        Leases { inner: self.inner.clone() }
    }
}

struct Inner<B> {
    env: Env,
    leases: B,
    duties: B,
    epochs: B,
    /// The age in force of `leases`.
    lease_ttl: Duration,
    gate: version_gate::Gate,
    guesses: guess::Guesses,
    tenures: held::Tenures,
    leftovers: leftovers::Leftovers,
    counters: Box<operation::Counters>,
    clock: clock::BrokerClock,
    ages: ages::Ages,
    deadlines: deadlines::Deadlines,
    /// How often the store had gone back to an older copy when the counters were last raised.
    raised: AtomicU64,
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
        // A TTL is a whole number of milliseconds, and an age may be finer.
        let lease_ttl = Duration::from_millis(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let gate = version_gate::Gate::new(config.protocol);
        let raised = AtomicU64::new(epochs.notes().restarts());
        let (guesses, tenures) = (guess::Guesses::default(), held::Tenures::default());
        let (leftovers, counters) = (leftovers::Leftovers::default(), Box::default());
        let clock = clock::BrokerClock::default();
        let inner = Inner {
            env,
            leases,
            duties,
            epochs,
            lease_ttl,
            gate,
            guesses,
            tenures,
            leftovers,
            counters,
            clock,
            ages: ages::Ages::default(),
            deadlines: deadlines::Deadlines::default(),
            raised,
        };
        inner.declare_protocol().await?;
        Ok(Leases { inner: Arc::new(inner) })
    }

    /// The TTL of seats and presence: the age in force of their bucket, which may differ from this node's setting.
    pub fn lease_ttl(&self) -> Duration {
        self.inner.lease_ttl
    }

    pub(crate) fn may_expire_early(&self) -> bool {
        self.inner.may_expire_early()
    }

    /// The live lease on a resource, or `None`. A claim under way does not count.
    ///
    /// # Errors
    /// Unknown, also for a record that does not decode.
    pub async fn get(&self, resource: &Resource) -> Result<Option<LeaseView>, Unknown> {
        self.counted(Family::Get, async {
            let inner = &self.inner;
            let told = |unknown: Unknown| unknown.during("get", resource.name());
            let mut found = inner.look(resource).await.map_err(told)?;
            if let Some(found) = found.as_mut().filter(|found| inner.awaits_epoch(found)) {
                let counter = inner.epochs.get(resource.key()).await.map_err(told)?;
                found.take_epoch(resource, counter.as_ref()).map_err(told)?;
            }
            Ok(found
                .and_then(|found| if found.live { found.view(resource.clone(), inner.expiry(resource)) } else { None }))
        })
        .no_if(Option::is_none)
        .await
    }

    /// The live leases of a class, in key order. For quorum consistency, [`Leases::barrier`] must be of a lease in the same
    /// bucket.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn list(&self, class: &Class, certified: &ReadConsistency) -> Result<Vec<LeaseView>, Unknown> {
        self.counted(Family::List, async {
            let by = self.inner.env.now() + LIST_WITHIN;
            let mut views = self.inner.list(class, certified, by).await?;
            self.inner.take_epochs(class, &mut views, certified, by).await?;
            Ok(views.into_iter().filter_map(|found| found.found.view(found.resource, found.expiry)).collect())
        })
        .await
    }

    /// The names of a class that have a record, in one request: all live leases, claims under way, and leases that ended less
    /// than their bucket's age ago.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives fewer names, for up to 20 s.
    pub async fn names(&self, class: &Class) -> Result<BTreeSet<String>, Unknown> {
        self.counted(Family::List, async {
            let bucket = self.inner.bucket_of(class.as_str());
            let asked = held::Sent::now(&self.inner.env);
            let index = bucket.index(&class.filter(), bucket.deadline()).await;
            let index = index.map_err(|unknown| unknown.during("names", class.as_str()))?;
            self.inner.clock.read(index.clock, asked);
            if ends_by_age(class.as_str()) {
                self.inner.follow_ages(Reading::new(index.clock, asked.at, &self.inner.env), index.last_seq, None);
            }
            let resources = index.keys().filter_map(|key| Resource::from_key(&key).ok());
            Ok(resources.map(|resource| resource.name().to_owned()).collect())
        })
        .await
    }

    /// A barrier from the last successful write of a lease, for a listing of its bucket. The listing begins when that write was
    /// sent.
    pub fn barrier(&self, lease: &Lease) -> Barrier {
        let (bucket, last) = (self.inner.bucket(lease.resource()).name().into(), lease.last());
        Barrier { bucket, key: lease.resource().key().clone(), revision: last.revision, sent: last.sent.at }
    }

    /// The live leases of a class that `owner` holds, certified by the leader.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn owned(&self, class: &Class, owner: &str) -> Result<Vec<LeaseView>, Unknown> {
        let mut views = self.list(class, &ReadConsistency::Leader).await?;
        views.retain(|view| view.owner == owner);
        Ok(views)
    }

    /// The placement hints of a class: every resource ever leased with a hint, held or not, and its node. A hint decides
    /// nothing, so an unreadable one is logged and left out.
    ///
    /// # Errors
    /// Unknown, as for any listing.
    pub async fn hints(&self, class: &Class) -> Result<Vec<(Resource, String)>, Unknown> {
        self.counted(Family::List, async {
            let (epochs, by) = (&self.inner.epochs, self.inner.env.now() + LIST_WITHIN);
            let listing = epochs.list(&class.filter(), &ReadConsistency::Leader, by).await;
            let listing = listing.map_err(|u| u.during("hints", class.as_str()))?;
            Ok(listing.entries.into_iter().filter_map(hint).collect())
        })
        .await
    }

    /// The placement hints of these resources, from any replica.
    pub(crate) async fn hints_of(&self, resources: &[Resource]) -> Result<Vec<(Resource, String)>, Unknown> {
        let (epochs, by) = (&self.inner.epochs, self.inner.env.now() + LIST_WITHIN);
        let mut hints = Vec::new();
        // A bucket without a head may allow no direct get.
        let has_batches = !resources.is_empty() && epochs.head(by).await?.is_some();
        for part in resources.chunks(HINTS_AT_ONCE) {
            let names: Vec<&str> = part.iter().map(|resource| resource.key().as_str()).collect();
            if has_batches && let crate::store::Copy::Whole(copy) = epochs.copy(&names, by).await? {
                hints.extend(copy.entries.into_iter().filter_map(hint));
                continue;
            }
            let reads: Vec<_> = part.iter().map(|resource| epochs.read(resource.key(), by)).collect();
            let read = part.iter().zip(futures_util::future::try_join_all(reads).await?);
            hints.extend(read.filter_map(|(resource, version)| hint((resource.key().clone(), version?))));
        }
        Ok(hints)
    }
}

/// The keys of one request for hints.
const HINTS_AT_ONCE: usize = 1000;

/// The placement hint in a counter.
fn hint((key, version): (Key, Version)) -> Option<(Resource, String)> {
    let (Ok(resource), Some(value)) = (Resource::from_key(&key), version.value) else { return None };
    match EpochRecord::decode(&value) {
        Ok(record) => Some((resource, record.preferred?)),
        Err(cause) => {
            tracing::warn!(%resource, %cause, "placement_hint_unreadable");
            None
        }
    }
}

struct Found {
    revision: u64,
    written: Timestamp,
    /// `None` for a removal marker. It reads as absent, but has a revision to write over.
    record: Option<LeaseRecord>,
    /// The bytes of a released record, which may name its counter.
    value: Option<Bytes>,
    live: bool,
}

impl Found {
    /// The lease that readers see, if the tenure has its epoch.
    fn view(self, resource: Resource, expiry: Expiry) -> Option<LeaseView> {
        let record = self.record?;
        let deadline = record.deadline(self.written, expiry);
        Some(LeaseView {
            resource,
            deadline,
            owner: record.owner?,
            epoch: record.epoch?,
            protocol: record.protocol,
            preferred: record.preferred,
            meta: record.meta,
            acquired_at: record.acquired_at,
            revision: self.revision,
        })
    }
}

struct Listed {
    resource: Resource,
    expiry: Expiry,
    found: Found,
}

impl<B: Bucket> Inner<B> {
    fn bucket(&self, resource: &Resource) -> &B {
        self.bucket_of(resource.class())
    }

    fn bucket_of(&self, class: &str) -> &B {
        if ends_by_age(class) { &self.leases } else { &self.duties }
    }

    fn expiry(&self, resource: &Resource) -> Expiry {
        if ends_by_age(resource.class()) { Expiry::ByAge(self.lease_ttl) } else { Expiry::ByDeadline }
    }

    /// Reads a resource's record, and the broker's clock if only that can tell whether it is live.
    async fn look(&self, resource: &Resource) -> Result<Option<Found>, Unknown> {
        let bucket = self.bucket(resource);
        if ends_by_age(resource.class()) {
            let version = bucket.get(resource.key()).await?;
            self.judge(resource, version, None).await
        } else {
            let (version, clock) = try_join(bucket.get(resource.key()), self.duties_clock()).await?;
            self.judge(resource, version, Some(clock)).await
        }
    }

    /// Decides whether a version of a resource's record is live. It reads the clock only if needed and not given.
    async fn judge(
        &self,
        resource: &Resource,
        version: Option<Version>,
        clock: Option<Timestamp>,
    ) -> Result<Option<Found>, Unknown> {
        let Some(Version { revision, written, value }) = version else { return Ok(None) };
        let Some(value) = value else {
            return Ok(Some(Found { revision, written, record: None, value: None, live: false }));
        };
        let record = LeaseRecord::decode(&value).map_err(|cause| Unknown::settled("read", resource.name(), cause))?;
        let expiry = self.expiry(resource);
        let now = match clock {
            Some(now) => now,
            None if record.owner.is_some() && expiry == Expiry::ByDeadline => self.duties_clock().await?,
            None if record.owner.is_some() && record.needs_clock(expiry) => self.bucket(resource).clock().await?,
            // It is released, or the bucket's age ends it, so no clock changes the result.
            None => written,
        };
        let live = match expiry {
            Expiry::ByDeadline => {
                record.owner.is_some() && !self.deadlines.has_ended((revision, written), record.ttl(), now)
            }
            Expiry::ByAge(_) => record.is_live(written, expiry, now),
        };
        let value = record.owner.is_none().then_some(value);
        Ok(Some(Found { revision, written, record: Some(record), value, live }))
    }

    /// Every live record of a class in key order, claims under way included.
    async fn list(&self, class: &Class, certified: &ReadConsistency, by: Instant) -> Result<Vec<Listed>, Unknown> {
        let asked = held::Sent::now(&self.env);
        let listing = self.bucket_of(class.as_str()).list(&class.filter(), certified, by).await;
        let listing = listing.map_err(|unknown: Unknown| unknown.during("list", class.as_str()))?;
        // A listing by a quorum begins before this call.
        if *certified == ReadConsistency::Leader {
            self.clock.read(listing.clock, asked);
            if ends_by_age(class.as_str()) {
                let written = listing.entries.iter().map(|(_, version)| version.written).max();
                self.follow_ages(Reading::new(listing.clock, asked.at, &self.env), listing.last_seq, written);
            }
        }
        let mut live = Vec::with_capacity(listing.entries.len());
        for (key, version) in listing.entries {
            // A key that names no resource belongs to another writer's record.
            let Some(resource) = Resource::from_key(&key).ok() else { continue };
            let found = self.judged(&resource, Some(version), Some(listing.clock)).await?;
            live.extend(self.listed(resource, found));
        }
        if !ends_by_age(class.as_str()) {
            Box::pin(self.drop_ended(&mut live, listing.clock))
                .await
                .map_err(|unknown| unknown.during("list", class.as_str()))?;
        }
        Ok(live)
    }

    /// Reads the leader's state if a listed lease may have ended at `clock`, and drops those for which it proves that.
    async fn drop_ended(&self, listed: &mut Vec<Listed>, clock: Timestamp) -> Result<(), Unknown> {
        let ttl = |found: &Found| found.record.as_ref().map_or(Duration::ZERO, LeaseRecord::ttl);
        if listed.iter().any(|Listed { found, .. }| found.written.duration_until(clock).unsigned_abs() >= ttl(found)) {
            self.duties_clock().await?;
            listed.retain(|Listed { found, .. }| {
                !self.deadlines.has_ended((found.revision, found.written), ttl(found), clock)
            });
        }
        Ok(())
    }

    /// An unreadable record makes a listing unknown, so the error names it for the operator.
    async fn judged(
        &self,
        resource: &Resource,
        version: Option<Version>,
        clock: Option<Timestamp>,
    ) -> Result<Option<Found>, Unknown> {
        self.judge(resource, version, clock).await.map_err(|unknown| match unknown.cause {
            Cause::Undecodable(_) => unknown.during("list", resource.name()),
            _ => unknown.during("list", resource.class()),
        })
    }

    fn listed(&self, resource: Resource, found: Option<Found>) -> Option<Listed> {
        let found = found.filter(|found| found.live)?;
        Some(Listed { expiry: self.expiry(&resource), resource, found })
    }

    /// Waits before round `round` of a contended loop: jittered, 1 ms doubling to 32 ms.
    async fn back_off(&self, round: u32) {
        back_off(&self.env, round.min(5), 0).await;
    }
}

fn contended(op: &'static str, resource: &Resource) -> Unknown {
    Unknown::settled(op, resource.name(), Cause::Contended { rounds: ROUNDS })
}
