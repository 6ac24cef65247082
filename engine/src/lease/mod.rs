//! Leases: which node runs what, with a fencing token.
//!
//! At most one owner holds a resource under a given fencing token, and tokens only grow. Records and views name the
//! token `epoch`. A *tenure* is the time from a grant to its end. After an unknown renewal the holder keeps the lease
//! until [`Tenure::good_until`]. See [`Tenure::state_after`].
//!
//! There are three buckets. `leases` holds seats and presence, and its age is their TTL. `duties` holds all other
//! leases, each with its own deadline. `epochs` holds the base of each one's tokens, and never expires.
//!
//! Uses [`crate::store`]. Protocol: `docs/internals/leases.md`. Requests of each operation:
//! `tests/costs.txt`. Tests: `tests/src/cases/lease_*.rs`.

// The life of a lease. Read `claim`, `base`, `held` and `renew` first.
mod base;
mod claim;
mod expected;
mod held;
mod renew;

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
mod offer;

// Groups of shards, and where seats ran last.
mod group;
mod hints;

// Expiry when clocks are wrong.
mod ages;
mod clock;
mod deadlines;

// Stores of earlier releases.
mod migration;

// Metrics.
mod operation;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{KeyClass, Resource};
pub use coordproto::lease::LeaseRequest;
use coordproto::lease::{ends_by_age, split_bar};
use coordproto::record::lease::{TenureValue, node_of};
use coordproto::slot::{DUTIES, DUTY_TTL_MAX, EPOCHS, LEASES};
use futures_util::future::{try_join, try_join3};
use jiff::Timestamp;
use serde_json::Value;

use self::base::TokenBase;
use crate::broadcast::Broadcast;
use crate::clocks::ClockReading;
use crate::env::Env;
use crate::store::listing::LIST_TIMEOUT;
use crate::store::{Barrier, Bucket, BucketSpec, CONFLICTS_MAX, OpenError, ReadConsistency, Store, back_off};
pub use base::{CHECK_LIFETIME, raise_bases};
pub(crate) use claim::ClaimMode;
pub use claim::{LeaseClaim, Refusal};
pub(crate) use delegated::check as check_has_deadline;
pub use delegated::{CurrentHolder, DelegatedGrant, DelegatedLeases};
pub(crate) use group::GroupTerms;
pub use held::{LeaseState, Tenure};
pub(crate) use migration::retire_older_group;
pub use observe::ChangeFollower;
pub(crate) use observe::{ChangeInterest, LeaseEvent, LeaseEvents};
pub(crate) use offer::HandoverResult;
pub(crate) use operation::LeaseOperation;
pub use renew::{ReleaseAnswer, RenewAnswer, RenewalResult};

/// The settings of a fleet's leases.
#[derive(Clone, Debug)]
pub struct LeaseConfig {
    /// The prefix of every bucket's name.
    pub prefix: String,
    /// The TTL of seats and presence, used when the bucket is created.
    pub lease_ttl: Duration,
    /// The fewest replicas a bucket may have.
    pub replicas: u8,
}

impl Default for LeaseConfig {
    fn default() -> LeaseConfig {
        LeaseConfig { prefix: "crewlet".into(), lease_ttl: Duration::from_secs(45), replicas: 1 }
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
    /// Set in the leases of a group of shards. Its `leases` is the fleet's `duties`.
    group: Option<GroupTerms>,
    base_of_leases: Arc<TokenBase<B>>,
    base_of_duties: Arc<TokenBase<B>>,
    expectations: expected::ExpectedRecords,
    crowded: crowded::CrowdedClasses,
    tenures: held::LastTenures,
    leftovers: leftovers::AbandonedWrites,
    counters: Arc<operation::LeaseOperationCounts>,
    clock: clock::BrokerClock,
    ages: ages::ObservedAges,
    /// The first is for `duties`, and the second for `leases`.
    deadlines: [deadlines::KnownDeadlines; 2],
    presences: presences::KnownPresences,
}

struct LeaseBuckets<B> {
    leases: B,
    duties: B,
    epochs: B,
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
    /// Opens or creates the three buckets, and the bases of their tokens. It upgrades the store of an earlier release.
    ///
    /// A `leases` bucket with another age than `config.lease_ttl` is used as it is, and the difference is logged.
    ///
    /// # Errors
    /// A setting that no broker accepts, a bucket with fewer replicas than configured, a running process of an earlier
    /// release, or unknown.
    pub async fn open(env: Env, store: &S, config: &LeaseConfig) -> Result<Leases<S>, OpenError> {
        let spec = |slot| BucketSpec::of(slot, &config.prefix, config.lease_ttl, config.replicas);
        let specs = [&LEASES, &DUTIES, &EPOCHS].map(|slot| (slot, spec(slot)));
        for (_, spec) in &specs {
            spec.check()?;
        }
        let [leases, duties, epochs] = specs.each_ref().map(|(slot, spec)| store.open_or_create(slot, spec));
        let (leases, duties, epochs) = try_join3(leases, duties, epochs).await?;
        let lease_ttl = lease_ttl_of(&leases).ok_or_else(|| OpenError::Endless { bucket: leases.name().to_owned() })?;
        let inner = LeasesInner {
            env,
            ..LeasesInner::new(LeaseBuckets { leases, duties, epochs }, lease_ttl, store.broadcast())
        };
        match inner.open_bases().await {
            Err(Unknown { cause: Cause::BucketLost(_), .. }) => {
                Box::pin(inner.migrate(store, config)).await?;
                inner.open_bases().await?;
            }
            opened => opened?,
        }
        Ok(Leases { inner: Arc::new(inner) })
    }

