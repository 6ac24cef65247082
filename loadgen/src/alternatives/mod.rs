//! `loadgen peers`: the engine's leases beside the leases that two alternatives offer, and beside raw requests.
//!
//! All designs alternate at each operation, round after round, so that they see the same load on the machine. The brokers and
//! etcd keep as many copies, and sync every write. Only wrong answers of the engine fail the run.
//! Tests: `loadgen/tests/scenarios/peers.rs`.

mod engine;
mod etcd;
mod kv;
mod nodes;
mod ratios;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ::engine::env::Instant;
use ::engine::store::nats::Nats;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::baseline::{self, Load, Measured, Request, Testbed};
use crate::duration;
use crate::fleet;
use crate::histogram::Percentile;
use crate::peers_args::PeersArgs;
use crate::recorder::Outcome;
use crate::report::Report;
use crate::run::{OPENING, Run};
use crate::scenario::Scenario;
use crate::stats::spread;
use crate::target::{Target, Unavailable};
use engine::Engine;
use etcd::{Cluster, Etcd};
use kv::Kv;
use nodes::{Fleet, Leases};

/// The bucket of the key-value store.
const KV: &str = "kv";

/// The turns of a round: a line for each operation, with the designs that do it.
const TURNS: [&str; 5] = [
    "claim/engine claim/kv claim/etcd",
    "renew/engine renew/kv renew/etcd",
    "renew_burst/engine renew_burst/kv renew_burst/etcd renew_burst/baseline",
    "list/engine list/kv list/etcd list/baseline",
    "release/engine release/kv release/etcd",
];

impl PeersArgs {
    /// How long to repeat an operation that has no end of its own: those turns divide the run's duration.
    fn slice(&self, run: &Run) -> Duration {
        let repeated = TURNS[2..4].iter().flat_map(|turns| turns.split(' ')).count();
        run.duration / u32::try_from(repeated * self.rounds).unwrap_or(u32::MAX)
    }
}

/// A run of `loadgen peers`.
pub(crate) struct Alternatives {
    run: Arc<Run>,
    args: PeersArgs,
    figures: Mutex<ratios::Figures>,
    /// The version of etcd; unset when it was left out.
    etcd: OnceLock<String>,
}

/// All designs, with their leases.
struct Designs {
    engine: Fleet<Engine>,
    kv: Fleet<Kv>,
    etcd: Option<(Fleet<Etcd>, Cluster)>,
    testbed: Testbed,
}

impl Scenario for Alternatives {
    const NAME: &'static str = "peers";
    const CLIENTS: &'static str = "nodes";
    const NO_BASELINE: &'static str = "it always measures raw requests";

    type Args = PeersArgs;

    /// Raw requests are not recorded.
    fn ops() -> Vec<&'static str> {
        TURNS.iter().flat_map(|turns| turns.split(' ')).filter(|turn| !turn.ends_with("/baseline")).collect()
    }

    /// Every node has a connection for each design.
    fn clients(args: &PeersArgs) -> usize {
        4 * args.nodes
    }

    fn new(args: PeersArgs, run: Arc<Run>) -> Alternatives {
        Alternatives { run, args, figures: Mutex::default(), etcd: OnceLock::new() }
    }

    async fn work(&self, target: &Target, first: &Nats) -> Result<(), Unavailable> {
        let mut designs = Box::pin(self.open(target, first)).await?;
        self.run.recorder.measure_from(self.run.env.now());
        self.run.enter("turns");
        tokio::select! {
            () = Box::pin(self.rounds(&mut designs)) => {}
            // Dropping the rounds ends all requests in flight.
            () = self.run.over() => {}
        }
        self.count_wrong_answers();
        self.run.drain(Vec::new()).await;
        Ok(())
    }

    fn buckets() -> Vec<&'static str> {
        [fleet::Fleet::buckets(), vec![KV, baseline::BUCKET]].concat()
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let figures = self.figures.lock();
        vec![
            ("slice", duration::format(self.args.slice(&self.run)).into()),
            ("etcd", self.etcd.get().cloned().into()),
            ("figures", json!(*figures)),
            ("ratios", json!(ratios::of(&figures))),
        ]
    }

    fn progress(&self, phase: &str) -> Option<String> {
        (phase == OPENING).then(|| format!("connecting {} nodes to each design", self.args.nodes))
    }

    /// A line for each operation with its ratios, and a line for each condition that is not equal.
    fn remarks(report: &Report) -> Vec<String> {
        let ratios = report.params.get("ratios").and_then(|ratios| Deserialize::deserialize(ratios).ok());
        let mut lines: Vec<String> = ratios.iter().flat_map(ratios::remarks).collect();
        let sync = report.environment.store.sync_interval.as_deref();
        match report.params.get("etcd") {
            Some(Value::String(_)) if sync != Some("always") => {
                let sync = sync.unwrap_or("unknown");
                lines.push(format!("durability is not equal: etcd syncs every write, sync_interval of NATS is {sync}"));
            }
            Some(Value::Null) if !lines.is_empty() => lines.push("etcd was left out: it is not in PATH".to_owned()),
            _ => {}
        }
        lines
    }
}

