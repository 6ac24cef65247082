//! A node of the company: this program or another build, started as `crewlet run`.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use coordproto::record::outcome::{End, Outcome, ToolCall};
use engine::env::Env;
use jiff::Timestamp;
use reqwest::{Client, StatusCode};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::json;
use tokio::process::{Child, Command};

use crate::sampler::Sampler;
use crate::target::Unavailable;

/// The name under which this program is `crewlet`.
const CREWLET: &str = "crewlet";

/// How long a process may take to end: longer than a drain with a running turn.
const ENDS_WITHIN: Duration = Duration::from_secs(60);

/// How long a node may take to answer a message.
const ACCEPTS_WITHIN: Duration = Duration::from_secs(5);

/// Whether `loadgen company` started this process as a node, or a node started it as the guard of an MCP server. Such a process
/// ends with its parent.
pub fn is_node() -> bool {
    let mut args = std::env::args_os();
    // A guard must outlive its node, to kill the server.
    if args.next().is_some_and(|name| program().is_ok_and(|program| program == name)) && args.eq(["guard"]) {
        return true;
    }
    let is_node = std::env::args_os().next().is_some_and(|name| name == CREWLET);
    #[cfg(target_os = "linux")]
    if is_node && let Err(error) = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)) {
        eprintln!("{CREWLET}: this node will outlive its load generator: {error}");
    }
    is_node
}

/// This program. Linux starts the one that runs, also when a build has replaced its file.
pub(super) fn program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

/// Parses the path of a program, as a clap value parser.
pub(super) fn other_program(input: &str) -> Result<PathBuf, String> {
    let path = fs::canonicalize(input).map_err(|error| error.to_string())?;
    let found = fs::metadata(&path).map_err(|error| error.to_string())?;
    let is_program = found.is_file() && found.permissions().mode() & 0o111 != 0;
    if is_program { Ok(path) } else { Err("the path of an executable file is expected".to_owned()) }
}

/// A free port for the API of a node. It is below the system's range for outgoing connections, so it stays free between two
/// processes.
pub(crate) fn free_port() -> io::Result<u16> {
    // With the run's randomness, two runs at once would choose the same ports.
    let mut ports = (0..100).map(|_| 10_000 + Env::system().below(20_000) as u16);
    ports
        .find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .ok_or_else(|| io::Error::other("no port is free"))
}

pub(super) struct Node {
    pub(super) name: String,
    /// The address of its API.
    pub(super) url: String,
    /// The program of its next process. `None` for this program.
    pub(super) program: Option<PathBuf>,
    home: PathBuf,
    brokers: String,
    /// How many processes it has had.
    processes: u32,
    child: Option<Child>,
}

impl Node {
    /// Writes the node's file. `brokers` are their URLs, with the password.
    pub(super) fn new(
        dir: &Path,
        name: String,
        brokers: String,
        (lease_ttl, token): (Duration, &str),
    ) -> io::Result<Node> {
        let (port, home) = (free_port()?, dir.join(&name));
        fs::create_dir_all(&home)?;
        let file = json!({
            "node": {"id": name},
            "coordination": {"lease_ttl_seconds": lease_ttl.as_secs()},
            "stream": {"type": "nats", "urls": ["${BROKERS}"]},
            "store": {"path": "node.db"},
            "api": {"port": port, "auth": {"tokens": [{"id": "loadgen", "token": token}]}},
        });
        fs::write(home.join("node.yaml"), file.to_string())?;
        Ok(Node {
            name,
            url: format!("http://127.0.0.1:{port}"),
            program: None,
            home,
            brokers,
            processes: 0,
            child: None,
        })
    }

    /// The name of the current process, which is also its key for the provider.
    pub(super) fn process(&self) -> String {
        format!("{}.{}", self.name, self.processes)
    }

    /// Starts the next process. The first one of all nodes activates the company.
    pub(super) fn start(&mut self, sampler: &Sampler) -> io::Result<()> {
        self.processes += 1;
        let log = File::options().create(true).append(true).open(self.home.join("log"))?;
        let mut command = Command::new(self.program.clone().map_or_else(program, Ok)?);
        command.arg0(CREWLET).arg("run").arg(self.home.join("node.yaml"));
        command.arg("--company").arg(self.home.with_file_name("company.json"));
        command.env("BROKERS", &self.brokers).env("PROVIDER_KEY", self.process()).env_remove("RUST_LOG");
        // Ctrl-C reaches the load generator only, which then stops its nodes.
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).kill_on_drop(true);
        sampler.set_node(&self.name, self.child.insert(command.spawn()?).id());
        Ok(())
    }

    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = self.child.as_ref().and_then(Child::id).and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(pid.ok_or_else(|| io::Error::other(format!("{} does not run", self.name)))?, signal)?)
    }

    /// Waits until the process ends by itself, and describes that with the last line of its log.
    pub(super) async fn failure(&mut self) -> String {
        let Some(child) = &mut self.child else { return format!("{} does not run", self.name) };
        let status = child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string());
        let log = fs::read_to_string(self.home.join("log")).unwrap_or_default();
        let last = log.lines().next_back().unwrap_or("its log is empty");
        format!("{} ended at its start ({status}): {last}", self.name)
    }

    /// Waits until the process has ended, and returns its exit status. `None` if it had to be killed.
    pub(super) async fn ended(&mut self, env: &Env) -> Option<i32> {
        let mut child = self.child.take()?;
        let ended = env.within(env.now() + ENDS_WITHIN, child.wait()).await;
        ended.ok()?.ok()?.code()
    }
}

/// A client for the API of nodes.
pub(crate) fn client() -> Result<Client, Unavailable> {
    // Another part of the process may have installed it.
    let _installed = rustls::crypto::ring::default_provider().install_default();
    Client::builder().timeout(ACCEPTS_WITHIN).build().map_err(|error| Unavailable::Client(error.to_string()))
}

/// Sends a message to a seat. Returns whether the node has accepted it.
pub(crate) async fn send(http: &Client, (node, token): (&str, &str), seat: &str, number: usize) -> bool {
    let message = json!({"text": super::account::text(number), "id": format!("delivery-{number}")});
    let request = http.post(format!("{node}/seats/{seat}/messages")).bearer_auth(token).json(&message);
    // Without an answer, the caller sends the message again. Its id prevents a second turn.
    let Ok(answer) = request.send().await else { return false };
    let accepted = answer.status() == StatusCode::ACCEPTED;
    // A connection whose answer was read serves the next message.
    accepted && answer.bytes().await.is_ok()
}

/// The outcome of a message, as a node shows it. `None` for a message that waits, or that the fleet does not know.
pub(super) async fn outcome(
    http: &Client,
    (node, token): (&str, &str),
    seat: &str,
    number: usize,
) -> reqwest::Result<Option<Outcome>> {
    #[derive(Deserialize)]
    struct Shown {
        outcome: Option<Ended>,
    }
    #[derive(Deserialize)]
    struct Ended {
        end: End,
        at: Timestamp,
        calls: Vec<ToolCall>,
    }
    let answer = http.get(format!("{node}/seats/{seat}/messages/delivery-{number}")).bearer_auth(token).send().await?;
    if answer.status() == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    let Some(Ended { end, at, calls }) = answer.error_for_status()?.json::<Shown>().await?.outcome else {
        return Ok(None);
    };
    let mut outcome = Outcome::new(end, at);
    outcome.calls = calls;
    Ok(Some(outcome))
}
