//! `loadgen rollout`: the control planes of many nodes follow one activation after another.
//!
//! Each node runs the control plane of `crewlet`, with its own connection and database. Activations are due at fixed times. A node
//! that polls may skip a revision, and converges on it with a later one.

use std::future::ready;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use crewlet::control::{self, ActivateError, Control, Dependencies};
use crewlet_state::applied::{Applied, Runtime};
use crewlet_state::database::Database;
use crewlet_state::fleet_store::{FleetStore, NodeStore};
use crewlet_state::seal::Keyring;
use crewlet_state::stage::{Part, Stage, Step};
use engine::env::Instant;
use engine::jetstream::CostMeter;
use engine::slots::config::ActiveRevision;
use engine::store::nats::NatsStore;
use engine::tasks::{self, Task};
use engine::{Acquire, Lease, coordination};
use futures_util::future::join_all;
use jiff::Timestamp;
use nodeproto::presence::Presence;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::harness::run::Run;
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::recorder::Outcome;
use crate::nodes::in_process;
use crate::support::duration::{self, count};

/// How long a node may take for the newest revision after the last activation: a jittered interval, and an apply.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

const EXAMPLES: &str = "\
Examples:
  loadgen rollout --slo 'converge.max<1s'
  loadgen rollout --no-nudges --slo 'converge.max<19s'";

/// Activates one configuration after another, and measures when each node has applied it.
#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RolloutArgs {
    /// Nodes, each with its own connection and database.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<1, 1_000>)]
    nodes: usize,
    /// Revisions to activate, spread evenly over the duration, each by another node.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = count::<1, 1_000>)]
    revisions: usize,
    /// Lets each node find an activation at its next poll, as if every message about it were lost.
    #[arg(long)]
    no_nudges: bool,
}

/// The epochs that a node has applied, with their times.
type Applies = Vec<(u64, Instant)>;

/// The part of a node that notes each apply, and finds a return to an older revision.
struct Witness {
    run: Arc<Run>,
    applies: watch::Sender<Applies>,
}

impl Part for Witness {
    fn stage(&self) -> Stage {
        Stage::Maintenance
    }

    fn apply<'a>(&'a self, next: &'a Arc<Applied>) -> Step<'a> {
        let epoch = next.epoch;
        let now = self.run.env.now();
        self.applies.send_modify(|applies| {
            if let Some((newer, _)) = applies.last().filter(|(last, _)| *last > epoch) {
                wrong(&self.run, &format!("a node returned from epoch {newer} to {epoch}"));
            }
            applies.push((epoch, now));
        });
        Box::pin(ready(Ok(())))
    }
}

struct Node {
    control: Control,
    applies: watch::Receiver<Applies>,
    _running: Task<()>,
    _presence: Lease<NodeStore>,
}

pub(crate) struct Rollout {
    run: Arc<Run>,
    args: RolloutArgs,
    /// The same moment on both clocks.
    began: (Instant, Timestamp),
}

fn wrong(run: &Run, what: &str) {
    tracing::error!(what, "rollout_wrong");
    run.found.lock().rollout_wrong += 1;
}

impl Rollout {
    async fn node(&self, dir: &Path, number: usize, store: NatsStore) -> Result<Node, Unavailable> {
        let run = &self.run;
        let id = format!("n{number:03}");
        let node = Some(id.clone());
        let lease_ttl = Duration::from_secs(45);
        let options =
            coordination::CoordinationOptions { node, prefix: run.prefix.clone(), replicas: run.replicas, lease_ttl };
        let store = Box::pin(FleetStore::open(run.env.clone(), &store, options)).await?;
        let Acquire::Held(presence) = store.announce(Presence::default().meta()).await? else {
            unreachable!("the buckets of this run are new");
        };
        let local = Database::open(&dir.join(&id), run.env.clone()).await;
        let local = local.map_err(|error| Unavailable::Database(error.to_string()))?;
        let keyring = Keyring::default();
        let runtime = Runtime::default();
        let deps = Dependencies { env: run.env.clone(), fleet_store: store, local, keyring, runtime };
        let (noted, applies) = watch::channel(Applies::new());
        let parts: Vec<Box<dyn Part>> = vec![Box::new(Witness { run: run.clone(), applies: noted })];
        let options = control::Options { nudges: !self.args.no_nudges, parts, ..control::Options::new(&*id) };
        let (reconciler, control) = control::new(deps, options);
        let run = run.clone();
        let mut decisions = control.watch();
        let running = tasks::spawn(async move {
            let shed = decisions.wait_for(|decision| !decision.posture.is_ready());
            let watch = async { shed.await.map(|decision| wrong(&run, &decision.explain(&id))) };
            let ended = tokio::join!(reconciler.run(), watch);
            tracing::error!(?ended, "control_plane_ended");
        });
        Ok(Node { control, applies, _running: running, _presence: presence })
    }

