//! Buckets full of finished records, on a store in memory. What is live costs what it costs without them.

use std::time::Duration;

use coordproto::key::{Key, KeyClass};
use coordproto::record::channel::Channel;
use coordproto::record::keyed::KeyedRecord;
use engine::coordination::CoordinationOptions;
use engine::env::Env;
use engine::slots::buckets::Buckets;
use engine::store::counting::CountingStore;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::store::sweep::sweep;
use engine::store::{Bucket, ExpectedRevision, WriteContent};
use engine::{Acquire, Coordination, Lease};

use crate::elections::{SECOND, TTL};

const FINISHED: usize = 17_000;
const CLOSED: usize = 2500;
const HOUR: Duration = Duration::from_secs(3600);

type Store = Buckets<CountingStore<MemoryStore>>;

fn options() -> CoordinationOptions {
    CoordinationOptions { node: None, prefix: "t".into(), replicas: 1, lease_ttl: TTL }
}

async fn open() -> (Env, CountingStore<MemoryStore>, Coordination<Store>) {
    let env = Env::seeded(1);
    let counted = CountingStore::new(MemoryStore::new(env.clone()));
    let fleet = Coordination::open(env.clone(), &counted, options()).await.unwrap();
    (env, counted, fleet)
}

fn bucket<S: engine::store::Store>(fleet: &Coordination<Buckets<S>>, name: &str) -> impl Bucket + use<S> {
    fleet.buckets().opened().into_iter().find(|(slot, _)| slot.name == name).unwrap().1
}

async fn hold(fleet: &Coordination<Store>, name: &str) -> Lease<Store> {
    let Acquire::Held(lease) = fleet.acquire(name, TTL).await.unwrap() else { panic!("{name} is held") };
    lease
}

