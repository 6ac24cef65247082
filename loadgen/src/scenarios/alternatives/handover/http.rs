//! A lease over HTTP, through `crewlet` processes that each run their own broker.
//!
//! Uses [`crate::nodes::node`]. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::io;
use std::time::Duration;

use crewlet::client::Client;
use crewlet::client::leases::Reply;
use engine::env::Env;
use nodeproto::api::leases::{AcquireLease, HeldLease};
use rustix::process::Signal;
use tempfile::TempDir;
use testbed::{Fleet, Node};

use super::{ANSWER_WITHIN, Lock, MEMBERS, TTL};
use crate::harness::run::Run;
use crate::nodes::load::secret;
use crate::nodes::node;
use crate::scenarios::alternatives::nodes::{Answer, Claimed, Failed, failed};

const READY_WITHIN: Duration = Duration::from_secs(90);

/// Dropping this kills the nodes and removes their data.
pub(crate) struct Nodes {
    all: Vec<Node>,
    clients: Vec<Client>,
    _dir: TempDir,
}

/// The process ids of the member that leads.
pub(crate) struct Leader {
    pub(crate) node: u32,
    pub(crate) broker: u32,
}

impl Nodes {
    /// Starts the nodes, and waits until each grants a lease.
    pub(crate) async fn start(run: &Run) -> Result<Nodes, Failed> {
        let mut nodes = Nodes::spawn(run).map_err(failed)?;
        let env = &run.env;
        let by = run.env.now() + READY_WITHIN;
        for member in 0..MEMBERS {
            while let Err(error) = nodes.claim(member, &format!("ready{member}"), 0).await {
                let node = &mut nodes.all[member];
                if env.now() >= by || node.try_end().map_err(failed)?.is_some() {
                    return Err(format!("{} did not start ({error}): {}", node.name, node.last_line()));
                }
                env.sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(nodes)
    }

    fn spawn(run: &Run) -> io::Result<Nodes> {
        let dir = tempfile::Builder::new().prefix("loadgen-handover-").tempdir()?;
        let mut files = Fleet::new(dir.path(), &secret(), MEMBERS)?;
        run.network.get().map_or(Ok(()), |network| files.route_through(network))?;
        let mut all = files.nodes()?;
        all.iter_mut().try_for_each(|node| node::start(node, &run.sampler))?;
        let clients = node::clients(&all)?.iter().map(|client| client.within(ANSWER_WITHIN)).collect();
        Ok(Nodes { all, clients, _dir: dir })
    }

    /// Kills the nodes, and waits until they have ended.
    pub(crate) async fn stop(mut self, env: &Env) {
        for node in self.all.iter_mut().filter(|node| node.signal(Signal::KILL).is_ok()) {
            node.ended(env).await;
        }
    }

    /// Makes the first member lead all buckets, and returns its processes.
    pub(crate) async fn gather(&self) -> Result<Leader, Failed> {
        let node = &self.all[0];
        let mut command = testbed::node::command(None).map_err(failed)?;
        command.args(["lead", &node.name]).env("CREWLET_API", &node.url).env("CREWLET_API_TOKEN", &node.token);
        let ended = command.output().await.map_err(failed)?;
        if !ended.status.success() {
            return Err(String::from_utf8_lossy(&ended.stderr).into_owned());
        }
        let processes = node.pid().zip(node.broker_pid());
        processes.map(|(node, broker)| Leader { node, broker }).ok_or_else(|| format!("{} has ended", node.name))
    }

    pub(crate) async fn claim(&self, member: usize, name: &str, wait_seconds: u64) -> Claimed<HeldLease> {
        let terms = AcquireLease { ttl_ms: Some(TTL.as_secs() * 1000), holder: None, secret: None, value: None };
        match self.clients[member].acquire(name, &terms, wait_seconds).await.map_err(|trouble| trouble.why)? {
            Reply::Yes(held @ HeldLease { token, .. }) => Ok(Some((held, token))),
            Reply::No(_) => Ok(None),
        }
    }
}

impl Lock for Nodes {
    type Proof = HeldLease;

    async fn acquire(&self, member: usize) -> Claimed<HeldLease> {
        self.claim(member, "handover", 10).await
    }

    async fn release(&self, member: usize, held: HeldLease) -> Answer {
        Ok(matches!(self.clients[member].release(&held).await.map_err(|trouble| trouble.why)?, Reply::Yes(_)))
    }
}
