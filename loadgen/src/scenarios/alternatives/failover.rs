//! The longest pause of grants after the loss of a leader. Each turn has a new cluster of three, with default timers.
//!
//! Tests: `loadgen/tests/scenarios/peers.rs`.

use std::time::Duration;

use ::engine::env::Instant;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rustix::process::Signal;

use super::engine::Engine;
use super::etcd::Cluster;
use super::etcd_node::{EtcdNode, Transactions};
use super::nodes::{Claimed, Failed, Leases, failed};
use crate::harness::members::Members;
use crate::harness::run::Run;
use crate::harness::target::Target;
use crate::measure::recorder::Outcome;

const MEMBERS: u8 = 3;
/// A new claim begins at this interval, so that no client's timeout is measured.
const CLAIM_EVERY: Duration = Duration::from_millis(50);
const GRANTED_WITHIN: Duration = Duration::from_secs(30);
/// How long a cluster runs before the kill. Its first election has shorter timers.
const RUNS_FOR: Duration = Duration::from_secs(2);
/// How long the grants go on after the signal. A leader may still grant a claim, and a second pause may follow the first.
const WATCHED_FOR: Duration = Duration::from_secs(2);

/// The seconds without a granted claim. `None` if the turn failed.
pub(super) async fn turn(run: &Run, turn: &'static str) -> Option<f64> {
    let signal = if turn.starts_with("freeze/") { Signal::STOP } else { Signal::KILL };
    let outage = match turn {
        "failover/library" => Box::pin(of_brokers(run)).await,
        #[cfg(feature = "rollout")]
        "failover/engine" | "freeze/engine" => Box::pin(of_nodes(run, signal, Some(signal))).await,
        #[cfg(feature = "rollout")]
        "crash/engine" => Box::pin(of_nodes(run, signal, None)).await,
        _ => Box::pin(of_etcd(run, signal)).await,
    };
    let (killed, granted) = outage.inspect_err(|error| tracing::warn!(turn, error, "failover_turn_failed")).ok()?;
    run.recorder.op(turn).arrival(killed).start(killed).finish(Outcome::Ok, granted, 0);
    Some(granted.since(killed).as_secs_f64())
}

/// Brokers without nodes, as in an external NATS. Their own timer decides.
async fn of_brokers(run: &Run) -> Result<(Instant, Instant), Failed> {
    let target = Target::embedded(MEMBERS, &run.env, run.network.get()).await.map_err(failed)?;
    let config = ::engine::lease::LeaseConfig { replicas: MEMBERS, ..Default::default() };
    let store = target.store(0).await.map_err(failed)?;
    let leases = ::engine::lease::Leases::open(run.env.clone(), &store, &config).await.map_err(failed)?;
    run.env.sleep(RUNS_FOR).await;
    let (members, system) = target.members().ok_or("the brokers are external")?;
    let stream = format!("KV_{}_leases", config.prefix);
    let leader = Members::connect(&run.env, system).await.map_err(failed)?.leader(members.len(), &stream).await;
    let leader = members.iter().find(|member| Some(member.name()) == leader.as_deref()).ok_or("no leader")?;
    leader.kill().await.map_err(failed)?;
    let outage = until_granted(run, &Engine::open(vec![leases], false).await?, 0).await;
    target.stop().await.map_err(failed)?;
    outage
}

/// Signals the node of the leading member, and perhaps its broker. Another member gets the claims over HTTP.
#[cfg(feature = "rollout")]
async fn of_nodes(run: &Run, to_node: Signal, to_broker: Option<Signal>) -> Result<(Instant, Instant), Failed> {
    let env = &run.env;
    let signal = |pid, signal| testbed::process::signal(pid, signal).map_err(failed);
    let nodes = super::handover::http::Nodes::start(run).await?;
    env.sleep(RUNS_FOR).await;
    let leader = nodes.gather().await?;
    env.sleep(RUNS_FOR + env.jitter(RUNS_FOR / 2)).await;
    // The broker comes first, because the end of its node would make it hand over.
    to_broker.map_or(Ok(()), |to_broker| signal(leader.broker, to_broker))?;
    signal(leader.node, to_node)?;
    let pause = longest_pause(run, async |name: &str| nodes.claim(1, name, 0).await).await;
    if to_broker == Some(Signal::STOP) {
        signal(leader.broker, Signal::KILL)?;
    }
    nodes.stop(env).await;
    pause
}

async fn of_etcd(run: &Run, signal: Signal) -> Result<(Instant, Instant), Failed> {
    let members = usize::from(MEMBERS);
    let cluster = Cluster::start(run, members).await.map_err(failed)?.ok_or("etcd is not in PATH")?;
    let leases = EtcdNode::open(&cluster, members, Transactions::ForEachSeat).await.map_err(failed)?;
    run.env.sleep(RUNS_FOR).await;
    let leader = cluster.leader().await?;
    cluster.signal(leader, signal)?;
    until_granted(run, &leases, (leader + 1) % members).await
}

async fn until_granted(run: &Run, leases: &impl Leases, node: usize) -> Result<(Instant, Instant), Failed> {
    longest_pause(run, async |name: &str| leases.claim(node, name).await).await
}

/// The longest time without a grant, from now until the first grant after [`WATCHED_FOR`].
async fn longest_pause<T>(run: &Run, claim: impl AsyncFn(&str) -> Claimed<T>) -> Result<(Instant, Instant), Failed> {
    let env = &run.env;
    let killed = run.env.now();
    let mut last = killed;
    let mut longest = (killed, killed);
    let due = (0..).map(|number| CLAIM_EVERY * number).take_while(|after| *after < GRANTED_WITHIN);
    let claim = async |after: Duration| {
        env.sleep_until(killed + after).await;
        Box::pin(claim(&format!("s{}", after.as_millis()))).await
    };
    let mut claims: FuturesUnordered<_> = due.map(claim).collect();
    while let Ok(Some(claimed)) = env.within(killed + GRANTED_WITHIN, claims.next()).await {
        if let Ok(Some(_lease)) = claimed {
            let pause = (std::mem::replace(&mut last, env.now()), last);
            longest = std::cmp::max_by_key(longest, pause, |(from, to)| to.since(*from));
            if last >= killed + WATCHED_FOR {
                return Ok(longest);
            }
        }
    }
    Err(format!("no claim was granted within {GRANTED_WITHIN:?}"))
}