impl Alternatives {
    async fn open(&self, target: &Target, first: &Nats) -> Result<Designs, Unavailable> {
        let (run, args) = (&self.run, &self.args);
        // The leases outlast the time between two turns of one design, even on a busy machine.
        let ttl = (args.heartbeat + args.slice(run)) * 8 + Duration::from_secs(60);
        let testbed = Testbed::open(run, &target.access, first, args.seats).await?;
        let engine = target.connect(args.nodes, first, async |_, store| Ok(run.leases(&store, ttl).await?));
        let engine = Fleet::new(run, args, Engine(engine.await?));
        let kv = Kv::open(&target.access, args.nodes, run.bucket(KV), ttl).await?;
        let mut etcd = None;
        if let Some(cluster) = Box::pin(Cluster::start(&run.env, run.replicas.into())).await? {
            cluster.processes().for_each(|(name, pid)| run.sampler.set_pid(&name, pid));
            let fleet = Fleet::new(run, args, Etcd::open(&cluster, args.nodes, ttl).await?);
            self.etcd.set(cluster.version().await?).expect("a run is opened once");
            etcd = Some((fleet, cluster));
        }
        Ok(Designs { engine, kv: Fleet::new(run, args, kv), etcd, testbed })
    }

    async fn rounds(&self, designs: &mut Designs) {
        for round in 0..self.args.rounds {
            for turns in TURNS {
                let there = |turn: &&str| designs.etcd.is_some() || !turn.ends_with("/etcd");
                let mut turns: Vec<&'static str> = turns.split(' ').filter(there).collect();
                // Another design begins in each round, so that none always has the same place.
                let first = round % turns.len();
                turns.rotate_left(first);
                for turn in turns {
                    let figure = match (turn.rsplit('/').next(), &mut designs.etcd) {
                        (Some("engine"), _) => self.turn(&mut designs.engine, turn, round).await,
                        (Some("kv"), _) => self.turn(&mut designs.kv, turn, round).await,
                        (Some("etcd"), Some((fleet, _))) => self.turn(fleet, turn, round).await,
                        _ => self.raw_turn(&designs.testbed, turn).await,
                    };
                    self.figures.lock().entry(turn).or_default().push(figure);
                }
            }
        }
    }

    /// Does the operation of a turn. Returns the figure by which it is compared.
    async fn turn<L: Leases>(&self, fleet: &mut Fleet<L>, turn: &'static str, round: usize) -> Option<f64> {
        let (run, operation) = (&self.run, turn.split('/').next()?);
        if operation == "renew" {
            run.enter("settle");
            fleet.settle().await;
        }
        run.enter(turn);
        let answered = || run.recorder.op(turn).counts().of(Outcome::Ok);
        let (from, before) = (run.env.now(), answered());
        if operation == "list" {
            return spread(&fleet.list(turn).await).map(|(median, ..)| median);
        }
        match operation {
            "claim" => fleet.claim(turn, round).await,
            _ => fleet.work(turn).await,
        }
        match operation {
            "renew" => self.servers_cpu(turn.ends_with("/etcd"), from),
            _ => Some((answered() - before) as f64 / run.env.now().since(from).as_secs_f64()),
        }
    }

    /// Repeats raw requests: as many writes at once as the nodes have seats, or a scan of as many keys.
    async fn raw_turn(&self, testbed: &Testbed, turn: &'static str) -> Option<f64> {
        let PeersArgs { seats, nodes, .. } = self.args;
        let is_list = turn.starts_with("list/");
        let burst = Load { bursts: true, ..Load::of(Request::Cas, nodes, nodes * (seats / nodes).max(1)) };
        let load = if is_list { Load::of(Request::KeyScan, 1, 1) } else { burst };
        self.run.enter(turn);
        let measured = testbed.measure(&load, self.args.slice(&self.run)).await;
        let measured = measured.inspect_err(|error| tracing::warn!(turn, %error, "baseline_turn_failed"));
        let Measured { latency, took } = measured.ok()?;
        if is_list {
            return Some(latency.percentile(Percentile::P50).or_else(|| latency.max())?.as_secs_f64());
        }
        Some(latency.count() as f64 / took.as_secs_f64())
    }

    /// The mean CPU since `from` of the etcd members or of the brokers.
    fn servers_cpu(&self, of_etcd: bool, from: Instant) -> Option<f64> {
        let Run { sampler, env, .. } = &*self.run;
        sampler.sample();
        let servers = sampler.servers(from, env.now()).into_iter();
        servers
            .filter(|server| server.name.starts_with("etcd") == of_etcd)
            .map(|server| server.usage.cpu_percent_mean)
            .sum()
    }

    fn count_wrong_answers(&self) {
        let count = |op: &str, outcome| self.run.recorder.op(op).counts().of(outcome);
        let lost = ["renew/engine", "renew_burst/engine", "release/engine"];
        let mut found = self.run.found.lock();
        found.winners_told_not_held += count("claim/engine", Outcome::Refused);
        found.live_leases_lost += lost.into_iter().map(|op| count(op, Outcome::Refused)).sum::<u64>();
        found.listing_short += count("list/engine", Outcome::Refused);
        found.listing_double += count("list/engine", Outcome::Error);
    }
}
