//! Leases under a leader whose clock is wrong, on a store in memory.

use std::time::Duration;

use coordproto::listing::PageCursor;
use coordproto::window::{Period, Windows, Zone};
use engine::Acquire;
use engine::jiff::SignedDuration;
use engine::store::faulty::Fault;
use engine::store::memory::MemoryStore;

use crate::elections::{Pair, SECOND, TTL, hold, pair};

impl Pair {
    /// Cuts the holder of a lease off, and changes the store's clock. Returns after what time the other node got the lease.
    async fn taken_over(&self, name: &str, change: impl Fn(&MemoryStore)) -> Duration {
        let Pair { env, memory, links, nodes: [holder, rival] } = self;
        let (class, began) = (name.split_once(':').unwrap().0, env.now());
        let lease = hold(holder, name).await;
        links[0].choose(|_| Fault::DropRequest);
        loop {
            let listed = rival.list(class).await.unwrap();
            assert!(class == "seat" || !lease.is_held() || listed.len() == 1, "the listing lacks a holder");
            if let Ok(Acquire::Held(_)) = rival.acquire(name, TTL).await {
                assert!(!lease.is_held(), "two holders of {name} after {:?}", env.now().since(began));
                return env.now().since(began);
            }
            assert!(env.now().since(began) < TTL * 2, "{name} stays held");
            if env.now().since(began) < SECOND {
                change(memory);
                // A fleet always writes.
                drop(hold(rival, "node:rival").await);
            }
            env.sleep(SECOND).await;
            env.set_forward(SECOND);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leader_whose_clock_is_ahead_gives_no_second_holder() {
    for change in [MemoryStore::elect, MemoryStore::set_clock] {
        for (name, seconds) in [("lock:a", 20), ("lock:a", 3600), ("seat:a", 20), ("seat:a", 3600)] {
            let took =
                Box::pin(pair().await.taken_over(name, |memory| change(memory, SignedDuration::from_secs(seconds))))
                    .await;
            assert!(took < TTL + 4 * SECOND, "{name} {seconds}: {took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_process_under_a_new_leader_waits_out_a_lease() {
    let Pair { env, memory, nodes: [holder, rival], .. } = pair().await;
    let _lease = hold(&holder, "lock:a").await;
    // The rival runs on the leader's host.
    env.set_forward(TTL * 2);
    memory.elect((TTL * 2).try_into().unwrap());
    assert!(matches!(rival.acquire("lock:a", TTL).await, Ok(Acquire::Refused(_))));
}

#[tokio::test(start_paused = true)]
async fn leases_of_a_dead_leader_that_was_an_hour_ahead_end_after_about_their_ttl() {
    for name in ["lock:a", "seat:a"] {
        let pair = pair().await;
        pair.memory.elect(SignedDuration::from_hours(1));
        let took = Box::pin(pair.taken_over(name, |memory| memory.elect(SignedDuration::ZERO))).await;
        assert!(took < TTL + 5 * SECOND, "{name}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn counter_that_a_leader_far_behind_wrote_lasts_after_a_restamp() {
    for (restamps, spent) in [(true, 7), (false, 0)] {
        let Pair { env, memory, nodes: [node, other], .. } = pair().await;
        let (day, windows) =
            (SignedDuration::from_hours(24), Windows::at(env.wall(), &Zone::parse("zone", "UTC").unwrap()).unwrap());
        memory.elect(-31 * day);
        // These fill the first page.
        for seat in 0..1_000 {
            node.budgets().post_charge_seat(&seat.to_string(), 1, &windows).await.unwrap();
        }
        node.budgets().post_charge("ada", 7, &windows).await.unwrap();
        assert_eq!(node.budgets().restamp(env.wall() - 31 * day, &mut PageCursor::default()).await, Ok(false));
        memory.elect(SignedDuration::ZERO);
        if restamps {
            assert_eq!(node.budgets().restamp(env.wall() - 31 * day, &mut PageCursor::default()).await, Ok(true));
        }
        memory.set_clock(2 * day);
        assert_eq!(other.budgets().used_org(&windows).await.unwrap()[Period::Month].spent, spent);
    }
}

#[tokio::test(start_paused = true)]
async fn bar_under_a_leader_whose_clock_is_ahead_keeps_the_last_grant() {
    let Pair { memory, nodes: [holder, operator], .. } = pair().await;
    let (lease, name) = (hold(&holder, "lock:a").await, coordproto::key::Resource::parse("lock:a").unwrap());
    memory.elect((TTL / 2).try_into().unwrap());
    let left = operator.delegated().bar(&name, lease.token()).await.unwrap().unwrap();
    assert!(left + SECOND > TTL, "{left:?}");
}