    /// The TTL of a presence and of an unbound seat. Their bucket sets it, so it may differ from this node's setting.
    pub fn lease_ttl(&self) -> Duration {
        self.inner.lease_ttl
    }

    /// Checks the terms of a claim. It sends nothing.
    pub(crate) fn check_terms(&self, terms: &LeaseRequest) -> Result<(), coordproto::answer::Error> {
        claim::ClaimAttempt::new(&self.inner, terms, ClaimMode::Own).map(drop)
    }

    /// The live lease on a resource, or `None`.
    ///
    /// # Errors
    /// Unknown, also for a record that does not decode.
    pub async fn get(&self, resource: &Resource) -> Result<Option<LeaseView>, Unknown> {
        self.counted(LeaseOperation::Get, async {
            let inner = &self.inner;
            let with_context = |unknown: Unknown| unknown.during("get", resource.name());
            let mut found = inner.read_record(resource).await.map_err(with_context)?;
            if let Some(found) = found.as_mut().filter(|found| found.live && found.under().is_some()) {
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
    /// Unknown. Without a quorum, a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn list(&self, class: &KeyClass, consistency: &ReadConsistency) -> Result<Vec<LeaseView>, Unknown> {
        self.counted(LeaseOperation::List, self.inner.list_views(class, consistency)).await
    }

    /// As [`Leases::list`], after a new barrier. A bucket with one replica has no other leader, and needs none.
    ///
    /// # Errors
    /// Unknown.
    pub async fn list_by_quorum(&self, class: &KeyClass) -> Result<Vec<LeaseView>, Unknown> {
        let listing = Box::pin(async {
            let bucket = self.inner.bucket_of(class.as_str());
            let consistency = if bucket.replicas() > 1 {
                let barrier = bucket.barrier(bucket.deadline()).await;
                ReadConsistency::Quorum(barrier.map_err(|unknown| unknown.during("list", class.as_str()))?)
            } else {
                ReadConsistency::Leader
            };
            self.inner.list_views(class, &consistency).await
        });
        self.counted(LeaseOperation::List, listing).await
    }

    /// The time of the broker that stamps the leases of a class, in one request.
    pub(crate) async fn broker_time(&self, class: &str) -> Result<Timestamp, Unknown> {
        self.inner.bucket_of(class).clock().await
    }

    /// The names of a class that have a record, in one request: all live leases, and leases that ended
    /// less than their bucket's age ago.
    ///
    /// While seats are bound, and in a group, an ended presence is left out within a lease TTL. That takes further
    /// reads, and a write for an ended one.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives fewer names, for up to 20 s.
    pub async fn names(&self, class: &KeyClass) -> Result<BTreeSet<String>, Unknown> {
        self.counted(LeaseOperation::List, async {
            let bucket = self.inner.bucket_of(class.as_str());
            let asked = held::SendTime::now(&self.inner.env);
            let index = bucket.paged_index(&self.inner.filter(class.filter()), bucket.deadline()).await;
            let index = index.map_err(|unknown| unknown.during("names", class.as_str()))?;
            self.inner.clock.read(index.clock, asked);
            if self.inner.ends_by_age(class.as_str()) {
                self.inner.follow_ages(ClockReading::new(index.clock, asked.at, &self.inner.env), index.last_seq, None);
            }
            if class.as_str() == "node" && self.inner.presences_outlast_their_ttl() {
                return Box::pin(self.inner.live_names(&index))
                    .await
                    .map_err(|unknown| unknown.during("names", "node"));
            }
            let resources = index.keys().filter_map(|key| self.inner.resource_at(&key));
            Ok(resources.map(|resource| resource.name().to_owned()).collect())
        })
        .await
    }

    /// A barrier from the last successful write of a lease, for a listing of its bucket. The listing begins when that
    /// write was sent.
    pub fn barrier(&self, tenure: &Tenure) -> Barrier {
        let bucket = self.inner.bucket(tenure.resource()).name().into();
        let last = tenure.last();
        Barrier { bucket, key: tenure.resource().key().clone(), revision: last.revision, sent: last.sent.at }
    }
}

/// The TTL of a presence in this bucket `leases`. `None` if the bucket has no age.
fn lease_ttl_of<B: Bucket>(leases: &B) -> Option<Duration> {
    let age = leases.age()?;
    let age = leases.notes().ages().map_or(age, |ages| ages.lease_ttl);
    // A TTL is a whole number of milliseconds, and an age may be finer.
    Some(Duration::from_millis(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
}

impl<B: Bucket> LeasesInner<B> {
    /// A process that knows nothing yet. It sends nothing.
    fn new(buckets: LeaseBuckets<B>, lease_ttl: Duration, link: Broadcast) -> LeasesInner<B> {
        let LeaseBuckets { leases, duties, epochs } = buckets;
        LeasesInner {
            env: leases.env().clone(),
            base_of_leases: TokenBase::new(&LEASES, leases.clone(), lease_ttl, epochs.clone(), link.clone()),
            base_of_duties: TokenBase::new(&DUTIES, duties.clone(), DUTY_TTL_MAX, epochs.clone(), link),
            leases,
            duties,
            epochs,
            lease_ttl,
            group: None,
            expectations: expected::ExpectedRecords::default(),
            crowded: crowded::CrowdedClasses::default(),
            tenures: held::LastTenures::default(),
            leftovers: leftovers::AbandonedWrites::default(),
            counters: Arc::default(),
            clock: clock::BrokerClock::default(),
            ages: ages::ObservedAges::default(),
            deadlines: Default::default(),
            presences: presences::KnownPresences::default(),
        }
    }

    async fn open_bases(&self) -> Result<(), Unknown> {
        try_join(self.base_of_leases.current(), self.base_of_duties.current()).await.map(drop)
    }

    fn base(&self, resource: &Resource) -> &Arc<TokenBase<B>> {
        if ends_by_age(resource.class()) { &self.base_of_leases } else { &self.base_of_duties }
    }

    /// Whether the bucket's age ends the leases of a class. In a group, each has its own deadline.
    fn ends_by_age(&self, class: &str) -> bool {
        self.group.is_none() && ends_by_age(class)
    }

    /// Whether the record of an ended presence stays in its bucket.
    fn presences_outlast_their_ttl(&self) -> bool {
        self.group.is_some() || self.seat_ttl().is_some()
    }

    async fn list_views(&self, class: &KeyClass, consistency: &ReadConsistency) -> Result<Vec<LeaseView>, Unknown> {
        let live = self.list_live(class, consistency).await?;
        Ok(live.into_iter().filter_map(|listed| listed.found.view(listed.resource, listed.expiry)).collect())
    }

    /// The live records of a class in key order. A bound seat counts only while its presence does.
    async fn list_live(
        &self,
        class: &KeyClass,
        consistency: &ReadConsistency,
    ) -> Result<Vec<records::ListedRecord>, Unknown> {
        let by = self.env.now() + LIST_TIMEOUT;
        let mut listed = self.list(class, consistency, by).await?;
        if listed.iter().any(|listed| listed.found.under().is_some()) {
            Box::pin(self.follow_presences(&mut listed, consistency, by)).await?;
        }
        Ok(listed)
    }

    fn bucket(&self, resource: &Resource) -> &B {
        self.bucket_of(resource.class())
    }

    fn bucket_of(&self, class: &str) -> &B {
        if ends_by_age(class) { &self.leases } else { &self.duties }
    }

    /// How long a bound seat lasts. `None` while seats are not bound.
    fn seat_ttl(&self) -> Option<Duration> {
        self.binding_ages().map(|ages| ages.seat_ttl)
    }

    /// The two durations with which this process binds its seats.
    fn binding_ages(&self) -> Option<BucketAges> {
        self.group.as_ref().map_or_else(|| self.leases.notes().ages(), |group| group.ages)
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
    Unknown::settled(op, resource.name(), Cause::Contended { rounds: CONFLICTS_MAX })
}
