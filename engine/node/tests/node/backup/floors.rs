//! Fencing tokens in a restored store, and what they cost.

use coordproto::backup::floor::SLACK;
use coordproto::slot::EPOCHS;
use engine::coordination::Options;
use engine::store::counting::Counting;
use engine::store::memory::Memory;
use engine::store::{Bucket, bulk};

use super::*;

/// Counters that the backup has, counters that began after it, and a process that was connected throughout the restore.
#[tokio::test(flavor = "multi_thread")]
async fn token_after_a_restore_is_above_all_that_were_issued_after_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let (source, backup) = (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
    let names = ["seat:known", "lock:known", "seat:later", "lock:later"];
    for name in &names[..2] {
        token(&source.store, name).await;
    }
    source.node.must(&["backup", text(&backup)], "").await;
    let mut issued = 0;
    for name in names.repeat(3) {
        issued = token(&source.store, name).await.max(issued);
    }
    // Each time, another kind of claim is the first one that meets the floor.
    for first in [2, 3] {
        let target = External::start(&dir.path().join(format!("target{first}"))).await;
        token(&target.store, "lock:known").await;
        target.node.must(&["restore", text(&backup)], "").await;
        let before = issued;
        for name in names.iter().cycle().skip(first).take(8) {
            let token = token(&target.store, name).await;
            assert!(token > before && token < 1 << 53, "{name}: {token} after {before}");
            issued = issued.max(token);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn claim_in_a_lifted_store_costs_more_only_the_first_time() {
    let (env, name) = (Env::seeded(1), |class: &str, number: u64| format!("{class}:{number}"));
    let options = || Options { node: None, prefix: "t".into(), replicas: 1, lease_ttl: Duration::from_secs(45) };
    let memory = Memory::new(env.clone());
    let (lifter, counting) =
        (Coordination::open(env.clone(), &memory, options()).await.unwrap(), Counting::new(memory));
    let claimer = Coordination::open(env.clone(), &counting, options()).await.unwrap();
    let claim = async |name: String| {
        let _earlier = counting.take();
        let Ok(Acquire::Held(lease)) = claimer.acquire(&name, Duration::from_secs(30)).await else { panic!("{name}") };
        let claimed = (lease.token(), counting.take().total());
        lease.release().await.unwrap();
        claimed
    };
    let (_, epochs) = lifter.buckets().iter().find(|(slot, _)| slot.name == EPOCHS.name).unwrap();
    // The second floor of each class meets a process that knows an earlier one.
    for (class, floors) in [("seat", [1 << 50, 2 << 50]), ("lock", [3 << 50, 4 << 50])] {
        claim(name(class, 0)).await;
        let (_, usual) = claim(name(class, 1)).await;
        for floor in floors {
            bulk::empty(epochs, floor + SLACK, epochs.deadline()).await.unwrap();
            assert!(claim(name(class, floor)).await.0 > floor);
            claim(name(class, floor + 1)).await;
            let (token, requests) = claim(name(class, floor + 2)).await;
            assert!(token > floor && requests <= usual, "{class}: {token}, {requests} requests, usually {usual}");
        }
    }
}
