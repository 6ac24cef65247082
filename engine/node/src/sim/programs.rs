//! Programs that use the library inside each node's process, and share its faults: a waiter for the lock, and a member of a
//! group of shards.
//!
//! A holder's lease runs on its own process's clock, so each holder checks itself. Uses `locks`. Tests: `batch`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use engine::env::Env;
use engine::store::Store;
use engine::{Coordination, Lease, Shard, tasks};

use super::locks::{self, Last};
use super::process::Process;
use super::world::World;
use super::{MS, SECOND};

/// How often a holder acts on its lease.
const ACT_INTERVAL: Duration = Duration::from_millis(200);

const SHARDS: u64 = 8;

/// What the script asks of the programs, and what they have held.
#[derive(Default)]
pub(super) struct Programs {
    /// Until when they wait for the lock, beside the HTTP clients.
    pub(super) wait_until: Cell<Duration>,
    pub(super) last_of_lock: Last,
    /// Whether they share shards, and whether each process renews them once.
    pub(super) has_group: Cell<bool>,
    pub(super) renew_once: Cell<bool>,
    /// Until when they leave the group and join it again.
    churn_until: Cell<Duration>,
    /// The newest version of the names. Each process learns it a while later.
    version: Cell<u64>,
    last_of_shard: RefCell<BTreeMap<String, LastAct>>,
}

/// The last act on a shard.
#[derive(Clone, Copy, Debug)]
struct LastAct {
    token: u64,
    host: usize,
    at: Duration,
}

fn names(version: u64) -> Range<u64> {
    version * 3..version * 3 + SHARDS
}

/// Looks at the world, unless the calling process is dead.
pub(super) fn with_world<T>(look: impl FnOnce(&World, &Process) -> T) -> Option<T> {
    World::running().map(|(world, process)| look(&world, &process))
}

/// Starts the programs of a process. They end with its runtime.
pub(super) fn start<S: Store>(env: &Env, coordination: &Coordination<S>) {
    tasks::detach(Box::pin(wait_in_turn(env.clone(), coordination.clone())));
    if with_world(|world, _| world.programs.has_group.get()) == Some(true) {
        tasks::detach(Box::pin(share(env.clone(), coordination.clone())));
    }
}

async fn wait_in_turn<S: Store>(env: Env, coordination: Coordination<S>) {
    while let Some(waits) = with_world(|world, _| world.now() < world.programs.wait_until.get()) {
        // Some waits are given up, perhaps in the middle of a claim.
        let by = env.now() + env.jitter(SECOND * 30);
        if waits && let Ok(Ok(lease)) = env.within(by, Box::pin(coordination.wait_for("lock:job", SECOND * 8))).await {
            Box::pin(hold_lock(&env, lease)).await;
        } else {
            env.sleep(SECOND).await;
        }
    }
}

async fn hold_lock<S: Store>(env: &Env, lease: Lease<S>) {
    let token = lease.token();
    if !lease.is_held() {
        return;
    }
    with_world(|world, _| {
        world.brokers.net().reach("lock_of_a_program");
        locks::follow(world, token, world.now());
    });
    for _ in 0..[0, 1, 20][env.below(3) as usize] {
        env.sleep(ACT_INTERVAL).await;
        if !lease.is_held() {
            return;
        }
        with_world(|world, _| {
            let (last, _) = world.programs.last_of_lock.get();
            world.checks().expect(last == token, format_args!("lock: token {token} works after the grant of {last}"));
        });
    }
    if env.below(4) > 0 {
        let _either = lease.release().await;
    }
}

/// Stays in the group. While the faults last, it sometimes leaves and joins again.
async fn share<S: Store>(env: Env, coordination: Coordination<S>) {
    let settings = || with_world(|world, _| (world.programs.version.get(), world.programs.renew_once.get()));
    while let Some((version, renews_once)) = settings() {
        let joining = coordination.shards("jobs", names(version)).version(version);
        let Ok(mut shards) = if renews_once { joining.renew_once_per_process() } else { joining }.await else {
            env.sleep(SECOND).await;
            continue;
        };
        let mut look_at = env.now();
        loop {
            if let Ok(shard) = env.within(look_at, shards.next()).await {
                tasks::detach(work(env.clone(), shard));
                continue;
            }
            look_at = env.now() + env.jitter(SECOND * 10);
            let Some((version, _)) = settings() else { return };
            shards.set_names(version, names(version)).unwrap();
            let churns = with_world(|world, _| world.now() < world.programs.churn_until.get());
            if churns == Some(true) && env.below(15) == 0 {
                break;
            }
        }
        shards.leave().await;
        env.sleep(env.jitter(SECOND * 10)).await;
    }
}

/// Acts on a shard until a while after its recall.
async fn work(env: Env, shard: Shard) {
    let mut acts_after_recall = [0, 1, 25][env.below(3) as usize];
    let mut is_first = true;
    while acts_after_recall > 0 || !shard.is_recalled() {
        if shard.is_held() {
            with_world(|world, process| act(world, process, &shard, std::mem::take(&mut is_first)));
        }
        acts_after_recall -= u32::from(shard.is_recalled());
        env.sleep(ACT_INTERVAL).await;
    }
}

fn act(world: &World, process: &Process, shard: &Shard, is_first: bool) {
    let act = LastAct { token: shard.token(), host: process.host, at: world.now() };
    let Some(last) = world.programs.last_of_shard.borrow_mut().insert(shard.name().to_owned(), act) else { return };
    if last.host != act.host {
        world.brokers.net().reach("shard_moved");
    }
    let is_next = if is_first { last.token < act.token } else { last.token == act.token };
    world.checks().expect(is_next, format_args!("shards: {} acts on {shard:?} after {last:?}", process.name));
}

/// Changes the names of the shards now and then.
pub(super) async fn change_names(world: &World, ends: Duration) {
    world.programs.churn_until.set(ends);
    loop {
        world.sleep(world.up_to(SECOND * 120).min(ends.saturating_sub(world.now())) + MS).await;
        if world.now() >= ends {
            return;
        }
        world.programs.version.update(|version| version + 1);
    }
}

/// Whether these hosts work on exactly the current shards, in shares that differ by at most one.
pub(super) fn is_balanced(world: &World, hosts: &[usize]) -> bool {
    let last_of_shard = world.programs.last_of_shard.borrow();
    let worked = Vec::from_iter(last_of_shard.iter().filter(|(_, act)| world.now() < act.at + SECOND));
    let current = names(world.programs.version.get());
    let even = SHARDS as usize / hosts.len()..=(SHARDS as usize).div_ceil(hosts.len());
    worked.len() == SHARDS as usize
        && worked.iter().all(|(name, act)| current.contains(&name.parse().unwrap()) && hosts.contains(&act.host))
        && hosts.iter().all(|host| even.contains(&worked.iter().filter(|(_, act)| act.host == *host).count()))
}