    /// Activates a revision through one of the nodes, and measures every node until it has applied it.
    async fn activate(&self, nodes: &[Node], number: usize, due: Instant) -> Vec<Task<()>> {
        let recorder = &self.run.recorder;
        let env = &self.run.env;
        let control = &nodes[number % nodes.len()].control;
        let change = in_process::change(json!({"name": format!("revision {number}"), "roles": {"ada": {}, "bob": {}}}));
        let started = recorder.op("activate").arrival(due).start(env.now());
        let (activated, cost) = CostMeter::measure(Box::pin(control.activate(change))).await;
        let outcome = match &activated {
            Ok(_) => Outcome::Ok,
            Err(ActivateError::Unknown(_)) => Outcome::Unknown,
            Err(_) => Outcome::Error,
        };
        started.finish(outcome, env.now(), cost.requests);
        if let Err(error) = activated {
            tracing::error!(%error, "revision_not_activated");
            return Vec::new();
        }
        let ActiveRevision { epoch, activated_at, .. } = control.target().expect("this node has moved the pointer");
        let moved = self.began.0 + activated_at.duration_since(self.began.1).try_into().unwrap_or_default();
        let follow = |node: &Node| {
            let started = recorder.op("converge").arrival(moved).start(moved);
            let mut applies = node.applies.clone();
            tasks::spawn(async move {
                let is_there = |applies: &Applies| applies.iter().find(|(applied, _)| *applied >= epoch).copied();
                if let Ok(applies) = applies.wait_for(|applies| is_there(applies).is_some()).await {
                    let (_, at) = is_there(&applies).expect("it was waited for");
                    started.finish(Outcome::Ok, at, 0);
                }
            })
        };
        nodes.iter().map(follow).collect()
    }

    async fn load(&self, nodes: &[Node]) {
        let run = &self.run;
        run.enter("bring_up");
        let bring_up = async {
            join_all(nodes.iter().map(|node| node.control.polled())).await;
            join_all(self.activate(nodes, 0, run.env.now()).await.into_iter().map(Task::join)).await.len()
        };
        let configured = tokio::select! {
            configured = bring_up => configured,
            () = run.over() => 0,
        };
        if configured == 0 {
            return;
        }
        let first = run.env.now();
        let mut following = Vec::new();
        run.recorder.measure_from(first);
        run.end_at(first + run.duration);
        run.enter("rollout");
        for number in 1..=self.args.revisions {
            let due = first + run.duration.mul_f64((number as f64 - 0.5) / self.args.revisions as f64);
            if run.before(due).await {
                break;
            }
            following.extend(self.activate(nodes, number, due).await);
        }
        run.over().await;
        run.drain(following).await;
        // An activation without an answer may have moved the pointer as well.
        let by = run.env.now() + SETTLE_TIMEOUT;
        let newest = nodes.iter().filter_map(|node| node.control.target()).map(|target| target.epoch).max();
        for Node { control, applies, .. } in nodes {
            let is_newest = |applies: &Applies| applies.last().map(|(epoch, _)| *epoch) == newest;
            if run.env.within(by, applies.clone().wait_for(is_newest)).await.is_err() {
                let last = applies.borrow().last().copied();
                wrong(run, &format!("{} ended on {last:?}, not on epoch {newest:?}", control.node()));
            }
        }
    }
}

impl Scenario for Rollout {
    const NAME: &'static str = "rollout";
    const CLIENTS: &'static str = "nodes";
    /// The database has four.
    const FILES: u64 = 6;

    type Args = RolloutArgs;

    fn ops() -> Vec<&'static str> {
        vec!["activate", "converge"]
    }

    fn clients(args: &RolloutArgs) -> usize {
        args.nodes
    }

    fn new(args: RolloutArgs, run: Arc<Run>) -> Rollout {
        Rollout { began: (run.env.now(), run.env.wall()), run, args }
    }

    async fn work(&self, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let dir = tempfile::tempdir().map_err(|error| Unavailable::Database(error.to_string()))?;
        let open = async |number, store| self.node(dir.path(), number, store).await;
        let nodes = target.connect(self.args.nodes, first, open).await?;
        Box::pin(self.load(&nodes)).await;
        // Every node ends before the first database is closed.
        let controls: Vec<Control> = nodes.into_iter().map(|node| node.control).collect();
        for control in controls {
            control.deps().local.close().await;
        }
        Ok(())
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        vec![("duration", duration::format(self.run.duration).into())]
    }
}
