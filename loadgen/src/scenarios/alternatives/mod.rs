//! `loadgen peers`: the engine's leases beside the leases that alternatives offer, and beside raw requests.
//!
//! All designs alternate at each operation, round after round, so that they see the same load on the machine. The brokers and
//! etcd keep as many copies, and sync every write. Only wrong answers of the engine fail the run.
//! Tests: `loadgen/tests/scenarios/peers.rs`.

mod engine;
mod etcd;
mod etcd_node;
mod failover;
mod handover;
mod kv;
mod nodes;
mod plan;
mod ratios;
mod raw;
mod records;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ::engine::env::Instant;
use ::engine::store::OpenError;
use ::engine::store::nats::NatsStore;
use coordproto::answer::BadArgument;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::harness::baseline::{self, Load, Measured, Request, Testbed};
use crate::harness::run::{OPENING, Run};
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::histogram::Percentile;
use crate::measure::recorder::Outcome;
use crate::measure::stats::spread;
use crate::results::report::{Operation, Report};
use crate::scenarios::fleet;
use crate::scenarios::peers_args::PeersArgs;
use crate::support::duration;
use engine::{Engine, EngineRecords};
use etcd::{Cluster, Etcd, EtcdRecords};
use etcd_node::{EtcdNode, Transactions};
use kv::Kv;
use nodes::{Fleet, Leases};
use plan::{is_of_records, parts};
use raw::Raw;
use records::Class;

/// The bucket of the key-value store.
const KV: &str = "kv";

/// The bucket of the engine's plain records.
const RECORDS: &str = "records";

/// A run of `loadgen peers`.
pub(crate) struct Alternatives {
    run: Arc<Run>,
    args: PeersArgs,
    figures: Mutex<ratios::Figures>,
    /// The version of etcd; unset when it was left out.
    etcd: OnceLock<String>,
}

/// The designs that the run's turns need, with their leases and records.
#[derive(Default)]
struct Designs {
    engine: Option<Fleet<Engine>>,
    kv: Option<Fleet<Kv>>,
    etcd: Option<Fleet<Etcd>>,
    etcd_node: Option<Fleet<EtcdNode>>,
    etcd_batch: Option<Fleet<EtcdNode>>,
    raw: Option<Fleet<Raw>>,
    engine_records: Option<Class<EngineRecords>>,
    etcd_records: Option<Class<EtcdRecords>>,
    testbed: Option<Testbed>,
    cluster: Option<Cluster>,
}

impl Scenario for Alternatives {
    const NAME: &'static str = "peers";
    const CLIENTS: &'static str = "nodes";
    const NO_BASELINE: &'static str = "it always measures raw requests";

    type Args = PeersArgs;

    /// Raw requests are not recorded.
    fn ops() -> Vec<&'static str> {
        plan::all().filter(|turn| !turn.ends_with("/baseline")).collect()
    }

    /// Every node has a connection for each design.
    fn clients(args: &PeersArgs) -> usize {
        let on_request = ["claim/raw", "claim/etcd_batch"].into_iter().filter(|name| args.has(|turn| turn == *name));
        (5 + on_request.count()) * args.nodes
    }

    fn new(args: PeersArgs, run: Arc<Run>) -> Alternatives {
        Alternatives { run, args, figures: Mutex::default(), etcd: OnceLock::new() }
    }

    async fn work(&self, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let designs = Box::pin(self.open(target, first)).await?;
        self.run.recorder.measure_from(self.run.env.now());
        self.run.enter("turns");
        tokio::select! {
            ended = Box::pin(self.rounds(designs, target, first)) => ended?,
            // Dropping the rounds ends all requests in flight.
            () = self.run.over() => {}
        }
        self.count_wrong_answers();
        self.run.drain(Vec::new()).await;
        Ok(())
    }

    fn buckets() -> Vec<&'static str> {
        [fleet::Fleet::buckets(), vec![KV, RECORDS, baseline::BUCKET], raw::BUCKETS.into()].concat()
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
        let figures = report.params.get("figures").and_then(|figures| Deserialize::deserialize(figures).ok());
        lines.extend(figures.iter().flat_map(ratios::without_rival));
        let unanswered = |(turn, op): (&String, &Operation)| {
            Some(format!("{turn}: {}, and are missing from its figure", op.arrivals.unanswered_in_words()?))
        };
        lines.extend(report.measurements.ops.iter().filter_map(unanswered));
        let sync = report.environment.store.sync_interval.as_deref();
        let against = report.params.get("against").and_then(Value::as_array);
        let is_etcd = |design: &Value| design.as_str().is_some_and(|design| design.starts_with("etcd"));
        let has = |turn: &str| report.params.get("figures").is_some_and(|figures| figures.get(turn).is_some());
        let needs_etcd = [
            "claim/engine",
            "list_resting/engine",
            "failover/engine",
            "crash/engine",
            "freeze/engine",
            "handover/engine",
            "lock/engine",
        ]
        .into_iter()
        .any(has)
            && against.is_none_or(|against| against.iter().any(is_etcd));
        match report.params.get("etcd") {
            Some(Value::String(_)) if sync != Some("always") => {
                let sync = sync.unwrap_or("unknown");
                lines.push(format!("durability is not equal: etcd syncs every write, sync_interval of NATS is {sync}"));
            }
            Some(Value::Null) if needs_etcd => lines.push("etcd was left out: it is not in PATH".to_owned()),
            _ => {}
        }
        lines
    }
}

