//! `loadgen floor`: the raw requests of the baseline as a run of their own, at several concurrencies.
//!
//! Each cell repeats one request in a closed loop, so its rate is a ceiling. Uses [`Testbed`].
//! Tests: `loadgen/tests/scenarios/floor.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{EnumValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use coordproto::listing::KEYS_MAX;
use engine::store::nats::NatsStore;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::harness::baseline::{self, Load, Request, Single, Testbed};
use crate::harness::run::Run;
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::histogram::nanos;
use crate::results::report::Report;
use crate::support::duration::{self, count};
use crate::support::units::{per_second, percent, time};

const EXAMPLES: &str = "\
Each request is measured in several cells, which divide --duration. The cell cas/c100_f1000 has 100 connections and 1,000 \
requests in flight. In two_writes/apart, 32 clients charge one company each; in two_writes/together, they charge the same.

Examples:
  loadgen floor
  loadgen floor --request cas,leader_read --duration 24s";

/// A value of `--request`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[value(rename_all = "snake_case")]
#[serde(rename_all = "snake_case")]
enum Kind {
    /// A write with an expected revision.
    Cas,
    /// A read of one key from the leader (STREAM.MSG.GET).
    LeaderRead,
    /// A read of one key from any replica (DIRECT.GET).
    DirectGet,
    /// The leader's index of all keys (STREAM.INFO with a filter).
    Index,
    /// A scan of all keys by a consumer.
    Pass,
    /// A charge: reads of a company and a seat, then a compare-and-set on each.
    TwoWrites,
    // These are parsed only to be refused with a reason.
    #[value(hide = true)]
    Increment,
    #[value(hide = true)]
    Batch,
    #[value(hide = true)]
    Counters,
}

impl Kind {
    fn supported(self) -> Result<Kind, String> {
        let needs = match self {
            Kind::Increment | Kind::Counters => "message counters",
            Kind::Batch => "atomic batches",
            _ => return Ok(self),
        };
        Err(format!("this request needs {needs}, which the engine does not use and loadgen does not measure"))
    }
}

/// The name of an operation, the value of `--request` that selects it, and its load.
type Cell = (&'static str, Kind, Load);

const LEADER_READ: Request = Request::Single(Single::LeaderRead);
const DIRECT_GET: Request = Request::Single(Single::DirectGet);
const INDEX: Request = Request::Single(Single::Index);

/// All cells, in the order of a run. An index or a scan has few for each connection: more would overflow the broker's buffer.
const CELLS: [Cell; 27] = [
    ("cas/c1_f1", Kind::Cas, Load::of(Request::Cas, 1, 1)),
    ("cas/c1_f10", Kind::Cas, Load::of(Request::Cas, 1, 10)),
    ("cas/c1_f100", Kind::Cas, Load::of(Request::Cas, 1, 100)),
    ("cas/c1_f1000", Kind::Cas, Load::of(Request::Cas, 1, 1000)),
    ("cas/c100_f100", Kind::Cas, Load::of(Request::Cas, 100, 100)),
    ("cas/c100_f1000", Kind::Cas, Load::of(Request::Cas, 100, 1000)),
    ("leader_read/c1_f1", Kind::LeaderRead, Load::of(LEADER_READ, 1, 1)),
    ("leader_read/c1_f10", Kind::LeaderRead, Load::of(LEADER_READ, 1, 10)),
    ("leader_read/c1_f100", Kind::LeaderRead, Load::of(LEADER_READ, 1, 100)),
    ("leader_read/c1_f1000", Kind::LeaderRead, Load::of(LEADER_READ, 1, 1000)),
    ("leader_read/c100_f100", Kind::LeaderRead, Load::of(LEADER_READ, 100, 100)),
    ("leader_read/c100_f1000", Kind::LeaderRead, Load::of(LEADER_READ, 100, 1000)),
    ("direct_get/c1_f1", Kind::DirectGet, Load::of(DIRECT_GET, 1, 1)),
    ("direct_get/c1_f10", Kind::DirectGet, Load::of(DIRECT_GET, 1, 10)),
    ("direct_get/c1_f100", Kind::DirectGet, Load::of(DIRECT_GET, 1, 100)),
    ("direct_get/c1_f1000", Kind::DirectGet, Load::of(DIRECT_GET, 1, 1000)),
    ("direct_get/c100_f100", Kind::DirectGet, Load::of(DIRECT_GET, 100, 100)),
    ("direct_get/c100_f1000", Kind::DirectGet, Load::of(DIRECT_GET, 100, 1000)),
    ("index/c1_f1", Kind::Index, Load::of(INDEX, 1, 1)),
    ("index/c1_f10", Kind::Index, Load::of(INDEX, 1, 10)),
    ("index/c100_f100", Kind::Index, Load::of(INDEX, 100, 100)),
    ("pass/c1_f1", Kind::Pass, Load::of(Request::KeyScan, 1, 1)),
    ("pass/c10_f10", Kind::Pass, Load::of(Request::KeyScan, 10, 10)),
    ("pass/c100_f100", Kind::Pass, Load::of(Request::KeyScan, 100, 100)),
    ("two_writes/alone", Kind::TwoWrites, Load::of(Request::TwoWritesApart, 1, 1)),
    ("two_writes/apart", Kind::TwoWrites, Load::of(Request::TwoWritesApart, 32, 32)),
    ("two_writes/together", Kind::TwoWrites, Load::of(Request::TwoWrites, 32, 32)),
];

/// Measures raw NATS requests over plain sockets: the most that the brokers can do for any client.
#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct FloorArgs {
    /// Requests to measure, separated by commas.
    #[arg(long, value_name = "REQUEST[,REQUEST]", value_delimiter = ',')]
    #[arg(default_value = "cas,leader_read,direct_get,index,pass,two_writes")]
    #[arg(value_parser = EnumValueParser::<Kind>::new().try_map(Kind::supported))]
    #[serde(rename = "requests")]
    request: Vec<Kind>,
    /// Keys that are read, indexed and scanned.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = count::<1, { KEYS_MAX as usize }>)]
    keys: usize,
}

