//! Leases: which node runs what, with a fencing token.
//!
//! There are three buckets. `leases` holds seats and presence, and its age is their TTL. `duties` holds all other leases, each
//! with its own deadline. `epochs` holds a counter and a placement hint for every resource, and never expires.
//!
//! At most one owner holds a resource at a given epoch, and epochs only grow. After an unknown renewal the holder keeps the
//! lease until [`Lease::good_until`]. See [`Lease::state_after`].
//!
//! Requests of each operation: `tests/tests/costs/README.md`. Tests: `tests/src/cases/lease_*.rs` and `version_gate.rs`.

mod ages;
mod bound;
mod claim;
mod clock;
mod counter;
mod crowded;
mod deadlines;
mod delegated;
mod ended;
mod guess;
mod handover;
mod held;
mod leftovers;
mod observe;
mod operation;
mod presences;
mod renew;
mod rollback;
mod successor;
mod token_first;
mod two_writes;
mod version_gate;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::clock::MARGIN;
use coordproto::key::{Class, Key, Resource};
use coordproto::lease::{Expiry, PROTOCOL, ends_by_age, split_bar};
use coordproto::listing::Version;
use coordproto::record::lease::{EpochRecord, LeaseRecord, TenureValue, Under, node_of};
use coordproto::slot::{DUTIES, EPOCHS, LEASES};
use futures_util::future::{try_join, try_join3};
use jiff::Timestamp;
use serde_json::Value;

use crate::clocks::Reading;
use crate::env::{Env, Instant};
use crate::store::listing::LIST_WITHIN;
use crate::store::{Barrier, Bucket, BucketSpec, OpenError, ROUNDS, ReadConsistency, Store, back_off};

pub use claim::{Claim, Refusal};
pub(crate) use claim::{ClaimMode, Keeping};
pub use coordproto::lease::LeaseRequest;
pub(crate) use delegated::check as check_has_deadline;
pub use delegated::{Delegated, Grant, Occupant};
pub use handover::NextToken;
pub use held::{Lease, LeaseState};
pub use observe::Follower;
pub(crate) use observe::{Interest, LeaseEvent, LeaseEvents};
pub(crate) use operation::Family;
pub use renew::{Release, Renew, Renewal};
pub use successor::{Handover, Successor};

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
    /// The lease TTL in force of `leases`. It is the age, unless seats are bound.
    lease_ttl: Duration,
    gate: version_gate::Gate,
    guesses: guess::Guesses,
    crowded: crowded::Crowded,
    tenures: held::Tenures,
    leftovers: leftovers::Leftovers,
    counters: Box<operation::Counters>,
    clock: clock::BrokerClock,
    ages: ages::Ages,
    /// Of `duties`, and of `leases`.
    deadlines: [deadlines::Deadlines; 2],
    presences: presences::Presences,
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
        let gate = version_gate::Gate::new(config.protocol);
        let raised = AtomicU64::new(epochs.notes().restarts());
        let guesses = guess::Guesses::default();
        let tenures = held::Tenures::default();
        let leftovers = leftovers::Leftovers::default();
        let counters = Box::default();
        let clock = clock::BrokerClock::default();
        let inner = Inner {
            env,
            leases,
            duties,
            epochs,
            lease_ttl,
            gate,
            guesses,
            crowded: crowded::Crowded::default(),
            tenures,
            leftovers,
            counters,
            clock,
            ages: ages::Ages::default(),
            deadlines: Default::default(),
            presences: presences::Presences::default(),
            raised,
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
        claim::Attempt::new(&self.inner, terms, ClaimMode::OWN).map(drop)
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
            if let Some(found) = found.as_mut().filter(|found| found.live && found.under.is_some()) {
                Box::pin(inner.follow_presence(found)).await.map_err(told)?;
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
            if views.iter().any(|listed| listed.found.under.is_some()) {
                Box::pin(self.inner.follow_presences(&mut views, certified, by)).await?;
            }
            Ok(views.into_iter().filter_map(|found| found.found.view(found.resource, found.expiry)).collect())
        })
        .await
    }

    /// The names of a class that have a record, in one request: all live leases, claims under way, and leases that ended less
    /// than their bucket's age ago.
    ///
    /// While seats are bound, an ended presence is left out within a lease TTL. That takes further reads, and a write for an expired one.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives fewer names, for up to 20 s.
    pub async fn names(&self, class: &Class) -> Result<BTreeSet<String>, Unknown> {
        self.counted(Family::List, async {
            let bucket = self.inner.bucket_of(class.as_str());
            let asked = held::Sent::now(&self.inner.env);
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

    /// A barrier from the last successful write of a lease, for a listing of its bucket. The listing begins when that write was
    /// sent.
    pub fn barrier(&self, lease: &Lease) -> Barrier {
        let bucket = self.inner.bucket(lease.resource()).name().into();
        let last = lease.last();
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
            let epochs = &self.inner.epochs;
            let by = self.inner.env.now() + LIST_WITHIN;
            let listing = epochs.list(&class.filter(), &ReadConsistency::Leader, by).await;
            let listing = listing.map_err(|u| u.during("hints", class.as_str()))?;
            Ok(listing.entries.into_iter().filter_map(hint).collect())
        })
        .await
    }

    /// The placement hints of these resources, from any replica.
    pub(crate) async fn hints_of(&self, resources: &[Resource]) -> Result<Vec<(Resource, String)>, Unknown> {
        Ok(from_any_replica(&self.inner.epochs, resources).await?.into_iter().filter_map(hint).collect())
    }
}

