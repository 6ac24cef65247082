//! One server of a cluster: start, stop, freeze and kill it.
//!
//! Uses `process` and `ready`. Tests: `engine/tests/engine/broker.rs`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use super::access::Access;
use super::ports::ReservedPort;
use super::process::{ProcessSpawner, ServerProcess};
use super::ready::ReadinessProber;
use super::{BrokerError, ServerExit};
use crate::env::Env;

/// How long a server may take to end after SIGTERM. Then it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check whether a server is frozen.
const FREEZE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// One server of a cluster. It keeps its ports and data when it is stopped and started. It never restarts by itself.
pub struct ClusterMember {
    pub index: usize,
    pub name: String,
    /// The nats-server executable.
    pub binary: PathBuf,
    /// The server's configuration file.
    pub config: PathBuf,
    /// The working directory, which contains the data.
    pub directory: PathBuf,
    /// The port for clients.
    pub client: ReservedPort,
    /// Keeps the port for routes reserved. `None` for a single server.
    pub _route: Option<ReservedPort>,
    /// Access to the account with the streams, through this member only.
    pub user: Access,
    /// Access to the account for readiness checks, through this member only.
    pub trial: Access,
    /// Access to the system account, through this member only.
    pub system: Access,
    /// The server's process, if it runs.
    pub slot: Arc<ServerProcess>,
    pub spawner: Arc<ProcessSpawner>,
    /// The time limit of [`ClusterMember::start`].
    pub ready_within: Duration,
    pub env: Env,
}

impl ClusterMember {
    /// The index of this member, from 0.
    pub fn index(&self) -> usize {
        self.index
    }

    /// The server's name: `n1` for the first.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The client URL, without user and password.
    pub fn client_url(&self) -> String {
        url(self.client.address())
    }

    /// The process id. `None` if the server does not run.
    pub fn pid(&self) -> Option<u32> {
        self.slot.pid()
    }

    /// Whether the process runs. A frozen process runs too.
    pub fn is_running(&self) -> bool {
        self.pid().is_some()
    }

    /// Kills the server (SIGKILL), and waits until it has ended. Does nothing if it does not run.
    ///
    /// # Errors
    /// If the system refuses the signal.
    pub async fn kill(&self) -> Result<(), BrokerError> {
        if let Some(run) = self.slot.kill().map_err(self.signal_error("kill"))? {
            self.slot.ended(run).await;
        }
        Ok(())
    }

    /// Stops the server (SIGTERM), and waits until it has ended. Kills it after 10 s. Continues a frozen server first. Does
    /// nothing if it does not run.
    ///
    /// # Errors
    /// If the system refuses the signal.
    pub async fn terminate(&self) -> Result<(), BrokerError> {
        let Some(run) = self.slot.terminate().map_err(self.signal_error("terminate"))? else { return Ok(()) };
        if self.env.within(self.env.now() + STOP_TIMEOUT, self.slot.ended(run)).await.is_err() {
            tracing::warn!(member = self.name, within_s = STOP_TIMEOUT.as_secs(), "broker_member_killed_at_stop");
            self.kill().await?;
        }
        Ok(())
    }

    /// Freezes the server (SIGSTOP), and waits until it is frozen. It keeps its connections and answers nothing. A busy
    /// server may still answer requests for a moment after the signal.
    ///
    /// # Errors
    /// If it does not run, or the system refuses the signal.
    pub async fn pause(&self) -> Result<(), BrokerError> {
        let run = self.slot.stop().map_err(self.signal_error("pause"))?.ok_or_else(|| self.not_running())?;
        while !self.slot.stopped(run).map_err(self.signal_error("pause"))? {
            self.env.sleep(FREEZE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Continues a frozen server (SIGCONT).
    ///
    /// # Errors
    /// If it does not run, or the system refuses the signal.
    pub fn resume(&self) -> Result<(), BrokerError> {
        match self.slot.resume().map_err(self.signal_error("resume"))? {
            Some(_run) => Ok(()),
            None => Err(self.not_running()),
        }
    }

    fn not_running(&self) -> BrokerError {
        BrokerError::Running { member: self.name.clone(), running: false }
    }

    /// Starts the server with its data and ports, and waits until it answers. It may still be behind the others: use
    /// [`EmbeddedCluster::ready`](super::EmbeddedCluster::ready) to wait for that.
    ///
    /// # Errors
    /// If it runs already, cannot be started, ends at once, or does not answer in time.
    pub async fn start(&self) -> Result<(), BrokerError> {
        let earlier_exits = self.exits().borrow().len();
        self.launch()?;
        let mut prober = ReadinessProber::new(std::slice::from_ref(self), &self.env, earlier_exits);
        prober.until_answering(self.ready_within).await
    }

    /// [`terminate`](ClusterMember::terminate), then [`start`](ClusterMember::start).
    ///
    /// # Errors
    /// As those two.
    pub async fn restart(&self) -> Result<(), BrokerError> {
        self.terminate().await?;
        self.start().await
    }

    /// Starts the process without waiting.
    pub fn launch(&self) -> Result<(), BrokerError> {
        let mut command = Command::new(&self.binary);
        command.arg("-c").arg(&self.config).current_dir(&self.directory);
        let launched = self.slot.launch(&self.spawner, command).map_err(|source| BrokerError::Spawn {
            member: self.name.clone(),
            binary: self.binary.clone(),
            source,
        })?;
        let Some(pid) = launched else {
            return Err(BrokerError::Running { member: self.name.clone(), running: true });
        };
        tracing::info!(member = self.name, pid, url = self.client_url(), "broker_member_start");
        Ok(())
    }

    /// The exits of all servers of the cluster.
    pub fn exits(&self) -> tokio::sync::watch::Receiver<Vec<ServerExit>> {
        self.slot.exits()
    }

    fn signal_error(&self, attempt: &'static str) -> impl FnOnce(std::io::Error) -> BrokerError {
        let member = self.name.clone();
        move |source| BrokerError::Signal { attempt, member, source }
    }
}

impl Drop for ClusterMember {
    fn drop(&mut self) {
        self.slot.clear();
    }
}

/// The client URL of a port on this host.
pub fn url(mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
    }
    format!("nats://{address}")
}
