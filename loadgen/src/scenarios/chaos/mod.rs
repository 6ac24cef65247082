//! `loadgen chaos`: real nodes with their embedded cluster work a company's messages, under faults that a seed draws.
//!
//! [`schedule`] plans the faults, [`trial`] runs the nodes and the load, [`faults`] and [`steps`] carry out the plan, and [`verdict`]
//! answers the [`checks`]. Uses [`crate::scenarios::company`]. Tests: `chaos/tests` and `loadgen/tests/scenarios/chaos.rs`.

mod alarms;
mod api;
mod busy;
mod checks;
mod clients;
mod cluster;
mod crash_loop;
mod faults;
mod leaders;
mod plant;
mod program;
mod receipts;
mod schedule;
mod sickness;
mod steps;
#[cfg(test)]
mod tests;
mod timeline;
mod trial;
mod verdict;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::{Args, Command, FromArgMatches, ValueEnum};
use engine::broker::Access;
use engine::store::nats::NatsStore;
use parking_lot::Mutex;
use rustix::process::Signal;
use serde::Serialize;
use serde_json::{Value, json};

use self::checks::Seen;
use self::plant::Plant;
use self::schedule::{Episode, Kind};
use self::timeline::{Entry, Figures};
use self::trial::{Failure, Trial};
use crate::harness::run::Run;
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::histogram::nanos;
use crate::nodes::account::Check;
use crate::nodes::load::Load;
use crate::nodes::node::other_program;
use crate::nodes::provider::Answers;
use crate::results::report::{Fault, Report};
use crate::support::duration::{self, count};
use crate::support::rate::Rate;

pub(crate) const SEATS_MAX: usize = 10_000;

const EXAMPLES: &str = "\
Examples:
  loadgen chaos --seed 7 --duration 10m
  loadgen chaos --faults kill,freeze --duration 2m
  loadgen chaos --healthy --duration 20m
  loadgen chaos --previous /usr/local/bin/crewlet";

/// Runs a cluster of real nodes under overlapping faults that the seed draws, and checks every promise of the fleet. Needs Linux.
#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ChaosArgs {
    /// The kinds of faults to draw, separated by commas; defaults to all but those of --sick, crash_loop, which needs --client-nodes, and power_cut, which needs root. Without libfaketime, clock is drawn only if it is named.
    #[arg(long, value_name = "KIND[,KIND]", value_enum, value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Also draws the faults of a member that stays alive: damage, slow_disk, hung_disk, slow_link and starved. The disks need strace.
    #[arg(long)]
    #[serde(skip)]
    sick: bool,
    /// Draws no fault. The fleet must then raise none, and leave its brokers alone.
    #[arg(long, conflicts_with_all = ["faults", "sick", "previous"])]
    #[serde(skip)]
    healthy: bool,
    /// Shortens the interval at which the members verify their stores, and requires this many rounds of each.
    #[arg(long, hide = true, conflicts_with_all = ["faults", "sick", "previous"], requires = "healthy", value_parser = count::<1, 1_000_000>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    patrol_rounds: Option<usize>,
    /// Runs one node without a cluster, under power cuts.
    #[arg(long, hide = true, conflicts_with_all = ["client_nodes", "previous"])]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    alone: bool,
    /// Client nodes beside the members, which then use TLS.
    #[arg(long, value_name = "N", conflicts_with = "previous", value_parser = count::<1, 100>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    client_nodes: Option<usize>,
    /// The crewlet of the last release. The fleet starts on it, and the first fault is the upgrade.
    #[arg(long, value_name = "PATH", value_parser = other_program)]
    #[serde(skip)]
    previous: Option<PathBuf>,
    /// The program to start as the nodes, such as the crewlet of another build; defaults to this program.
    #[arg(long, value_name = "PATH", value_parser = other_program)]
    #[serde(skip)]
    crewlet: Option<PathBuf>,
    /// Seats of the company.
    #[arg(long, value_name = "N", default_value_t = 24, value_parser = count::<1, SEATS_MAX>)]
    seats: usize,
    /// Messages, each to a random seat.
    #[arg(long, value_name = "RATE", default_value = "3/s")]
    pub(crate) rate: Rate,
    /// How long the lease of a seat lasts without a renewal.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = duration::whole_seconds)]
    #[serde(serialize_with = "duration::serialize")]
    lease_ttl: Duration,
    /// Binds the seats to their nodes, with a seat TTL of four lease TTLs.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    bound: bool,
    /// The run fails if the fleet is not whole this long after a fault, or if a step such as a backup fails for this long.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration::parse)]
    #[serde(serialize_with = "duration::serialize")]
    whole_within: Duration,
    /// Defects to plant, to test that the checks find them.
    #[arg(long, hide = true, value_enum, value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    plant: Vec<Plant>,
    #[command(flatten)]
    #[serde(flatten)]
    answers: Answers,
}

