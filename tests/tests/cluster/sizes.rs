//! Listings of classes that fill a page of the index, or more. Also values on a broker with a small `max_payload`.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Landing};
use coordproto::listing::{KEYS_MAX, PageCursor};
use engine::broker::{ClusterOptions, SyncInterval};
use engine::jetstream::CostMeter;
use engine::lease::LeaseRequest;
use engine::store::nats::NatsBucket;
use engine::store::{
    Bucket, BucketSpec, ExpectedRevision, PutAnswer, ReadConsistency, Store, VALUE_BYTES_MAX, WriteContent, bulk,
};
use futures_util::stream::{self, StreamExt};
use tests::{Brokers, Fixture, cases, class, eventually, held, resource, terms};

use crate::{CONCURRENT_TESTS, with_own_brokers, with_own_settings};

/// Deadline of a listing of any size.
const WITHIN: Duration = Duration::from_secs(60);

/// One broker that syncs rarely, since only the listings are measured.
fn one_broker() -> ClusterOptions {
    ClusterOptions { sync: SyncInterval::Every(Duration::from_secs(60)), ..ClusterOptions::new(1) }
}

async fn opened(brokers: &Brokers) -> NatsBucket {
    let spec = BucketSpec { name: "sizes".into(), age: None, raise_age: false, replicas: 1 };
    brokers.store().await.open(&spec).await.expect("the bucket opens")
}

async fn fill(bucket: &NatsBucket, seats: std::ops::Range<u64>, value: &Bytes) {
    let writes = stream::iter(seats).map(async |i| {
        let key = resource(&format!("seat:s{i:06}")).key().clone();
        let put = bucket
            .put(&key, WriteContent::Value(value.clone()), ExpectedRevision::Any)
            .await
            .expect("a definite answer");
        assert!(matches!(put, PutAnswer::Stored(_)));
    });
    // Stays within the broker's buffer for one connection.
    let at_once = (32 << 20) / (value.len() + 1024);
    writes.buffer_unordered(at_once.clamp(8, 1024)).for_each(async |()| ()).await;
}

async fn strategies(bucket: &NatsBucket) -> [ReadConsistency; 2] {
    [
        ReadConsistency::Leader,
        ReadConsistency::Quorum(bucket.barrier(bucket.deadline()).await.expect("a definite answer")),
    ]
}

/// It runs alone: a broker that is short of CPU does not send so large an index within a request's deadline.
#[test]
fn keys_on_one_page_of_the_index_and_on_two_are_listed() {
    with_own_settings(one_broker(), CONCURRENT_TESTS, async |brokers| {
        let (bucket, env, value) = (opened(brokers).await, &brokers.env, Bytes::from(vec![b'v'; 200]));
        let mut written = 0;
        for n in [30_001, KEYS_MAX, KEYS_MAX + 5000] {
            let began = env.now();
            fill(&bucket, written..n, &value).await;
            println!("{} keys written in {:?}", n - written, env.now().since(began));
            written = n;
            for certified in strategies(&bucket).await {
                let began = env.now();
                let listed = bucket.list(&class("seat").filter(), &certified, began + WITHIN).await;
                let strategy = if certified == ReadConsistency::Leader { "leader" } else { "quorum" };
                println!("{n} keys, {strategy}: {:?}", env.now().since(began));
                let listing = listed.unwrap_or_else(|unknown| panic!("{n} keys, {strategy}: {unknown}"));
                assert_eq!(listing.entries.len() as u64, n, "{strategy}");
                for (i, (key, version)) in listing.entries.iter().enumerate() {
                    assert_eq!(key.as_str(), format!("seat.s{i:06}"), "{strategy}");
                    assert_eq!(version.value.as_ref(), Some(&value), "{strategy}");
                }
            }
        }
        let one_page = bucket.index(&class("seat").filter(), env.now() + WITHIN).await;
        assert_eq!(one_page.expect_err("it needs two").cause, Cause::TooMany { keys: written, most: KEYS_MAX });

        // The barriers have left gaps in the sequence, so any batch would make the broker visit all keys.
        let (mut next, mut copied, mut requests) = (Some(PageCursor::default()), Vec::new(), Vec::new());
        while let Some(cursor) = next {
            let (page, cost) = CostMeter::measure(Box::pin(bulk::page(&bucket, cursor))).await;
            let entries;
            (entries, next) = page.expect("a page");
            assert!(entries.iter().all(|(_, version)| version.value.as_ref() == Some(&value)));
            copied.extend(entries.into_iter().map(|(key, _)| key.to_string()));
            requests.push(cost.requests);
        }
        copied.sort_unstable();
        assert!(copied.into_iter().eq((0..written).map(|i| format!("seat.s{i:06}"))));
        assert!(requests[0] > 100 && requests[requests.len() - 2] > 100, "{requests:?}");

        // A resend would repeat the broker's work on all names.
        brokers.members()[0].pause().await.expect("the broker runs");
        let (filter, began) = (class("seat").filter(), env.now());
        let index = env.within(began + Duration::from_millis(900), bucket.index(&filter, began + WITHIN));
        let (_unanswered, cost) = CostMeter::measure(index).await;
        brokers.members()[0].resume().expect("the broker runs");
        assert!(cost.requests > 0 && cost.resends <= env.now().since(began).as_secs(), "{cost:?}");
    });
}

