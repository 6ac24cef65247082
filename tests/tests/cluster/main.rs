//! Leases under broker faults, and with holders that die or stall.
//!
//! Tests without broker faults share one cluster. A test with faults has its own brokers. At most four tests run at once.

mod bound;
mod cleanup;
mod counting_node;
mod deposed_leader;
mod expiry;
mod late_renewals;
mod leaderless_stream;
mod listings;
mod mirrors;
mod opening;
mod outage;
mod outage_defaults;
mod partition;
mod races;
mod recoveries;
mod restored_store;
mod roaming;
mod sizes;
mod spends;
mod storm;
mod takeover;
mod watches;

use std::sync::LazyLock;
use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use engine::broker::ClusterOptions;
use engine::lease::{LeaseClaim, LeaseRequest, Leases, RenewAnswer, Tenure};
use engine::store::Store;
use testbed::Network;
use tests::Brokers;
use tokio::runtime::Runtime;
use tokio::sync::{OnceCell, Semaphore};

/// How long a request may stay without a definite answer before the test fails.
const DEFINITE_WITHIN: Duration = Duration::from_secs(30);

/// How many tests run at once. They wait for brokers most of the time.
const CONCURRENT_TESTS: u32 = 4;
static TEST_PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_TESTS as usize);

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));
/// Never dropped, so its members end with the process.
static SHARED: OnceCell<Brokers> = OnceCell::const_new();

/// Runs a test without broker faults on the three shared brokers.
fn on_shared_brokers(test: impl AsyncFnOnce(&'static Brokers)) {
    RUNTIME.block_on(async {
        let _permit = TEST_PERMITS.acquire().await;
        Box::pin(test(SHARED.get_or_init(|| Brokers::start(3)).await)).await;
    });
}

/// Runs a test with faults on its own brokers.
fn with_own_brokers(members: u8, test: impl AsyncFnOnce(&Brokers)) {
    with_own_settings(ClusterOptions::new(members), 1, test);
}

/// Like [`with_own_brokers`], for a test that writes without a pause. It counts as two tests.
fn with_busy_brokers(members: u8, test: impl AsyncFnOnce(&Brokers)) {
    with_own_settings(ClusterOptions::new(members), 2, test);
}

/// Like [`with_own_brokers`], with these broker settings. Takes this many permits.
fn with_own_settings(settings: ClusterOptions, permits: u32, test: impl AsyncFnOnce(&Brokers)) {
    Runtime::new().expect("a runtime").block_on(async {
        let _permits = TEST_PERMITS.acquire_many(permits).await;
        let brokers = Brokers::start_with(settings).await;
        Box::pin(test(&brokers)).await;
    });
}

/// Like [`with_own_settings`], with links between the brokers that the test may cut.
fn with_own_links(members: u8, permits: u32, test: impl AsyncFnOnce(&Brokers, &Network)) {
    Runtime::new().expect("a runtime").block_on(async {
        let _permits = TEST_PERMITS.acquire_many(permits).await;
        let (brokers, links) = Brokers::start_with_links(members).await;
        Box::pin(test(&brokers, &links)).await;
    });
}

/// Retries until there is a definite answer. Requests fail while a member stops or starts.
async fn definite<T>(brokers: &Brokers, ask: impl AsyncFn() -> Result<T, Unknown>) -> T {
    let until = brokers.env.now() + DEFINITE_WITHIN;
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(unknown) => assert!(brokers.env.now() < until, "{unknown}"),
        }
        brokers.env.sleep(Duration::from_millis(20)).await;
    }
}

async fn claimed(brokers: &Brokers, leases: &Leases<impl Store>, ask: &LeaseRequest) -> LeaseClaim {
    definite(brokers, async || match leases.claim(ask).await {
        Ok(claim) => Ok(claim),
        Err(Error::Unknown(unknown)) => Err(unknown),
        Err(Error::BadArgument(error)) => panic!("{error}"),
    })
    .await
}

/// Renews a lease without competitors, and claims it again if the renewal came too late.
async fn still_held(brokers: &Brokers, leases: &Leases<impl Store>, lease: Tenure) -> Tenure {
    let until = lease.good_until();
    let (answer, lease) = renewed(brokers, leases, lease).await;
    if answer == RenewAnswer::Extended {
        return lease;
    }
    assert!(brokers.env.now() >= until, "{}: lost before its time", lease.resource());
    let ask = LeaseRequest::new(lease.resource().clone(), lease.owner(), leases.lease_ttl());
    match claimed(brokers, leases, &ask).await {
        LeaseClaim::Held(lease) => lease,
        LeaseClaim::Refused(refusal) => panic!("{}: nobody else claims it: {refusal}", lease.resource()),
    }
}

async fn renewed(brokers: &Brokers, leases: &Leases<impl Store>, lease: Tenure) -> (RenewAnswer, Tenure) {
    let answer = definite(brokers, async || leases.renew(&lease).await).await;
    (answer, lease)
}
