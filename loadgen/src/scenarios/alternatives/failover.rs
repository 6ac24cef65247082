//! The time from the kill of a leader to the next granted claim. Each turn has a new cluster of three, with default timers.
//!
//! Tests: `loadgen/tests/scenarios/peers.rs`.

use std::time::Duration;

use ::engine::env::Instant;
use futures_util::stream::{FuturesUnordered, StreamExt};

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

/// The seconds without a granted claim. `None` if the turn failed.
pub(super) async fn turn(run: &Run, turn: &'static str) -> Option<f64> {
    let outage = match turn {
        "failover/engine" => Box::pin(of_engine(run)).await,
        #[cfg(feature = "rollout")]
        "crash/engine" => Box::pin(of_nodes(run)).await,
        _ => Box::pin(of_etcd(run)).await,
    };
    let (killed, granted) = outage.inspect_err(|error| tracing::warn!(turn, error, "failover_turn_failed")).ok()?;
    run.recorder.op(turn).arrival(killed).start(killed).finish(Outcome::Ok, granted, 0);
    Some(granted.since(killed).as_secs_f64())
}

async fn of_engine(run: &Run) -> Result<(Instant, Instant), Failed> {
    let target = Target::embedded(MEMBERS, &run.env, run.network.get()).await.map_err(failed)?;
    let config = ::engine::lease::Config { replicas: MEMBERS, ..Default::default() };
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

/// Kills only the node of the leading member. Its broker still grants leases for a moment, so this returns the longest pause.
#[cfg(feature = "rollout")]
async fn of_nodes(run: &Run) -> Result<(Instant, Instant), Failed> {
    let env = &run.env;
    let nodes = super::handover::http::Nodes::start(run).await?;
    env.sleep(RUNS_FOR).await;
    let leader = nodes.gather().await?;
    env.sleep(RUNS_FOR).await;
    testbed::process::signal(leader, rustix::process::Signal::KILL).map_err(failed)?;
    let claim = async |name: &str| nodes.claim(1, name, 0).await;
    let pause = longest_pause(run, RUNS_FOR, claim).await;
    nodes.stop(env).await;
    pause
}

async fn of_etcd(run: &Run) -> Result<(Instant, Instant), Failed> {
    let members = usize::from(MEMBERS);
    let mut cluster = Cluster::start(run, members).await.map_err(failed)?.ok_or("etcd is not in PATH")?;
    let leases = EtcdNode::open(&cluster, members, Transactions::ForEachSeat).await.map_err(failed)?;
    run.env.sleep(RUNS_FOR).await;
    let leader = cluster.leader().await?;
    cluster.kill(leader).await?;
    until_granted(run, &leases, (leader + 1) % members).await
}

/// Returns now, and when the first claim of a node was granted.
async fn until_granted(run: &Run, leases: &impl Leases, node: usize) -> Result<(Instant, Instant), Failed> {
    longest_pause(run, Duration::ZERO, async |name: &str| leases.claim(node, name).await).await
}

/// The longest time without a grant, from now until the first grant after `watched`.
async fn longest_pause<T>(
    run: &Run,
    watched: Duration,
    claim: impl AsyncFn(&str) -> Claimed<T>,
) -> Result<(Instant, Instant), Failed> {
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
            if last >= killed + watched {
                return Ok(longest);
            }
        }
    }
    Err(format!("no claim was granted within {GRANTED_WITHIN:?}"))
}
