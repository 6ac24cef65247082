//! A run without nodes: three programs share shards beside crash loops, canaries, slow starts and failing workers.
//!
//! No shard may idle while a sound process could take it. Uses only the library. Tests: in this file.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use coordproto::key::{KeyPrefix, Resource};
use coordproto::record::lease::{LeaseRecord, node_of};
use engine::env::Env;
use engine::sim::{SimLink, WriteTrap};
use engine::store::any::AnyStore;
use engine::{Coordination, Shard, coordination, tasks};
use futures_util::future::{join_all, select};

use super::batch::Batch;
use super::programs::with_world;
use super::world::{NODES, Plan, Software, World};
use super::{MS, SECOND};

const FAULTS_FOR: Duration = Duration::from_secs(180);

const GROUP: &str = "jobs";
const BUCKET: &str = "crewlet_duties";

/// The names of a sound deploy.
const NAMES: Range<u32> = 0..12;

/// The names of the canaries: more, fewer, and partly others.
const CANARY_NAMES: [Range<u32>; 3] = [0..18, 0..5, 6..15];

/// How long a shard may idle beyond a TTL.
const IDLE_MARGIN: Duration = Duration::from_secs(10);

/// How often a worker acts on its shard, and how often the script checks the shards.
const ACT_INTERVAL: Duration = Duration::from_millis(250);

/// What the script asks of the programs, and what they have done.
#[derive(Default)]
pub(super) struct Sharers {
    hosts: [Deploy; NODES],
    /// Whether a process has the name of its host. Otherwise each has a new one.
    has_stable_names: Cell<bool>,
    /// The host of each process's name.
    host_of: RefCell<BTreeMap<String, usize>>,
    shards: RefCell<BTreeMap<u32, ShardHistory>>,
}

/// What runs on one host.
#[derive(Default)]
struct Deploy {
    /// `None` for [`NAMES`].
    canary_names: RefCell<Option<Range<u32>>>,
    /// How long its next process takes between its join and its first call for a shard.
    start_takes: Cell<Duration>,
    /// Whether its workers drop each shard at once.
    is_failing: Cell<bool>,
    is_in_crash_loop: Cell<bool>,
    /// The names that its process asks for now, and since when it has done so without a fault.
    asking: RefCell<Option<(Range<u32>, Duration)>>,
    /// When it was last dead or frozen.
    stopped_at: Cell<Duration>,
}

#[derive(Default)]
struct ShardHistory {
    token: u64,
    host: usize,
    worked_at: Duration,
    /// When its holder stopped, and the revision that it left behind.
    orphaned: (Duration, u64),
}

