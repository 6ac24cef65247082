//! `loadgen shards`: handles of the library share shards, through joins, orderly leaves, kills, bad deploys and a broker's death.
//!
//! Uses `deploys`, `handle` and `ledger`. Tests: `loadgen/tests/scenarios/shards.rs`.

mod deploys;
mod handle;
mod ledger;

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use coordproto::slot::DUTIES;
use engine::env::Instant;
use engine::store::nats::NatsStore;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::handle::{Conduct, Group, Handle};
use self::ledger::{Change, Ledger, Moves};
use crate::harness::members::Members;
use crate::harness::run::Run;
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable, first_then_all};
use crate::measure::histogram::nanos;
use crate::measure::recorder::Outcome;
use crate::results::report::{Fault, Report};
use crate::support::duration::{self, count};
use crate::support::units;

const GROUP: &str = "load";

/// How often a step looks at the shares. The time to balance is that of the last grant, so it does not depend on this.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long a step may take beyond two TTLs.
const BALANCE_WITHIN: Duration = Duration::from_secs(60);

/// How long a shard may be without a worker beyond a TTL.
const IDLE_MARGIN: Duration = Duration::from_secs(10);

/// How long a balanced group is watched for further moves. Each handle sweeps once in that time.
const REST: Duration = Duration::from_secs(6);

const EXAMPLES: &str = "\
Examples:
  loadgen shards
  loadgen shards --handles 1 --slo 'join.max<10s'";

/// Shares shards among handles that join, leave and are killed, and measures the time until the shares are even.
#[derive(Clone, Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ShardsArgs {
    /// Shards of the group.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = count::<1, 100_000>)]
    shards: usize,
    /// Handles at the start, each with its own connection and thread.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<1, 1_000>)]
    handles: usize,
    /// How long the shards of a killed handle stay held.
    #[arg(long, value_name = "TIME", default_value = "45s", value_parser = duration::whole_seconds)]
    #[serde(with = "duration")]
    ttl: Duration,
    /// Renews the shards of a handle with one write.
    #[arg(long)]
    bound: bool,
}

/// One change of the group, as the report shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Step {
    change: String,
    /// From the change to the last grant. `None` if the shares did not become even.
    balanced_ns: Option<u64>,
    /// From the first grant to the last one. `None` without a grant.
    #[serde(default)]
    granting_ns: Option<u64>,
    /// The longest time for which one of the granted shards had no worker.
    #[serde(default)]
    longest_idle_ns: u64,
    grants: u64,
    /// Leases that ended while their handle ran.
    lost: u64,
}

pub(crate) struct Sharing {
    run: Arc<Run>,
    args: ShardsArgs,
    ledger: Arc<Mutex<Ledger>>,
    steps: Mutex<Vec<Step>>,
    faults: Mutex<Vec<Fault>>,
}

impl Change {
    /// The name of its operation and its phase.
    fn name(self) -> &'static str {
        match self {
            Change::Start => "start",
            Change::Join(_) => "join",
            Change::Leave(_) => "leave",
            Change::Kill(_) => "kill",
            Change::BrokerDeath => "broker_death",
            Change::CrashLoop => "crash_loop",
            Change::Canary => "canary",
            Change::SlowStart => "slow_start",
            Change::FailingWorker => "failing_worker",
        }
    }
}