/// Stores a value under many keys.
async fn fill(bucket: &impl Bucket, prefix: &str, keys: usize, value: bytes::Bytes) {
    for number in 0..keys {
        let key = Key::parse(&format!("{prefix}{number}")).unwrap();
        let _stored = bucket.put(&key, WriteContent::Value(value.clone()), ExpectedRevision::Any).await.unwrap();
    }
    bucket.clock().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn released_and_expired_locks_are_read_once_by_listings_and_watches() {
    let (env, counted, fleet) = open().await;
    let (duties, class) = (bucket(&fleet, "duties"), KeyClass::parse("lock").unwrap());
    let record = async || duties.get(&Key::parse("lock.a").unwrap()).await.unwrap().unwrap().value.unwrap();
    let (early, lease) = (hold(&fleet, "lock:early").await, hold(&fleet, "lock:a").await);
    fill(&duties, "lock.expired", FINISHED, record().await).await;
    lease.release().await.unwrap();
    fill(&duties, "lock.released", FINISHED, record().await).await;
    let names =
        async || Vec::from_iter(fleet.list("lock").await.unwrap().iter().map(|lease| lease.resource.name().to_owned()));
    assert_eq!(names().await.len(), FINISHED + 1);
    env.sleep(TTL * 2).await;
    counted.take_records_read("lock");
    assert_eq!(names().await, ["lock:early"]);

    let mut follower = fleet.delegated().follower(class.filter());
    follower.until_open().await.unwrap();
    let mut hears_a_change = async || {
        let by = env.now() + SECOND;
        follower.until_changed(by).await.unwrap();
        env.now() < by
    };
    assert!(!hears_a_change().await);
    let _late = hold(&fleet, "lock:late").await;
    assert!(hears_a_change().await);
    early.release().await.unwrap();
    assert!(hears_a_change().await);
    assert!(!hears_a_change().await);
    assert_eq!(names().await, ["lock:late"]);
    assert!((1..30).contains(&counted.take_records_read("lock")));
}

#[tokio::test(start_paused = true)]
async fn closed_channels_are_read_once_by_the_maintenance() {
    let (env, counted, fleet) = open().await;
    let (channels, raw) = (fleet.channels(), bucket(&fleet, "channels"));
    let channel = |id| Channel::open(id, "ada", "bob", env.wall());
    let closed = channel("due").closed(env.wall()).unwrap();
    for record in [&closed, &channel("idle"), &channel("purged"), &channel("answered")] {
        channels.put(record).await.unwrap();
    }
    env.sleep(HOUR * 5).await;
    fill(&raw, "c", FINISHED, closed.encode()).await;
    let maintain = async || {
        let _marker =
            raw.put(&Key::parse("removed").unwrap(), WriteContent::Removal, ExpectedRevision::Any).await.unwrap();
        env.sleep(HOUR).await;
        assert_eq!(sweep(&raw, HOUR, raw.deadline()).await.unwrap().removed, 1);
        let idle = Vec::from_iter(channels.idle(HOUR).await.unwrap().into_iter().map(|idle| idle.row.record.id));
        (idle.join(" "), channels.purge(HOUR * 4).await.unwrap())
    };
    assert_eq!(maintain().await, ("answered idle purged".to_owned(), 1));
    let _closed = channels.close("answered", env.wall()).await.unwrap();
    raw.purge(&Channel::key_of("purged").unwrap(), 99).await.unwrap();
    // An index or a scan counts under its filter.
    let read = || [">", "c9000"].map(|class| counted.take_records_read(class));
    assert_ne!(read(), [0, 0]);
    assert_eq!(maintain().await, ("idle".to_owned(), 0));
    assert_eq!(read(), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn maintenance_of_thousands_of_young_channels_lists_none() {
    let (env, counted, fleet) = open().await;
    let (channels, raw) = (fleet.channels(), bucket(&fleet, "channels"));
    fill(&raw, "c", CLOSED, Channel::open("c", "ada", "bob", env.wall()).closed(env.wall()).unwrap().encode()).await;
    for readings in [1, 0] {
        assert_eq!(sweep(&raw, HOUR, raw.deadline()).await.unwrap().found, 0);
        assert_eq!((channels.idle(HOUR).await, channels.purge(HOUR).await), (Ok(vec![]), Ok(0)));
        assert_eq!([">", "c2200"].map(|class| counted.take_records_read(class)), [0, readings]);
    }
}

#[tokio::test(start_paused = true)]
async fn maintenance_of_thousands_of_channels_is_complete_when_pages_are_stale_or_lost() {
    for fault in [Fault::Stale, Fault::DropRequest] {
        let env = Env::seeded(1);
        let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), move |call| {
            if call.verb == BucketVerb::FullScan { fault } else { Fault::None }
        });
        let fleet = Coordination::open(env.clone(), &store, options()).await.unwrap();
        let (channels, raw) = (fleet.channels(), bucket(&fleet, "channels"));
        let channel = Channel::open("open", "ada", "bob", env.wall());
        channels.put(&channel).await.unwrap();
        let closed = channel.closed(env.wall()).unwrap().encode();
        fill(&raw, "c", CLOSED, closed.clone()).await;
        assert_eq!(channels.idle(Duration::ZERO).await.unwrap().len(), 1);
        let _marker =
            raw.put(&Key::parse("removed").unwrap(), WriteContent::Removal, ExpectedRevision::Any).await.unwrap();
        assert_eq!(sweep(&raw, Duration::ZERO, env.now() + HOUR).await.unwrap().removed, 1);
        fill(&raw, "newest", 1, closed).await;
        assert_eq!(channels.purge(Duration::ZERO).await, Ok(CLOSED as u64 + 1));
    }
}

#[tokio::test(start_paused = true)]
async fn purge_of_a_large_bucket_waits_for_a_stale_replica() {
    let env = Env::seeded(1);
    let stale = |call: &engine::store::faulty::BucketCall<'_>| {
        if call.verb == BucketVerb::FullScan { Fault::Stale } else { Fault::None }
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), stale);
    let fleet = Coordination::open(env.clone(), &store, options()).await.unwrap();
    let closed = Channel::open("c", "ada", "bob", env.wall()).closed(env.wall()).unwrap().encode();
    fill(&bucket(&fleet, "channels"), "c", FINISHED, closed).await;
    assert_eq!(fleet.channels().purge(Duration::ZERO).await, Ok(FINISHED as u64));
}

#[tokio::test(start_paused = true)]
async fn maintenance_of_few_channels_keeps_no_mirror() {
    let (env, counted, fleet) = open().await;
    let channels = fleet.channels();
    for number in 0..200 {
        channels.put(&Channel::open(&format!("c{number}"), "ada", "bob", env.wall())).await.unwrap();
    }
    for _ in 0..3 {
        assert_eq!((channels.idle(HOUR).await.unwrap().len(), channels.purge(HOUR).await.unwrap()), (0, 0));
        assert_ne!([">", "c7"].map(|class| counted.take_records_read(class)), [0, 0], "a mirror has answered");
    }
}
