//! A run without nodes: three programs claim, wait for and release a few leases, while the brokers lose writes.
//!
//! Lost records would break every promise of a node, so these faults have runs of their own. Uses `grants`. Tests: in this file.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use coordproto::key::{Key, KeyPrefix, Resource};
use coordproto::record::token_base::CEILING_STEP;
use engine::env::Env;
use engine::lease::{CHECK_LIFETIME, raise_bases};
use engine::sim::{SimLink, WriteTrap};
use engine::slots::buckets::Buckets;
use engine::store::any::AnyStore;
use engine::store::{BucketSpec, Store};
use engine::{Acquire, Coordination, Lease, Shard, coordination, tasks};
use futures_util::future::join3;
use jiff::SignedDuration;

use super::batch::{Batch, FIXED};
use super::grants::{Grants, Tenure};
use super::programs::with_world;
use super::world::{NODES, Plan, Software, World};
use super::{MS, SECOND};

type Handle = Coordination<Buckets<AnyStore>>;

const FAULTS_FOR: Duration = Duration::from_secs(120);

/// The TTL of every lease.
const TTL: Duration = Duration::from_secs(15);

/// The leases that the programs take without waiting. The seats lie in `leases`, and the locks in `duties`.
const NAMES: [&str; 4] = ["seat:a", "seat:b", "lock:a", "lock:b"];

/// The lock that they wait for, and hand to each other.
const QUEUED: &str = "lock:queued";

const GROUP: &str = "jobs";

/// How often a holder acts on its lease.
const ACT_INTERVAL: Duration = Duration::from_millis(200);

const LEASE_BUCKETS: [&str; 2] = ["crewlet_leases", "crewlet_duties"];
const EPOCHS: &str = "crewlet_epochs";

/// Longer than any record of a lease stays.
const DAY: SignedDuration = SignedDuration::from_hours(24);

/// What the script asks of the programs, and what they have got.
#[derive(Default)]
pub(super) struct Claimers {
    pub(super) grants: RefCell<Grants>,
    /// The longest pause between two bursts of claims. A process that rests misses a loss.
    rest_max: Cell<Duration>,
    /// The leases that were granted since the faults have ended.
    granted_lately: RefCell<BTreeSet<Key>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// A bucket of leases loses its last writes.
    LoseWrites,
    /// It is deleted, and created again.
    Recreate,
    /// `epochs` loses writes together with both.
    Wipe,
    /// Its sequence leaps to the ceiling or past it.
    SkipSequences,
    /// An operator raises the bases, as a restore does.
    RaiseBases,
    StepClocks,
    StopClocks,
    Depose,
    TransferLeader,
    Delay,
    LoseReply,
    Kill,
    Freeze,
    Cut,
}

/// Each run has lost writes, and some of these.
const FURTHER_FAULTS: [Fault; 13] = {
    use Fault::*;
    [
        Recreate,
        Wipe,
        SkipSequences,
        RaiseBases,
        StepClocks,
        StopClocks,
        Depose,
        TransferLeader,
        Delay,
        LoseReply,
        Kill,
        Freeze,
        Cut,
    ]
};

#[test]
fn seeds_grant_only_rising_tokens() {
    let rare = ["loss_noticed", "shard_granted", "wiped"];
    let rare_with_replicas = ["late_commit", "stale_leader_read"];
    let test = "sim::tokens::seeds_grant_only_rising_tokens";
    Batch { test, trace_prefix: "tokens-", fixed: FIXED, rare: &rare, rare_with_replicas: &rare_with_replicas }
        .run(plan, run);
}

fn plan(draws: &Env, replicas: u8) -> Plan {
    Plan { software: Software::Claimers, ttl: TTL, ..super::scripts::plan(draws, replicas) }
}

async fn run(world: &World) {
    let mut kinds = vec![Fault::LoseWrites];
    kinds.extend((0..1 + world.below(5)).map(|_| FURTHER_FAULTS[world.below(FURTHER_FAULTS.len())]));
    if kinds.contains(&Fault::Wipe) {
        // After a wipe only the clock keeps the tokens rising.
        kinds.retain(|kind| !matches!(kind, Fault::StepClocks | Fault::StopClocks));
    } else if world.below(2) == 0 {
        // A right clock would hide a missing ceiling. The last one is too far ahead to be used.
        let years = [-60, -1, 300][world.below(3)];
        world.sleep(SECOND).await;
        step_clocks(world, DAY * 365 * years);
    }
    world.note(format_args!("the faults are {kinds:?}"));
    world.programs.has_group.set(world.below(3) == 0);
    world.programs.renew_once.set(world.below(2) == 0);
    world.claimers.rest_max.set(SECOND * [2, 8, 20][world.below(3)]);
    let noise = [0, 5, 30][world.below(3)];
    world.brokers.net().noise = noise;
    world.sleep(SECOND * 5).await;

    let ends = world.now() + FAULTS_FOR;
    while world.now() < ends {
        let fault = kinds[world.below(kinds.len())];
        world.note(format_args!("fault: {fault:?}"));
        cause(world, fault).await;
        world.sleep(world.up_to([SECOND, SECOND * 12][world.below(2)])).await;
    }
    recover(world).await;
}

