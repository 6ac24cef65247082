//! `loadgen soak --real-nodes`: the load and the checks of `loadgen chaos --healthy`, while no node or broker may grow.
//!
//! Uses [`crate::scenarios::chaos`] and `/proc`. Tests: in this file, and `loadgen/tests/scenarios/soak.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use engine::env::{Env, Instant};
use engine::store::nats::NatsStore;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;
use serde_json::Value;
use testbed::process;

use super::SoakArgs;
use super::limits::{BROKER_MEMORY, CONSUMERS, CPU, FILES, NODE_MEMORY, OF_NODE, SUBSCRIPTIONS, of_nodes_broker};
use super::series::{self, AllSeries, PERIOD, Watched, open_files};
use crate::harness::members::Members;
use crate::harness::run::Run;
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::histogram::nanos;
use crate::measure::sampler::cpu_time;
use crate::measure::speed::fixed_work;
use crate::measure::stats::spread;
use crate::results::report::{Fault, Report, Verdict};
use crate::results::trend::Trend;
use crate::scenarios::chaos::{Chaos, ChaosArgs, SEATS_MAX};
use crate::support::duration;

/// The final check reads the outcome of every message, and the load lowers their retention to 25 hours.
const LENGTH_MAX: Duration = Duration::from_hours(24);

/// A point of a CPU series is the mean of this many seconds, because the kernel counts in steps of 10 ms.
const CPU_WINDOW: usize = 30;

/// The command line has no such arguments: they come from those of [`SoakArgs`].
#[derive(Debug, Args, Serialize)]
pub(crate) struct NodeSoakArgs {
    #[command(flatten)]
    #[serde(flatten)]
    chaos: ChaosArgs,
    #[arg(skip)]
    #[serde(with = "duration")]
    warmup: Duration,
}

impl NodeSoakArgs {
    /// # Errors
    /// The argument that does not suit real nodes.
    pub(crate) fn of(args: SoakArgs, brokers: u8, duration: Duration) -> Result<NodeSoakArgs, &'static str> {
        if brokers < 3 {
            return Err("--real-nodes runs a cluster, so it needs --brokers 3 or 5");
        }
        if args.seats > SEATS_MAX {
            return Err("with --real-nodes, --seats is at most 10000");
        }
        if args.warmup.saturating_add(duration) > LENGTH_MAX {
            return Err("with --real-nodes, --warmup and --duration may last 24h together");
        }
        Ok(NodeSoakArgs { chaos: ChaosArgs::healthy(args.seats, args.rate, args.crewlet), warmup: args.warmup })
    }
}

pub(crate) struct NodeSoak {
    run: Arc<Run>,
    chaos: Chaos,
    series: AllSeries,
}

/// The last readings of a process's CPU time, each with the time that a fixed computation took.
#[derive(Default)]
struct CpuWindow {
    readings: VecDeque<CpuReading>,
    /// The time of the fixed computation in the first full window.
    first_work: Option<f64>,
}

#[derive(Clone, Copy)]
struct CpuReading {
    at: Instant,
    used: Duration,
    fixed_work: Duration,
}

impl CpuWindow {
    /// Adds a reading, and returns the nanoseconds of CPU a second once the window is full. A machine's speed changes within an
    /// hour, so the result is scaled to the speed of the first window.
    fn push(&mut self, reading: CpuReading) -> Option<f64> {
        self.readings.push_back(reading);
        if self.readings.len() <= CPU_WINDOW {
            return None;
        }
        let oldest = self.readings.pop_front()?;
        let works: Vec<f64> = self.readings.iter().map(|reading| reading.fixed_work.as_secs_f64()).collect();
        let (work, ..) = spread(&works)?;
        let speed = *self.first_work.get_or_insert(work) / work;
        let used = nanos(reading.used.checked_sub(oldest.used)?) as f64;
        Some(used / reading.at.since(oldest.at).as_secs_f64() * speed)
    }
}

impl NodeSoak {
    fn member_names(&self) -> Vec<String> {
        (1..=self.run.replicas).map(|number| format!("n{number}")).collect()
    }

    /// Samples each node and its broker once a second. A process that cannot be read adds no points.
    async fn watch_processes(&self) -> Infallible {
        let Run { env, sampler, .. } = &*self.run;
        let mut windows = BTreeMap::<u32, CpuWindow>::new();
        loop {
            let at = env.now();
            let fixed_work = cpu_of_fixed_work(env);
            let mut sample = |owner: String, pid: u32, memory: Watched| {
                let point = |kind: Watched, value: Option<f64>| {
                    value.into_iter().for_each(|value| self.series.point(&owner, kind, at, value));
                };
                point(memory, own_memory(pid));
                point(FILES, open_files(pid));
                let used = process::stat(pid).map(|stat| cpu_time(stat.utime + stat.stime));
                point(
                    CPU,
                    used.and_then(|used| windows.entry(pid).or_default().push(CpuReading { at, used, fixed_work })),
                );
            };
            for name in self.member_names() {
                let Some(node) = sampler.node_pid(&name) else { continue };
                sample(format!("node {name}"), node, NODE_MEMORY);
                if let Some(broker) = process::children(node).into_iter().find(|child| process::is_broker(*child)) {
                    sample(format!("broker {name}"), broker, BROKER_MEMORY);
                }
            }
            env.sleep_until(at + PERIOD).await;
        }
    }

