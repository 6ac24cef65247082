//! `loadgen testbed`: a fleet for tests in other languages. `loadgen/testbed/README.md` has its requests.
//!
//! Uses [`testbed`]. Tests: `tests/openapi` and `dashboards/tests/browser`.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engine::broker::{ClusterOptions, DataLocation, EmbeddedCluster};
use engine::env::Env;
use engine::tasks;
use parking_lot::Mutex;
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};
use testbed::aged::PastWork;
use testbed::disk::{self, Damage, Files, SlowDisk};
use testbed::provider::{Count, Model, Pace, Provider, Reply, Request};
use testbed::{Fleet, Network, Node};

use crate::driver::options::{brokers, round_trip};
use crate::nodes::load::secret;
use crate::nodes::node::other_program;
use crate::support::console::{fail, print};
use crate::support::duration::count;
use crate::support::exit::Exit;
use crate::support::signals::Signals;

/// Starts nodes and a provider, and answers each line of standard input until that ends.
#[derive(Debug, clap::Args)]
pub(crate) struct TestbedArgs {
    /// The directory for the nodes' homes.
    dir: PathBuf,
    /// Nodes with their own broker: 1, 3 or 5.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = brokers)]
    members: u8,
    /// Starts one node on a separate broker in memory instead.
    #[arg(long, conflicts_with = "members")]
    external: bool,
    /// Further nodes that are no members.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = count::<0, 200>)]
    non_members: usize,
    /// Uses the files of `crewlet init`, with TLS.
    #[arg(long, conflicts_with = "external")]
    init: bool,
    /// Connects the members through relays with this round trip, which may be 0ms.
    #[arg(long, value_name = "TIME", value_parser = round_trip)]
    round_trip: Option<Duration>,
    /// An object that is merged into each node file.
    #[arg(long, value_name = "JSON", default_value = "{}")]
    settings: serde_json::Map<String, Value>,
    /// The program to start as the nodes; defaults to this program.
    #[arg(long, value_name = "PATH", value_parser = other_program)]
    crewlet: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Start(String),
    Kill(String),
    Freeze(String),
    Thaw(String),
    Wait(String),
    Asked,
    HangUp(String),
    Lead(String, String),
    Damage(String, Files, Damage),
    SlowDisk(String, u64),
    Age(String, PastWork),
}

/// Repeats the last line that it was asked, and keeps each message that it answers.
#[derive(Default)]
struct Echo(Mutex<Vec<String>>);

impl Model for Echo {
    fn reply(&self, request: &Request, _: &Count) -> (Reply, u64) {
        let reply = match request.body["model"].as_str().unwrap_or_default() {
            "large" if request.last().contains("oversized") => Reply::Fails(413, "The request is too large".to_owned()),
            "large" => {
                self.0.lock().push(request.last().to_owned());
                Reply::Says(format!("Noted: {}", request.last().trim().lines().next_back().unwrap_or_default()))
            }
            other => {
                let error = json!({"code": "model_not_found", "message": format!("The model {other} does not exist")});
                Reply::Raw(404, Vec::new(), json!({"error": error}).to_string())
            }
        };
        (reply, 1000)
    }
}

pub(crate) async fn command(args: TestbedArgs, mut signals: Signals) -> Result<Exit, Exit> {
    tokio::select! {
        served = Box::pin(serve(args)) => served.map_err(|error| fail(Exit::Failed, error)),
        exit = signals.first() => Ok(exit),
    }
}

