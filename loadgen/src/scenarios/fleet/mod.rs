//! `loadgen fleet`: nodes hold seats, renew them on a heartbeat, and list each other. Claimers compete for new seats.
//!
//! The phases are bring-up, warm-up, a quiet part with heartbeats and listings alone, and the claim race. A [`Model`] of the leases
//! checks every answer.

mod claim_race;
mod membership;
mod model;
mod node;
mod nodes;
mod plan;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Args;
use engine::lease::Leases;
use engine::store::nats::NatsStore;
use engine::store::{OpenError, Store};
use engine::tasks;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;

use crate::harness::baseline::{BaselinePlan, Load, Request};
use crate::harness::run::{OPENING, Run};
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::results::report::{Report, SeriesPoint};
use crate::support::duration::{self, count};
use crate::support::units::{count as shown, plural, time};

pub(crate) use model::Model;
pub(crate) use node::attempt;
pub(crate) use nodes::{Context, Joining, handle, node_id};
pub(crate) use plan::Digest;

use claim_race::ClaimRace;
use plan::Plan;

const EXAMPLES: &str = "\
Examples:
  loadgen fleet
  loadgen fleet --seats 600 --nodes 6 --heartbeat 5s --duration 30s --brokers 1
  loadgen fleet --url nats://10.0.0.1:4222,nats://10.0.0.2:4222 --out report/";

/// Nodes renew the leases of their seats and list each other, while claimers compete for new seats.
#[derive(Clone, Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct FleetArgs {
    /// Total seats, divided evenly among the nodes.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = count::<1, 1_000_000>)]
    pub(crate) seats: usize,
    /// Nodes, each with its own connection.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<1, 1_000>)]
    pub(crate) nodes: usize,
    /// Interval between renewals of a seat; a lease lasts three intervals.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = heartbeat)]
    #[serde(with = "duration")]
    pub(crate) heartbeat: Duration,
    /// Concurrent claimers; at least four compete for each seat, if there are that many.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<1, 10_000>)]
    pub(crate) claimers: usize,
    /// Total claims, one per claimer in each wave, over the last two thirds of the duration.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = count::<1, 100_000_000>)]
    pub(crate) claims: usize,
    /// How long heartbeats run before the measurement.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = duration::parse)]
    #[serde(with = "duration")]
    pub(crate) warmup: Duration,
    /// Whether the load is constant, so that a rising figure is not caused by the load. If so, claims run from the warm-up to the
    /// end and reuse released seats. Otherwise they run in the last two thirds of the duration, on new seats.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) steady: bool,
}

/// Parses a heartbeat. Three heartbeats must make a valid TTL: whole milliseconds, at least 100.
pub(crate) fn heartbeat(input: &str) -> Result<Duration, String> {
    let heartbeat = duration::parse(input)?;
    if heartbeat < Duration::from_millis(100) || !heartbeat.subsec_nanos().is_multiple_of(1_000_000) {
        return Err("a whole number of milliseconds is expected, at least 100ms".to_owned());
    }
    Ok(heartbeat)
}

/// The operations of the nodes that hold seats.
pub(crate) const NODE_OPS: [&str; 6] = [
    "renew",
    // The retry of a renewal that was unknown.
    "renew_retry",
    "presence",
    // A node's claim of its own seats.
    "sweep",
    "membership/leader",
    "membership/quorum",
];

pub(crate) struct Fleet {
    run: Arc<Run>,
    args: FleetArgs,
    plan: Plan,
    model: Model,
    /// The seats in the final listing; `None` when that was unknown or not made.
    seats_held: Mutex<Option<usize>>,
    /// Contested claims with a definite answer.
    claims_settled: AtomicU64,
}

impl Fleet {
    fn nodes(&self) -> Context {
        let FleetArgs { seats, nodes, heartbeat, .. } = self.args;
        Context { run: self.run.clone(), model: self.model.clone(), heartbeat, seats, nodes, joining: None }
    }

    pub(crate) async fn connect<S: Store>(&self, store: S) -> Result<Leases<S>, OpenError> {
        self.run.leases(&store, self.args.heartbeat * 3).await
    }

