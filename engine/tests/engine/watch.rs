//! What the library's `list`, `holder` and `watch` return, and when, on a store in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use engine::coordination::CoordinationOptions;
use engine::env::Env;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::{Acquire, Coordination, Error, Request};
use futures_util::future::{join, join_all};

use crate::elections::{SECOND, TTL, hold};
use crate::processes::Processes;

/// A leader that is cut off from the others stores nothing, and repeats what it knew at the first request.
fn cut_off_leader(call: &BucketCall<'_>) -> Fault {
    match call.verb {
        BucketVerb::Put => Fault::DropRequest,
        BucketVerb::Read => Fault::Before,
        BucketVerb::KeyScan => Fault::Silent(0),
        _ => Fault::Stale,
    }
}

#[tokio::test(start_paused = true)]
async fn watch_returns_each_change_at_once_and_within_a_second_if_its_consumer_fails() {
    for (fault, within) in [(Fault::None, Duration::ZERO), (Fault::Broken(0), SECOND), (Fault::Silent(0), SECOND)] {
        for class in ["lock", "node", "seat"] {
            let env = Env::seeded(1);
            let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
            let options = CoordinationOptions { node: None, prefix: "t".into(), replicas: 1, lease_ttl: TTL };
            let fleet = Coordination::open(env.clone(), &store, options).await.unwrap();
            let mut watch = fleet.watch(class).unwrap();
            assert_eq!(watch.changed().await.unwrap(), []);
            let mut once = Some(fault);
            store.choose(move |call| once.take_if(|_| call.verb == BucketVerb::KeyScan).unwrap_or(Fault::None));
            let mut held = None;
            for holders in [1, 0, 1, 0] {
                let change = async {
                    env.sleep(SECOND * 13 / 10).await;
                    match held.take() {
                        Some(Acquire::Held(lease)) => assert_eq!(lease.release().await, Ok(true)),
                        _ => held = Some(fleet.acquire(&format!("{class}:a"), TTL).await.unwrap()),
                    }
                    env.now()
                };
                let (listed, changed) = join(watch.changed(), change).await;
                assert_eq!(listed.unwrap().len(), holders);
                assert!(env.now().since(changed) <= within, "{class} {fault:?}: {:?}", env.now().since(changed));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn watch_of_a_large_class_returns_a_lone_change_at_once_and_pauses_before_the_next() {
    let processes = Processes::new();
    let env = &processes.env;
    let fleet = processes.open_over("one", &processes.link()).await;
    let _held = fleet.acquire_all((0..3_000).map(|number| Request::new(format!("lock:{number}")))).await;
    let mut watch = fleet.watch("lock").unwrap();
    assert_eq!(watch.changed().await.unwrap().len(), 3_000);
    let mut leases = Vec::new();
    let mut delays = Vec::new();
    // The routine listings count from the first change. The second comes soon after one of them, and the third soon after it.
    for (name, after) in [("lock:first", SECOND * 2), ("lock:lone", SECOND * 21 / 10), ("lock:next", SECOND / 10)] {
        let change = async {
            env.sleep(after).await;
            leases.push(fleet.acquire(name, TTL).await.unwrap());
            env.now()
        };
        let (listed, changed) = join(watch.changed(), change).await;
        assert_eq!(listed.unwrap().len(), 3_000 + leases.len());
        delays.push(env.now().since(changed));
    }
    assert!(delays[1].is_zero() && delays[2] >= SECOND / 5, "{delays:?}");
}

#[tokio::test(start_paused = true)]
async fn readers_of_a_cut_off_leader_get_unknown_instead_of_a_missing_lease() {
    for class in ["lock", "seat"] {
        let processes = Processes::new();
        let link = processes.link();
        let reader = processes.open_over("reader", &link).await;
        let name = format!("{class}:a");
        assert_eq!(reader.list(class).await.unwrap(), []);
        link.choose(cut_off_leader);
        let lease = hold(&processes.open("holder").await, &name).await;

        assert!(matches!(reader.list(class).await, Err(Error::Unknown(_))));
        assert!(matches!(reader.holder(&name).await, Err(Error::Unknown(_))));
        let mut watch = reader.watch(class).unwrap();
        watch.changed().await.unwrap_err();

        link.choose(|_| Fault::None);
        assert_eq!(reader.list(class).await.unwrap()[0].epoch, lease.token());
        assert_eq!(reader.holder(&name).await.unwrap().unwrap().epoch, lease.token());
        assert_eq!(watch.changed().await.unwrap()[0].epoch, lease.token());
    }
}

#[tokio::test(start_paused = true)]
async fn watch_at_rest_reports_a_cut_off_leader_and_never_its_list() {
    // The leader either knows the reported lease, or is from before it.
    for is_from_before in [false, true] {
        let processes = Processes::new();
        let env = &processes.env;
        let link = processes.link();
        let reader = processes.open_over("reader", &link).await;
        if is_from_before {
            reader.list("lock").await.unwrap();
        }
        let _lease = hold(&processes.open("holder").await, "lock:a").await;
        let mut watch = reader.watch("lock").unwrap();
        assert_eq!(watch.changed().await.unwrap().len(), 1);
        assert!(env.within(env.now() + SECOND * 2, watch.changed()).await.is_err());

        link.choose(
            move |call| if is_from_before || call.verb == BucketVerb::Put { cut_off_leader(call) } else { Fault::None },
        );
        env.within(env.now() + SECOND * 12, watch.changed()).await.unwrap().unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn watches_at_rest_write_once_in_five_seconds_and_do_not_wake_each_other() {
    const WATCHES: u32 = 10;
    let processes = Processes::new();
    let env = &processes.env;
    let link = processes.link();
    let reader = processes.open_over("reader", &link).await;
    let mut watches = Vec::from_iter((0..WATCHES).map(|_| reader.watch("lock").unwrap()));
    for watch in &mut watches {
        watch.changed().await.unwrap();
    }
    let mut rest = async |time| {
        let changes = join_all(watches.iter_mut().map(|watch| Box::pin(watch.changed())));
        assert!(env.within(env.now() + time, changes).await.is_err());
    };
    rest(SECOND * 5 / 2).await;
    let writes = Arc::new(AtomicU32::new(0));
    let listings = Arc::new(AtomicU32::new(0));
    link.choose({
        let writes = writes.clone();
        let listings = listings.clone();
        move |call| {
            writes.fetch_add(u32::from(call.verb == BucketVerb::Put), Ordering::Relaxed);
            listings.fetch_add(u32::from(call.verb == BucketVerb::Index), Ordering::Relaxed);
            Fault::None
        }
    });
    rest(SECOND * 60).await;
    assert_eq!(writes.load(Ordering::Relaxed), WATCHES * 12);
    assert_eq!(listings.load(Ordering::Relaxed), WATCHES * 60);
}

#[tokio::test(start_paused = true)]
async fn watch_whose_future_is_dropped_sooner_than_a_listing_ends_still_reports_each_change() {
    let processes = Processes::new();
    let env = &processes.env;
    let slow = processes.link();
    let reader = processes.open_over("reader", &slow).await;
    let holder = processes.open("holder").await;
    slow.choose(|_| Fault::Delay(SECOND / 20));
    let mut watch = reader.watch("lock").unwrap();
    let mut leases = Vec::new();
    for number in 0..3 {
        let began = env.now();
        let listed = loop {
            assert!(env.now().since(began) < SECOND, "no result with {number} leases");
            if let Ok(listed) = env.within(env.now() + SECOND / 100, watch.changed()).await {
                break listed.unwrap();
            }
        };
        assert_eq!(listed.len(), number);
        leases.push(hold(&holder, &format!("lock:{number}")).await);
    }
}

#[tokio::test(start_paused = true)]
async fn watch_does_not_return_the_listing_of_a_call_that_was_dropped_long_ago() {
    let processes = Processes::new();
    let env = &processes.env;
    let slow = processes.link();
    let reader = processes.open_over("reader", &slow).await;
    slow.choose(|_| Fault::Delay(SECOND / 20));
    let mut watch = reader.watch("lock").unwrap();
    assert!(env.within(env.now() + SECOND / 100, watch.changed()).await.is_err());
    env.sleep(SECOND * 10).await;
    let _lease = hold(&processes.open("holder").await, "lock:a").await;
    assert_eq!(watch.changed().await.unwrap().len(), 1);
}
