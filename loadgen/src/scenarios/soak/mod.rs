//! `loadgen soak`: runs the fleet's workload for a long time and detects resources that keep growing.
//!
//! The load is constant from the warm-up to the end: heartbeats, listings, and claims of released seats. So every series in
//! [`LIMITS`] must stay at its level from the end of the warm-up. Each is sampled once a second and judged by its trend (see
//! [`Trend`]). A series that rises, or that has too few points, fails the soak. After the last write, all replicas of every stream
//! must become equal.
//!
//! A soak needs embedded brokers, because it reads their processes and their system account.

mod leak;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use engine::broker::Member;
use engine::env::Instant;
use engine::store::nats::Nats;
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
use crate::results::trend::{Limit, Trend, Unit};
use crate::scenarios::fleet::{Fleet, FleetArgs, heartbeat};
use crate::support::duration::{self, count};
use leak::{Leak, leak};

/// The sampling interval.
const PERIOD: Duration = Duration::from_secs(1);
/// How long the replicas may take to become equal after the last write.
const AT_REST: Duration = Duration::from_secs(30);
/// The report parameter for streams whose replicas differ; absent when all are equal.
const DIFFERING: &str = "copies_differing";
/// The most points of a series. Beyond them, every second one is discarded.
const POINTS_MAX: usize = 4096;

/// The owner of the generator's series. Each broker owns the same kinds of series under its name.
const GENERATOR: &str = "generator";

/// The series of the generator and of each broker, with their limits.
const LIMITS: [(bool, &str, Limit); 10] = [
    (true, "memory", Limit { unit: Unit::Bytes, per_hour: 64e6, least: 16e6 }),
    (true, "open files", Limit { unit: Unit::Count, per_hour: 4.0, least: 4.0 }),
    (true, "tasks", Limit { unit: Unit::Count, per_hour: 20.0, least: 20.0 }),
    (true, "mean lateness", Limit { unit: Unit::Ns, per_hour: 2e6, least: 10e6 }),
    (false, "memory", Limit { unit: Unit::Bytes, per_hour: 128e6, least: 48e6 }),
    (false, "open files", Limit { unit: Unit::Count, per_hour: 4.0, least: 8.0 }),
    (false, "subscriptions", Limit { unit: Unit::Count, per_hour: 20.0, least: 20.0 }),
    (false, "consumers", Limit { unit: Unit::Count, per_hour: 4.0, least: 4.0 }),
    (false, "stream messages", Limit { unit: Unit::Count, per_hour: 200.0, least: 200.0 }),
    (false, "messages behind in a copy", Limit { unit: Unit::Count, per_hour: 100.0, least: 100.0 }),
];

const EXAMPLES: &str = "\
Whether a series rises is told from the end of the warm-up on, which is over when the memory has filled up that a fleet
of this size takes.

Examples:
  loadgen soak
  loadgen soak --seats 300 --nodes 10 --heartbeat 5s --warmup 30s --duration 90s";

/// Runs a constant fleet load for a long time; fails when memory, files, tasks, consumers, subscriptions, messages or lateness
/// keep growing, or when stream replicas differ.
#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SoakArgs {
    /// Total seats, divided evenly among the nodes.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = count::<1, 1_000_000>)]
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

struct Series {
    name: String,
    limit: Limit,
    points: Vec<(Duration, f64)>,
}

pub(crate) struct Soak {
    run: Arc<Run>,
    fleet: Fleet,
    claims: usize,
    leaks: Vec<Leak>,
    /// All series exist from the start, so that one without points is noticed.
    series: Mutex<Vec<Series>>,
    /// Streams whose replicas differ after the last write, with the state of each broker.
    differing: Mutex<Vec<String>>,
}