    /// Runs on these leases, one of each node.
    pub(crate) async fn load<S: Store>(&self, leases: Vec<Leases<S>>) {
        let run = &self.run;
        let nodes = self.nodes();
        let Some(mut tasks) = nodes.bring_up(&leases).await else { return };
        let up = run.env.now();
        let measured_from = up + self.args.warmup;
        let race_from = up + self.plan.race_after();
        run.recorder.measure_from(measured_from);
        run.end_at(measured_from + run.duration);
        let race = Arc::new(ClaimRace::new(nodes.clone(), self.plan.clone(), race_from));
        tasks.push(nodes.watch(&leases, measured_from));
        tasks.push(tasks::spawn(race.clone().conduct()));
        for (claimer, leases) in (0..self.args.claimers).zip(leases.iter().cycle()) {
            tasks.push(tasks::spawn(race.clone().claimer(leases.clone(), claimer)));
        }
        for (phase, from, next) in [("warm_up", up, measured_from), ("quiet", measured_from, race_from)] {
            run.enter_at(phase, from);
            if run.before(next).await {
                break;
            }
        }
        if !run.is_over() {
            run.enter_at("contest", race_from);
            run.over().await;
        }
        run.drain(tasks).await;
        self.claims_settled.store(race.settled.load(Ordering::Relaxed), Ordering::Relaxed);
        *self.seats_held.lock() = nodes.final_listing(&leases[0]).await;
    }
}

impl Scenario for Fleet {
    const NAME: &'static str = "fleet";
    const CLIENTS: &'static str = "nodes";

    type Args = FleetArgs;

    fn ops() -> Vec<&'static str> {
        [&NODE_OPS[..], &["claim", "get", "release"]].concat()
    }

    fn clients(args: &FleetArgs) -> usize {
        args.nodes
    }

    /// Compares renewals with raw requests in bursts of one node's size, and claims with raw writes at the same concurrency.
    fn baseline(args: &FleetArgs) -> BaselinePlan {
        // Claimers share the nodes' connections in rotation.
        let connections = args.claimers.min(args.nodes);
        let claim = Load::of(Request::Cas, connections, args.claimers / connections * connections);
        BaselinePlan { keys: 0, ops: vec![("renew", Load::burst(args.seats, args.nodes)), ("claim", claim)] }
    }

    fn new(args: FleetArgs, run: Arc<Run>) -> Fleet {
        let plan = Plan::new(&args, run.duration, run.seed);
        let model = Model::new(&run.found);
        let seats_held = Mutex::default();
        let claims_settled = AtomicU64::new(0);
        Fleet { run, args, plan, model, seats_held, claims_settled }
    }

    async fn work(&self, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let leases = target.connect(self.args.nodes, first, async |_, store| Ok(self.connect(store).await?)).await?;
        Box::pin(self.load(leases)).await;
        Ok(())
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        vec![
            ("duration", duration::format(self.run.duration).into()),
            ("claims_settled", self.claims_settled.load(Ordering::Relaxed).into()),
            ("seats_held_at_end", (*self.seats_held.lock()).into()),
            ("schedule_digest", format!("{:016x}", self.plan.digest()).into()),
        ]
    }

    fn progress(&self, phase: &str) -> Option<String> {
        match phase {
            OPENING => Some(format!("connecting {} nodes", self.args.nodes)),
            "bring_up" | "warm_up" => Some(self.nodes().progress()),
            _ => None,
        }
    }

    fn remarks(report: &Report) -> Vec<String> {
        leases_ended(report).into_iter().collect()
    }
}

/// Leases that expired before their holders could retry, and what followed. That is not an anomaly, but the reader should know.
pub(crate) fn leases_ended(report: &Report) -> Option<String> {
    let ops = &report.measurements.ops;
    let refused = |name| ops.get(name).map_or(0, |op| op.arrivals.refused);
    let lost: u64 = ["renew", "renew_retry", "presence"].into_iter().map(refused).sum();
    let ended = lost.saturating_sub(report.findings.anomalies.live_leases_lost);
    let again = ops.get("sweep")?.arrivals.ok;
    let claimed = |point: &&SeriesPoint| point.ops.get("sweep").is_some_and(|op| op.ok > 0);
    let last = report.measurements.series.iter().rfind(claimed).filter(|_| again > 0).map(|point| time(point.t_ns));
    let last = last.map_or_else(String::new, |last| format!(", the last in the second from {last}"));
    let ended = (ended > 0).then(|| plural(ended, "lease", "leases"))?;
    Some(format!("{ended} ended before a renewal came through; {} claimed again{last}", shown(again)))
}

#[cfg(test)]
mod tests;
