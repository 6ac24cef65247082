//! Buckets that were just created, and all buckets of a fleet opened at once.

use bytes::Bytes;
use coordproto::slot::SLOTS;
use engine::jetstream::CostMeter;
use engine::slots::buckets::Buckets;
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, Store, WriteContent};
use futures_util::future::join_all;
use tests::{eventually, resource};

use crate::{on_shared_brokers, with_own_brokers};

/// Nodes at every member open a new bucket at once and write immediately. By then the other members know the bucket too.
#[test]
fn a_bucket_takes_writes_as_soon_as_it_is_open() {
    on_shared_brokers(async |brokers| {
        let stores = join_all(brokers.members().iter().map(|member| brokers.store_at(member))).await;
        for round in 0..8 {
            let spec = BucketSpec { name: format!("fresh{round}"), age: None, raise_age: false, replicas: 3 };
            let nodes = stores.iter().enumerate().map(async |(n, store)| {
                let bucket = store.open(&spec).await.expect("the bucket opens");
                let key = resource(&format!("seat:n{n}")).key().clone();
                let put =
                    bucket.put(&key, WriteContent::Value(Bytes::from_static(b"1")), ExpectedRevision::At(0)).await;
                assert!(matches!(put.expect("a definite answer"), PutAnswer::Stored(_)));
            });
            join_all(nodes).await;
            assert!(stores[0].delete(&spec.name).await.expect("nothing is failing"));
        }
    });
}

/// Three nodes boot at once on empty brokers, then each boots again. An existing bucket takes two requests: a look at it,
/// and a write that proves it writable.
#[test]
fn a_fleet_opens_every_bucket_at_boot() {
    with_own_brokers(3, async |brokers| {
        let stores = join_all(brokers.members().iter().map(|member| brokers.store_at(member))).await;
        let settings = brokers.settings("fleet");
        let boot = async |store| {
            let began = brokers.env.now();
            let (shared, cost) = CostMeter::measure(Buckets::open(&brokers.env, store, &settings)).await;
            let shared = shared.expect("every bucket opens");
            let took = brokers.env.now().since(began);
            println!(
                "{} buckets in {took:?}, {} requests in {} rounds",
                shared.opened().len(),
                cost.requests,
                cost.rounds
            );
            cost.requests
        };
        println!("fresh, three nodes at once:");
        join_all(stores.iter().map(boot)).await;
        println!("that stand:");
        for store in &stores {
            // A late reply costs one more request.
            let want = 2 * SLOTS.len() as u64;
            eventually(&brokers.env, "each bucket is opened with two requests", || async {
                let requests = boot(store).await;
                assert!(requests >= want, "{requests} requests");
                (requests == want).then_some(())
            })
            .await;
        }
    });
}
