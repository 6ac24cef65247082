//! The run that a seed draws: its plan, three minutes of traffic and faults, and the recovery.
//!
//! Uses `clients`. Tests: `batch`.

use std::time::Duration;

use engine::env::Env;
use engine::sim::WriteTrap;
use futures_util::future::{join, join_all};
use serde_json::Value;

use super::outside::ROUND;
use super::world::{NODES, Plan, Software, World};
use super::{SECOND, programs};

const FAULTS_FOR: Duration = Duration::from_secs(180);

/// How long the requests of a fleet at rest are counted.
const REST: Duration = Duration::from_secs(20);

/// The baseline is the mean of this many such periods. A single one can fall between two runs of the slower periodic jobs.
const BASELINE_PERIODS: u64 = 3;

/// The writes that faults aim at: a slot, and the start of a key.
const AIMS: [&str; 13] = [
    "duties lock",
    "leases seat",
    "leases",
    "epochs",
    "ledger",
    "ledger s",
    "histories",
    "budgets org",
    "budgets seat",
    "inbox wait",
    "inbox journal",
    "inbox entry",
    "channels",
];

/// In a run with shards, a third of the aims are the records of their group.
const AIMS_OF_GROUP: [&str; 3] = ["duties =group.jobs.seat", "duties =group.jobs.node", "duties =group.jobs"];

/// The further buckets that lose their leaders.
const OTHERS: [&str; 3] = ["config", "positions", "status"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    Freeze,
    Suspend,
    Drain,
    Delay,
    LoseReply,
    KillMember,
    Provider,
    Cut,
    Leader,
    Quorum,
}

/// The last three need replicas.
const FAULTS: [Fault; 11] = {
    use Fault::*;
    [Kill, Freeze, Suspend, Drain, Delay, LoseReply, KillMember, Provider, Cut, Leader, Quorum]
};

pub(super) fn plan(draws: &Env, replicas: u8) -> Plan {
    // The month stays, because the check of budgets reads its spend.
    let date = ["2027-03-10T12:00:00Z", "2027-03-14T23:57:00Z"][usize::from(draws.below(3) == 0)].parse().unwrap();
    let (ttl, seats) = (SECOND * [15, 20, 30, 45][draws.below(4) as usize], 2 + draws.below(11) as usize);
    Plan {
        software: Software::Nodes,
        replicas,
        is_embedded: replicas > 1 && draws.below(2) == 0,
        is_sealed: draws.below(4) == 0,
        ttl,
        seat_ttl: (draws.below(2) == 0)
            .then(|| (ttl * [4, 20][draws.below(2) as usize], 1 + u32::from(draws.below(4) == 0))),
        seats,
        lanes: [1, 3][draws.below(2) as usize],
        date,
    }
}

pub(super) async fn run(world: &World) {
    let spenders = if world.below(5) == 0 { 60 } else { 0 };
    if spenders > 0 {
        world.cap_at(40_000);
    }
    let has_group = world.below(3) == 0;
    world.programs.has_group.set(has_group);
    world.programs.renew_once.set(world.below(2) == 0);
    world.bring_up().await;
    world.sleep(SECOND * 5).await;
    let calm = requests_at_rest(world).await;
    let ends = world.now() + FAULTS_FOR;
    let noise = [0, 5, 30][world.below(3)];
    world.brokers.net().noise = noise;
    let clients = join(join_all((0..60 + world.below(60)).map(|number| sender(world, number))), operator(world, ends));
    let clients = join(clients, super::locks::run(world, if world.below(3) == 0 { ends } else { Duration::ZERO }));
    let clients = join(clients, programs::change_names(world, ends));
    let faults = async {
        faults(world, ends).await;
        heal(world).await
    };
    let spend = async |number| {
        world.sleep(world.up_to(FAULTS_FOR)).await;
        world.spend(format!("r{number}")).await;
    };
    let (_, sound) = join(join(clients, join_all((0..spenders).map(spend))), faults).await;
    if spenders > 0 {
        world.cap_at(1 << 40);
    }
    world.until("a company is active", SECOND * 300, async || world.activate(None).await).await;
    world.until_worked(&sound).await;
    let is_balanced = async || !has_group || programs::is_balanced(world, &sound);
    world.until("the shards are balanced", world.plan.ttl * 2 + SECOND * 30, is_balanced).await;
    let is_calm = async || requests(world, &sound).await <= calm * 5 / 4;
    world.until("the requests return to their rate at rest", REST * 4, is_calm).await;
    world.finish(&sound).await;
}

/// How many requests all nodes send in [`REST`] on average, before any traffic or fault.
async fn requests_at_rest(world: &World) -> u64 {
    let mut total = 0;
    for _ in 0..BASELINE_PERIODS {
        total += requests(world, &[0, 1, 2]).await;
    }
    total / BASELINE_PERIODS
}

/// How many requests these nodes send in [`REST`].
async fn requests(world: &World, hosts: &[usize]) -> u64 {
    let sent = || hosts.iter().filter_map(|host| Some(world.process(*host)?.link.requests())).sum::<u64>();
    let before = sent();
    world.sleep(REST).await;
    sent().abs_diff(before)
}

/// Sends one message. Some senders lose the reply, and repeat the id later.
async fn sender(world: &World, number: usize) {
    let (seat, id) =
        (world.below(world.plan.seats), format!("{}{number}", ["p", "p", "t", "t", "t", "a"][world.below(6)]));
    let id = id + ["", "", "-c1", "-c2"][world.below(4)];
    world.sleep(world.up_to(FAULTS_FOR)).await;
    world.send(seat, &id).await;
    if world.below(3) == 0 {
        world.sleep(world.up_to(SECOND * 20)).await;
        world.send(seat, &id).await;
    }
}