impl Sharing {
    /// Makes a change, and waits until the shares have been even for a while. Returns whether the run goes on.
    async fn step(&self, change: Change, cause: impl Future<Output = ()>) -> bool {
        let run = &self.run;
        // Each lease outlives a whole TTL without the dead broker.
        let rest = if change == Change::BrokerDeath { self.args.ttl } else { REST.min(self.args.ttl / 3) };
        let settle = async {
            cause.await;
            self.stay_balanced(rest).await;
        };
        run.enter(change.name());
        self.ledger.lock().begin(change);
        let began = run.env.now();
        let by = began + 2 * self.args.ttl + BALANCE_WITHIN;
        let balanced = tokio::select! {
            balanced = run.env.within(by, settle) => balanced,
            () = run.over() => return false,
        };
        let ledger = self.ledger.lock();
        let last_grant = ledger.moves.last_grant.unwrap_or(began);
        let started = run.recorder.op(change.name()).arrival(began).start(began);
        let balanced_ns = match balanced {
            Ok(()) => {
                started.finish(Outcome::Ok, last_grant, 0);
                Some(nanos(last_grant.since(began)))
            }
            Err(_) => {
                started.finish(Outcome::Error, run.env.now(), 0);
                run.found.lock().seats_not_held += ledger.imbalance(self.args.shards).max(1) as u64;
                None
            }
        };
        let change = change.name().to_owned();
        let Moves { grants, lost, first_grant, longest_idle, .. } = ledger.moves;
        let granting_ns = first_grant.map(|first_grant| nanos(last_grant.since(first_grant)));
        let longest_idle_ns = nanos(longest_idle);
        self.steps.lock().push(Step { change, balanced_ns, granting_ns, longest_idle_ns, grants, lost });
        balanced_ns.is_some()
    }

    async fn stay_balanced(&self, rest: Duration) {
        let env = &self.run.env;
        let mut uneven_at = env.now();
        while env.now() < uneven_at + rest {
            env.sleep(CHECK_INTERVAL).await;
            if self.ledger.lock().imbalance(self.args.shards) > 0 {
                uneven_at = env.now();
            }
        }
    }

    async fn kill(&self, handle: Handle) {
        let number = handle.number;
        handle.kill().await;
        self.ledger.lock().killed(number, self.run.env.now());
    }

