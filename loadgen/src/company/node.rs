//! A node of the company: this program or another build, started as `crewlet run`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use coordproto::record::outcome::{End, Outcome, ToolCall};
use engine::env::Env;
use jiff::Timestamp;
use reqwest::{Client, StatusCode};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::sampler::Sampler;
use crate::target::Unavailable;

/// The name under which this program is `crewlet`.
const CREWLET: &str = "crewlet";

/// The line in a node's log before the first line of a process. The name of the process follows.
pub(crate) const LOG_MARK: &str = "loadgen starts ";

/// The id of the key of a run that seals.
pub(super) const KEY_ID: &str = "loadgen";

/// How long a process may take to end: longer than a drain with a running turn.
const ENDS_WITHIN: Duration = Duration::from_secs(60);

/// How long a node may take to answer a message.
const ACCEPTS_WITHIN: Duration = Duration::from_secs(5);

/// How long an idle connection is kept. A node closes it after 15 s, and a request at that moment would get no answer.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Whether a scenario started this process as a node, or a node started it as the guard of an MCP server. Such a process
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
        crate::console::say(format_args!("{CREWLET}: this node will outlive its load generator: {error}"));
    }
    is_node
}

/// This program. Linux starts the one that runs, also when a build has replaced its file.
pub(crate) fn program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

/// Parses the path of a program, as a clap value parser.
pub(crate) fn other_program(input: &str) -> Result<PathBuf, String> {
    let path = fs::canonicalize(input).map_err(|error| error.to_string())?;
    let found = fs::metadata(&path).map_err(|error| error.to_string())?;
    let is_program = found.is_file() && found.permissions().mode() & 0o111 != 0;
    if is_program { Ok(path) } else { Err("the path of an executable file is expected".to_owned()) }
}

/// A TCP port for a node. It is below the system's range for outgoing connections, so it stays free between two processes.
pub(crate) struct Port {
    pub(crate) number: u16,
    /// The UDP port of the same number. It tells other runs that the port is taken, also while its node is down.
    _mark: UdpSocket,
}

impl Port {
    pub(crate) fn reserve() -> io::Result<Port> {
        // With the run's randomness, two runs at once would choose the same ports.
        let mut numbers = (0..100).map(|_| 10_000 + Env::system().below(20_000) as u16);
        let reserve = |number| {
            let port = Port { number, _mark: UdpSocket::bind(("127.0.0.1", number)).ok()? };
            TcpListener::bind(("127.0.0.1", number)).is_ok().then_some(port)
        };
        numbers.find_map(reserve).ok_or_else(|| io::Error::other("no port is free"))
    }
}

/// A free port for the API of a node that starts at once.
pub(crate) fn free_port() -> io::Result<u16> {
    Ok(Port::reserve()?.number)
}

/// `crewlet` as a child process. `other` is `None` for this program.
pub(crate) fn command(other: Option<&Path>) -> io::Result<Command> {
    let mut command = Command::new(other.map_or_else(program, |path| Ok(path.to_owned()))?);
    // Ctrl-C reaches the load generator only, which then stops its nodes.
    command.arg0(CREWLET).env_remove("RUST_LOG").process_group(0).stdin(Stdio::null()).kill_on_drop(true);
    Ok(command)
}

pub(crate) struct Node {
    pub(crate) name: String,
    /// The address of its API.
    pub(crate) url: String,
    /// The program of its next process. `None` for this program.
    pub(crate) program: Option<PathBuf>,
    /// The directory with its file and its log.
    pub(crate) home: PathBuf,
    /// Further variables of its processes.
    pub(crate) variables: Vec<(&'static str, std::ffi::OsString)>,
    /// The TTL with which its next file binds the seats.
    pub(crate) seat_ttl: Option<Duration>,
    /// The key of its next file.
    pub(crate) key: Option<String>,
    /// The URLs of the run's brokers, with the password. `None` for a node with its own broker.
    brokers: Option<String>,
    port: Port,
    /// How many processes it has had.
    processes: u32,
    child: Option<Child>,
}

impl Node {
    /// A node on the brokers of the run. `brokers` are their URLs, with the password.
    pub(crate) fn new(dir: &Path, name: String, brokers: String, settings: (Duration, &str)) -> io::Result<Node> {
        Node::without_file(dir, name)?.on(brokers, settings)
    }

    /// Writes its file for the brokers of the run.
    pub(crate) fn on(self, brokers: String, settings: (Duration, &str)) -> io::Result<Node> {
        let node = Node { brokers: Some(brokers), ..self };
        node.write_file(&json!({"type": "nats", "urls": ["${BROKERS}"]}), settings)?;
        Ok(node)
    }