impl ChaosArgs {
    /// The arguments of `--healthy` with these values, and with the defaults of all others.
    pub(crate) fn healthy(seats: usize, rate: Option<Rate>, crewlet: Option<PathBuf>) -> ChaosArgs {
        let matches = ChaosArgs::augment_args(Command::new("chaos")).get_matches_from(["chaos", "--healthy"]);
        let defaults = ChaosArgs::from_arg_matches(&matches).expect("the defaults are valid");
        ChaosArgs { seats, rate: rate.unwrap_or(defaults.rate), crewlet, ..defaults }
    }

    fn member_count(&self, run: &Run) -> usize {
        if self.alone { 1 } else { run.replicas.into() }
    }
}

pub(crate) struct Chaos {
    run: Arc<Run>,
    args: ChaosArgs,
    /// How long the load runs before the measurement and the schedule begin.
    warmup: Duration,
    schedule: Vec<Episode>,
    system_access: OnceLock<Access>,
    load: Load,
    seen: Mutex<Seen>,
    timeline: Mutex<Vec<Entry>>,
    faults: Mutex<Vec<Fault>>,
    checks: Mutex<Vec<Check>>,
    /// The directory that a failed run has kept.
    logs: Mutex<Option<PathBuf>>,
}

impl Chaos {
    pub(crate) fn with_warmup(self, warmup: Duration) -> Chaos {
        Chaos { warmup, ..self }
    }

    /// The login to the system account of the brokers, once the fleet is up.
    pub(crate) fn system_access(&self) -> Option<&Access> {
        self.system_access.get()
    }

    /// Adds something that the run did to the report's faults.
    fn note(&self, kind: &str, server: &str, detail: &str) {
        tracing::info!(server, detail, "fault_injected");
        let t_ns = nanos(self.run.env.now().since(self.run.recorder.origin()));
        let [kind, server, detail] = [kind, server, detail].map(str::to_owned);
        self.faults.lock().push(Fault { t_ns, kind, server, detail });
    }

    /// Counts the wrong answers as anomalies. Returns whether all are right.
    fn record(&self, checks: Vec<Check>) -> bool {
        let mut found = self.run.found.lock();
        for check in checks.iter().filter(|check| check.wrong > 0) {
            tracing::error!(check = check.name, detail = check.detail, first = check.cases.first(), "company_wrong");
            match check.name {
                "holder" | "leases" | "shards" => found.double_holders += check.wrong,
                "tokens" => found.epochs_reused += check.wrong,
                _ => found.company_wrong += check.wrong,
            }
        }
        *self.checks.lock() = checks;
        found.total() == 0
    }

    /// Runs the trial, ends every process, and judges. Returns whether all answers are right.
    async fn try_out(&self, trial: &Trial<'_>) -> Result<bool, Unavailable> {
        let work = async {
            Box::pin(trial.bring_up()).await?;
            let system = trial.cluster.broker_access(0, "system")?;
            self.system_access.get_or_init(|| system);
            Box::pin(trial.run()).await
        };
        let ended = tokio::select! {
            ended = Box::pin(trial.tended(work)) => ended,
            () = self.run.over() => Ok(None),
        };
        // SIGKILL also ends a frozen node, and the end of a node kills its broker.
        let killed = Box::pin(trial.tended(trial.end(&trial.cluster.places(), Signal::KILL))).await;
        let (stored, failure) = match killed.and(ended) {
            Ok(stored) => (stored, None),
            Err(Failure::System(error)) => return Err(error.into()),
            Err(failure) if self.run.recorder.measured_from().is_none() => {
                return Err(Unavailable::Client(format!("the fleet did not start: {failure}")));
            }
            Err(failure) => (None, Some(failure)),
        };
        Ok(self.record(trial.judge(stored, failure.as_ref())?))
    }
}

