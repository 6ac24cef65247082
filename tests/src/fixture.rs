//! The environment of a case: a store, its own bucket prefix, and a clock.

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::future::Future;
use std::mem::take;
use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::{KeyClass, Resource};
use coordproto::slot::RetentionSettings;
use engine::env::Env;
use engine::lease::{LeaseClaim, LeaseConfig, LeaseRequest, Leases, Refusal, Tenure};
use engine::slots::BucketSettings;
use engine::store::counting::RequestCounts;
use engine::store::faulty::{BucketCall, BucketVerb, Fault};
use engine::store::listing::LIST_TIMEOUT;
use engine::store::{Bucket, BucketWatch, Listing, ReadConsistency, Store};
use futures_util::FutureExt;
use kit::Wait;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

/// How long to wait for a condition before the test fails.
const PATIENCE: Duration = Duration::from_secs(30);

/// The environment of one case.
pub struct Fixture<S> {
    /// The clock and the randomness.
    pub env: Env,
    /// The store under test.
    pub store: S,
    /// The prefix of this case's bucket names.
    pub prefix: String,
    /// How many replicas each bucket has.
    pub replicas: u8,
    /// Whether the clock jumps straight to the next awaited instant, which makes waits exact. On real brokers it does not.
    pub leaps: bool,
    /// Whether requests can be counted. A store that refuses stored writes causes extra requests.
    pub counts: bool,
}

thread_local! {
    static AT_ONCE: Cell<bool> = const { Cell::new(false) };
}

impl<S: Store> Fixture<S> {
    /// Whether a replica may be stale just after a write. A listing proved by the leader's index may then have stale
    /// values.
    pub fn lags(&self) -> bool {
        !self.leaps && self.replicas > 1
    }

    /// The result of a listing. Where a replica may be stale, retries until the result is `good` or the time is up.
    pub async fn listed<T, F>(&self, mut list: impl FnMut() -> F, good: impl Fn(&T) -> bool) -> T
    where
        F: Future<Output = T>,
    {
        let until = self.env.now() + PATIENCE;
        loop {
            let told = list().await;
            if good(&told) || !self.lags() || self.env.now() >= until {
                return told;
            }
            self.env.sleep(Duration::from_millis(20)).await;
        }
    }

    /// Expects these request counts.
    #[track_caller]
    pub fn costs(&self, made: RequestCounts, want: RequestCounts) {
        assert!(!self.counts || made == want, "{made:?}, not {want:?}");
    }

    /// Expects this listing: at once, or after retries where a replica may be stale.
    pub async fn lists<T, W, F>(&self, want: W, list: impl FnMut() -> F)
    where
        T: Debug + PartialEq<W>,
        W: Debug,
        F: Future<Output = T>,
    {
        let told = self.listed(list, |told| *told == want).await;
        assert_eq!(told, want);
    }

    /// The configuration of this case's leases.
    pub fn config(&self) -> LeaseConfig {
        LeaseConfig { prefix: self.prefix.clone(), replicas: self.replicas, ..LeaseConfig::default() }
    }

    /// The settings of this case's record families.
    pub fn settings(&self) -> BucketSettings {
        BucketSettings { prefix: self.prefix.clone(), replicas: self.replicas, retention: RetentionSettings::default() }
    }

    /// Leases with the default configuration.
    pub async fn leases(&self) -> Leases<S> {
        self.leases_with(self.config()).await
    }

    /// Leases with this TTL.
    pub async fn leases_of(&self, lease_ttl: Duration) -> Leases<S> {
        self.leases_with(LeaseConfig { lease_ttl, ..self.config() }).await
    }

    /// Leases with this configuration.
    pub async fn leases_with(&self, config: LeaseConfig) -> Leases<S> {
        self.leases_on(&self.store, config).await
    }

    /// Leases on another store, such as one with faults.
    pub async fn leases_on<T: Store>(&self, store: &T, config: LeaseConfig) -> Leases<T> {
        Leases::open(self.env.clone(), store, &config).await.expect("the buckets open")
    }
}

/// Waits until `probe` returns a value. Fails with `what` after the time limit.
pub async fn eventually<T, F>(env: &Env, what: &str, probe: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    Wait::new(env, PATIENCE).some(what, probe).await
}

/// Makes the first batch get of a listing stale.
pub(crate) fn behind_once() -> impl FnMut(&BucketCall<'_>) -> Fault + Send + 'static {
    let mut behind = true;
    move |call| if call.verb == BucketVerb::ReadBatch && take(&mut behind) { Fault::Stale } else { Fault::None }
}

thread_local! {
    /// Makes a simulated store deliver what is under way, while its runtime stands still. Returns whether there was anything.
    pub static DELIVER: RefCell<Option<Box<dyn Fn() -> bool>>> = const { RefCell::new(None) };
}

/// Runs `work` between two steps of the code under test, in the same order on every machine.
pub(crate) fn before_it_goes_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = Handle::current();
    match runtime.runtime_flavor() {
        RuntimeFlavor::CurrentThread => {
            AT_ONCE.set(true);
            let mut work = std::pin::pin!(tokio::task::unconstrained(work));
            let done = loop {
                match (&mut work).now_or_never() {
                    Some(done) => break done,
                    None => assert!(
                        DELIVER.with_borrow(|deliver| deliver.as_ref().is_some_and(|it| it())),
                        "answered at once"
                    ),
                }
            };
            AT_ONCE.set(false);
            done
        }
        _ => block_in_place(|| runtime.block_on(work)),
    }
}

/// Whether the store must reply at once, without a fault.
pub fn answers_at_once() -> bool {
    AT_ONCE.get()
}

/// A resource with a valid name.
pub fn resource(name: &str) -> Resource {
    Resource::parse(name).expect("a good name")
}

/// A class with a valid name.
pub fn class(name: &str) -> KeyClass {
    KeyClass::parse(name).expect("a good class")
}

/// A bucket's keys of a class, proved by the leader's index.
///
/// # Errors
/// Unknown.
pub async fn list<B: Bucket>(bucket: &B, class_name: &str) -> Result<Listing, Unknown> {
    bucket.list(&class(class_name).filter(), &ReadConsistency::Leader, bucket.env().now() + LIST_TIMEOUT).await
}

/// A watch of a bucket's keys of a class.
///
/// # Errors
/// Unknown.
pub async fn watch<B: Bucket>(bucket: &B, class_name: &str) -> Result<BucketWatch<B::KeyScan>, Unknown> {
    bucket.watch(&class(class_name).filter(), bucket.env().now() + LIST_TIMEOUT).await
}

/// A lease request with the TTL in force.
pub fn terms<S: Store>(leases: &Leases<S>, name: &str, owner: &str) -> LeaseRequest {
    LeaseRequest::new(resource(name), owner, leases.lease_ttl())
}

/// Claims a lease, and expects success.
pub async fn held<S: Store>(leases: &Leases<S>, terms: &LeaseRequest) -> Tenure {
    match leases.claim(terms).await.expect("a definite answer") {
        LeaseClaim::Held(lease) => lease,
        LeaseClaim::Refused(refusal) => panic!("{} for {}: refused: {refusal}", terms.resource, terms.owner),
    }
}

/// Claims a lease, and expects a refusal.
pub async fn refused<S: Store>(leases: &Leases<S>, terms: &LeaseRequest) -> Refusal {
    match leases.claim(terms).await.expect("a definite answer") {
        LeaseClaim::Held(lease) => panic!("{} for {}: held at epoch {}", terms.resource, terms.owner, lease.token()),
        LeaseClaim::Refused(refusal) => refusal,
    }
}
