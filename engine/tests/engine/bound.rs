//! Bound seats that renew themselves, on a store in memory: their writes, their ends, and wrong clocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use coordproto::key::{KeyClass, KeyFilter};
use engine::coordination::keeper::release_all;
use engine::jiff::SignedDuration;
use engine::lease::{LeaseConfig, Leases};
use engine::slots::buckets::Buckets;
use engine::store::Bucket;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::{Acquire, Request};
use futures_util::future::join_all;

use crate::elections::{Pair, SECOND, TTL, hold, pair};

type Lease = engine::Lease<Buckets<FaultyStore<MemoryStore>>>;

/// A pair whose first node has a presence, and this many seats under it.
async fn bound(seats: usize) -> (Pair, Lease, Vec<Lease>) {
    let pair = pair().await;
    let node = &pair.nodes[0];
    node.bind_seats(TTL * 20).await.unwrap();
    let presence = hold(node, "node:n1").await;
    let acquire =
        async |number| match node.acquire_under(presence.handle(), Request::new(format!("seat:{number}"))).await {
            Ok(Acquire::Held(seat)) => seat,
            _ => panic!("it is free"),
        };
    let seats: Vec<Lease> = join_all((0..seats).map(acquire)).await;
    while !seats.iter().all(|seat| seat.handle().seat_ttl().is_some()) {
        pair.env.sleep(SECOND / 10).await;
    }
    (pair, presence, seats)
}

/// Counts the writes of the keys with this start.
fn count_writes(link: &FaultyStore<MemoryStore>, start: &'static str) -> impl Fn() -> u32 + use<> {
    let writes = Arc::new(AtomicU32::new(0));
    let counted = writes.clone();
    link.choose(move |call| {
        counted.fetch_add((call.verb == BucketVerb::Put && call.about.starts_with(start)).into(), Ordering::Relaxed);
        Fault::None
    });
    move || writes.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn bound_seats_are_written_three_times_in_their_ttl() {
    let (pair, _presence, seats) = Box::pin(bound(100)).await;
    pair.env.sleep(TTL * 20).await;
    let writes = count_writes(&pair.links[0], "");
    pair.env.sleep(TTL * 20).await;
    // The seats and the presence. A lease for each seat would take 6,060.
    assert_eq!(writes(), 300 + 60);
    assert!(seats.iter().all(Lease::is_held));
}

#[tokio::test(start_paused = true)]
async fn purge_of_the_bucket_ends_every_seat_within_a_beat() {
    let (Pair { env, nodes, .. }, _presence, seats) = Box::pin(bound(3)).await;
    let (_, leases) = nodes[1].buckets().opened().into_iter().find(|(slot, _)| slot.name == "leases").unwrap();
    leases.purge_all(&KeyFilter::every(), 1000).await.unwrap();
    env.within(env.now() + TTL / 3, join_all(seats.iter().map(Lease::lost))).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn presence_is_released_only_after_its_seats() {
    for still_works in [true, false] {
        let (Pair { env, nodes, .. }, presence, mut seats) = Box::pin(bound(1)).await;
        if !still_works {
            seats.remove(0).release().await.unwrap();
        }
        assert!(presence.release().await.unwrap());
        env.within(env.now() + SECOND / 10, join_all(seats.iter().map(Lease::lost))).await.unwrap();
        for name in ["seat:0", "node:n1"] {
            assert_eq!(nodes[1].holder(name).await.unwrap().is_some(), still_works, "{name}");
        }
        release_all(seats).await;
        drop(hold(&nodes[1], "seat:0").await);
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_clock_of_the_leader_gives_a_bound_seat_no_second_holder() {
    for change in [MemoryStore::elect, MemoryStore::set_clock] {
        // An hour ahead deletes the records, and a claim then waits for the seat TTL.
        for (seconds, within) in [(20, TTL), (300, TTL), (-3600, TTL), (3600, TTL * 20)] {
            let (Pair { env, memory, links, nodes: [_holder, rival] }, _presence, seats) = Box::pin(bound(1)).await;
            links[0].choose(|_| Fault::DropRequest);
            rival.names("node").await.unwrap();
            change(&memory, SignedDuration::from_secs(seconds));
            let by = env.now() + within + SECOND * 4;
            loop {
                rival.names("node").await.unwrap();
                if let Ok(Acquire::Held(_)) = rival.acquire("seat:0", TTL).await {
                    break assert!(!seats[0].is_held(), "two holders at {seconds} s");
                }
                assert!(env.now() < by, "it stays held at {seconds} s");
                env.sleep(SECOND).await;
                env.set_forward(SECOND);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wait_that_began_before_the_bind_ends_with_the_presence() {
    let (Pair { env, links, nodes, .. }, presence, _) = Box::pin(bound(0)).await;
    links[0].choose(|call| if call.about == "node.n1" { Fault::Delay(TTL * 2) } else { Fault::None });
    env.sleep(TTL / 2).await;
    let Ok(Acquire::Held(seat)) = nodes[0].acquire_under(presence.handle(), Request::new("seat:a")).await else {
        panic!("it is free")
    };
    seat.lost().await;
    assert_eq!(env.now(), presence.handle().good_until());
}

#[tokio::test(start_paused = true)]
async fn presence_that_one_node_has_seen_expire_stays_ended_after_an_election() {
    let (Pair { env, memory, links, nodes }, _presence, _) = Box::pin(bound(0)).await;
    links[0].choose(|_| Fault::DropRequest);
    env.sleep(TTL).await;
    assert!(nodes[1].names("node").await.unwrap().is_empty());
    env.sleep(SECOND).await;
    memory.elect(SignedDuration::ZERO);
    let new =
        Leases::open(env, &memory, &LeaseConfig { prefix: "t".to_owned(), ..LeaseConfig::default() }).await.unwrap();
    assert!(new.names(&KeyClass::node()).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn holder_that_sees_the_clock_jump_renews_its_bound_seats_once() {
    let (Pair { env, memory, links, nodes }, _presence, seats) = Box::pin(bound(5)).await;
    nodes[0].names("node").await.unwrap();
    let writes = count_writes(&links[0], "seat.");
    memory.set_clock(SignedDuration::from_secs(300));
    nodes[0].names("node").await.unwrap();
    assert!(nodes[0].seats_may_expire_early());
    env.sleep(TTL + SECOND).await;
    assert_eq!((writes(), nodes[0].seats_may_expire_early()), (5, false));
    assert!(seats.iter().all(Lease::is_held));
}

#[tokio::test(start_paused = true)]
async fn bound_seat_without_a_renewal_after_a_clock_jump_ends_before_it_is_offered() {
    let (Pair { env, memory, links, nodes }, presence, seats) = Box::pin(bound(1)).await;
    nodes[0].names("node").await.unwrap();
    links[0].choose(|call| if call.about.starts_with("seat.") { Fault::DropRequest } else { Fault::None });
    memory.set_clock(SignedDuration::from_secs(300));
    nodes[0].names("node").await.unwrap();
    env.within(env.now() + TTL, seats[0].lost()).await.unwrap();
    assert!(presence.is_held() && nodes[0].seats_may_expire_early());
}