fn median(figures: &[f64]) -> Option<f64> {
    spread(figures).map(|(median, ..)| median)
}

impl Alternatives {
    async fn open(&self, target: &Target, first: &NatsStore) -> Result<Designs, Unavailable> {
        let run = &self.run;
        let args = &self.args;
        let mut designs = Designs::default();
        let has = |name: &str| args.has(|turn| turn == name);
        // The leases outlast the time between two turns of one design, even on a busy machine.
        let ttl = (args.heartbeat + args.slice(run)) * 12 + Duration::from_secs(60);
        if args.has(|turn| turn.ends_with("/baseline")) {
            designs.testbed = Some(Testbed::open(run, &target.access, first, args.seats).await?);
        }
        if has("claim/engine") {
            let engine = target.connect(args.nodes, first, async |_, store| Ok(run.leases(&store, ttl).await?));
            let engine = Engine::open(engine.await?, args.bound).await.map_err(Unavailable::Client)?;
            designs.engine = Some(Fleet::new(run, args, engine));
        }
        if has("claim/kv") {
            designs.kv = Some(Fleet::new(run, args, Kv::open(&target.access, args.nodes, run.bucket(KV), ttl).await?));
        }
        if has("claim/raw") {
            if args.claimers.is_some_and(|claimers| claimers != args.nodes) {
                let rule = "each raw connection has one claimer: use --burst";
                return Err(BadArgument::new("--claimers", "with --against raw", rule).into());
            }
            designs.raw = Some(Fleet::new(run, args, Box::pin(Raw::open(run, target, first, args.nodes, ttl)).await?));
        }
        if args.has(|turn| turn.contains("/etcd")) {
            designs.cluster = Box::pin(Cluster::start(run, run.replicas.into())).await?;
        }
        let Some(cluster) = &designs.cluster else { return Ok(designs) };
        cluster.processes().for_each(|(name, pid)| run.sampler.set_pid(&name, pid));
        let version = cluster.version().await?;
        self.etcd.get_or_init(|| version);
        if has("claim/etcd") {
            designs.etcd = Some(Fleet::new(run, args, Etcd::open(cluster, args.nodes, ttl).await?));
        }
        if has("claim/etcd_node") {
            let etcd = EtcdNode::open(cluster, args.nodes, Transactions::ForEachSeat).await?;
            designs.etcd_node = Some(Fleet::new(run, args, etcd));
        }
        if has("claim/etcd_batch") {
            let etcd = EtcdNode::open(cluster, args.nodes, Transactions::ForManySeats).await?;
            designs.etcd_batch = Some(Fleet::new(run, args, etcd));
        }
        Ok(designs)
    }

    /// Writes the plain records. That follows the work on seats, because etcd claims more slowly once it has them.
    async fn fill(&self, designs: &mut Designs, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let run = &self.run;
        let args = &self.args;
        run.enter("fill");
        let records = EngineRecords::open(run.bucket(RECORDS), &target.store(args.nodes).await?, first).await?;
        let records = Box::pin(Class::fill(run, records, args.seats)).await;
        designs.engine_records = Some(records.map_err(Unavailable::Client)?);
        if let Some(cluster) = designs.cluster.as_ref().filter(|_| args.has(|turn| turn == "list_resting/etcd")) {
            let records = Box::pin(Class::fill(run, EtcdRecords::open(cluster).await?, args.seats)).await;
            designs.etcd_records = Some(records.map_err(etcd::unavailable)?);
        }
        Ok(())
    }

    /// Each round has new buckets and a new etcd, so that no round pays for the writes of another.
    async fn rounds(&self, mut designs: Designs, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        for round in 0..self.args.rounds {
            if round > 0 {
                self.run.enter("new_stores");
                drop(designs);
                for bucket in Self::buckets() {
                    first.delete(&self.run.bucket(bucket).name).await.map_err(OpenError::from)?;
                }
                designs = Box::pin(self.open(target, first)).await?;
            }
            for mut turns in self.args.round() {
                if is_of_records(turns[0]) && designs.engine_records.is_none() {
                    Box::pin(self.fill(&mut designs, target, first)).await?;
                }
                turns.retain(|turn| designs.cluster.is_some() || !turn.contains("/etcd"));
                // Another design begins in each round, so that none always has the same place.
                let first = round % turns.len();
                turns.rotate_left(first);
                for turn in turns {
                    self.run.enter(turn);
                    let figure = Box::pin(self.turn(&mut designs, turn, round)).await;
                    if !matches!(parts(turn).0, "held" | "clear") {
                        self.add_figure(turn.to_owned(), figure);
                    }
                }
            }
        }
        Ok(())
    }

