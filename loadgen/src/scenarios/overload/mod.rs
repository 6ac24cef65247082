//! `loadgen overload`: a large fleet of real nodes loses some, restarts all, and gets five times the messages that it can work.
//!
//! [`script`] has the phases, [`nodes`] the processes, [`sender`] the messages, [`verdict`] the checks, and [`figures`] the text.
//! Tests: `overload/tests.rs` and `loadgen/tests/scenarios/overload.rs`.

mod figures;
mod nice;
mod nodes;
mod script;
mod sender;
#[cfg(test)]
mod tests;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use coordproto::answer::BadArgument;
use crewlet_state::fleet_store::FleetStore;
use engine::store::nats::NatsStore;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};

use self::nodes::Nodes;
use self::script::Script;
use self::sender::Sender;
use self::verdict::Seen;
use crate::harness::members::Members;
use crate::harness::run::{DRAIN, Run};
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::nodes::account::Check;
use crate::nodes::load::Clock;
use crate::nodes::logs::Logs;
use crate::results::report::{Fault, Report};
use crate::support::duration::{self, count};
use crate::support::exit::Exit;
use crate::support::rate::Rate;

const EXAMPLES: &str = "\
The run needs an idle machine.

Examples:
  loadgen overload
  loadgen overload --nodes 6 --seats 600 --lease-ttl 15s --duration 20s";

/// Kills, restarts and overloads a fleet of real nodes, and checks that it keeps its leases and recovers.
#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct OverloadArgs {
    /// Nodes, each a process of its own.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<2, 500>)]
    nodes: usize,
    /// Seats of the company.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = count::<1, 100_000>)]
    seats: usize,
    /// How long a lease lasts without a renewal: three heartbeats.
    #[arg(long, value_name = "TIME", default_value = "45s", value_parser = lease_ttl)]
    #[serde(serialize_with = "duration::serialize")]
    lease_ttl: Duration,
    /// Nodes to kill; defaults to a tenth of --nodes.
    #[arg(long, value_name = "N", value_parser = count::<1, 499>)]
    kill: Option<usize>,
    /// Nodes that start or restart together; defaults to a fifth of --nodes.
    #[arg(long, value_name = "N", value_parser = count::<1, 500>)]
    batch: Option<usize>,
    /// Messages before and after the overload, each to a random seat.
    #[arg(long, value_name = "RATE", default_value = "10/s")]
    rate: Rate,
    /// The rate that the fleet can work, a fifth of the overload; measured unless given.
    #[arg(long, value_name = "RATE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    sustainable: Option<Rate>,
}

/// Parses a TTL that a node's file accepts.
fn lease_ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration::whole_seconds(text)?;
    if (5..=3600).contains(&ttl.as_secs()) { Ok(ttl) } else { Err("a time from 5s to 1h is expected".to_owned()) }
}

impl OverloadArgs {
    fn kill(&self) -> usize {
        self.kill.unwrap_or_else(|| self.nodes.div_ceil(10))
    }

    fn batch(&self) -> usize {
        self.batch.unwrap_or_else(|| self.nodes.div_ceil(5))
    }

    /// The nodes of each start or restart.
    fn batches(&self) -> impl Iterator<Item = std::ops::Range<usize>> {
        (0..self.nodes).step_by(self.batch()).map(|first| first..self.nodes.min(first + self.batch()))
    }

    /// How long one wait may take.
    fn patience(&self) -> Duration {
        self.lease_ttl * 2 + Duration::from_secs(60)
    }
}

pub(crate) struct Overload {
    run: Arc<Run>,
    args: OverloadArgs,
    seen: Mutex<Seen>,
    checks: Mutex<Vec<Check>>,
}

impl Overload {
    /// Judges what the run has seen, also if it ended early. Returns whether all checks are right.
    fn judge(&self, sender: &Sender<'_>, logs: Logs) -> bool {
        let mut seen = self.seen.lock();
        seen.add_logs(logs, &self.run.phases());
        let checks = seen.judge(&sender.load.account.lock());
        for check in checks.iter().filter(|check| verdict::exit_of(check) == Some(Exit::Failed)) {
            tracing::error!(check = check.name, detail = check.detail, cases = ?check.cases, "company_wrong");
            self.run.found.lock().company_wrong += check.wrong;
        }
        *self.checks.lock() = checks;
        self.exit().is_none()
    }
}

impl Scenario for Overload {
    const NAME: &'static str = "overload";
    const CLIENTS: &'static str = "nodes";
    /// Connections to a node, with room for those that close, and the node's connections to the provider.
    const FILES: u64 = sender::PENDING_MAX as u64 * 2;

    type Args = OverloadArgs;

    fn ops() -> Vec<&'static str> {
        vec!["send", "deliver"]
    }

    fn clients(args: &OverloadArgs) -> usize {
        args.nodes
    }

    fn new(args: OverloadArgs, run: Arc<Run>) -> Overload {
        Overload { run, args, seen: Mutex::default(), checks: Mutex::default() }
    }

    async fn work(&self, target: &Target, _: &NatsStore) -> Result<(), Unavailable> {
        let Overload { run, args, seen, .. } = self;
        if args.kill() >= args.nodes {
            return Err(BadArgument::new("--kill", args.kill().to_string(), "must be less than --nodes").into());
        }
        let (brokers, system) = target.members().ok_or(Unavailable::NotOurs)?;
        run.enter("start");
        let members = Members::connect(&run.env, system).await?;
        // This connection creates the buckets.
        let fleet = engine::connect_to(target.access.clone()).node("loadgen").lease_ttl(args.lease_ttl);
        let fleet = FleetStore::connect(fleet).await?;
        let mut dir = tempfile::tempdir()?;
        let mut sender = Sender::start(run, args.seats, seen).await?;
        let mut nodes = Nodes::new(self, &fleet, dir.path(), (&target.access, &sender.load.token))?;
        sender.set_nodes(&crate::nodes::node::clients(&nodes.all)?);
        let script = Script { run, args, seen, fleet: &fleet, sender: &sender, members, brokers };
        let played = tokio::select! {
            played = Box::pin(script.play(&mut nodes)) => played,
            () = run.over() => Ok(()),
        };
        run.enter(DRAIN);
        nodes.kill(0..args.nodes).await;
        sender.finish();
        let is_right = self.judge(&sender, Logs::read(dir.path(), Clock::of(run))?);
        if !is_right || played.is_err() || run.found.lock().total() > 0 {
            dir.disable_cleanup(true);
            tracing::warn!(logs = %dir.path().join("node-*/log").display(), "node_logs_kept");
        }
        played
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let Run { env, recorder, sampler, duration, .. } = &*self.run;
        let nodes = recorder.measured_from().and_then(|from| sampler.nodes_cpu_percent(from, env.now()));
        vec![
            ("duration", duration::format(*duration).into()),
            ("kill", self.args.kill().into()),
            ("batch", self.args.batch().into()),
            ("figures", json!(self.seen.lock().figures)),
            ("checks", json!(*self.checks.lock())),
            ("nodes_cpu_percent", json!(nodes)),
        ]
    }

    fn faults(&self) -> Vec<Fault> {
        self.seen.lock().killed.iter().cloned().collect()
    }

    fn progress(&self, _phase: &str) -> Option<String> {
        self.seen.lock().waiting.clone()
    }

    fn exit(&self) -> Option<Exit> {
        verdict::exit(&self.checks.lock())
    }

    fn remarks(report: &Report) -> Vec<String> {
        figures::remarks(report)
    }

    fn appendix(report: &Report) -> String {
        figures::appendix(report)
    }
}