    /// A node with its own broker. It needs [`Node::write_file`], and starts without a company.
    pub(crate) fn without_file(dir: &Path, name: String) -> io::Result<Node> {
        let (port, home) = (Port::reserve()?, dir.join(&name));
        let url = format!("http://127.0.0.1:{}", port.number);
        Ok(Node {
            name,
            url,
            program: None,
            home,
            variables: Vec::new(),
            seat_ttl: None,
            key: None,
            brokers: None,
            port,
            processes: 0,
            child: None,
        })
    }

    /// Gives the API's address to a new node with its own directory.
    pub(crate) fn rename(&mut self, name: String) {
        self.home.set_file_name(&name);
        (self.name, self.processes) = (name, 0);
    }

    /// Writes the file for the next process, with this section `stream`. The database is in the directory `data`.
    pub(crate) fn write_file(&self, stream: &Value, (lease_ttl, token): (Duration, &str)) -> io::Result<()> {
        fs::create_dir_all(self.home.join("data"))?;
        let mut file = json!({
            "node": {"id": self.name},
            "coordination": {"lease_ttl_seconds": lease_ttl.as_secs()},
            "stream": stream,
            "store": {"path": "data/node.db"},
            "api": {"port": self.port.number, "auth": {"tokens": [{"id": "loadgen", "token": token}]}},
        });
        if let Some(ttl) = self.seat_ttl {
            file["coordination"]["seat_ttl_seconds"] = ttl.as_secs().into();
        }
        if let Some(material) = &self.key {
            file["secrets"] = json!({"keys": [{"id": KEY_ID, "material": material}]});
        }
        fs::write(self.home.join("node.yaml"), file.to_string())
    }

    /// The name of the current process, which is also its key for the provider.
    pub(crate) fn process(&self) -> String {
        format!("{}.{}", self.name, self.processes)
    }

    /// Starts the next process. On the brokers of the run, the first one of all nodes activates the company.
    pub(crate) fn start(&mut self, sampler: &Sampler) -> io::Result<()> {
        self.processes += 1;
        let mut log = File::options().create(true).append(true).open(self.home.join("log"))?;
        // A kill may have cut off the last line.
        writeln!(log, "\n{LOG_MARK}{}", self.process())?;
        let mut command = command(self.program.as_deref())?;
        command.arg("run").arg(self.home.join("node.yaml")).env("PROVIDER_KEY", self.process());
        if let Some(brokers) = &self.brokers {
            command.arg("--company").arg(self.home.with_file_name("company.json")).env("BROKERS", brokers);
        }
        command.envs(self.variables.iter().cloned()).stdout(Stdio::null()).stderr(log);
        sampler.set_node(&self.name, self.child.insert(command.spawn()?).id());
        Ok(())
    }

    /// The id of its process. `None` once the end of that process was seen.
    pub(crate) fn pid(&self) -> Option<Pid> {
        self.child.as_ref().and_then(Child::id).and_then(|id| Pid::from_raw(id.cast_signed()))
    }

    pub(crate) fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(self.pid().ok_or_else(|| io::Error::other(format!("{} does not run", self.name)))?, signal)?)
    }

    /// The status of a process that has ended since the last call.
    pub(crate) fn try_end(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = self.child.as_mut().map(Child::try_wait).transpose()?.flatten();
        self.child.take_if(|_| status.is_some());
        Ok(status)
    }

    /// The last line of its log.
    pub(crate) fn last_line(&self) -> String {
        let log = fs::read_to_string(self.home.join("log")).unwrap_or_default();
        log.lines().next_back().filter(|line| !line.starts_with(LOG_MARK)).unwrap_or("its log is empty").to_owned()
    }

    /// Waits until the process ends by itself, and describes that with the last line of its log.
    pub(crate) async fn failure(&mut self) -> String {
        let Some(child) = &mut self.child else { return format!("{} does not run", self.name) };
        let status = child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string());
        format!("{} ended at its start ({status}): {}", self.name, self.last_line())
    }

    /// Waits until the process has ended, and returns its exit status. `None` if it had to be killed.
    pub(crate) async fn ended(&mut self, env: &Env) -> Option<i32> {
        let mut child = self.child.take()?;
        let ended = env.within(env.now() + ENDS_WITHIN, child.wait()).await;
        ended.ok()?.ok()?.code()
    }
}

/// A client for the API of nodes.
pub(crate) fn client() -> Result<Client, Unavailable> {
    // Another part of the process may have installed it.
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let builder = Client::builder().no_proxy().timeout(ACCEPTS_WITHIN).pool_idle_timeout(IDLE_MAX);
    builder.build().map_err(|error| Unavailable::Client(error.to_string()))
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
pub(crate) async fn outcome(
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
