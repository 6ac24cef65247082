//! Candidates, their values, and what observers and watchers see, on a store in memory.

use engine::store::faulty::Fault;
use engine::store::memory::MemoryStore;
use engine::{Error, Observer};
use serde_json::json;

use crate::elections::{SECOND, TTL, hold};
use crate::processes::Processes;

const ELECTION: &str = "leader:api";

/// The next result, as `holder=value`.
async fn next(observer: &mut Observer) -> Option<String> {
    let leader = Box::pin(observer.next()).await.unwrap()?;
    Some(format!("{}={}", leader.holder, leader.value.unwrap_or_default()))
}

#[tokio::test(start_paused = true)]
async fn observer_sees_each_leader_and_each_value_also_when_it_reads_late() {
    let processes = Processes::new();
    let [a, b] = [processes.open("a").await, processes.open("b").await];
    let mut observer = processes.open("o").await.observe(ELECTION).unwrap();
    assert_eq!(next(&mut observer).await, None);

    // The store keeps one version of a lease, and answers here without a delay.
    let delivery = || processes.env.sleep(SECOND / 1000);
    let first = Box::pin(a.campaign(ELECTION, TTL, "a:1")).await.unwrap();
    let lead = async {
        for value in ["a:2", "a:3"] {
            delivery().await;
            assert!(first.proclaim(value).await.unwrap());
        }
        // Renewals keep the value, and are no change.
        processes.env.sleep(TTL).await;
        first.release().await.unwrap();
    };
    let (second, ()) = tokio::join!(Box::pin(b.campaign(ELECTION, TTL, "b:1")), Box::pin(lead));
    let second = second.unwrap();
    assert_eq!(a.holder(ELECTION).await.unwrap().unwrap().value(), Some("b:1"));
    delivery().await;
    second.release().await.unwrap();

    let mut seen = Vec::new();
    while let Ok(leader) = processes.env.within(processes.env.now() + TTL, next(&mut observer)).await {
        seen.push(leader);
    }
    assert_eq!(seen.pop(), Some(None));
    assert_eq!(seen.into_iter().flatten().collect::<Vec<_>>(), ["a=a:1", "a=a:2", "a=a:3", "b=b:1"]);
}

#[tokio::test(start_paused = true)]
async fn value_ends_with_the_tenure_of_a_dead_leader() {
    let processes = Processes::new();
    let link = processes.link();
    let dying = processes.open_over("a", &link).await;
    let lease = Box::pin(dying.campaign(ELECTION, TTL, "a:1")).await.unwrap();
    let began = processes.env.now();
    let other = processes.open("b").await;
    let mut observer = other.observe(ELECTION).unwrap();
    assert_eq!(next(&mut observer).await.unwrap(), "a=a:1");

    link.choose(|_| Fault::DropRequest);
    assert_eq!(next(&mut observer).await, None);
    assert!((TTL..TTL + SECOND * 2).contains(&processes.env.now().since(began)));
    let _held = hold(&other, ELECTION).await;
    assert_eq!(next(&mut observer).await.unwrap(), "b=");
    link.choose(|_| Fault::None);
    assert!(!lease.proclaim("a:2").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn observer_that_is_often_interrupted_sees_the_death_of_the_leader() {
    let processes = Processes::new();
    let env = &processes.env;
    let link = processes.link();
    let _lease = Box::pin(processes.open_over("a", &link).await.campaign(ELECTION, TTL, "a:1")).await.unwrap();
    let slow = processes.link();
    let mut observer = processes.open_over("o", &slow).await.observe(ELECTION).unwrap();
    assert_eq!(next(&mut observer).await.unwrap(), "a=a:1");

    slow.choose(|_| Fault::Delay(SECOND / 10));
    link.choose(|_| Fault::DropRequest);
    let interrupted = async {
        loop {
            if let Ok(leader) = env.within(env.now() + SECOND / 20, next(&mut observer)).await {
                return leader;
            }
        }
    };
    assert_eq!(env.within(env.now() + TTL + SECOND * 3, interrupted).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn observer_with_too_many_unread_changes_skips_to_the_current_value() {
    let processes = Processes::new();
    let env = &processes.env;
    let node = processes.open("a").await;
    let lease = Box::pin(node.campaign(ELECTION, TTL, "0")).await.unwrap();
    let mut observer = node.observe(ELECTION).unwrap();
    assert_eq!(next(&mut observer).await.unwrap(), "a=0");
    for value in 1..=1_100 {
        assert!(lease.proclaim(&value.to_string()).await.unwrap());
        env.sleep(SECOND / 1000).await;
    }
    for value in 1..=1_024 {
        assert_eq!(next(&mut observer).await.unwrap(), format!("a={value}"));
    }
    assert_eq!(env.within(env.now() + SECOND * 2, next(&mut observer)).await.unwrap().unwrap(), "a=1100");
}

#[tokio::test(start_paused = true)]
async fn observer_says_unknown_during_an_outage_and_then_catches_up() {
    let processes = Processes::new();
    let lease = Box::pin(processes.open("a").await.campaign(ELECTION, TTL, "a:1")).await.unwrap();
    let link = processes.link();
    let mut observer = processes.open_over("o", &link).await.observe(ELECTION).unwrap();
    link.choose(|_| Fault::DropRequest);
    assert!(Box::pin(observer.next()).await.is_err());
    lease.proclaim("a:2").await.unwrap();
    link.choose(|_| Fault::None);
    assert_eq!(next(&mut observer).await.unwrap(), "a=a:2");
}

#[tokio::test(start_paused = true)]
async fn new_holder_never_shows_the_status_of_the_last() {
    for (dies, waits) in [(false, false), (false, true), (true, false), (true, true)] {
        let processes = Processes::new();
        let link = processes.link();
        let old = hold(&processes.open_over("b", &link).await, ELECTION).await;
        old.describe(json!("b:1")).await.unwrap();
        let node = processes.open("a").await;
        let mut updates = node.watch("leader").unwrap();
        let mut holders = node.watch("leader").unwrap();
        assert_eq!(updates.updated().await.unwrap()[0].meta, Some(json!("b:1")));

        if dies {
            link.choose(|_| Fault::DropRequest);
            processes.env.sleep(TTL + SECOND).await;
        } else {
            old.release().await.unwrap();
        }
        let new =
            if waits { Box::pin(node.wait_for(ELECTION, TTL)).await.unwrap() } else { hold(&node, ELECTION).await };
        let listed = updates.updated().await.unwrap();
        assert_eq!((listed[0].holder(), &listed[0].meta), ("a", &None));
        holders.changed().await.unwrap();

        new.describe(json!("a:1")).await.unwrap();
        assert_eq!(updates.updated().await.unwrap()[0].meta, Some(json!("a:1")));
        let unchanged = processes.env.within(processes.env.now() + TTL, Box::pin(holders.changed())).await;
        assert!(unchanged.is_err(), "`changed` returns for holders only");
    }
}

#[tokio::test(start_paused = true)]
async fn election_for_a_seat_or_with_a_huge_value_is_a_bad_argument() {
    let processes = Processes::new();
    let node = processes.open_over::<MemoryStore>("a", &processes.memory).await;
    assert!(matches!(node.observe("node:a"), Err(Error::BadArgument(_))));
    assert!(matches!(Box::pin(node.campaign("seat:a", TTL, "")).await, Err(Error::BadArgument(_))));
    let huge = "x".repeat(10 << 20);
    assert!(matches!(Box::pin(node.campaign(ELECTION, TTL, &huge)).await, Err(Error::BadArgument(_))));
    assert_eq!(node.holder(ELECTION).await.unwrap(), None);
}