async fn operator(world: &World, ends: Duration) {
    let has_ceilings = world.below(3) == 0;
    while world.now() < ends {
        match world.below(3) {
            0 => drop(world.activate(has_ceilings.then(|| ROUND * (20 + world.draws.below(400)))).await),
            1 => world.pause(&format!("s{}", world.below(world.plan.seats)), world.below(2) == 0).await,
            _ => world.release_seats().await,
        }
        world.sleep(world.up_to(SECOND * 25)).await;
    }
}

/// Each run has only some kinds of fault, so that no kind hides the effects of another in every run.
async fn faults(world: &World, ends: Duration) {
    let possible = &FAULTS[..FAULTS.len() - if world.plan.replicas > 1 { 0 } else { 3 }];
    let kinds: Vec<_> = (0..1 + world.below(6)).map(|_| possible[world.below(possible.len())]).collect();
    let apart = SECOND * [12, 25, 40][world.below(3)];
    while world.now() < ends {
        cause(world, kinds[world.below(kinds.len())]).await;
        world.sleep(world.up_to(apart).min(ends.saturating_sub(world.now()))).await;
    }
}

async fn cause(world: &World, fault: Fault) {
    let (node, member) = (world.below(NODES), world.below(world.plan.replicas.into()));
    let time = world.up_to([SECOND * 5, SECOND * 25, world.plan.ttl * 3][world.below(3)]);
    let host = &world.hosts[node];
    let until = world.now() + time;
    let aim = if world.programs.has_group.get() && world.below(3) == 0 {
        format!("crewlet_{}", AIMS_OF_GROUP[world.below(AIMS_OF_GROUP.len())])
    } else {
        format!("crewlet_{}", AIMS[world.below(AIMS.len())])
    };
    let note = |what: std::fmt::Arguments<'_>| world.note(format_args!("fault: {fault:?} {what}"));
    let trap = |trap| {
        note(format_args!("waits for a write to {aim}"));
        world.brokers.net().traps.push((aim.clone(), trap));
    };
    let either = world.below(2) == 0;
    match (fault, world.below(4)) {
        (Fault::Kill, 0) => world.outside.call_kills.set(Some(either)),
        (Fault::Kill, 1) => trap(if either { WriteTrap::EndBefore } else { WriteTrap::EndAfter }),
        (Fault::Kill, _) => {
            note(format_args!("n{node} for {time:?}"));
            host.down_until.set(until);
            world.kill(node);
        }
        (Fault::Freeze | Fault::Suspend, _) => {
            note(format_args!("n{node} for {time:?}"));
            host.stands_until.set(until);
            host.is_suspended.set(fault == Fault::Suspend);
            if world.plan.is_embedded && either {
                host.member_cut_until.set(until);
            }
        }
        (Fault::Drain, _) => {
            drop(world.call(world.below(NODES), &format!("POST /nodes/n{node}/drain?force=true"), Value::Null).await)
        }
        (Fault::Delay, _) => trap(if either { WriteTrap::Delay(time) } else { WriteTrap::DelayReply(time) }),
        (Fault::LoseReply, _) => trap(WriteTrap::LoseReply),
        (Fault::KillMember, _) => world.hosts[member].member_dead_until.set(until),
        (Fault::Provider, _) => {
            note(format_args!("is down for {time:?}"));
            world.outside.provider_down_until.set(until);
        }
        (Fault::Cut, _) => world.hosts[member].member_cut_until.set(until),
        (Fault::Leader, 0) => trap(WriteTrap::Depose),
        (Fault::Leader, _) => {
            for aim in AIMS.iter().chain(&OTHERS).filter(|_| world.below(4) == 0) {
                world.brokers.net().depose(&format!("crewlet_{}", aim.split(' ').next().unwrap()), either);
            }
        }
        (Fault::Quorum, _) => {
            for host in [member, member + 1].map(|member| &world.hosts[member % NODES]) {
                (if either { &host.member_dead_until } else { &host.member_cut_until }).set(until);
            }
        }
    }
}

/// Ends the faults of a majority, and waits for the seats. Returns the nodes that are sound.
async fn heal(world: &World) -> Vec<usize> {
    world.brokers.net().traps.clear();
    world.brokers.net().noise = 0;
    world.outside.call_kills.take();
    world.outside.provider_down_until.take();
    for host in &world.hosts {
        for until in [&host.down_until, &host.stands_until, &host.member_dead_until, &host.member_cut_until] {
            until.take();
        }
    }
    let broken = world.below(NODES * 3);
    match world.hosts.get(broken) {
        Some(host) if world.plan.is_embedded && world.below(2) == 0 => host.member_cut_until.set(Duration::MAX),
        Some(host) => {
            host.down_until.set(Duration::MAX);
            world.kill(broken);
        }
        None => {}
    }
    let sound = Vec::from_iter((0..NODES).filter(|host| *host != broken));
    world.note(format_args!("the faults end on the nodes {sound:?}"));
    // A watchdog or a drain may still end a process.
    world.sleep(SECOND * 2).await;
    let runs = |host: &usize| world.process(*host).is_some_and(|process| !process.drains.get());
    world
        .until("the brokers are whole", SECOND * 300, async || sound.iter().all(runs) && world.brokers.net().is_whole())
        .await;
    world.until_held().await;
    sound
}