async fn cause(world: &World, fault: Fault) {
    let bucket = LEASE_BUCKETS[world.below(2)];
    let away = CHECK_LIFETIME + MS + world.up_to([MS * 100, SECOND * 5][world.below(2)]);
    let time = world.up_to([SECOND * 3, TTL * 2][world.below(2)]);
    let node = world.below(NODES);
    let host = &world.hosts[node];
    let either = world.below(2) == 0;
    let has_replicas = world.plan.replicas > 1;
    let aim = [bucket, bucket, EPOCHS][world.below(3)];
    let trap = |trap| world.brokers.net().traps.push((aim.to_owned(), trap));
    match fault {
        Fault::LoseWrites => {
            lose_writes(world, bucket, away);
            if world.below(4) == 0 {
                world.brokers.net().disconnect_all();
            }
        }
        Fault::Recreate => recreate(world, bucket, away),
        Fault::Wipe => wipe(world, away, either),
        Fault::SkipSequences => {
            let count = [CEILING_STEP / 2, CEILING_STEP, CEILING_STEP << 10][world.below(3)];
            let count = count - world.draws.below(200);
            world.brokers.net().skip_sequences(bucket, count);
        }
        Fault::RaiseBases => raise(world).await,
        Fault::StepClocks => step_clocks(world, if either { DAY } else { -DAY }),
        Fault::StopClocks => world.brokers.net().toggle_clocks(),
        Fault::Depose if has_replicas => {
            for deposed in [bucket, EPOCHS].into_iter().filter(|_| world.below(4) > 0) {
                let notices = world.below(4) == 0;
                world.brokers.net().depose(deposed, notices);
            }
        }
        Fault::Cut if has_replicas => {
            host.member_cut_until.set(world.now() + time);
            if either {
                // Without a majority, a leader keeps its writes, and may commit them late.
                world.hosts[(node + 1) % NODES].member_cut_until.set(world.now() + time);
            }
        }
        Fault::TransferLeader | Fault::Depose | Fault::Cut => world.brokers.net().transfer_leader(aim),
        Fault::Delay => trap(if either { WriteTrap::Delay(time) } else { WriteTrap::DelayReply(time) }),
        Fault::LoseReply => trap(WriteTrap::LoseReply),
        Fault::Kill if either => trap(WriteTrap::EndAfter),
        Fault::Kill => world.kill(node),
        Fault::Freeze => {
            host.stands_until.set(world.now() + time);
            host.is_suspended.set(either);
        }
    }
}

fn lose_writes(world: &World, bucket: &str, away: Duration) {
    let count = 1 + world.below([3, 12, 60][world.below(3)]);
    let last_seq = world.brokers.net().lose_writes(bucket, count, away);
    world.claimers.grants.borrow_mut().lost(bucket, last_seq);
}

fn recreate(world: &World, bucket: &str, away: Duration) {
    world.brokers.net().recreate(bucket, away);
    world.claimers.grants.borrow_mut().lost(bucket, 0);
}

/// All three buckets lose their last writes, or all of them. Some processes start again.
fn wipe(world: &World, away: Duration, is_total: bool) {
    let clock = world.brokers.net().clock(0).as_microsecond().unsigned_abs();
    // Leaps of the sequence and new bases can take the tokens past the clock. Nothing then keeps them rising.
    if clock < world.claimers.grants.borrow().highest_ceiling {
        return;
    }
    world.brokers.net().reach("wiped");
    for bucket in LEASE_BUCKETS.into_iter().chain([EPOCHS]) {
        if is_total {
            recreate(world, bucket, away);
        } else {
            lose_writes(world, bucket, away);
        }
    }
    // Only a new process creates a missing base.
    for host in (0..NODES).filter(|host| *host == 0 || world.below(2) == 0) {
        world.kill(host);
    }
}

fn step_clocks(world: &World, step: SignedDuration) {
    world.brokers.net().step_clocks(step);
    if step.is_positive() {
        world.claimers.grants.borrow_mut().clocks_jumped_ahead();
    }
}

/// Changes both bases without a pause of the claims.
async fn raise(world: &World) {
    let link = SimLink::new(&world.brokers, "operator", world.draws.clone(), None);
    let spec = BucketSpec::of(&coordproto::slot::EPOCHS, "crewlet", TTL, world.plan.replicas);
    let floor = world.claimers.grants.borrow().highest_ceiling;
    if let Ok(epochs) = link.open(&spec).await {
        let _raised_or_not = Box::pin(raise_bases(&epochs, floor)).await;
    }
    link.end();
}

