//! The faults of a run, one after the other. Each begins when all nodes take seats, and hold all of them, and a tool
//! call runs.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use crewlet_state::fleet_store::FleetStore;
use engine::env::Instant;
use rustix::process::Signal;
use testbed::Node;

use super::tenures::Left;
use super::{Company, LOOK_EVERY, PATIENCE};
use crate::harness::target::{Target, Unavailable};
use crate::measure::histogram::nanos;
use crate::nodes::account::Interruption;
use crate::nodes::node;
use crate::results::report::Fault;

/// How long a killed broker is away: longer than the election of a leader.
const BROKER_AWAY: Duration = Duration::from_secs(10);

impl Company {
    /// Kills, freezes and restarts nodes, and kills a broker.
    pub(super) async fn inject(
        &self,
        fleet: &FleetStore,
        nodes: &mut [Node],
        target: &Target,
    ) -> Result<(), Unavailable> {
        let env = &self.run.env;
        let sampler = &self.run.sampler;
        let node = &mut nodes[0];
        if self.args.kill {
            return Ok(self.kill(fleet, node).await?);
        }
        let from = self.begin(fleet, node, "kill", Left::CutOff).await?;
        self.note("kill", &node.name, "killed");
        self.stop(node, Signal::KILL, -1).await;
        self.interrupted(Some(node), from);
        node::start(node, sampler)?;

        let other = 1 % nodes.len();
        let node = &mut nodes[other];
        let from = self.begin(fleet, node, "freeze", Left::CutOff).await?;
        self.note("suspend", &node.name, "frozen");
        node.signal(Signal::STOP)?;
        env.sleep(fleet.lease_ttl() * 4 / 3).await;
        self.note("resume", &node.name, "woken");
        // Its watchdog ends it, because other nodes hold its seats.
        self.stop(node, Signal::CONT, 75).await;
        self.interrupted(Some(node), from);
        node::start(node, sampler)?;

        for node in &mut *nodes {
            self.begin(fleet, node, "restart", Left::Drains).await?;
            self.note("restart", &node.name, "restarted");
            self.stop(node, Signal::TERM, 0).await;
            // A drain interrupts only the turns that outlive it.
            self.interrupted(Some(node), env.now());
            node::start(node, sampler)?;
        }
        self.settle(fleet).await;

        let broker = target.members().and_then(|(members, _)| members.last()).ok_or(Unavailable::NotOurs)?;
        let from = self.load.aim("broker", &nodes.iter().map(Node::process).collect::<Vec<_>>(), PATIENCE).await?;
        self.note("kill", &format!("broker {}", broker.name()), "killed");
        broker.kill().await?;
        env.sleep(BROKER_AWAY).await;
        broker.start().await?;
        self.interrupted(None, from);
        target.sampled_by(sampler);
        self.note("start", &format!("broker {}", broker.name()), "started again");
        self.settle(fleet).await;
        Ok(())
    }

    /// Kills a node, and starts it again when the others hold its seats.
    async fn kill(&self, fleet: &FleetStore, node: &mut Node) -> io::Result<()> {
        let env = &self.run.env;
        env.sleep(self.run.duration / 4).await;
        if let Some(owner) = self.settle(fleet).await.and_then(|mut owners| owners.remove(&node.name)) {
            self.tenures.lock().kill(owner, env.now());
        }
        let from = env.now();
        let by = env.now() + fleet.lease_ttl() + PATIENCE;
        self.note("kill", &node.name, "killed");
        self.stop(node, Signal::KILL, -1).await;
        self.interrupted(Some(node), from);
        while self.args.nodes > 1 && self.tenures.lock().held() < self.args.seats && env.now() < by {
            env.sleep(LOOK_EVERY).await;
        }
        node::start(node, &self.run.sampler)?;
        self.note("start", &node.name, "started again");
        self.settle(fleet).await;
        Ok(())
    }

    /// Waits until every node and seat is ready and the node runs a tool call. Records how the node's process will end.
    async fn begin(&self, fleet: &FleetStore, node: &Node, fault: &'static str, left: Left) -> io::Result<Instant> {
        let owner = self.settle(fleet).await.and_then(|mut owners| owners.remove(&node.name));
        let now = self.load.aim(fault, &[node.process()], PATIENCE).await?;
        if let Some(owner) = owner {
            self.tenures.lock().left.insert(owner, left);
        }
        Ok(now)
    }

    /// Records a fault that lasted until now, of one node's process or of all.
    fn interrupted(&self, node: Option<&Node>, from: Instant) {
        let interruption = Interruption { process: node.map(Node::process), seat: None, from, to: self.run.env.now() };
        self.load.account.lock().interruptions.push(interruption);
    }

    async fn settle(&self, fleet: &FleetStore) -> Option<BTreeMap<String, String>> {
        let owners = self.settled(fleet, fleet.lease_ttl() * 2 + PATIENCE).await;
        if owners.is_none() {
            self.ends.lock().1.push("a node was missing, or a seat free, for too long".to_owned());
        }
        owners
    }

    fn note(&self, kind: &str, server: &str, detail: &str) {
        tracing::info!(server, detail, "fault_injected");
        let t_ns = nanos(self.run.env.now().since(self.run.recorder.origin()));
        let [kind, server, detail] = [kind, server, detail].map(str::to_owned);
        self.faults.lock().push(Fault { t_ns, kind, server, detail });
    }

    /// Sends a signal to a node's process, and checks the status with which it ends: -1 if the signal kills it.
    pub(super) async fn stop(&self, node: &mut Node, signal: Signal, expected: i32) {
        let process = node.process();
        // A frozen process gets no other signal.
        let sent = node.signal(signal).and_then(|()| node.signal(Signal::CONT));
        let status = node.ended(&self.run.env).await.unwrap_or(-1);
        let mut ends = self.ends.lock();
        // An interrupted run may have left a node frozen or dead.
        if sent.is_ok() && status == expected || self.run.is_interrupted() {
            ends.0 += 1;
        } else {
            ends.1.push(format!("{process} ended with status {status}, not {expected}"));
        }
    }
}
