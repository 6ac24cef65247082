//! Measures the pure paths with criterion, and also leases and budgets on the in-memory store.

mod brief;

use std::hint::black_box;
use std::time::Duration;

use benches::{paths, seat};
use coordproto::key::KeyClass;
use coordproto::lease::LeaseRequest;
use coordproto::slot::RetentionSettings;
use criterion::{Criterion, criterion_group, criterion_main};
use engine::env::Env;
use engine::lease::{LeaseClaim, LeaseConfig, Leases, Tenure};
use engine::slots::BucketSettings;
use engine::slots::budgets::{Budgets, Caps};
use engine::store::ReadConsistency;
use engine::store::memory::MemoryStore;
use tokio::runtime::{Builder, Runtime};

/// The seats that are held beside the claimed one.
const HELD: usize = 100;

/// Longer than the benchmark.
const TTL: Duration = Duration::from_secs(24 * 60 * 60);

fn pure(c: &mut Criterion) {
    let env = Env::seeded(1);
    for path in paths::ALL {
        let mut work = path.warm();
        c.bench_function(path.name, |b| {
            b.iter_custom(|times| {
                work.prepare(usize::try_from(times).expect("a machine that counts so far"));
                let began = env.now();
                work.run();
                env.now().since(began)
            });
        });
    }
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

async fn held(leases: &Leases<MemoryStore>, n: usize) -> Tenure {
    let terms = LeaseRequest::new(seat(n), "n007:9f86d081884c7d65", TTL);
    match leases.claim(&terms).await {
        Ok(LeaseClaim::Held(lease)) => lease,
        other => panic!("seat {n} was not granted: {other:?}"),
    }
}

async fn open() -> (Leases<MemoryStore>, Budgets<MemoryStore>) {
    let env = Env::seeded(1);
    let store = MemoryStore::new(env.clone());
    let config = LeaseConfig { lease_ttl: TTL, ..LeaseConfig::default() };
    let leases = Leases::open(env, &store, &config).await.expect("the buckets open");
    for n in 0..HELD {
        held(&leases, n).await;
    }
    let settings =
        BucketSettings { prefix: config.prefix, replicas: config.replicas, retention: RetentionSettings::default() };
    (leases, Budgets::open(&store, &settings).await.expect("the bucket opens"))
}

fn twin(c: &mut Criterion) {
    let runtime = runtime();
    let (leases, budgets) = runtime.block_on(open());
    let mut group = c.benchmark_group("memory twin");
    group.bench_function("claim a free seat and release it", |b| {
        b.iter(|| {
            runtime.block_on(async {
                let lease = held(&leases, HELD).await;
                black_box(leases.release(&lease).await)
            })
        });
    });
    let lease = runtime.block_on(held(&leases, HELD));
    group.bench_function("renew", |b| b.iter(|| runtime.block_on(async { black_box(leases.renew(&lease).await) })));
    let all: Vec<Tenure> = runtime.block_on(async {
        let mut all = Vec::with_capacity(HELD);
        for n in 0..HELD {
            all.push(held(&leases, n).await);
        }
        all
    });
    group.bench_function("renew 100 in a burst", |b| {
        b.iter(|| runtime.block_on(async { black_box(leases.renew_all(&all).await) }));
    });
    let seats = KeyClass::seat();
    group.bench_function("list the seats, certified by the leader", |b| {
        b.iter(|| runtime.block_on(async { black_box(leases.list(&seats, &ReadConsistency::Leader).await) }));
    });
    let windows = paths::windows();
    let now = paths::instant();
    let caps = Caps::default();
    group.bench_function("charge a seat and its company", |b| {
        b.iter(|| runtime.block_on(async { black_box(budgets.charge("alpha", 1_234, &windows, &caps, now).await) }));
    });
    group.finish();
}

criterion_group!(name = every; config = brief::criterion(); targets = pure, twin);
criterion_main!(every);
