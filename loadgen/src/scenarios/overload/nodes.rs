//! The processes of the fleet: starts, kills and restarts them, and waits until they hold the seats.
//!
//! Uses [`crate::nodes::node`]. Tests: `loadgen/tests/scenarios/overload.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use crewlet_state::fleet_store::FleetStore;
use engine::broker::Access;
use futures_util::future::join_all;
use nodeproto::presence::Presence;
use parking_lot::Mutex;
use rustix::process::Signal;
use testbed::{Fleet, Node};

use super::Overload;
use super::verdict::Seen;
use crate::harness::run::Run;
use crate::nodes::node;

/// The shortest and the longest pause between two looks at the fleet.
const PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// What a wait needs. Each includes the one before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// Every running node is in the fleet's list, and takes seats.
    Present,
    /// Running nodes hold all seats.
    Held,
    /// Their shares differ by one seat at most.
    Even,
}

pub(super) struct Nodes<'a> {
    of: &'a Overload,
    fleet: &'a FleetStore,
    pub(super) all: Vec<Node>,
    /// The owner of each node's leases, as last listed.
    owners: BTreeMap<String, String>,
    /// The owners whose process has ended. Their leases may live on.
    gone: BTreeSet<String>,
}

/// Repeats `look` until it misses nothing. After `within`, records what is missing, and returns `false`.
pub(super) async fn until(
    (run, seen): (&Run, &Mutex<Seen>),
    within: Duration,
    mut look: impl AsyncFnMut() -> Result<Option<String>, engine::Error>,
) -> bool {
    let env = &run.env;
    let by = run.env.now() + within;
    loop {
        let began = env.now();
        let missing = Box::pin(look()).await.unwrap_or_else(|error| Some(format!("unknown: {error}")));
        if missing.is_none() || env.now() >= by {
            let mut seen = seen.lock();
            seen.waiting = None;
            seen.waits += 1;
            seen.overdue.extend(missing.iter().map(|missing| format!("{}: {missing}", run.phase())));
            return missing.is_none();
        }
        seen.lock().waiting = missing;
        // The generator's listings must stay a small part of the brokers' work.
        env.sleep((env.now().since(began) * 10).clamp(PAUSE.0, PAUSE.1)).await;
    }
}

impl<'a> Nodes<'a> {
    /// Writes the nodes' files. Their first company has no seats, or the first node would claim them all.
    pub(super) fn new(
        of: &'a Overload,
        fleet: &'a FleetStore,
        dir: &Path,
        (brokers, token): (&Access, &str),
    ) -> io::Result<Nodes<'a>> {
        let names = (1..=of.args.nodes).map(|number| format!("node-{number:03}"));
        let mut files = Fleet::on_brokers(dir, token, &brokers.exposed(), names)?;
        files.seed(&serde_json::json!({"name": "Load"}))?;
        files.set(&node::lease_settings(of.args.lease_ttl, None));
        Ok(Nodes { of, fleet, all: files.nodes()?, owners: BTreeMap::new(), gone: BTreeSet::new() })
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = u32> {
        self.all.iter().filter_map(Node::pid)
    }

    /// Starts those of these nodes that do not run.
    pub(super) fn start(&mut self, nodes: Range<usize>) -> io::Result<()> {
        for node in self.all[nodes].iter_mut().filter(|node| node.pid().is_none()) {
            self.gone.extend(self.owners.remove(&node.name));
            node::start(node, &self.of.run.sampler)?;
        }
        Ok(())
    }

    /// Kills nodes, so that they release no lease. Returns the names of their processes.
    pub(super) async fn kill(&mut self, nodes: Range<usize>) -> Vec<String> {
        self.end(nodes.clone(), Signal::KILL, None).await;
        self.all[nodes].iter().map(Node::process).collect()
    }

    /// Drains nodes, and starts them again.
    pub(super) async fn restart(&mut self, nodes: Range<usize>) -> io::Result<()> {
        self.end(nodes.clone(), Signal::TERM, Some(0)).await;
        self.start(nodes)
    }

    async fn end(&mut self, nodes: Range<usize>, signal: Signal, expected: Option<i32>) {
        self.reap();
        let Overload { run, seen, .. } = self.of;
        let end = async |node: &mut Node| {
            let sent = node.signal(signal);
            let status = node.ended(&run.env).await;
            let mut seen = seen.lock();
            seen.ends += 1;
            if sent.is_err() || status != expected {
                let how = status.map_or_else(|| "was killed".to_owned(), |code| format!("ended with status {code}"));
                seen.wrong_ends.push(format!("{} {how}: {}", node.process(), node.last_line()));
            }
        };
        join_all(self.all[nodes].iter_mut().filter(|node| node.pid().is_some()).map(end)).await;
    }

    /// Records the processes that ended by themselves. The run goes on without them.
    fn reap(&mut self) {
        for node in &mut self.all {
            if let Ok(Some(status)) = node.try_end() {
                let mut seen = self.of.seen.lock();
                seen.ends += 1;
                seen.wrong_ends.push(format!("{} ended by itself ({status}): {}", node.process(), node.last_line()));
            }
        }
    }

    /// Returns whether the fleet reached the goal in time.
    pub(super) async fn reach(&mut self, goal: Goal) -> bool {
        let Overload { run, args, seen, .. } = self.of;
        until((run, seen), args.patience(), async || self.missing(goal).await).await
    }

    async fn missing(&mut self, goal: Goal) -> Result<Option<String>, engine::Error> {
        self.reap();
        let running: BTreeSet<&str> =
            self.all.iter().filter(|node| node.pid().is_some()).map(|node| &*node.name).collect();
        let mut shares = BTreeMap::new();
        let mut dead = 0;
        for lease in self.fleet.list("node").await? {
            let name = lease.resource.name().trim_start_matches("node:");
            if !running.contains(name) || self.gone.contains(&lease.owner) {
                dead += 1;
                continue;
            }
            self.owners.insert(name.to_owned(), lease.owner.clone());
            if Presence::read(lease.meta.as_ref()).withdrawn == Some(false) {
                shares.insert(lease.owner, 0);
            }
        }
        if shares.len() < running.len() || dead > 0 {
            let present = shares.len();
            let running = running.len();
            return Ok(Some(format!("{present} of {running} nodes take seats, {dead} ended ones are listed")));
        }
        if goal == Goal::Present {
            return Ok(None);
        }
        for lease in self.fleet.list("seat").await? {
            self.of.seen.lock().listed.see(lease.resource.name(), &lease.owner, lease.epoch);
            shares.entry(lease.owner).and_modify(|share| *share += 1);
        }
        let held = shares.values().sum::<usize>();
        let seats = self.of.args.seats;
        let [least, most] = [shares.values().min(), shares.values().max()].map(|share| share.copied().unwrap_or(0));
        let is_reached = held == seats && (goal == Goal::Held || most - least <= 1);
        Ok((!is_reached).then(|| format!("{held} of {seats} seats held, {least} to {most} on a node")))
    }
}