    /// Samples what the brokers report of themselves, once the fleet is up.
    async fn watch_brokers(&self) -> Infallible {
        let env = &self.run.env;
        let mut members = None;
        loop {
            let at = env.now();
            if let (None, Some(system)) = (&members, self.chaos.system_access()) {
                // Without a connection the series have no points, and fail the soak.
                members = Members::connect(env, system).await.ok();
            }
            if let Some(members) = &members {
                for (name, state) in members.states(self.run.replicas.into()).await {
                    let owner = format!("broker {name}");
                    self.series.point(&owner, CONSUMERS, at, state.consumers as f64);
                    self.series.point(&owner, SUBSCRIPTIONS, at, state.subscriptions as f64);
                }
            }
            env.sleep_until(at + PERIOD).await;
        }
    }
}

/// The CPU time of a fixed computation. Its wall time would include waits for a core, which cost the nodes no CPU.
fn cpu_of_fixed_work(env: &Env) -> Duration {
    let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let before = used();
    fixed_work(env);
    used().saturating_sub(before)
}

/// The memory of a process without the files that it maps, such as its program.
fn own_memory(pid: u32) -> Option<f64> {
    let status = process::status(pid)?;
    Some((status.rssanon? + status.vmswap.unwrap_or_default()) as f64 * 1024.0)
}

impl Scenario for NodeSoak {
    const NAME: &'static str = "soak";
    const CLIENTS: &'static str = Chaos::CLIENTS;
    const FILES: u64 = Chaos::FILES;
    const HAS_BROKERS: bool = true;

    type Args = NodeSoakArgs;

    fn ops() -> Vec<&'static str> {
        Chaos::ops()
    }

    fn clients(args: &NodeSoakArgs) -> usize {
        Chaos::clients(&args.chaos)
    }

    fn new(args: NodeSoakArgs, run: Arc<Run>) -> NodeSoak {
        let of_broker = of_nodes_broker(args.chaos.rate.within(Duration::from_hours(1)));
        let chaos = Chaos::new(args.chaos, run.clone()).with_warmup(args.warmup);
        let soak = NodeSoak { series: AllSeries::new(run.recorder.origin()), run, chaos };
        for name in soak.member_names() {
            soak.series.expect(&format!("node {name}"), &OF_NODE);
            soak.series.expect(&format!("broker {name}"), &of_broker);
        }
        soak
    }

    async fn work(&self, _: &Target, _: &NatsStore) -> Result<(), Unavailable> {
        self.work_alone().await
    }

    async fn work_alone(&self) -> Result<(), Unavailable> {
        tokio::select! {
            worked = Box::pin(self.chaos.work_alone()) => worked,
            never = self.watch_processes() => match never {},
            never = Box::pin(self.watch_brokers()) => match never {},
        }
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        self.chaos.results().into_iter().chain([("real_nodes", true.into())]).collect()
    }

    fn faults(&self) -> Vec<Fault> {
        self.chaos.faults()
    }

    /// The summary has no room for the checks that are right. `--junit` and the report have them.
    fn remarks(report: &Report) -> Vec<String> {
        let wrong = Chaos::remarks(report).into_iter().filter(|remark| remark.starts_with("WRONG"));
        wrong.chain(series::remarks(&report.trends)).collect()
    }

    fn appendix(report: &Report) -> String {
        if report.findings.verdict == Verdict::Ok { String::new() } else { Chaos::appendix(report) }
    }

    fn trends(&self, from: Instant, to: Instant) -> Vec<Trend> {
        self.series.trends(from, to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tests::parse;

    #[test]
    fn cpu_follows_the_work_and_not_the_speed_of_the_machine() {
        let began = Env::seeded(1).now();
        let mut window = CpuWindow::default();
        let mut used = Duration::ZERO;
        let mut points = Vec::new();
        // The machine becomes half as fast in the second minute, and the work doubles in the third.
        for second in 0..180 {
            let (cost, slowness) = [(10, 1), (20, 2), (40, 2)][second as usize / 60];
            used += Duration::from_millis(cost);
            let fixed_work = Duration::from_millis(slowness);
            points.push(window.push(CpuReading { at: began + PERIOD * second, used, fixed_work }));
        }
        assert_eq!([29, 59, 119, 179].map(|second| points[second]), [None, Some(10e6), Some(10e6), Some(20e6)]);
    }

    #[tokio::test]
    async fn broker_may_take_memory_for_each_message() {
        let allowed_per_hour = |rate: &str| {
            let hour = Duration::from_hours(1);
            let args = NodeSoakArgs::of(parse(&format!("--real-nodes --rate {rate}")).unwrap(), 3, hour).unwrap();
            let soak = NodeSoak::new(args, crate::harness::run::tests::run(&Env::seeded(1), &NodeSoak::ops(), hour));
            let origin = soak.run.recorder.origin();
            (0..60).for_each(|minute| soak.series.point("broker n1", BROKER_MEMORY, origin + hour * minute / 60, 1.0));
            let trends = soak.trends(origin, origin + hour);
            trends.into_iter().find(|trend| trend.series == "broker n1 memory").unwrap().limit
        };
        assert_eq!(["2/s", "10/s"].map(allowed_per_hour), [Some(146e6), Some(218e6)]);
    }

    #[test]
    fn real_nodes_need_a_cluster_and_at_most_a_day() {
        let of =
            |brokers, hours| NodeSoakArgs::of(parse("--real-nodes").unwrap(), brokers, Duration::from_hours(hours));
        let params = serde_json::to_value(of(3, 23).unwrap()).unwrap();
        assert_eq!([&params["seats"], &params["warmup"]], [&Value::from(24), &Value::from("5m")]);
        assert!(of(1, 1).unwrap_err().contains("--brokers 3 or 5") && of(3, 24).unwrap_err().contains("24h"));
    }
}