    /// A join, a leave, another join and a kill. Returns whether the run goes on.
    async fn round(&self, group: &Arc<Group>, handles: &mut Vec<Handle>, next: usize) -> Result<bool, Unavailable> {
        for number in [next, next + 1] {
            let newcomer = Handle::connect(group, number, Conduct::sound(self.args.shards)).await?;
            if !self.step(Change::Join(number), async { newcomer.join() }).await {
                return Ok(false);
            }
            handles.push(newcomer);
            let goes_on = if number == next {
                let leaver = handles.remove(self.run.env.below(handles.len() as u64) as usize);
                self.step(Change::Leave(leaver.number), leaver.leave()).await
            } else {
                // The oldest handle is the likeliest placer, whose death is the harder one.
                let victim = handles.remove(0);
                self.step(Change::Kill(victim.number), self.kill(victim)).await
            };
            if !goes_on {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Kills the broker that leads the group's leases, if the run has a cluster of its own. Returns whether it did, and goes on.
    async fn kill_broker(&self, target: &Target, group: &Group) -> Result<bool, Unavailable> {
        let run = &self.run;
        let Some((members, system)) = target.members().filter(|(members, _)| members.len() > 1) else {
            return Ok(false);
        };
        let stream = format!("KV_{}_{}", group.prefix, DUTIES.name);
        let leader = Members::connect(&run.env, system).await?.leader(members.len(), &stream).await;
        let Some(member) = members.iter().find(|member| Some(member.name()) == leader.as_deref()) else {
            return Err(Unavailable::Client(format!("no broker says that it leads {stream}")));
        };
        self.note_kill(member.name(), run.env.now());
        member.kill().await?;
        run.sampler.set_pid(member.name(), None);
        Ok(self.step(Change::BrokerDeath, async {}).await)
    }

    fn note_kill(&self, server: &str, at: Instant) {
        self.faults.lock().push(Fault {
            t_ns: nanos(at.since(self.run.recorder.origin())),
            kind: "kill".into(),
            server: server.to_owned(),
            detail: "killed by the run".into(),
        });
    }

    async fn load(&self, target: &Target, group: &Arc<Group>, handles: &mut Vec<Handle>) -> Result<(), Unavailable> {
        self.run.recorder.measure_from(self.run.env.now());
        let start = async { handles.iter().for_each(Handle::join) };
        if self.step(Change::Start, start).await
            && self.round(group, handles, self.args.handles).await?
            && Box::pin(self.bad_deploys(group, self.args.handles + 4)).await?
            && self.kill_broker(target, group).await?
        {
            self.round(group, handles, self.args.handles + 2).await?;
        }
        Ok(())
    }
}

impl Scenario for Sharing {
    const NAME: &'static str = "shards";
    const CLIENTS: &'static str = "handles";
    /// A runtime has four.
    const FILES: u64 = 6;

    type Args = ShardsArgs;

    fn ops() -> Vec<&'static str> {
        let changes = [Change::Start, Change::Join(0), Change::Leave(0), Change::Kill(0), Change::BrokerDeath];
        let bad_deploys = [Change::CrashLoop, Change::Canary, Change::SlowStart, Change::FailingWorker];
        changes.into_iter().chain(bad_deploys).map(Change::name).collect()
    }

    fn clients(args: &ShardsArgs) -> usize {
        args.handles + 4
    }

    fn new(args: ShardsArgs, run: Arc<Run>) -> Sharing {
        let ledger = Arc::new(Mutex::new(Ledger::new(run.found.clone(), args.handles, args.ttl + IDLE_MARGIN)));
        Sharing { run, args, ledger, steps: Mutex::default(), faults: Mutex::default() }
    }

    async fn work(&self, target: &Target, _first: &NatsStore) -> Result<(), Unavailable> {
        let group = Arc::new(Group {
            env: self.run.env.clone(),
            access: target.access.clone(),
            prefix: self.run.bucket("s").name,
            args: self.args.clone(),
            ledger: self.ledger.clone(),
        });
        let connect = |number| Handle::connect(&group, number, Conduct::sound(self.args.shards));
        let mut handles = first_then_all(self.args.handles, connect).await?;
        let loaded = Box::pin(self.load(target, &group, &mut handles)).await;
        self.run.end_at(self.run.env.now());
        join_all(handles.into_iter().map(Handle::kill)).await;
        loaded
    }

    fn buckets() -> Vec<&'static str> {
        vec!["s_leases", "s_duties", "s_epochs"]
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        vec![("figures", serde_json::json!({ "steps": *self.steps.lock() }))]
    }

    fn faults(&self) -> Vec<Fault> {
        self.faults.lock().clone()
    }

    fn progress(&self, _phase: &str) -> Option<String> {
        let ledger = self.ledger.lock();
        let missing = units::count(ledger.imbalance(self.args.shards) as u64);
        Some(format!("{} granted, {missing} to go", units::count(ledger.moves.grants)))
    }

    /// A line for each step.
    fn remarks(report: &Report) -> Vec<String> {
        let steps = report.params.get("figures").and_then(|figures| figures.get("steps"));
        let steps: Vec<Step> = steps.and_then(|steps| Deserialize::deserialize(steps).ok()).unwrap_or_default();
        let line = |step: &Step| {
            let moved = units::plural(step.grants, "shard", "shards");
            let result = match step.balanced_ns {
                None => format!("the shares did not become even; {moved} granted"),
                Some(_) if step.grants == 0 => "no shard moved".to_owned(),
                Some(time) => format!("{moved} granted, even after {}", units::time(time)),
            };
            let lost = (step.lost > 0).then(|| format!("; {} lost", units::plural(step.lost, "lease", "leases")));
            let idle =
                (step.longest_idle_ns > 0).then(|| format!("; idle for up to {}", units::time(step.longest_idle_ns)));
            format!("{}: {result}{}{}", step.change, idle.unwrap_or_default(), lost.unwrap_or_default())
        };
        steps.iter().map(line).collect()
    }
}