impl FloorArgs {
    fn cells(&self) -> impl Iterator<Item = &'static Cell> {
        CELLS.iter().filter(|(_, kind, _)| self.request.contains(kind))
    }
}

/// A run of `loadgen floor`.
pub(crate) struct Floor {
    run: Arc<Run>,
    args: FloorArgs,
    /// The length of each cell that ran to its end.
    took: Mutex<BTreeMap<&'static str, Duration>>,
}

impl Floor {
    async fn cells(&self, testbed: &Testbed) {
        let run = &self.run;
        let each = run.duration.div_f64(self.args.cells().count() as f64);
        for (name, _, load) in self.args.cells() {
            run.enter(name);
            match testbed.record(load, each, Some(run.recorder.op(name))).await {
                Ok(measured) => drop(self.took.lock().insert(name, measured.took)),
                Err(error) => {
                    tracing::error!(cell = name, %error, "floor_cell_cut_short");
                    run.found.lock().ops_unsettled += 1;
                }
            }
        }
    }
}

impl Scenario for Floor {
    const NAME: &'static str = "floor";
    const CLIENTS: &'static str = "request";
    const NO_BASELINE: &'static str = "it measures only raw requests";

    type Args = FloorArgs;

    fn ops() -> Vec<&'static str> {
        CELLS.iter().map(|(name, ..)| *name).collect()
    }

    /// The connections of the largest cell, and the one that creates the stream.
    fn clients(args: &FloorArgs) -> usize {
        args.cells().map(|(.., load)| load.connections).max().unwrap_or(0) + 1
    }

    fn new(args: FloorArgs, run: Arc<Run>) -> Floor {
        Floor { run, args, took: Mutex::default() }
    }

    async fn work(&self, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let testbed = Testbed::open(&self.run, &target.access, first, self.args.keys).await?;
        self.run.recorder.measure_from(self.run.env.now());
        tokio::select! {
            () = Box::pin(self.cells(&testbed)) => {}
            // Dropping the cells ends all requests in flight.
            () = self.run.over() => {}
        }
        self.run.drain(Vec::new()).await;
        Ok(())
    }

    fn buckets() -> Vec<&'static str> {
        vec![baseline::BUCKET]
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let took = self.took.lock();
        let cell = |(name, kind, load): &Cell| {
            let cell = json!({
                "request": kind,
                "connections": load.connections,
                "in_flight": load.in_flight,
                "shared": load.request == Request::TwoWrites,
                "took_ns": took.get(name).copied().map(nanos),
            });
            ((*name).to_owned(), cell)
        };
        let cells: Map<String, Value> = self.args.cells().map(cell).collect();
        vec![("duration", duration::format(self.run.duration).into()), ("cells", cells.into())]
    }

    fn remarks(report: &Report) -> Vec<String> {
        CELLS.iter().filter_map(|(name, ..)| remark(report, name)).collect()
    }
}

/// The figures of a cell; `None` unless it ran to its end.
fn remark(report: &Report, name: &str) -> Option<String> {
    let took = report.params.get("cells")?.get(name)?.get("took_ns")?.as_u64()?;
    let op = report.measurements.ops.get(name)?;
    let phase = report.phases.iter().find(|phase| phase.name == name)?;
    let known = |figure: Option<String>| figure.unwrap_or_else(|| "?".to_owned());
    let [p50, p99] = [op.latency_ok.corrected.p50_ns, op.latency_ok.corrected.p99_ns].map(|ns| known(ns.map(time)));
    let [own, brokers] = [phase.generator_cpu_percent, phase.brokers_cpu_percent].map(|cpu| known(cpu.map(percent)));
    let rate = per_second(op.arrivals.ok, took);
    let unanswered = op.arrivals.unanswered_suffix();
    Some(format!("{name}: {rate}, p50 {p50}, p99 {p99}{unanswered}; CPU of the client {own}, of the brokers {brokers}"))
}