#[test]
fn first_listing_among_many_ended_locks_needs_few_requests() {
    with_own_settings(one_broker(), CONCURRENT_TESTS, async |brokers| {
        let (config, store) = (brokers.config("crowd", Duration::from_secs(600)), brokers.store().await);
        let leases = brokers.leases(&store, &config).await;
        let age = Some(Duration::from_secs(3 * 3600));
        let spec = BucketSpec { name: "crowd_duties".into(), age, raise_age: false, replicas: 1 };
        let duties = store.open(&spec).await.expect("the bucket opens");
        let _first = held(&leases, &terms(&leases, "lock:first", "n1:1")).await;
        let ended = stream::iter(0..KEYS_MAX + 20_500).map(async |i| {
            let key = resource(&format!("lock:l{i}")).key().clone();
            let _stored =
                duties.put(&key, WriteContent::Removal, ExpectedRevision::Any).await.expect("a definite answer");
        });
        ended.buffer_unordered(1024).for_each(async |()| ()).await;
        let _last = held(&leases, &terms(&leases, "lock:last", "n1:1")).await;
        // After a stall of the broker, a listing goes on with one request for each record.
        eventually(&brokers.env, "a new process lists in few requests", || async {
            let (fresh, locks) = (brokers.leases(&brokers.store().await, &config).await, class("lock"));
            let (listed, cost) = CostMeter::measure(Box::pin(fresh.list(&locks, &ReadConsistency::Leader))).await;
            let Ok(listed) = listed else { return None };
            assert_eq!(Vec::from_iter(listed.iter().map(|lease| lease.resource.name())), ["lock:first", "lock:last"]);
            (cost.requests < 50).then_some(())
        })
        .await;
    });
}

/// More than 64 MB of values, where a member ends a reply. Other tests would keep the client from reading them in time.
#[test]
fn values_that_one_answer_does_not_carry_are_listed() {
    with_own_settings(one_broker(), CONCURRENT_TESTS, async |brokers| {
        let (bucket, env) = (opened(brokers).await, &brokers.env);
        let value = Bytes::from(vec![b'v'; VALUE_BYTES_MAX]);
        let n = 80;
        fill(&bucket, 0..n, &value).await;
        for certified in strategies(&bucket).await {
            let began = env.now();
            let listing = bucket.list(&class("seat").filter(), &certified, began + WITHIN).await;
            let listing = listing.unwrap_or_else(|unknown| panic!("{certified:?}: {unknown}"));
            println!("{n} values of {VALUE_BYTES_MAX} bytes, {certified:?}: {:?}", env.now().since(began));
            assert_eq!(listing.entries.len() as u64, n);
            assert!(listing.entries.iter().all(|(_, version)| version.value.as_ref() == Some(&value)));
        }
    });
}

/// An operator lowers the broker's `max_payload` to 64 KiB while it runs.
#[test]
fn what_a_broker_does_not_take_is_refused_by_record_size_and_limit() {
    const MAX_PAYLOAD: usize = 1 << 16;
    with_own_brokers(1, async |brokers| {
        let member = &brokers.members()[0];
        let config = brokers.cluster.directory().join(member.name()).join("nats.conf");
        // A lease whose record the broker still accepts.
        let leases = brokers.leases(&brokers.store().await, &brokers.config("payload", Duration::from_secs(600))).await;
        let ask = LeaseRequest { meta: Some("x".repeat(2 * MAX_PAYLOAD).into()), ..terms(&leases, "node:n1", "n1:1") };
        let lease = held(&leases, &ask).await;
        let mut config = OpenOptions::new().append(true).open(config).expect("the member's configuration");
        writeln!(config, "max_payload: {MAX_PAYLOAD}").expect("appended");
        let pid = member.pid().expect("it runs").to_string();
        assert!(Command::new("kill").args(["-HUP", &pid]).status().expect("kill runs").success());
        let store = eventually(&brokers.env, "the broker takes less", || async {
            let store = brokers.store().await;
            (store.jetstream().max_payload() == MAX_PAYLOAD).then_some(store)
        })
        .await;
        let fixture = |prefix: &str| {
            let (env, store, prefix) = (brokers.env.clone(), store.clone(), prefix.to_owned());
            Fixture { env, store, prefix, replicas: 1, leaps: false, counts: true }
        };
        let spec = BucketSpec { name: "payload".into(), age: None, raise_age: false, replicas: 1 };
        assert_eq!(store.open(&spec).await.expect("the bucket opens").value_bytes_max(), 65_280);
        Box::pin(cases::size_limits::what_is_too_large_is_refused_by_record_size_and_limit(fixture("payload_above")))
            .await;
        Box::pin(cases::size_limits::a_value_at_the_limit_is_whole(fixture("payload_at"))).await;
        assert_eq!(store.jetstream().stats().disconnects, 0, "nobody's connection was ended");
        // An open connection ends with the first oversized message, and then knows the limit.
        let told = eventually(&brokers.env, "the holder is told", || async {
            let told = leases.renew(&lease).await.expect_err("the broker takes it no more");
            matches!(told.cause, Cause::TooLarge(_)).then_some(told)
        })
        .await;
        assert_eq!((told.op, &*told.resource, told.landing), ("renew", "node:n1", Landing::Settled), "{told}");
        assert!(told.to_string().contains(" bytes for node.n1 in payload_leases"), "{told}");
        // A released record keeps the holder's meta, so it is as large.
        let told = leases.release(&lease).await.expect_err("nor that");
        assert!(matches!(told.cause, Cause::TooLarge(_)), "{told}");
    });
}