impl Deploy {
    fn names(&self) -> Range<u32> {
        self.canary_names.borrow().clone().unwrap_or(NAMES)
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    CrashLoop,
    Canary,
    SlowStart,
    FailingWorker,
    Kill,
    Freeze,
    Outage,
    LateWrite,
}

const FAULTS: [Fault; 8] = {
    use Fault::*;
    [CrashLoop, Canary, SlowStart, FailingWorker, Kill, Freeze, Outage, LateWrite]
};

#[test]
fn seeds_leave_no_shard_idle() {
    let rare = ["canary_shard_worked", "crash_loop", "failing_worker", "slow_start"];
    let test = "sim::shards::seeds_leave_no_shard_idle";
    Batch { test, trace_prefix: "shards-", fixed: 1..13, rare: &rare, rare_with_replicas: &[] }.run(plan, run);
}

fn plan(draws: &Env, replicas: u8) -> Plan {
    let ttl = SECOND * [15, 20, 45][draws.below(3) as usize];
    Plan { software: Software::Sharers, ttl, ..super::scripts::plan(draws, replicas) }
}

async fn run(world: &World) {
    world.sharers.has_stable_names.set(world.below(3) == 0);
    world.programs.renew_once.set(world.below(2) == 0);
    let noise = [0, 5, 30][world.below(3)];
    world.brokers.net().noise = noise;
    let kinds = Vec::from_iter((0..2 + world.below(4)).map(|_| FAULTS[world.below(FAULTS.len())]));
    world.note(format_args!("the faults are {kinds:?}"));
    let script = async {
        // The faults of two hosts overlap.
        join_all([faults(world, &kinds, 0..1), faults(world, &kinds, 1..NODES)]).await;
        world.brokers.net().traps.clear();
        world.until("the shards are even", world.plan.ttl * 3 + SECOND * 30, async || is_even(world)).await;
    };
    select(Box::pin(script), Box::pin(check_idle_times(world))).await;
}

async fn faults(world: &World, kinds: &[Fault], hosts: Range<usize>) {
    while world.now() < FAULTS_FOR {
        world.sleep(world.up_to(SECOND * 30)).await;
        let fault = kinds[world.below(kinds.len())];
        let host = hosts.start + world.below(hosts.len());
        let time = world.up_to([SECOND * 10, world.plan.ttl * 3][world.below(2)]);
        world.note(format_args!("fault: {fault:?} on n{host} for {time:?}"));
        cause(world, fault, host, time).await;
    }
}

/// Begins a fault, and ends it after its time.
async fn cause(world: &World, fault: Fault, host: usize, time: Duration) {
    let deploy = &world.sharers.hosts[host];
    let ends = world.now() + time;
    match fault {
        Fault::CrashLoop => {
            deploy.is_in_crash_loop.set(true);
            let life_max = SECOND * [1, 4, 10][world.below(3)];
            while world.now() < ends {
                world.brokers.net().reach("crash_loop");
                world.kill(host);
                world.sleep(ACT_INTERVAL).await;
                world.hosts[host].down_until.set(world.now());
                world.sleep(ACT_INTERVAL + world.up_to(life_max)).await;
            }
            deploy.is_in_crash_loop.set(false);
        }
        Fault::Canary => {
            deploy.canary_names.replace(Some(CANARY_NAMES[world.below(CANARY_NAMES.len())].clone()));
            world.sleep(time).await;
            deploy.canary_names.take();
        }
        Fault::SlowStart => {
            deploy.start_takes.set(time);
            world.kill(host);
            world.sleep(time).await;
            deploy.start_takes.take();
        }
        Fault::FailingWorker => {
            deploy.is_failing.set(true);
            world.sleep(time).await;
            deploy.is_failing.set(false);
        }
        Fault::Kill => {
            world.hosts[host].down_until.set(ends);
            world.kill(host);
        }
        Fault::Freeze => world.hosts[host].stands_until.set(ends),
        Fault::Outage => {
            let members = &world.hosts[..1 + world.below(world.plan.replicas.into())];
            members.iter().for_each(|member| member.member_dead_until.set(ends));
        }
        Fault::LateWrite => world.brokers.net().traps.push((format!("{BUCKET} =group"), WriteTrap::Delay(time))),
    }
    world.sleep(ends.saturating_sub(world.now())).await;
}

/// Fails the run if a shard idles too long. It never returns.
async fn check_idle_times(world: &World) {
    let limit = world.plan.ttl + IDLE_MARGIN;
    let mut store_returned = Duration::ZERO;
    loop {
        world.sleep(ACT_INTERVAL / 2).await;
        let now = world.now();
        if !world.brokers.net().is_whole() || world.hosts.iter().any(|host| now < host.member_dead_until.get()) {
            store_returned = now;
        }
        (0..NODES).for_each(|host| note_faults(world, host));
        for shard in 0..CANARY_NAMES.iter().map(|names| names.end).fold(NAMES.end, u32::max) {
            note_orphan(world, shard);
            let asks_since = |deploy: &Deploy| {
                deploy.asking.borrow().as_ref().filter(|(names, _)| names.contains(&shard)).map(|(_, since)| *since)
            };
            let Some(wanted_since) = world.sharers.hosts.iter().filter_map(asks_since).min() else { continue };
            let mut shards = world.sharers.shards.borrow_mut();
            let history = shards.entry(shard).or_default();
            let since = history.worked_at.max(history.orphaned.0).max(store_returned).max(wanted_since);
            world
                .checks()
                .expect(now < since + limit, format_args!("idle: the shard {shard} has idled since {since:?}"));
        }
    }
}

/// A host with a fault is not expected to take shards.
fn note_faults(world: &World, host: usize) {
    let deploy = &world.sharers.hosts[host];
    let is_dead = world.process(host).is_none_or(|process| process.link.has_ended());
    let is_stopped = is_dead || world.now() < world.hosts[host].stands_until.get();
    if is_stopped {
        deploy.stopped_at.set(world.now());
    }
    if is_stopped || deploy.is_failing.get() || deploy.is_in_crash_loop.get() {
        deploy.asking.take();
    }
}

/// Notes the death of a holder whose worker may never have acted. Each write of the lease counts only once.
fn note_orphan(world: &World, shard: u32) {
    let key = KeyPrefix::group(GROUP).unwrap().key(Resource::parse(&format!("seat:{shard}")).unwrap().key());
    let Some(version) = world.brokers.net().records(BUCKET).and_then(|records| records.get(&key).cloned()) else {
        return;
    };
    let record = version.value.map(|value| LeaseRecord::decode_with_base(&value, version.revision).unwrap().0);
    let Some(owner) = record.and_then(|record| record.owner) else { return };
    let host = world.sharers.host_of.borrow()[&node_of(&owner).to_owned()];
    let stopped_at = world.sharers.hosts[host].stopped_at.get();
    let mut shards = world.sharers.shards.borrow_mut();
    let history = shards.entry(shard).or_default();
    if world.now() < stopped_at + ACT_INTERVAL && history.orphaned.1 != version.revision {
        history.orphaned = (stopped_at, version.revision);
    }
}

/// Whether the hosts work on all shards of the sound deploy, in equal shares.
fn is_even(world: &World) -> bool {
    let shards = world.sharers.shards.borrow();
    let worked = Vec::from_iter(shards.iter().filter(|(_, history)| world.now() < history.worked_at + SECOND));
    let share_of = |host| worked.iter().filter(|(_, history)| history.host == host).count();
    worked.iter().map(|(shard, _)| **shard).eq(NAMES) && (0..NODES).all(|host| share_of(host) == NAMES.len() / NODES)
}

/// The whole life of a process.
pub(super) async fn live(env: Env, link: SimLink, mut options: coordination::CoordinationOptions) {
    // The script draws its settings first.
    env.sleep(MS * 50).await;
    let Some((host, renews_once)) = with_world(|world, process| {
        if !world.sharers.has_stable_names.get() {
            options.node = Some(process.name.clone());
        }
        world.sharers.host_of.borrow_mut().extend(options.node.clone().map(|name| (name, process.host)));
        (process.host, world.programs.renew_once.get())
    }) else {
        return;
    };
    let store = AnyStore::new(link);
    let handle = loop {
        match Box::pin(Coordination::open(env.clone(), &store, options.clone())).await {
            Ok(handle) => break handle,
            Err(_) => env.sleep(SECOND).await,
        }
    };
    let deployed =
        || with_world(|world, _| (world.sharers.hosts[host].names(), world.sharers.hosts[host].start_takes.get()));
    let Some((mut names, start_takes)) = deployed() else { return };
    let joining = handle.shards(GROUP, names.clone());
    let mut shards = if renews_once { joining.renew_once_per_process() } else { joining }.await.unwrap();
    with_world(|world, process| {
        world.note(format_args!("{} logs program_started", process.name));
        if !start_takes.is_zero() {
            world.brokers.net().reach("slow_start");
        }
    });
    env.sleep(start_takes).await;

    let mut version = 0;
    while let Some((deployed_names, _)) = deployed() {
        if names != deployed_names {
            names = deployed_names;
            version += 1;
            shards.set_names(version, names.clone()).unwrap();
        }
        with_world(|world, _| {
            let mut asking = world.sharers.hosts[host].asking.borrow_mut();
            asking.take_if(|(asked, _)| *asked != names);
            asking.get_or_insert_with(|| (names.clone(), world.now()));
        });
        if let Ok(shard) = env.within(env.now() + SECOND, shards.next()).await {
            tasks::detach(work(env.clone(), shard));
        }
    }
}

async fn work(env: Env, shard: Shard) {
    while !shard.is_recalled() && with_world(|world, process| act(world, process.host, &shard)) == Some(true) {
        env.sleep(ACT_INTERVAL).await;
    }
}

/// Returns whether the worker goes on.
fn act(world: &World, host: usize, shard: &Shard) -> bool {
    if world.sharers.hosts[host].is_failing.get() {
        world.brokers.net().reach("failing_worker");
        return false;
    }
    let number = shard.name().parse().unwrap();
    if !NAMES.contains(&number) {
        world.brokers.net().reach("canary_shard_worked");
    }
    let mut shards = world.sharers.shards.borrow_mut();
    let history = shards.entry(number).or_default();
    let last = history.token;
    world.checks().expect(last <= shard.token(), format_args!("shards: n{host} acts on {shard:?} after {last}"));
    if last != shard.token() {
        world.note(format_args!("n{host} works {shard:?}"));
    }
    history.token = shard.token();
    history.host = host;
    history.worked_at = world.now();
    true
}
