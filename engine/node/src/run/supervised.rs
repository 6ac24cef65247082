//! What a node tells the parent of `--supervise`, and how that parent frees the leases of a node that has died.
//!
//! `docs/internals/cluster.md` has the reasons. Uses `earlier` and [`crewlet_cluster::witness`]. Tests:
//! `engine/node/tests/node/faults/crashes.rs`.

use std::fs::File;
use std::io::{self, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use crewlet_cluster::broker::{Joining, NodeBroker};
use crewlet_cluster::witness;
use crewlet_state::fleet_store::{FleetStore, node_of};
use engine::env::Env;
use engine::failover;
use futures_util::future::OptionFuture;
use sd_notify::NotifyState;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;

use super::{RunError, earlier};
use crate::config::{Broker, Settings};

/// Begins the line with the owner of the node's leases. All other lines are for the service manager.
const OWNER: &str = "OWNER=";

/// The restart of the node waits for the release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a witness waits for its links. Members dial once a second.
const WITNESS_LINK_TIMEOUT: Duration = Duration::from_secs(2);
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(50);

static TO_PARENT: OnceLock<File> = OnceLock::new();

/// The parent's end of a pipe from its node.
pub(crate) struct Parent {
    /// The path at which the node opens the pipe. So the node's children inherit nothing.
    pub(crate) name: String,
    lines: Receiver,
    writer: PipeWriter,
}

impl Parent {
    /// Also makes this process the parent of the node's orphans.
    pub(crate) fn listen() -> io::Result<Parent> {
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let own =
            std::fs::canonicalize("/proc/self").map_err(|_| io::Error::other("--supervise needs Linux and /proc"))?;
        let (reader, writer) = io::pipe()?;
        let name = format!("{}/fd/{}", own.display(), writer.as_raw_fd());
        Ok(Parent { name, lines: Receiver::from_owned_fd(reader.into())?, writer })
    }

    /// Passes the node's notifications on until it has `ended`. Returns the owner of its leases too.
    pub(crate) async fn relay<T>(self, ended: impl Future<Output = T>) -> (T, Option<String>) {
        let read = async {
            let mut lines = BufReader::new(self.lines).lines();
            let mut owner = None;
            while let Ok(Some(line)) = lines.next_line().await {
                match line.strip_prefix(OWNER) {
                    Some(name) => owner = Some(name.to_owned()),
                    None => super::notify_manager(&[NotifyState::Custom(&line)]),
                }
            }
            owner
        };
        let end = async {
            let _open = self.writer;
            ended.await
        };
        tokio::join!(end, read)
    }
}

/// Makes this node report to its parent, and die with it. The pipe of a parent that has died already does not open.
pub(crate) fn follow(pipe: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    let pipe = File::options().write(true).open(pipe)?;
    // A parent that is stopped must not stop the node.
    rustix::io::ioctl_fionbio(&pipe, true)?;
    TO_PARENT.get_or_init(|| pipe);
    Ok(())
}

/// Sends notifications for the service manager to the parent. `None` without a parent.
pub(super) fn notify_parent(states: &[NotifyState<'_>]) -> Option<io::Result<()>> {
    let mut pipe = TO_PARENT.get()?;
    Some(states.iter().try_for_each(|state| pipe.write_all((state.to_string().replace('\n', " ") + "\n").as_bytes())))
}

/// Tells the parent whose leases it has to free if this process dies.
pub(super) fn tell_owner(owner: &str) {
    // If the write fails, the leases of a dead process end by their TTL.
    let _sent = notify_parent(&[NotifyState::Custom(&format!("{OWNER}{owner}"))]);
}

/// Frees the leases of a process that has ended with all its children. After a failure they end by their TTL.
pub(crate) async fn release(env: &Env, settings: Settings, joining: &Joining, process: &str) {
    let error =
        match env.within(env.now() + RELEASE_TIMEOUT, Box::pin(try_release(env, settings, joining, process))).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the members did not answer in time".to_owned(),
        };
    tracing::warn!(error, "earlier_leases_not_released");
}

async fn try_release(env: &Env, settings: Settings, joining: &Joining, process: &str) -> Result<(), RunError> {
    let node = node_of(process);
    let mut members = settings.broker.members(&settings.node);
    members.retain(|member| *member != node);
    let (access, witness) = match settings.broker {
        Broker::External(access) => (access, None),
        Broker::Embedded(own) if own.cluster.is_some() => {
            let server = witness::start(env, &own, joining).await?;
            // A member that does not link in time is probably down, and then leads no bucket.
            let _elapsed = env.within(env.now() + WITNESS_LINK_TIMEOUT, until_linked(env, &server, members)).await;
            (server.access().clone(), Some(server))
        }
        // No other node could take the seats.
        Broker::Embedded(_) | Broker::None => return Ok(()),
    };
    let connect = engine::connect_to(access).on_callers_runtime().node(&node).lease_ttl(settings.lease_ttl);
    let store = FleetStore::connect(settings.replicas.into_iter().fold(connect, engine::Connect::replicas)).await?;
    failover::wait(env, earlier::release_of(&store, &[process.to_owned()])).await?;
    engine::coordination::balancer::announce_end(env, store.broadcast(), &node).await;
    // Closing the connection would drop messages that are still buffered. The reply to this read proves that they left.
    store.holder(&format!("node:{node}")).await?;
    drop(store);
    Ok(OptionFuture::from(witness.map(NodeBroker::stop)).await.unwrap_or(Ok(()))?)
}

async fn until_linked(env: &Env, server: &NodeBroker, members: Vec<String>) {
    let members = members.into_iter().collect();
    while !matches!(server.system().reached(&members).await, Ok(reached) if reached.values().all(|is| *is)) {
        env.sleep(LINK_POLL_INTERVAL).await;
    }
}
