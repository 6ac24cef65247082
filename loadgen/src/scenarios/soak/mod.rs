//! `loadgen soak`: runs the fleet's workload for a long time and detects resources that keep growing.
//!
//! The load is constant from the warm-up to the end: heartbeats, listings, and claims of released seats. So every series in
//! [`limits`] must stay at its level from the end of the warm-up. Each is sampled once a second and judged by its trend (see
//! [`Trend`]). A series that rises, or that has too few points, fails the soak. After the last write, all replicas of every stream
//! must become equal.
//!
//! With `--url`, [`external`] watches what a user sees of the brokers. `--real-nodes` is a scenario of its own.

mod external;
mod leak;
mod limits;
#[cfg(feature = "rollout")]
pub(crate) mod real_nodes;
mod series;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use engine::broker::ClusterMember;
use engine::env::Instant;
use engine::store::nats::NatsStore;
use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;

use crate::harness::baseline::BaselinePlan;
use crate::harness::members::{self, Copies, Members};
use crate::harness::run::Run;
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::histogram::nanos;
use crate::measure::sampler::Reading;
use crate::results::report::Report;
use crate::results::trend::Trend;
use crate::scenarios::fleet::{Fleet, FleetArgs, heartbeat};
use crate::support::duration::{self, count};
use leak::{Leak, leak};
use limits::{
    BROKER_MEMORY, CONSUMERS, FILES, GENERATOR_FILES, GENERATOR_MEMORY, LATENESS, MESSAGES, OF_EXTERNAL_BROKERS,
    OF_GENERATOR, OF_OWN_BROKER, REPLICA_LAG, SUBSCRIPTIONS, TASKS,
};
use series::{AllSeries, PERIOD, Watched, open_files};

/// How long the replicas may take to become equal after the last write.
const AT_REST: Duration = Duration::from_secs(30);
/// The report parameter for streams whose replicas differ; absent when all are equal.
const DIFFERING: &str = "copies_differing";

/// The owner of the generator's series. Each broker owns its series under its name.
const GENERATOR: &str = "generator";

const EXAMPLES: &str = "\
Growth counts from the end of the warm-up. Choose a warm-up in which a fleet of this size has taken all its memory.

Examples:
  loadgen soak
  loadgen soak --seats 300 --nodes 10 --heartbeat 5s --warmup 30s --duration 90s
  loadgen soak --real-nodes --duration 2h
  LOADGEN_URL=nats://user:password@10.0.0.1:4222 loadgen soak";

/// Runs a constant fleet load for a long time; fails when memory, files, tasks, consumers, subscriptions, messages or lateness
/// keep growing, or when stream replicas differ.
#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SoakArgs {
    /// Runs real nodes under the load of `loadgen chaos --healthy`, and watches them and their brokers. It has 24 seats by default.
    #[arg(long, conflicts_with_all = ["nodes", "heartbeat", "claimers", "leak", "url", "creds", "tls_ca", "floor"])]
    #[serde(skip)]
    pub(crate) real_nodes: bool,
    /// Messages to the real nodes, each to a random seat; defaults to 3/s.
    #[cfg(feature = "rollout")]
    #[arg(long, value_name = "RATE", requires = "real_nodes")]
    #[serde(skip)]
    rate: Option<crate::support::rate::Rate>,
    /// The program to start as the real nodes, such as the crewlet of another build; defaults to this program.
    #[cfg(feature = "rollout")]
    #[arg(long, value_name = "PATH", requires = "real_nodes", value_parser = crate::nodes::node::other_program)]
    #[serde(skip)]
    crewlet: Option<std::path::PathBuf>,
    /// Total seats, divided evenly among the nodes.
    #[arg(long, value_name = "N", default_value_t = 1_000, default_value_if("real_nodes", "true", "24"), value_parser = count::<1, 1_000_000>)]
    seats: usize,
    /// Nodes, each with its own connection.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = count::<1, 1_000>)]
    nodes: usize,
    /// Interval between renewals of a seat; a lease lasts three intervals.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = heartbeat)]
    #[serde(with = "duration")]
    heartbeat: Duration,
    /// Claimers that compete once a second, four for each seat if there are that many.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = count::<1, 10_000>)]
    claimers: usize,
    /// How long the load runs before trends are watched.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration::parse)]
    #[serde(with = "duration")]
    warmup: Duration,
    /// Resources to leak on purpose, to test that the soak detects them.
    #[arg(long, value_name = "WHAT[,WHAT]", value_enum, value_delimiter = ',', hide = true)]
    #[serde(rename = "leaks", skip_serializing_if = "Vec::is_empty")]
    leak: Vec<Leak>,
}

