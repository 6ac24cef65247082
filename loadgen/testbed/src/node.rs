//! One node: its directory, and its processes, of which one runs at a time. Tests: every process test.

use std::any::Any;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use engine::broker::{Access, Tls};
use engine::env::Env;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::process;

/// The name under which `loadgen` is `crewlet`.
pub const CREWLET: &str = "crewlet";

/// The line in a node's log before the first line of a process. The name of the process follows.
pub const LOG_MARK: &str = "loadgen starts ";

/// Where a fleet keeps a certificate and a join credential that all its members share.
pub(crate) const SHARED_FILES: &str = "init/n1";

/// How long a process may take to end: longer than a drain with a running turn.
const ENDS_WITHIN: Duration = Duration::from_secs(60);

/// This program. Linux starts the one that runs, also when a build has replaced its file.
pub fn program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

/// `crewlet` as a child process. `other` is `None` for this program.
pub fn command(other: Option<&Path>) -> io::Result<Command> {
    let mut command = Command::new(other.map_or_else(program, |path| Ok(path.to_owned()))?);
    // Ctrl-C reaches the load generator only, which then stops its nodes.
    command.arg0(CREWLET).env_remove("RUST_LOG").process_group(0).stdin(Stdio::null()).kill_on_drop(true);
    Ok(command)
}

/// How long a client that can try another node waits for one.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A client for the APIs of nodes. It trusts only the CA in this file.
#[cfg(feature = "http")]
pub fn http(ca: Option<&Path>, timeout: Duration) -> io::Result<reqwest::Client> {
    // Another part of the process may have installed it.
    let _installed = engine::broker::crypto_provider().install_default();
    let roots = reqwest::Certificate::from_pem_bundle(&ca.map(fs::read).transpose()?.unwrap_or_default());
    let client = reqwest::Client::builder().no_proxy().tls_certs_only(roots.map_err(io::Error::other)?);
    // A node closes an idle connection after 15 s, and a request at that moment would get no answer.
    client.timeout(timeout).pool_idle_timeout(Duration::from_secs(10)).build().map_err(io::Error::other)
}

/// A node's process. The broker of a member would outlive it for a moment, and write to a directory that is being deleted.
struct Running(Child);

impl Running {
    fn kill_brokers(&self) {
        for broker in self.0.id().into_iter().flat_map(process::descendants).filter(|pid| process::is_broker(*pid)) {
            let _gone = process::signal(broker, Signal::KILL);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill_brokers();
    }
}

/// Dropping it kills its process.
#[derive(Default)]
pub struct Node {
    pub name: String,
    /// The directory with its file, and with its standard output and error as `out` and `log`.
    pub home: PathBuf,
    /// Its broker's directory.
    pub store_dir: PathBuf,
    pub url: String,
    pub token: String,
    /// The CA of an API with TLS.
    pub ca: Option<PathBuf>,
    /// The build of its next process. `None` for this program.
    pub program: Option<PathBuf>,
    pub args: Vec<OsString>,
    pub variables: Vec<(&'static str, OsString)>,
    /// Its fleet's ports and relays, which must last as long as it does.
    pub(crate) reserved: Option<Box<dyn Any + Send + Sync>>,
    processes: u32,
    child: Option<Running>,
}

impl Node {
    /// `crewlet` with these arguments, not yet started.
    pub fn new(home: &Path, args: impl IntoIterator<Item: Into<OsString>>) -> Node {
        Node { home: home.to_owned(), args: args.into_iter().map(Into::into).collect(), ..Node::default() }
    }

    /// The name of the current process, such as `n1.2`.
    pub fn process(&self) -> String {
        format!("{}.{}", self.name, self.processes)
    }

    /// Starts the next process. Its name goes into the log, and into `PROVIDER_KEY`, so that a provider sees which process calls.
    pub fn start(&mut self) -> io::Result<()> {
        if self.pid().is_some_and(process::is_alive) {
            return Err(io::Error::other(format!("{} runs already", self.name)));
        }
        self.processes += 1;
        // A kill may have cut off the last line.
        writeln!(self.append("log")?, "\n{LOG_MARK}{}", self.process())?;
        let mut command = command(self.program.as_deref())?;
        self.start_as(command.env("PROVIDER_KEY", self.process()))
    }

    /// Starts a process without a name. `command` is `crewlet`, or a wrapper whose last argument it is.
    pub fn start_as(&mut self, command: &mut Command) -> io::Result<()> {
        command.args(&self.args).envs(self.variables.iter().cloned()).kill_on_drop(true);
        self.child = Some(Running(
            command.stdin(Stdio::null()).stdout(self.append("out")?).stderr(self.append("log")?).spawn()?,
        ));
        Ok(())
    }

    fn append(&self, name: &str) -> io::Result<File> {
        fs::create_dir_all(&self.home)?;
        File::options().create(true).append(true).open(self.home.join(name))
    }

