//! The stores that the contract runs on. The brokers start once per binary, on a runtime that outlives every test. Each
//! case has its own buckets, and deletes them at the end.

use std::future::Future;
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

use coordproto::jetstream::requests::StorageType;
use engine::broker::{ClusterOptions, EmbeddedCluster};
use engine::env::Env;
use engine::jetstream::{ConnectionOptions, Jetstream};
use engine::sim::{SimBrokers, SimLink};
use engine::store::Store;
use engine::store::any::AnyStore;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::store::nats::NatsStore;
use tests::{Fixture, answers_at_once, eventually};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::OnceCell;

const WITHIN: Duration = Duration::from_secs(60);

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));
static ONE: OnceCell<Arm> = OnceCell::const_new();
static THREE: OnceCell<Arm> = OnceCell::const_new();

/// All arms have one type of store, so each case is compiled once.
type Case = fn(Fixture<AnyStore>) -> Pin<Box<dyn Future<Output = ()> + Send>>;

/// A cluster and a connection to it. It is never dropped, and its members end with the process.
struct Arm {
    _cluster: EmbeddedCluster,
    admin: async_nats::Client,
    jetstream: Jetstream,
}

impl Arm {
    async fn start(members: u8) -> Arm {
        let env = Env::system();
        let settings = ClusterOptions { ready_within: WITHIN, ..ClusterOptions::new(members) };
        let cluster = EmbeddedCluster::start(settings, env.clone()).await.expect("the brokers start");
        let access = cluster.access();
        let base = async || access.connect_options().await.expect("credentials");
        let options = ConnectionOptions { connect_within: WITHIN, ..ConnectionOptions::named("contract") };
        let jetstream = Jetstream::connect(env.clone(), access.urls(), base().await, options).await.expect("connected");
        let admin =
            eventually(&env, "the arm's own connection", || async { base().await.connect(access.urls()).await.ok() })
                .await;
        Arm { _cluster: cluster, admin, jetstream }
    }

    /// The existing buckets. `None` without a reply.
    async fn buckets(&self) -> Option<Vec<String>> {
        let reply = self.admin.request("$JS.API.STREAM.NAMES", "".into()).await.ok()?;
        let names: serde_json::Value = serde_json::from_slice(&reply.payload).expect("JSON");
        let names = names.get("error").is_none().then(|| names["streams"].as_array().into_iter().flatten())?;
        let names = names.filter_map(|name| name.as_str()?.strip_prefix("KV_"));
        Some(names.map(str::to_owned).collect())
    }
}

/// A new in-memory store for each case. Its clock jumps to the next awaited instant, so waits are exact.
pub(crate) fn memory(case: &str, run: Case) {
    in_memory(case, run, true, |store, _| store);
}

/// An in-memory store that stores conditional writes but replies with a refusal. Every case must still pass.
pub(crate) fn refused_though_stored(case: &str, run: Case) {
    in_memory(case, run, false, |store, env| {
        let refusals = [Fault::Refused, Fault::RefusedAsNewer];
        let mut refusals = refusals.into_iter().cycle();
        FaultyStore::new(store, env, move |call| {
            // Leases recognise their own writes by the content.
            let recognised = call.named || call.bucket.ends_with("_leases") || call.bucket.ends_with("_duties");
            if call.verb == BucketVerb::Put && recognised && !answers_at_once() {
                refusals.next().expect("they go round")
            } else {
                Fault::None
            }
        })
    });
}

fn in_memory<S: Store>(case: &str, run: Case, counts: bool, decorated: impl FnOnce(MemoryStore, Env) -> S) {
    let env = Env::system();
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(async {
        let store = AnyStore::new(decorated(MemoryStore::new(env.clone()), env.clone()));
        run(Fixture { env, store, prefix: case.to_owned(), replicas: 3, leaps: true, counts }).await;
    });
}

/// Three simulated brokers without faults. Requests take time, and followers apply writes later.
pub(crate) fn simulated(case: &str, run: Case) {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(async {
        let env = Env::simulated(1, Env::system().wall());
        let brokers = SimBrokers::new(2, 3, env.wall());
        let store = AnyStore::new(SimLink::new(&brokers, case, env.clone(), None));
        let _running = engine::tasks::spawn(brokers.clone().run(env.clone()));
        tests::DELIVER.set(Some(Box::new(move || {
            let mut net = brokers.net();
            let (now, is_under_way) = (net.now(), net.next_event().is_some());
            while let Some(due) = net.next_event() {
                net.advance(due);
            }
            net.skip_to(now);
            is_under_way
        })));
        run(Fixture { env, store, prefix: case.to_owned(), replicas: 3, leaps: false, counts: true }).await;
    });
}

pub(crate) fn one_broker(case: &str, run: Case) {
    on(&ONE, 1, case, run);
}

/// Three brokers, with a replica of every bucket on each.
pub(crate) fn three_brokers(case: &str, run: Case) {
    on(&THREE, 3, case, run);
}

fn on(arm: &'static OnceCell<Arm>, members: u8, case: &str, run: Case) {
    RUNTIME.block_on(async {
        let arm = arm.get_or_init(|| Arm::start(members)).await;
        let store = NatsStore::new(arm.jetstream.clone(), StorageType::File);
        let env = arm.jetstream.env().clone();
        run(Fixture {
            env,
            store: AnyStore::new(store.clone()),
            prefix: case.to_owned(),
            replicas: members,
            leaps: false,
            counts: true,
        })
        .await;
        eventually(arm.jetstream.env(), "the case's buckets are deleted", || async {
            for bucket in arm.buckets().await?.iter().filter(|bucket| bucket.starts_with(&format!("{case}_"))) {
                store.delete(bucket).await.ok()?;
            }
            Some(())
        })
        .await;
    });
}
