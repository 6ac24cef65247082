//! Supervises a node's server: starts it again when it ends or cannot write, and stops it when its store is damaged.
//!
//! The server keeps its data, port and passwords, so clients reconnect by themselves. The wait between two starts grows, and
//! is random. A lost quorum restarts nothing. Uses `damage` and `patrol`. Tests: `engine/node/tests/node/node_broker.rs`,
//! `engine/node/tests/node/faults.rs` and in this file.

use std::future::pending;
use std::io::{self, Write};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use engine::backoff::Backoff;
use engine::broker::member::ClusterMember;
use engine::broker::output::ServerAlarm;
use engine::broker::ready::ReadinessProber;
use engine::broker::{BrokerError, ServerBinary, ServerExit};
use engine::tasks;
use rustix::process::{Resource, getrlimit};
use tokio::sync::watch;

use super::damage::{self, Checks, Damage, Findings, Notes};
use super::system::System;
use super::{NodeBrokerError, patrol};

/// The longest wait before the first start, and before any start. A server that ran for longer counts as healthy again.
const AFTER_EXIT: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// The same after a write error. The old process still routes requests, so these waits cost less.
const AFTER_WRITE_ERROR: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(60));

/// The size of the write that tests the disk, and how often it is tried.
const TRIAL_BYTES: usize = 1 << 20;
const TRIAL_EVERY: Duration = Duration::from_secs(1);
/// A disk that has refused a write hangs, if a later one takes this long.
const HUNG_AFTER: Duration = Duration::from_secs(10);
/// How long a new process must run before a write error counts as over. After a repeated error, that spans a renewal.
const HEALED_AFTER: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(20));

/// Whether a node's server runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerState {
    /// The server answers clients. A quorum of the cluster may still be missing.
    Running,
    /// The server ended, and is being started again.
    Restarting {
        /// The number of this start, from 1.
        attempt: u32,
        /// Why the server does not run.
        why: String,
    },
}

/// What is wrong with the store of a node's server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Troubles {
    /// The server's words about a failed write. It then refuses later writes, until it is started again.
    pub write_error: Option<String>,
    /// The damage that keeps the server from starting.
    pub damage: Option<Damage>,
}

/// Verifies the store, starts the server, and waits until it answers. While it runs without an answer, this only logs: it may
/// be loading a large store.
pub(super) async fn start(server: &ClusterMember, checks: Checks) -> Result<(), NodeBrokerError> {
    let home = server.directory.clone();
    let now = server.env.wall();
    tasks::blocking(move || damage::check(&home, checks, now)).await?;
    let since = server.exits().borrow().len();
    server.launch()?;
    let mut prober = ReadinessProber::new(std::slice::from_ref(server), &server.env, since);
    loop {
        match prober.until_answering(server.ready_within).await {
            Err(BrokerError::NotReady { within, .. }) => {
                tracing::warn!(server = server.name(), waited_s = within.as_secs(), "broker_server_slow_to_start");
            }
            answering => return Ok(answering?),
        }
    }
}

/// The supervisor of one server.
pub(super) struct Supervisor {
    pub(super) server: Arc<ClusterMember>,
    pub(super) system: System,
    /// The executable, as the node found it at its start.
    pub(super) binary: ServerBinary,
    pub(super) checks: Checks,
    /// The unhandled exits.
    pub(super) exits: watch::Sender<Vec<ServerExit>>,
    pub(super) state: watch::Sender<ServerState>,
    pub(super) troubles: watch::Sender<Troubles>,
}

/// Why a run of the server is over.
enum End {
    Exit(ServerExit),
    WriteError(String),
    Damage(Findings),
}

impl Supervisor {
    /// Restarts the server until this task ends.
    pub(super) async fn run(self) {
        let env = &self.server.env;
        let home = &self.server.directory;
        let mut attempt = 0;
        let mut write_errors = 0;
        loop {
            let running_since = env.now();
            let mut notes = Notes::read(home).unwrap_or_default();
            let end = Box::pin(self.until_end(&mut notes, write_errors)).await;
            let ran = env.now().since(running_since);
            attempt = if ran > AFTER_EXIT.limit(u32::MAX) { 0 } else { attempt };
            write_errors = if ran > AFTER_WRITE_ERROR.limit(u32::MAX) { 0 } else { write_errors };
            let why = match end {
                End::Exit(exit) => ended(&exit),
                End::WriteError(error) => {
                    self.troubles.send_modify(|troubles| troubles.write_error = Some(error.clone()));
                    write_errors += 1;
                    self.until_writable(Notes { write_failed: true, ..notes }, write_errors).await;
                    format!("a write failed: {error}")
                }
                End::Damage(found) => {
                    self.note(Notes { found, ..notes }).await;
                    "its store is damaged".to_owned()
                }
            };
            if let Err(error) = self.server.terminate().await {
                tracing::error!(member = self.server.name(), %error, "broker_member_not_killed");
            }
            Box::pin(self.start_again(why, &mut attempt)).await;
        }
    }

