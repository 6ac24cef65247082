//! A program that blocks its threads or ends, with a real broker.

use std::sync::mpsc;
use std::time::Duration;

use engine::env::Env;
use engine::{Acquire, Coordination, Lease, Request, connect, connect_to, tasks};
use kit::SOON;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::connect::broker;

/// Long enough for a renewal on a busy machine.
const TTL: Duration = Duration::from_secs(6);

/// No test lasts until a lease with this TTL expires.
const LONG_TTL: Duration = Duration::from_secs(3600);

/// Has the broker's URL in the process that a test starts.
const CHILD_URL: &str = "CREWLET_TEST_CHILD_URL";

/// A program on a runtime with one thread.
fn start_program(main: impl AsyncFnOnce() + Send + 'static) -> std::thread::JoinHandle<()> {
    let run = || Builder::new_current_thread().enable_all().build().unwrap().block_on(Box::pin(main()));
    tasks::thread("program", run).unwrap()
}

async fn take_locks(program: &Coordination, count: usize, ttl: Duration) -> Vec<Lease> {
    let requests = (0..count).map(|number| Request { ttl, ..Request::new(format!("lock:{number}")) });
    let held = |answer| match answer {
        Ok(Acquire::Held(lease)) => lease,
        _ => panic!("a free lock is not granted"),
    };
    program.acquire_all(requests).await.into_iter().map(held).collect()
}

#[tokio::test]
async fn blocked_program_keeps_its_lock_and_its_place_in_a_group() {
    let env = Env::system();
    let broker = broker().await;
    let access = broker.access().clone();
    let (is_blocked, blocked) = oneshot::channel();
    let (unblock, unblocked) = mpsc::channel::<()>();
    let program = start_program(async move || {
        let program = connect_to(access).await.unwrap();
        let lock = program.wait_for("lock:report", TTL).await.unwrap();
        let mut shards = program.shards("orders", 0..2).ttl(TTL).await.unwrap();
        let held = [shards.next().await, shards.next().await];
        is_blocked.send(lock.token()).unwrap();
        unblocked.recv().unwrap();
        assert!(lock.is_held() && held.iter().all(engine::Shard::is_held));
        assert_eq!(held.iter().filter(|shard| shard.is_recalled()).count(), 1, "the newcomer's share");
    });
    let token = blocked.await.unwrap();
    let other = connect_to(broker.access().clone()).await.unwrap();
    let mut newcomer = other.shards("orders", 0..2).ttl(TTL).await.unwrap();
    assert!(env.within(env.now() + TTL * 2, newcomer.next()).await.is_err(), "its share is not given back yet");
    assert_eq!(other.holder("lock:report").await.unwrap().map(|holder| holder.epoch), Some(token));
    unblock.send(()).unwrap();
    tasks::blocking(|| program.join()).await.unwrap();
}

#[tokio::test]
async fn lost_resolves_without_the_timers_of_the_program() {
    let broker = broker().await;
    let program = connect_to(broker.access().clone()).await.unwrap();
    let lease = program.wait_for("lock:report", Duration::from_secs(1)).await.unwrap();
    broker.members()[0].pause().await.unwrap();
    // One blocked worker can keep all timers of its runtime from firing. This runtime has no timers at all.
    let wait = move || Builder::new_current_thread().build().unwrap().block_on(lease.lost());
    let env = Env::system();
    env.within(env.now() + SOON, tasks::blocking(wait)).await.unwrap();
}

/// Runs the test of this name in a process of its own, where it finds [`CHILD_URL`]. Returns the exit code and the output.
async fn run_child(test: &str, url: &str) -> (i32, String) {
    let this = std::env::current_exe().unwrap();
    kit::run(kit::text(&this), &["--exact", &format!("runtime::{test}")], &[(CHILD_URL, url)], "").await
}

#[tokio::test]
async fn process_that_ends_releases_its_locks_and_shards() {
    if let Ok(url) = std::env::var(CHILD_URL) {
        let program = connect(url).await.unwrap();
        let mut shards = program.shards("orders", 0..1).ttl(LONG_TTL).await.unwrap();
        let shard = shards.next().await;
        let mut locks = take_locks(&program, 40, LONG_TTL).await;
        let of_task = locks.split_off(20);
        // The end of the runtime drops these.
        tasks::detach(async move {
            let _held = (shard, of_task);
            std::future::pending().await
        });
        return;
    }
    let broker = broker().await;
    let (code, output) = run_child("process_that_ends_releases_its_locks_and_shards", &broker.access().exposed()).await;
    assert!(code == 0 && output.contains("1 passed"), "{output}");
    let next = connect_to(broker.access().clone()).await.unwrap();
    let env = Env::system();
    let take_over = async {
        for number in 0..40 {
            drop(next.wait_for(&format!("lock:{number}"), TTL).await.unwrap());
        }
        next.shards("orders", 0..1).await.unwrap().next().await
    };
    drop(env.within(env.now() + SOON, Box::pin(take_over)).await.expect("a lease stays held"));
}

#[tokio::test]
async fn process_ends_although_its_background_work_does_not() {
    if let Ok(url) = std::env::var(CHILD_URL) {
        let program = connect(url).await.unwrap();
        let mut shards = program.shards("orders", 0..1).await.unwrap();
        // The member cannot leave its group without this shard.
        std::mem::forget(shards.next().await);
        return;
    }
    let broker = broker().await;
    let (code, output) =
        run_child("process_ends_although_its_background_work_does_not", &broker.access().exposed()).await;
    assert!(code == 0 && output.contains("1 passed"), "{output}");
}