    /// A file of its home. A missing one is empty.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.home.join(name)).unwrap_or_default()
    }

    /// `None` once the end of the process was seen.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(|child| child.0.id())
    }

    pub fn broker_pid(&self) -> Option<u32> {
        process::children(self.pid()?).into_iter().find(|child| process::is_broker(*child))
    }

    /// The login of the user `crewlet` or `system` at its own broker.
    pub fn broker_access(&self, user: &str) -> io::Result<Access> {
        let mut file = fs::read_to_string(self.store_dir.join("server/nats.conf"))?;
        let mut tls = Tls::default();
        if file.contains("users.conf") {
            file += &fs::read_to_string(self.store_dir.join("server/users.conf"))?;
            tls.ca = self.ca.clone().or_else(|| Some(self.home.parent()?.join(SHARED_FILES).join("ca.pem")));
        }
        let quoted = |after: &str| file.split_once(after)?.1.split('"').nth(1);
        let login = quoted("listen:").zip(quoted(&format!("user: \"{user}\", password:")));
        let (address, password) = login.ok_or(io::ErrorKind::InvalidData)?;
        Access::external(&format!("nats://{user}:{password}@{address}"), None, tls).map_err(io::Error::other)
    }

    /// Asks the leader of a bucket to hand over to this member. Succeeds if it leads already, and all replicas are current.
    pub async fn try_lead(&self, bucket: &str) -> Result<(), Box<dyn std::error::Error>> {
        let access = self.broker_access("crewlet")?;
        let options = access.connect_options().await?.request_timeout(Some(Duration::from_secs(1)));
        let client = Box::pin(options.connect(access.urls())).await?;
        let ask = |verb: &str, body: Value| {
            client.request(format!("$JS.API.STREAM.{verb}.KV_crewlet_{bucket}"), body.to_string().into())
        };
        let info: Value = serde_json::from_slice(&ask("INFO", json!({})).await?.payload)?;
        let group = info.get("cluster").ok_or_else(|| info["error"].to_string())?;
        if group["leader"] != *self.name {
            ask("LEADER.STEPDOWN", json!({"placement": {"preferred": self.name}})).await?;
        } else if group["replicas"].as_array().into_iter().flatten().all(|replica| replica["current"] == true) {
            return Ok(());
        }
        Err(format!("not yet: {group}").into())
    }

    /// In a cluster, SIGKILL hits the broker too, as the loss of a machine does. It would otherwise hand over without an election.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let is_in_cluster =
            || fs::read_to_string(self.store_dir.join("owner")).is_ok_and(|it| it.contains(" of cluster "));
        if let Some(child) = self.child.as_ref().filter(|_| signal == Signal::KILL && is_in_cluster()) {
            // The node must not start another broker.
            self.signal(Signal::STOP)?;
            child.kill_brokers();
        }
        Ok(process::signal(self.pid().ok_or_else(|| io::Error::other(format!("{} does not run", self.name)))?, signal)?)
    }

    /// Kills the process, and waits until it and its broker have ended.
    pub async fn kill(&mut self, env: &Env) -> io::Result<()> {
        let broker = self.broker_pid();
        self.signal(Signal::KILL)?;
        self.ended(env).await;
        let gone = async {
            while broker.is_some_and(process::is_alive) {
                env.sleep(Duration::from_millis(10)).await;
            }
        };
        env.within(env.now() + ENDS_WITHIN, gone).await.map_err(io::Error::other)
    }

    /// Waits for the end of the process. It can be asked again.
    pub async fn exit(&mut self) -> io::Result<ExitStatus> {
        self.child.as_mut().ok_or_else(|| io::Error::other("it does not run"))?.0.wait().await
    }

    /// The status of a process that has ended since the last call.
    pub fn try_end(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = self.child.as_mut().map(|child| child.0.try_wait()).transpose()?.flatten();
        self.child.take_if(|_| status.is_some());
        Ok(status)
    }

    /// The last line of its log.
    pub fn last_line(&self) -> String {
        let log = self.read("log");
        log.lines().next_back().filter(|line| !line.starts_with(LOG_MARK)).unwrap_or("its log is empty").to_owned()
    }

    /// Waits until the process ends by itself, and describes that with the last line of its log.
    pub async fn failure(&mut self) -> String {
        let status = self.exit().await.map_or_else(|error| error.to_string(), |status| status.to_string());
        format!("{} ended at its start ({status}): {}", self.name, self.last_line())
    }

    /// Waits until the process has ended, and returns its exit status. `None` if it had to be killed.
    pub async fn ended(&mut self, env: &Env) -> Option<i32> {
        let mut child = self.child.take()?;
        let ended = env.within(env.now() + ENDS_WITHIN, child.0.wait()).await;
        ended.ok()?.ok()?.code()
    }
}