/// The versions of these resources, with one request for many. Some may be stale or missing.
async fn from_any_replica<B: Bucket>(bucket: &B, resources: &[Resource]) -> Result<Vec<(Key, Version)>, Unknown> {
    let by = bucket.env().now() + LIST_WITHIN;
    let mut found = Vec::new();
    // A bucket without a head may allow no direct get.
    let has_batches = !resources.is_empty() && bucket.head(by).await?.is_some();
    for part in resources.chunks(KEYS_AT_ONCE) {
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
const KEYS_AT_ONCE: usize = 1000;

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
    /// The bytes of a released or bound record, which may name its counter.
    value: Option<Bytes>,
    /// For a bound seat, this is about its own record until its presence was read.
    live: bool,
    under: Option<Box<Under>>,
    /// The deadline of that presence, once it is known.
    ends_by: Timestamp,
}

impl Found {
    /// The lease that readers see, if the tenure has its epoch.
    fn view(self, resource: Resource, expiry: Expiry) -> Option<LeaseView> {
        let record = self.record?;
        let deadline = record.deadline(self.written, expiry).min(self.ends_by);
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

    /// How long a bound seat lasts. `None` while seats are not bound.
    fn seat_ttl(&self) -> Option<Duration> {
        self.leases.notes().ages().map(|ages| ages.seat_ttl)
    }

    /// The age in force of `leases`.
    fn age(&self) -> Duration {
        self.seat_ttl().unwrap_or(self.lease_ttl)
    }

    /// Whether the broker should have deleted a record a while ago, by this machine's clock.
    fn outlives_its_age(&self, resource: &Resource, written: Timestamp) -> bool {
        ends_by_age(resource.class())
            && Duration::try_from(written.duration_until(self.env.wall())).is_ok_and(|old| old > self.age() + MARGIN)
    }

    /// Whether a record ends by the rules of [`deadlines`], which allow for a wrong clock.
    fn has_deadline(&self, record: &LeaseRecord, expiry: Expiry) -> bool {
        record.needs_clock(expiry) && (expiry == Expiry::ByDeadline || self.seat_ttl().is_some())
    }

    fn expiry(&self, resource: &Resource) -> Expiry {
        if ends_by_age(resource.class()) { Expiry::ByAge(self.age()) } else { Expiry::ByDeadline }
    }

    /// Reads a resource's record, and the broker's clock if only that can tell whether it is live.
    async fn look(&self, resource: &Resource) -> Result<Option<Found>, Unknown> {
        let bucket = self.bucket(resource);
        if ends_by_age(resource.class()) {
            let version = bucket.get(resource.key()).await?;
            self.judge(resource, version, None).await
        } else {
            let (version, clock) = try_join(bucket.get(resource.key()), self.clock_of(resource.class())).await?;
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
        let found =
            Found { revision, written, record: None, value: None, live: false, under: None, ends_by: Timestamp::MAX };
        let Some(value) = value else { return Ok(Some(found)) };
        let unreadable = |cause| Unknown::settled("read", resource.name(), cause);
        let record = LeaseRecord::decode(&value).map_err(unreadable)?;
        if clock.is_none() && record.owner.is_some() && self.outlives_its_age(resource, written) {
            // The reply shows whether another process has raised the age.
            Box::pin(self.clock_of(resource.class())).await?;
        }
        let expiry = self.expiry(resource);
        let has_deadline = record.owner.is_some() && self.has_deadline(&record, expiry);
        let now = match clock {
            Some(now) => now,
            None if has_deadline => self.clock_of(resource.class()).await?,
            None if record.owner.is_some() && record.needs_clock(expiry) => self.bucket(resource).clock().await?,
            // It is released, or the bucket's age ends it, so no clock changes the result.
            None => written,
        };
        let live = if has_deadline {
            !self.deadlines_of(resource.class()).has_ended((revision, written), record.ttl(), now)
        } else {
            record.is_live(written, expiry, now)
        };
        let may_be_bound = record.owner.is_some() && record.ttl() > self.lease_ttl && resource.class() == "seat";
        let under = if may_be_bound { LeaseRecord::under_in(&value).map_err(unreadable)?.map(Box::new) } else { None };
        let value = (record.owner.is_none() || under.is_some()).then_some(value);
        Ok(Some(Found { record: Some(record), value, live, under, ..found }))
    }

    /// Every live record of a class in key order, claims under way included.
    async fn list(&self, class: &Class, certified: &ReadConsistency, by: Instant) -> Result<Vec<Listed>, Unknown> {
        let mut crowded = None;
        if !ends_by_age(class.as_str()) {
            let listed = Box::pin(self.list_crowded(&class.filter(), certified, by)).await;
            crowded = listed.map_err(|unknown| unknown.during("list", class.as_str()))?;
        }
        let mut listed = match crowded {
            Some(listing) => self.judge_all(class, listing.entries, listing.clock).await?,
            None => self.list_all(class, certified, by).await?,
        };
        listed.retain(|listed| listed.found.live);
        Ok(listed)
    }

    /// Every record of a class in key order, live or not.
    async fn list_all(&self, class: &Class, certified: &ReadConsistency, by: Instant) -> Result<Vec<Listed>, Unknown> {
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
        self.judge_all(class, listing.entries, listing.clock).await
    }

    /// Decides which of these versions were live at `clock`.
    async fn judge_all(
        &self,
        class: &Class,
        entries: Vec<(Key, Version)>,
        clock: Timestamp,
    ) -> Result<Vec<Listed>, Unknown> {
        let mut listed = Vec::with_capacity(entries.len());
        for (key, version) in entries {
            // A key that names no resource belongs to another writer's record.
            let Some(resource) = Resource::from_key(&key).ok() else { continue };
            let found = self.judged(&resource, Some(version), Some(clock)).await?;
            listed.extend(found.map(|found| Listed { expiry: self.expiry(&resource), resource, found }));
        }
        if !ends_by_age(class.as_str()) || self.seat_ttl().is_some() {
            Box::pin(self.mark_ended(class.as_str(), &mut listed, clock))
                .await
                .map_err(|unknown| unknown.during("list", class.as_str()))?;
        }
        Ok(listed)
    }

    /// Reads the leader's state if a listed lease may have ended at `clock`, and marks those for which it proves that.
    async fn mark_ended(&self, class: &str, listed: &mut [Listed], clock: Timestamp) -> Result<(), Unknown> {
        let ttl = |Listed { found, expiry, .. }: &Listed| {
            found
                .record
                .as_ref()
                .filter(|record| found.live && self.has_deadline(record, *expiry))
                .map(LeaseRecord::ttl)
        };
        let is_due = |listed: &Listed| {
            ttl(listed).is_some_and(|ttl| listed.found.written.duration_until(clock).unsigned_abs() >= ttl)
        };
        if listed.iter().any(is_due) {
            self.clock_of(class).await?;
            for listed in listed {
                let version = (listed.found.revision, listed.found.written);
                listed.found.live &=
                    ttl(listed).is_none_or(|ttl| !self.deadlines_of(class).has_ended(version, ttl, clock));
            }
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

    /// Waits before round `round` of a contended loop: jittered, 1 ms doubling to 32 ms.
    async fn back_off(&self, round: u32) {
        back_off(&self.env, round.min(5), 0).await;
    }
}

fn contended(op: &'static str, resource: &Resource) -> Unknown {
    Unknown::settled(op, resource.name(), Cause::Contended { rounds: ROUNDS })
}