impl Soak {
    /// Creates the series of the generator and of these brokers.
    fn expect<'a>(&self, brokers: impl Iterator<Item = &'a str>) {
        let mut series = self.series.lock();
        for (own, owner) in brokers.map(|name| (false, name)).chain([(true, GENERATOR)]) {
            for (_, what, limit) in LIMITS.iter().filter(|(of_generator, ..)| *of_generator == own) {
                series.push(Series { name: format!("{owner} {what}"), limit: *limit, points: Vec::new() });
            }
        }
    }

    /// Adds a point to a series.
    fn point(&self, owner: &str, what: &str, at: Instant, value: f64) {
        let name = format!("{owner} {what}");
        let mut all = self.series.lock();
        let Some(series) = all.iter_mut().find(|series| series.name == name) else { return };
        series.points.push((at.since(self.run.recorder.origin()), value));
        if series.points.len() > POINTS_MAX {
            series.points = series.points.iter().copied().step_by(2).collect();
        }
    }

    /// Samples every series once a second.
    async fn watch(&self, members: &[Member], asked: &Members) -> Infallible {
        let Run { env, recorder, .. } = &*self.run;
        let mut before = recorder.late();
        loop {
            let now = env.now();
            let late = recorder.late();
            self.watch_process(GENERATOR, std::process::id(), now);
            let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
            self.point(GENERATOR, "tasks", now, tasks as f64);
            // A second without started operations has no lateness.
            if late.1 > before.1 {
                let mean = nanos(late.0.saturating_sub(before.0)) as f64 / (late.1 - before.1) as f64;
                self.point(GENERATOR, "mean lateness", now, mean);
            }
            before = late;
            for (member, pid) in members.iter().filter_map(|member| Some((member, member.pid()?))) {
                self.watch_process(member.name(), pid, now);
            }
            let states = asked.states(running(members)).await;
            // When a stream is missing from the answers, its message count is unknown, not zero.
            let are_there = self.copies().are_there(&states, members.len().saturating_sub(states.len()));
            for (name, state) in &states {
                self.point(name, "consumers", now, state.consumers as f64);
                self.point(name, "subscriptions", now, state.subscriptions as f64);
                if are_there {
                    let messages: u64 = state.streams.values().map(|held| held.messages).sum();
                    self.point(name, "stream messages", now, messages as f64);
                    self.point(name, "messages behind in a copy", now, members::behind(&states, name) as f64);
                }
            }
            env.sleep_until(now + PERIOD).await;
        }
    }

    /// Samples the memory and open files of a process. An unreadable process adds no points.
    fn watch_process(&self, name: &str, pid: u32, at: Instant) {
        if let Some(reading) = Reading::of(pid) {
            self.point(name, "memory", at, reading.rss_bytes() as f64);
        }
        if let Ok(files) = std::fs::read_dir(format!("/proc/{pid}/fd")) {
            self.point(name, "open files", at, files.count() as f64);
        }
    }

    /// The streams whose replicas must exist.
    fn copies(&self) -> Copies<'_> {
        Copies { prefix: &self.run.prefix, replicas: usize::from(self.run.replicas) }
    }

    /// Waits until all replicas of every stream are equal. Skips brokers that have ended.
    async fn settle(&self, members: &[Member], asked: &Members) {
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

fn running(members: &[Member]) -> usize {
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
        let series = Mutex::default();
        let differing = Mutex::default();
        Soak { claims: fleet.claims, fleet: Fleet::new(fleet, run.clone()), run, leaks: args.leak, series, differing }
    }

    async fn work(&self, target: &Target, first: &Nats) -> Result<(), Unavailable> {
        let (members, system) = target.members().ok_or(Unavailable::NotOurs)?;
        self.expect(members.iter().map(Member::name));
        let asked = Members::connect(&self.run.env, system).await?;
        tokio::select! {
            worked = Box::pin(self.fleet.work(target, first)) => worked?,
            never = self.watch(members, &asked) => match never {},
            failed = Box::pin(leak(&self.leaks, &self.run, target, first)) => return Err(failed),
        }
        if !self.run.is_interrupted() && self.run.recorder.measured_from().is_some() {
            self.settle(members, &asked).await;
        }
        Ok(())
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
        let failing = report.trends.iter().filter(|trend| trend.fails()).map(Trend::to_string);
        let differing = report.params.get(DIFFERING).and_then(Value::as_array).into_iter().flatten();
        let differing = differing.filter_map(Value::as_str).map(|stream| format!("copies differ: {stream}"));
        failing.chain(differing).chain(Fleet::remarks(report)).collect()
    }

    /// The trend of every series.
    fn trends(&self, from: Instant, to: Instant) -> Vec<Trend> {
        let origin = self.run.recorder.origin();
        let from = from.since(origin);
        let to = to.since(origin);
        let all = self.series.lock();
        let trend = |series: &Series| {
            let within = series.points.iter().filter(|(at, _)| (from..to).contains(at));
            Trend::of(&series.name, &series.limit, &within.copied().collect::<Vec<_>>(), to - from, all.len())
        };
        all.iter().map(trend).collect()
    }
}

#[cfg(test)]
mod tests;
