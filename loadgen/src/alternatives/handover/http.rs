//! A lease over HTTP, through `crewlet` processes that each run their own broker.
//!
//! Uses [`crate::company::node`]. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use engine::env::Env;
use reqwest::{Client, StatusCode};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{ANSWER_WITHIN, Lock, MEMBERS, TTL};
use crate::alternatives::nodes::{Answer, Claimed, Failed, failed};
use crate::company::load::secret;
use crate::company::node::{self, Node, Port};
use crate::run::Run;

const READY_WITHIN: Duration = Duration::from_secs(90);

/// The default of a node.
const LEASE_TTL: Duration = Duration::from_secs(45);

/// Dropping this kills the nodes and removes their data.
pub(super) struct Nodes {
    all: Vec<Node>,
    http: Client,
    token: String,
    _routes: Vec<Port>,
    _dir: TempDir,
}

impl Nodes {
    /// Starts the nodes, and waits until each grants a lease.
    pub(super) async fn start(run: &Run) -> Result<Nodes, Failed> {
        let mut nodes = Nodes::spawn(run, node::client().map_err(failed)?).map_err(failed)?;
        let (env, by) = (&run.env, run.env.now() + READY_WITHIN);
        for member in 0..MEMBERS {
            while let Err(error) = nodes.post(member, &format!("ready{member}/acquire"), &json!({})).await {
                let node = &mut nodes.all[member];
                if env.now() >= by || node.try_end().map_err(failed)?.is_some() {
                    return Err(format!("{} did not start ({error}): {}", node.name, node.last_line()));
                }
                env.sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(nodes)
    }

    fn spawn(run: &Run, http: Client) -> io::Result<Nodes> {
        let dir = tempfile::Builder::new().prefix("loadgen-handover-").tempdir()?;
        let routes = (0..MEMBERS).map(|_| Port::reserve()).collect::<io::Result<Vec<_>>>()?;
        let peer = |(member, port): (usize, &Port)| (format!("n{member}"), format!("127.0.0.1:{}", port.number));
        let peers: BTreeMap<_, _> = routes.iter().enumerate().map(peer).collect();
        let cluster = json!({"name": "handover", "secret": secret(), "peers": peers});
        let (stream, token) = (json!({"store_dir": "data/broker", "cluster": cluster}), secret());
        let mut all = Vec::new();
        for name in peers.into_keys() {
            let mut node = Node::without_file(dir.path(), name)?;
            node.write_file(&stream, (LEASE_TTL, &token))?;
            node.start(&run.sampler)?;
            all.push(node);
        }
        Ok(Nodes { all, http, token, _routes: routes, _dir: dir })
    }

    /// Kills the nodes, and waits until they have ended.
    pub(super) async fn stop(mut self, env: &Env) {
        for node in self.all.iter_mut().filter(|node| node.signal(Signal::KILL).is_ok()) {
            node.ended(env).await;
        }
    }

    /// The body of a yes, or `None` for a no.
    async fn post(&self, member: usize, path: &str, body: &Value) -> Result<Option<Value>, Failed> {
        let request = self.http.post(format!("{}/leases/{path}", self.all[member].url)).bearer_auth(&self.token);
        let reply = request.timeout(ANSWER_WITHIN).json(body).send().await.map_err(failed)?;
        match (reply.status(), reply.json::<Value>().await.map_err(failed)?) {
            (StatusCode::OK, body) => Ok(Some(body)),
            (StatusCode::CONFLICT, _) => Ok(None),
            (status, body) => Err(format!("{status}: {body}")),
        }
    }
}

impl Lock for Nodes {
    /// The reply of the acquire.
    type Proof = Value;

    async fn acquire(&self, member: usize) -> Claimed<Value> {
        let terms = json!({"ttl_ms": TTL.as_secs() * 1000});
        let Some(held) = self.post(member, "handover/acquire?wait=10", &terms).await? else { return Ok(None) };
        let token = held["token"].as_u64().ok_or("the reply has no fencing token")?;
        Ok(Some((held, token)))
    }

    async fn release(&self, member: usize, held: Value) -> Answer {
        Ok(self.post(member, "handover/release", &held).await?.is_some())
    }
}
