//! How a process spreads the renewals of its seats, on a store in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coordproto::key::Resource;
use engine::coordination::CoordinationOptions;
use engine::coordination::keeper::{LeaseKeeper, seats_per_burst};
use engine::env::Env;
use engine::lease::{LeaseClaim, LeaseConfig, LeaseRequest, Leases};
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::{Acquire, Coordination};

use crate::elections::{SECOND, TTL};

#[tokio::test(start_paused = true)]
async fn seats_are_renewed_once_a_heartbeat_in_bounded_bursts_that_end_with_the_presence() {
    let env = Env::seeded(1);
    let options = CoordinationOptions { node: Some("n1".into()), prefix: "t".into(), replicas: 1, lease_ttl: TTL };
    let fleet = Coordination::open(env.clone(), &MemoryStore::new(env.clone()), options).await.unwrap();
    let _presence = fleet.announce(serde_json::json!({})).await.unwrap();
    for (seats, bursts) in [(1000, 8), (4800, 32), (128, 1)] {
        let mut held = Vec::new();
        for seat in 0..seats {
            let Ok(Acquire::Held(lease)) = fleet.acquire(&format!("seat:{seats}-{seat}"), TTL).await else { panic!() };
            held.push(lease);
        }
        env.sleep(TTL / 3).await;
        let mut observed = fleet.observe_renewals();
        env.sleep(TTL / 3).await;
        let all = Vec::from_iter(std::iter::from_fn(|| observed.try_recv().ok()));
        let sizes = Vec::from_iter(all.iter().map(|burst| burst.renewals.len() - 1));
        assert_eq!((sizes.len(), sizes.iter().sum::<usize>()), (bursts as usize, seats));
        assert_eq!(sizes.iter().max(), Some(&seats_per_burst(seats)));
        assert!(all.iter().all(|burst| burst.renewals.last().unwrap().lease.resource().name() == "node:n1"));
        assert!(all.windows(2).all(|pair| pair[1].sent.since(pair[0].sent) > TTL / 4 / bursts));
    }
}

#[tokio::test(start_paused = true)]
async fn large_burst_of_renewals_has_a_limited_number_under_way() {
    let env = Env::seeded(1);
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
    let leases = Leases::open(env.clone(), &store, &LeaseConfig::default()).await.unwrap();
    let (began, ttl, mut held) = (env.now(), leases.lease_ttl(), Vec::new());
    let keeper = LeaseKeeper::start(env.clone(), leases.clone(), began, None);
    for seat in 0..2_500 {
        let terms = LeaseRequest::new(Resource::parse(&format!("seat:{seat}")).unwrap(), "n1:a", ttl);
        let Ok(LeaseClaim::Held(lease)) = leases.claim(&terms).await else { panic!("it is free") };
        held.push(keeper.keep(lease, ttl));
    }
    // The second burst has no reply within its deadline, and sends no further renewal.
    for (beat, delay, in_all) in [(1, SECOND, 2_500), (2, SECOND * 6, 2_048)] {
        let sent = Arc::new(AtomicUsize::new(0));
        let counted = sent.clone();
        store.choose(move |call| {
            counted
                .fetch_add((call.verb == BucketVerb::Put && call.about.starts_with("seat.")).into(), Ordering::Relaxed);
            Fault::Delay(delay)
        });
        for (after, expected) in [(delay / 2, 2_048), (delay + SECOND / 10, in_all)] {
            env.sleep_until(began + ttl / 3 * beat + after).await;
            assert_eq!(sent.load(Ordering::Relaxed), expected);
        }
    }
    store.choose(|_| Fault::None);
    env.sleep(ttl).await;
    assert!(held.iter().all(engine::Lease::is_held), "the others were sent again");
}