    async fn until_end(&self, notes: &mut Notes, write_errors: u32) -> End {
        let unexpected = |exits: &Vec<ServerExit>| exits.iter().rev().find(|exit| !exit.expected).cloned();
        let mut exits = self.exits.subscribe();
        let mut alarms = self.server.slot.alarms();
        let exit = async { unexpected(&*exits.wait_for(|exits| unexpected(exits).is_some()).await.ok()?) };
        let alarm = async { alarms.wait_for(Option::is_some).await.ok()?.clone() };
        let healed = async {
            self.server.env.sleep(if write_errors > 1 { HEALED_AFTER.1 } else { HEALED_AFTER.0 }).await;
            self.troubles.send_if_modified(|troubles| troubles.write_error.take().is_some());
            pending().await
        };
        tokio::select! {
            // A failed write explains a cut record, and an exit.
            biased;
            Some(alarm) = alarm => match alarm {
                ServerAlarm::Write(error) => End::WriteError(error),
                ServerAlarm::Damage(file) => End::Damage([(file, "the broker found a broken record".to_owned())].into()),
            },
            Some(exit) = exit => End::Exit(exit),
            Some(why) = self.system.distrusted() => End::Damage([("data".into(), why)].into()),
            found = patrol::run(&self.server, &self.system, notes, self.checks.is_member), if self.checks.knows_format => End::Damage(found),
            never = healed => never,
        }
    }

    /// Waits for the back-off, and until the disk takes a write.
    async fn until_writable(&self, notes: Notes, write_errors: u32) {
        let env = &self.server.env;
        self.note(notes.clone()).await;
        env.sleep(AFTER_WRITE_ERROR.after(write_errors.saturating_sub(1), env)).await;
        loop {
            let data = self.server.directory.join("data");
            match self.on_disk(move || try_write(&data)).await {
                // The disk may have refused the first note.
                Ok(()) => return self.note(notes).await,
                Err(error) => tracing::debug!(%error, "broker_disk_refuses_writes"),
            }
            env.sleep(TRIAL_EVERY).await;
        }
    }

    async fn note(&self, notes: Notes) {
        let home = self.server.directory.clone();
        self.on_disk(move || notes.write(&home)).await;
    }

    /// Writes to a disk that has failed. If it now hangs, this kills the server, which would otherwise stay a leader.
    async fn on_disk<T: Send + 'static>(&self, write: impl FnOnce() -> T + Send + 'static) -> T {
        let ClusterMember { env, slot, .. } = &*self.server;
        let mut written = pin!(tasks::blocking(write));
        if let Ok(result) = env.within(env.now() + HUNG_AFTER, &mut written).await {
            return result;
        }
        match slot.crash() {
            Ok(false) => {}
            Ok(true) => tracing::error!(member = self.server.name(), "broker_disk_hangs"),
            Err(error) => tracing::error!(member = self.server.name(), %error, "broker_member_not_killed"),
        }
        written.await
    }

    async fn start_again(&self, mut why: String, attempt: &mut u32) {
        let Supervisor { server, exits, state, troubles, .. } = self;
        loop {
            *attempt = attempt.saturating_add(1);
            let wait = AFTER_EXIT.after(attempt.saturating_sub(1), &server.env);
            let attempt = *attempt;
            let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            tracing::warn!(server = server.name(), attempt, wait_ms, why, "broker_server_restarting");
            state.send_replace(ServerState::Restarting { attempt, why });
            let damage = troubles.borrow().damage.clone();
            match damage {
                Some(damage) => damage.wait(&server.env).await,
                None => server.env.sleep(wait).await,
            }
            // Forget the handled exits, so that they do not fill the memory. A stop may wait for the last one.
            exits.send_modify(|exits| *exits = exits.pop().filter(|exit| exit.expected).into_iter().collect());
            let started = async {
                self.binary.check_unchanged(&server.env).await?;
                start(server, self.checks).await
            };
            why = match started.await {
                Ok(()) => break,
                Err(NodeBrokerError::Server(BrokerError::Exited { exit })) => ended(&exit),
                Err(NodeBrokerError::Damaged(damage)) => {
                    troubles.send_modify(|troubles| troubles.damage = Some(*damage));
                    "its store is damaged".to_owned()
                }
                Err(error) => error.to_string(),
            };
        }
        tracing::info!(server = server.name(), attempt = *attempt, "broker_server_restarted");
        troubles.send_if_modified(|troubles| troubles.damage.take().is_some());
        state.send_replace(ServerState::Running);
    }
}

/// Writes and syncs a file without a name.
fn try_write(directory: &Path) -> io::Result<()> {
    // A write beyond this limit would end the node with SIGXFSZ.
    if getrlimit(Resource::Fsize).current.is_some_and(|limit| limit < TRIAL_BYTES as u64) {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let mut file = tempfile::tempfile_in(directory)?;
    file.write_all(&vec![1; TRIAL_BYTES])?;
    file.sync_data()
}

fn ended(exit: &ServerExit) -> String {
    format!("process {} ended: {}", exit.pid, exit.status)
}