impl Scenario for Chaos {
    const NAME: &'static str = "chaos";
    const CLIENTS: &'static str = "seats";
    /// Connections for messages that wait, and those of the nodes to the provider.
    const FILES: u64 = 20;
    const HAS_BROKERS: bool = true;

    type Args = ChaosArgs;

    fn ops() -> Vec<&'static str> {
        vec!["send", "deliver"]
    }

    fn warnings(args: &ChaosArgs) -> Option<String> {
        args.answers.warning()
    }

    fn clients(args: &ChaosArgs) -> usize {
        args.seats
    }

    fn new(mut args: ChaosArgs, run: Arc<Run>) -> Chaos {
        // The order and repetitions on the command line change no schedule.
        let is_chosen = |kind: &Kind| {
            args.faults.contains(kind)
                || args.sick && kind.is_sickness()
                || args.faults.is_empty()
                    && !args.healthy
                    && !kind.is_sickness()
                    && !matches!(kind, Kind::PowerCut | Kind::CrashLoop)
                    && (*kind != Kind::Clock || testbed::clock::library().is_some())
        };
        args.faults = Kind::value_variants().iter().copied().filter(is_chosen).collect();
        args.faults.extend(args.previous.is_some().then_some(Kind::Upgrade));
        Chaos {
            schedule: schedule::plan(run.seed, run.duration, args.member_count(&run), &args.faults),
            load: Load::new(run.clone(), args.seats),
            run,
            args,
            warmup: Duration::ZERO,
            system_access: OnceLock::new(),
            seen: Mutex::default(),
            timeline: Mutex::default(),
            faults: Mutex::default(),
            checks: Mutex::default(),
            logs: Mutex::default(),
        }
    }

    async fn work(&self, _: &Target, _: &NatsStore) -> Result<(), Unavailable> {
        self.work_alone().await
    }

    async fn work_alone(&self) -> Result<(), Unavailable> {
        if !cfg!(target_os = "linux") {
            return Err(Unavailable::Client("this load needs Linux".to_owned()));
        }
        self.run.enter("bring_up");
        let mut dir = tempfile::Builder::new().prefix("loadgen-chaos-").tempdir()?;
        let path = dir.path().to_owned();
        let trial = Trial::new(self, &path).await?;
        let is_right = Box::pin(self.try_out(&trial)).await;
        if !matches!(is_right, Ok(true)) {
            dir.disable_cleanup(true);
            tracing::warn!(logs = %path.display(), "node_logs_kept");
            *self.logs.lock() = Some(path.clone());
            trial.write_evidence()?;
        }
        is_right.map(drop)
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let Run { env, recorder, sampler, duration, .. } = &*self.run;
        let nodes = recorder.measured_from().and_then(|from| sampler.nodes_cpu_percent(from, env.now()));
        vec![
            ("duration", duration::format(*duration).into()),
            ("schedule", json!(self.schedule)),
            ("checks", json!(*self.checks.lock())),
            ("figures", json!(Figures::of(self.timeline.lock().clone()))),
            ("nodes_cpu_percent", json!(nodes)),
            ("logs", json!(self.logs.lock().as_ref().map(|path| path.to_string_lossy()))),
        ]
    }

    fn faults(&self) -> Vec<Fault> {
        self.faults.lock().clone()
    }

    fn progress(&self, _phase: &str) -> Option<String> {
        let timeline = self.timeline.lock();
        let lasting: Vec<String> =
            timeline.iter().filter(|entry| entry.end_ns.is_none()).map(Entry::describe).collect();
        let now = if lasting.is_empty() { "no fault".to_owned() } else { lasting.join("; ") };
        Some(format!("episode {} of {}: {now}", timeline.last()?.episode, self.schedule.len()))
    }

    fn remarks(report: &Report) -> Vec<String> {
        timeline::remarks(report)
    }

    fn appendix(report: &Report) -> String {
        timeline::appendix(report)
    }
}