impl SoakArgs {
    /// The arguments of a fleet with a wave of claims each second.
    fn fleet(&self, duration: Duration) -> FleetArgs {
        let SoakArgs { seats, nodes, heartbeat, claimers, warmup, .. } = *self;
        let claims = claimers * (warmup + duration).as_secs().max(1) as usize;
        FleetArgs { seats, nodes, heartbeat, claimers, claims, warmup, steady: true }
    }
}

pub(crate) struct Soak {
    run: Arc<Run>,
    fleet: Fleet,
    claims: usize,
    leaks: Vec<Leak>,
    series: AllSeries,
    /// Streams whose replicas differ after the last write, with the state of each broker.
    differing: Mutex<Vec<String>>,
}

impl Soak {
    /// Samples the generator once a second.
    async fn watch_generator(&self) -> Infallible {
        let Run { env, recorder, .. } = &*self.run;
        let mut before = recorder.late();
        loop {
            let now = env.now();
            let late = recorder.late();
            self.sample_process(GENERATOR, std::process::id(), [GENERATOR_MEMORY, GENERATOR_FILES], now);
            let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
            self.series.point(GENERATOR, TASKS, now, tasks as f64);
            // A second without started operations has no lateness.
            if late.1 > before.1 {
                let mean = nanos(late.0.saturating_sub(before.0)) as f64 / (late.1 - before.1) as f64;
                self.series.point(GENERATOR, LATENESS, now, mean);
            }
            before = late;
            env.sleep_until(now + PERIOD).await;
        }
    }

    /// Samples the embedded brokers once a second.
    async fn watch_brokers(&self, members: &[ClusterMember], asked: &Members) -> Infallible {
        let env = &self.run.env;
        loop {
            let now = env.now();
            for (member, pid) in members.iter().filter_map(|member| Some((member, member.pid()?))) {
                self.sample_process(member.name(), pid, [BROKER_MEMORY, FILES], now);
            }
            let states = asked.states(running(members)).await;
            // When a stream is missing from the answers, its message count is unknown, not zero.
            let are_there = self.copies().are_there(&states, members.len().saturating_sub(states.len()));
            for (name, state) in &states {
                self.series.point(name, CONSUMERS, now, state.consumers as f64);
                self.series.point(name, SUBSCRIPTIONS, now, state.subscriptions as f64);
                if are_there {
                    let messages: u64 = state.streams.values().map(|held| held.messages).sum();
                    self.series.point(name, MESSAGES, now, messages as f64);
                    self.series.point(name, REPLICA_LAG, now, members::behind(&states, name) as f64);
                }
            }
            env.sleep_until(now + PERIOD).await;
        }
    }

    /// Samples the memory and open files of a process. An unreadable process adds no points.
    fn sample_process(&self, owner: &str, pid: u32, [memory, files]: [Watched; 2], at: Instant) {
        if let Some(reading) = Reading::of(pid) {
            self.series.point(owner, memory, at, reading.rss_bytes() as f64);
        }
        if let Some(open) = open_files(pid) {
            self.series.point(owner, files, at, open);
        }
    }

    /// Runs the load, while `brokers` samples the brokers.
    async fn load(
        &self,
        target: &Target,
        first: &NatsStore,
        brokers: LocalBoxFuture<'_, Infallible>,
    ) -> Result<(), Unavailable> {
        self.series.expect(GENERATOR, &OF_GENERATOR);
        tokio::select! {
            worked = Box::pin(self.fleet.work(target, first)) => worked,
            never = self.watch_generator() => match never {},
            never = brokers => match never {},
            failed = Box::pin(leak(&self.leaks, &self.run, target, first)) => Err(failed),
        }
    }