async fn serve(args: TestbedArgs) -> Result<Exit, Box<dyn Error>> {
    let env = Env::system();
    let echo = Arc::<Echo>::default();
    let mut broker = None;
    let provider = Provider::start(env.clone(), 0, Pace::default(), echo.clone()).await?;
    let mut fleet = if args.external {
        let started = EmbeddedCluster::start(
            ClusterOptions { store: DataLocation::Memory, ..ClusterOptions::new(1) },
            env.clone(),
        )
        .await?;
        Fleet::on_brokers(&args.dir, &secret(), &broker.insert(started).access().exposed(), ["n1"])?
    } else if args.init {
        Fleet::init(&args.dir, args.crewlet.as_deref(), args.members.into(), &[]).await?
    } else {
        Fleet::new(&args.dir, &secret(), args.members.into())?
    };
    fleet.program = args.crewlet;
    for _ in 0..args.non_members {
        fleet.add_non_member().await?;
    }
    if let Some(round_trip) = args.round_trip {
        let network = Network::new(&env)?;
        network.set_round_trip(round_trip);
        fleet.route_through(&network)?;
    }
    fleet.set(&args.settings.into());
    let mut running = Running { env, echo, nodes: fleet.nodes()?, slow_disks: BTreeMap::new() };
    running.nodes.iter_mut().try_for_each(Node::start)?;
    let nodes = Vec::from_iter(
        running.nodes.iter().map(|node| json!({"id": node.name, "url": node.url, "home": node.home, "ca": node.ca})),
    );
    let urls = broker.as_ref().map(|broker| broker.access().exposed());
    let mut reply = json!({"ok": {"nodes": nodes, "token": fleet.token, "provider": provider.url, "broker": urls}});
    loop {
        if let Err(exit) = print(&format!("{reply}\n")) {
            return Ok(exit);
        }
        let Some(line) = tasks::blocking(|| io::stdin().lines().next()).await else { return Ok(Exit::Ok) };
        reply =
            running.act(&line?).await.map_or_else(|error| json!({"error": error.to_string()}), |ok| json!({"ok": ok}));
    }
}

struct Running {
    env: Env,
    echo: Arc<Echo>,
    nodes: Vec<Node>,
    slow_disks: BTreeMap<String, SlowDisk>,
}

impl Running {
    fn node(&mut self, id: &str) -> Result<&mut Node, String> {
        self.nodes.iter_mut().find(|node| node.name == id).ok_or_else(|| format!("the fleet has no node {id}"))
    }

    async fn act(&mut self, line: &str) -> Result<Value, Box<dyn Error>> {
        let env = self.env.clone();
        match serde_json::from_str(line)? {
            Action::Start(id) => self.node(&id)?.start()?,
            Action::Kill(id) => {
                // strace would keep the threads that it delays.
                self.slow_disks.remove(&id);
                self.node(&id)?.kill(&env).await?;
            }
            Action::Freeze(id) => self.node(&id)?.signal(Signal::STOP)?,
            Action::Thaw(id) => self.node(&id)?.signal(Signal::CONT)?,
            Action::Wait(id) => return Ok(json!(self.node(&id)?.ended(&env).await)),
            Action::HangUp(id) => self.node(&id)?.signal(Signal::HUP)?,
            Action::Lead(id, bucket) => self.node(&id)?.try_lead(&bucket).await?,
            Action::Damage(id, files, how) => return Ok(disk::damage(self.node(&id)?, files, how)?.len().into()),
            Action::SlowDisk(id, ms) => {
                if let Some(earlier) = self.slow_disks.remove(&id) {
                    earlier.heal().await?;
                }
                let broker = self.node(&id)?.broker_pid().ok_or("its broker does not run");
                if ms > 0 {
                    self.slow_disks.insert(id, SlowDisk::attach(broker?, Duration::from_millis(ms)).await?);
                }
            }
            Action::Age(_, work)
                if work.conversations.max(work.spenders) == 0 && work.retained() == PastWork::default().retained() =>
            {
                return Err("that leaves no record: give days and a rate above 0".into());
            }
            Action::Age(id, work) => {
                let store = engine::connect_to(self.node(&id)?.broker_access("crewlet")?).await?;
                return Ok(json!(Box::pin(work.write(&env, &store)).await?));
            }
            Action::Asked => return Ok(json!(*self.echo.0.lock())),
        }
        Ok(Value::Null)
    }
}