/// Ends the faults. Every lease must then be granted again.
async fn recover(world: &World) {
    world.brokers.net().traps.clear();
    world.brokers.net().noise = 0;
    world.claimers.rest_max.set(SECOND * 2);
    world.until("the brokers are whole", SECOND * 120, async || world.brokers.net().is_whole()).await;
    world.note(format_args!("the faults end"));
    world.claimers.granted_lately.borrow_mut().clear();
    // A seat's record ends only by its age, and these programs run no sweep that would notice a wrong clock.
    let locks = ["lock:a", "lock:b", QUEUED].map(key_of);
    let are_granted = async || locks.iter().all(|lock| world.claimers.granted_lately.borrow().contains(lock));
    world.until("each lock is granted again", TTL * 8, are_granted).await;
}

fn key_of(name: &str) -> Key {
    Resource::parse(name).unwrap().key().clone()
}

/// The whole life of a process.
pub(super) async fn live(env: Env, link: SimLink, options: coordination::CoordinationOptions) {
    let store = AnyStore::new(link);
    let handle = loop {
        match Box::pin(Coordination::open(env.clone(), &store, options.clone())).await {
            Ok(handle) => break handle,
            Err(_) => env.sleep(SECOND).await,
        }
    };
    with_world(|world, process| world.note(format_args!("{} logs program_started", process.name)));
    env.sleep(SECOND * 2).await;
    join3(Box::pin(claim_in_bursts(&env, &handle)), Box::pin(wait_in_bursts(&env, &handle)), share(&env, &handle))
        .await;
}

/// Rests, and returns the length of the next burst.
async fn rest(env: &Env) -> u64 {
    let rest_max = with_world(|world, _| world.claimers.rest_max.get()).unwrap_or(TTL);
    env.sleep(env.jitter(rest_max)).await;
    1 + env.below(12)
}

async fn claim_in_bursts(env: &Env, handle: &Handle) {
    loop {
        for _ in 0..rest(env).await {
            let name = NAMES[env.below(NAMES.len() as u64) as usize];
            // Some claims are given up while their write is under way.
            let by = env.now() + if env.below(20) == 0 { env.jitter(MS * 4) } else { TTL * 2 };
            if let Ok(Ok(Acquire::Held(lease))) = env.within(by, Box::pin(handle.acquire(name, TTL))).await {
                Box::pin(hold(env, lease)).await;
            }
        }
    }
}

async fn wait_in_bursts(env: &Env, handle: &Handle) {
    loop {
        for _ in 0..rest(env).await / 2 {
            let by = env.now() + env.jitter(TTL);
            if let Ok(Ok(lease)) = env.within(by, Box::pin(handle.wait_for(QUEUED, TTL))).await {
                Box::pin(hold(env, lease)).await;
            }
        }
    }
}

async fn hold(env: &Env, lease: Lease<Buckets<AnyStore>>) {
    let key = key_of(lease.name());
    let Some(tenure) = check_grant(&key, lease.token()) else { return };
    let acts = match env.below(20) {
        0 => 30,
        1..6 => 2,
        _ => 0,
    };
    for _ in 0..acts {
        if lease.is_held() {
            check_alone(&key, tenure);
        }
        env.sleep(ACT_INTERVAL).await;
    }
    if env.below(4) == 0 {
        // This renewal stores the token in the record.
        let _stored_or_not = lease.describe("busy".into()).await;
    }
    let _released_or_not = lease.release().await;
}

async fn share(env: &Env, handle: &Handle) {
    let settings = with_world(|world, _| (world.programs.has_group.get(), world.programs.renew_once.get()));
    let Some((true, renews_once)) = settings else { return };
    let joining = handle.shards(GROUP, 0..4);
    let mut shards = if renews_once { joining.renew_once_per_process() } else { joining }.await.unwrap();
    loop {
        tasks::detach(work(env.clone(), shards.next().await));
    }
}

/// Works on a shard until its recall, or gives it back earlier.
async fn work(env: Env, shard: Shard) {
    let key = KeyPrefix::group(GROUP).unwrap().key(&key_of(&format!("seat:{}", shard.name())));
    let Some(tenure) = check_grant(&key, shard.token()) else { return };
    with_world(|world, _| world.brokers.net().reach("shard_granted"));
    let until = env.now() + env.jitter(TTL * 4);
    while env.now() < until && !shard.is_recalled() {
        check_alone(&key, tenure);
        env.sleep(ACT_INTERVAL).await;
    }
}

/// `None` if the check fails, or the calling process is dead.
fn check_grant(key: &Key, token: u64) -> Option<Tenure> {
    with_world(|world, process| {
        let name = &process.name;
        world.note(format_args!("{name} is granted {key} at {token}"));
        world.claimers.granted_lately.borrow_mut().insert(key.clone());
        let granted = world.claimers.grants.borrow_mut().grant(key, &format!("n{}", process.host), token);
        if let Err(why) = &granted {
            world.checks().expect(false, format_args!("granted: {name} got {key} at {token}, and {why}"));
        }
        granted.ok()
    })?
}

fn check_alone(key: &Key, tenure: Tenure) {
    with_world(|world, process| {
        let later = world.claimers.grants.borrow().successor(key, tenure);
        let failure = format_args!("alone: {} works on {key} with {tenure:?} after {later:?}", process.name);
        world.checks().expect(later.is_none(), failure);
    });
}