    /// The streams whose replicas must exist.
    fn copies(&self) -> Copies<'_> {
        Copies { prefix: &self.run.prefix, replicas: usize::from(self.run.replicas) }
    }

    /// Waits until all replicas of every stream are equal. Skips brokers that have ended.
    async fn settle(&self, members: &[ClusterMember], asked: &Members) {
        let env = &self.run.env;
        let until = env.now() + AT_REST;
        loop {
            let of = running(members);
            let states = asked.states(of).await;
            let silent = members.len().saturating_sub(states.len());
            let differing = members::differing(&states, self.copies());
            if differing.is_empty() && silent == 0 {
                return;
            }
            if env.now() >= until || of < members.len() {
                let ended = members.len() - of;
                tracing::error!(differing = differing.len(), silent, ended, ?states, "copies_differ");
                let mut found = self.run.found.lock();
                found.copies_differ += differing.len() as u64;
                found.ops_unsettled += silent as u64;
                *self.differing.lock() = differing;
                return;
            }
            env.sleep(Duration::from_millis(200)).await;
        }
    }
}

fn running(members: &[ClusterMember]) -> usize {
    members.iter().filter(|member| member.is_running()).count()
}

impl Scenario for Soak {
    const NAME: &'static str = "soak";
    const CLIENTS: &'static str = Fleet::CLIENTS;

    type Args = SoakArgs;

    fn ops() -> Vec<&'static str> {
        Fleet::ops()
    }

    fn clients(args: &SoakArgs) -> usize {
        args.nodes
    }

    fn baseline(args: &SoakArgs) -> BaselinePlan {
        Fleet::baseline(&args.fleet(PERIOD))
    }

    fn new(args: SoakArgs, run: Arc<Run>) -> Soak {
        let fleet = args.fleet(run.duration);
        let series = AllSeries::new(run.recorder.origin());
        let differing = Mutex::default();
        Soak { claims: fleet.claims, fleet: Fleet::new(fleet, run.clone()), run, leaks: args.leak, series, differing }
    }

    async fn work(&self, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let Some((members, system)) = target.members() else {
            self.series.expect(external::BROKERS, &OF_EXTERNAL_BROKERS);
            let buckets = Soak::buckets();
            let watch = external::watch(&self.run, first.jetstream(), &buckets, &self.series);
            return self.load(target, first, Box::pin(watch)).await;
        };
        members.iter().for_each(|member| self.series.expect(member.name(), &OF_OWN_BROKER));
        let asked = Members::connect(&self.run.env, system).await?;
        self.load(target, first, Box::pin(self.watch_brokers(members, &asked))).await?;
        if !self.run.is_interrupted() && self.run.recorder.measured_from().is_some() {
            self.settle(members, &asked).await;
        }
        Ok(())
    }

    fn buckets() -> Vec<&'static str> {
        [Fleet::buckets(), vec![leak::BUCKET]].concat()
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let differing = self.differing.lock().clone();
        let differing = (!differing.is_empty()).then(|| (DIFFERING, differing.into()));
        self.fleet.results().into_iter().chain([("claims", self.claims.into())]).chain(differing).collect()
    }

    fn progress(&self, phase: &str) -> Option<String> {
        self.fleet.progress(phase)
    }

    fn remarks(report: &Report) -> Vec<String> {
        let differing = report.params.get(DIFFERING).and_then(Value::as_array).into_iter().flatten();
        let differing = differing.filter_map(Value::as_str).map(|stream| format!("copies differ: {stream}"));
        let is_external = report.trends.iter().any(|trend| trend.series.starts_with(external::BROKERS));
        let unwatched =
            "not watched with --url: the brokers' memory, files and subscriptions, and whether replicas are equal";
        let unwatched = is_external.then(|| unwatched.to_owned());
        differing.chain(series::remarks(&report.trends)).chain(unwatched).chain(Fleet::remarks(report)).collect()
    }

    /// The trend of every series.
    fn trends(&self, from: Instant, to: Instant) -> Vec<Trend> {
        self.series.trends(from, to)
    }
}

#[cfg(test)]
mod tests;
