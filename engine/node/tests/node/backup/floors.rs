//! Fencing tokens in a restored store, and what they cost.

use engine::coordination::CoordinationOptions;
use engine::lease::{CHECK_LIFETIME, raise_bases};
use engine::store::counting::CountingStore;
use engine::store::memory::MemoryStore;

use super::*;
use crate::program::Member;

/// Names that were claimed before the backup, names that were claimed only after it, and a process that was connected throughout the restore.
#[tokio::test(flavor = "multi_thread")]
async fn token_after_a_restore_is_above_all_that_were_issued_after_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let (source, backup) = (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
    let names = ["seat:known", "lock:known", "seat:later", "lock:later"];
    program::run_ahead(&source.store).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn restored_program_has_higher_shard_tokens_and_the_spend_of_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    let source = External::start(&dir.path().join("source")).await;
    program::run_ahead(&source.store).await;
    let member = Member::join(&source.store).await;
    assert_eq!(program::charge(&source.store, 9_924).await, 9_924);
    source.node.must(&["backup", text(&backup)], "").await;
    assert!(keys(&backup, "epochs").is_empty());
    program::charge(&source.store, 1).await;
    member.leave().await;
    let issued = Member::join(&source.store).await.leave().await;

    let target = External::start(&dir.path().join("target")).await;
    restore(&target.node, &backup).await;
    program::assert_all_above(&Member::join(&target.store).await.leave().await, &issued);
    assert_eq!(program::spent(&target.store).await, 9_924);
}

#[tokio::test(start_paused = true)]
async fn claim_after_a_raised_base_costs_more_only_the_first_time() {
    let env = Env::seeded(1);
    let options =
        || CoordinationOptions { node: None, prefix: "t".into(), replicas: 1, lease_ttl: Duration::from_secs(45) };
    let memory = MemoryStore::new(env.clone());
    let restorer = FleetStore::open(env.clone(), &memory, options()).await.unwrap();
    let counting = CountingStore::new(memory);
    let claimer = FleetStore::open(env.clone(), &counting, options()).await.unwrap();
    let claim = async |class: &str, number: u64| {
        let name = format!("{class}:{number}");
        let _earlier = counting.take();
        let Ok(Acquire::Held(lease)) = claimer.acquire(&name, Duration::from_secs(30)).await else { panic!("{name}") };
        let claimed = (lease.token(), counting.take().total());
        lease.release().await.unwrap();
        claimed
    };
    let (_, epochs) = restorer.buckets().iter().find(|(slot, _)| slot.name == EPOCHS.name).unwrap();
    // The second floor of each class meets a process that knows an earlier one.
    for (class, floors) in [("seat", [3 << 50, 4 << 50]), ("lock", [5 << 50, 6 << 50])] {
        claim(class, 0).await;
        let (_, usual) = claim(class, 1).await;
        for floor in floors {
            raise_bases(epochs, floor).await.unwrap();
            env.sleep(CHECK_LIFETIME).await;
            assert!(claim(class, floor).await.0 > floor);
            let (token, requests) = claim(class, floor + 1).await;
            assert!(token > floor && requests <= usual, "{class}: {token}, {requests} requests, usually {usual}");
        }
    }
}