    fn add_figure(&self, name: String, figure: Option<f64>) {
        self.figures.lock().entry(name).or_default().push(figure);
    }

    /// Does the operation of a turn. Returns the figure by which it is compared.
    async fn turn(&self, designs: &mut Designs, turn: &'static str, round: usize) -> Option<f64> {
        let slice = self.args.slice(&self.run);
        match (parts(turn).1, is_of_records(turn)) {
            _ if matches!(parts(turn).0, "failover" | "crash" | "freeze") => failover::turn(&self.run, turn).await,
            _ if matches!(parts(turn).0, "handover" | "lock") => median(&handover::turn(&self.run, turn).await?),
            ("baseline", _) => self.raw_turn(designs.testbed.as_ref()?, turn).await,
            ("engine", true) => median(&designs.engine_records.as_mut()?.list(turn, slice).await),
            (_, true) => median(&designs.etcd_records.as_mut()?.list(turn, slice).await),
            ("engine", _) => self.lease_turn(designs.engine.as_mut()?, turn, round).await,
            ("kv", _) => self.lease_turn(designs.kv.as_mut()?, turn, round).await,
            ("etcd", _) => self.lease_turn(designs.etcd.as_mut()?, turn, round).await,
            ("etcd_batch", _) => self.lease_turn(designs.etcd_batch.as_mut()?, turn, round).await,
            ("raw", _) => self.lease_turn(designs.raw.as_mut()?, turn, round).await,
            _ => self.lease_turn(designs.etcd_node.as_mut()?, turn, round).await,
        }
    }

    async fn lease_turn<L: Leases>(&self, fleet: &mut Fleet<L>, turn: &'static str, round: usize) -> Option<f64> {
        let run = &self.run;
        let (operation, design) = parts(turn);
        let answered = || run.recorder.op(turn).counts().of(Outcome::Ok);
        if operation == "renew" && self.args.bound {
            // A connection's pings follow its last reply, so they fall on whole seconds only after one heartbeat.
            fleet.work(turn).await;
        }
        let from = run.env.now();
        let before = answered();
        match operation {
            "list" => return median(&fleet.list(turn).await),
            "renew" => {
                let took = fleet.work(turn).await;
                self.add_figure(format!("renew_latency/{design}"), median(&took));
                return self.servers_cpu(design.starts_with("etcd"), from);
            }
            "held" => fleet.settle(turn).await,
            "claim" | "claim_used" | "reclaim" | "reclaim_offered" => fleet.claim(turn, round).await,
            _ => drop(fleet.work(turn).await),
        }
        Some((answered() - before) as f64 / run.env.now().since(from).as_secs_f64())
    }

    /// Repeats raw requests: as many writes at once as the nodes have seats, or a scan of as many keys.
    async fn raw_turn(&self, testbed: &Testbed, turn: &'static str) -> Option<f64> {
        let PeersArgs { seats, nodes, .. } = self.args;
        let is_list = turn.starts_with("list");
        let burst = Load { bursts: true, ..Load::of(Request::Cas, nodes, nodes * (seats / nodes).max(1)) };
        let load = if is_list { Load::of(Request::KeyScan, 1, 1) } else { burst };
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
        let count = |operations: &[&str], outcome| -> u64 {
            let of = |operation: &&str| self.run.recorder.op(&format!("{operation}/engine")).counts().of(outcome);
            operations.iter().map(of).sum()
        };
        let mut found = self.run.found.lock();
        found.winners_told_not_held += count(&["claim", "claim_used"], Outcome::Refused);
        // After an unknown answer, a seat may still have its first holder.
        let in_doubt = count(&["claim", "reclaim", "release", "clear"], Outcome::Unknown);
        found.winners_told_not_held +=
            count(&["reclaim", "reclaim_offered"], Outcome::Refused).saturating_sub(in_doubt);
        found.epochs_reused += count(&["claim", "claim_used", "reclaim", "reclaim_offered"], Outcome::Error);
        found.live_leases_lost += count(&["renew", "renew_burst", "release", "clear"], Outcome::Refused);
        found.listing_short += count(&["held", "list"], Outcome::Refused);
        found.listing_double += count(&["held", "list"], Outcome::Error);
    }
}
