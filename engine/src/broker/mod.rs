//! How a client reaches a NATS: [`Access`] has its addresses, credentials and TLS settings.
//!
//! The rest of this module is the broker of [`embedded`](crate::embedded): it finds or downloads nats-server, and runs a cluster
//! of it. A member that fails is reported, and stays down until the caller starts it. On macOS, members survive a parent that was
//! killed by SIGKILL, and another program can take the port of a stopped member. Linux prevents both.
//!
//! The node supervises its own server in `engine/node/cluster/src/broker`. The hidden modules are public for that crate.
//!
//! Tests: `engine/tests/engine/broker.rs`, `engine/tests/engine/broker_binary.rs`,
//! `engine/tests/engine/broker_access.rs`.

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod access;
mod account;
mod cluster;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod config;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod directory;
mod join;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod kept;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod member;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod output;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod pem;
mod ports;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod process;
mod provision;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod ready;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod resolve;
mod routes;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod secret;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod series;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod trust;
mod wheel;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use coordproto::answer::BadArgument;

pub use access::{Access, AccessError, Auth, ClientCertificate, Tls};
pub(crate) use account::DEFAULT_PREFIX;
#[doc(hidden)]
pub use cluster::EmbeddedCluster;
pub use join::JoinCredential;
#[doc(hidden)]
pub use member::ClusterMember;
#[doc(hidden)]
pub use process::ServerExit;
#[doc(hidden)]
pub use resolve::{
    BinaryLookup, BinarySource, FailedLookup, NoServerFound, ServerBinary, VERSION_MIN, is_supported, resolve,
};
#[doc(hidden)]
pub use routes::{Route, Routes};
pub use secret::Secret;
#[doc(hidden)]
pub use trust::crypto_provider;

/// The settings of a cluster.
#[derive(Clone, Debug)]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub struct ClusterOptions {
    /// The number of servers: 1, 3 or 5.
    pub members: u8,
    /// Where the data is stored.
    pub store: DataLocation,
    /// When the servers sync writes to disk.
    pub sync: SyncInterval,
    /// The time limit of [`EmbeddedCluster::start`] and [`ClusterMember::start`].
    pub ready_within: Duration,
    /// Where to find nats-server.
    pub lookup: BinaryLookup,
    /// How the members reach each other. Only fault tests change this.
    pub routes: Routes,
}

impl ClusterOptions {
    /// The defaults: a temporary directory, every write synced, 30 s to become ready, and the nats-server that the
    /// environment selects.
    pub fn new(members: u8) -> ClusterOptions {
        ClusterOptions {
            members,
            store: DataLocation::Temporary,
            sync: SyncInterval::Always,
            ready_within: Duration::from_secs(30),
            lookup: BinaryLookup::system(),
            routes: Routes::Direct,
        }
    }
}

/// Where the data of a cluster is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub enum DataLocation {
    /// In memory. It is lost when the servers stop. Configuration files still use a temporary directory.
    Memory,
    /// In a directory that is deleted when the cluster stops. After a SIGKILL, the next start deletes it.
    Temporary,
    /// In this directory, which is kept, with the clients' ports and passwords. It serves one cluster at a time, always with the
    /// same number of members.
    Kept(PathBuf),
}

/// When the servers sync writes to disk (`sync_interval`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub enum SyncInterval {
    /// Before they acknowledge a write.
    Always,
    /// At this interval. A power failure can lose acknowledged writes from the last interval.
    Every(Duration),
}

impl SyncInterval {
    /// Checks the interval.
    ///
    /// # Errors
    /// An interval below 1 ms.
    pub fn check(self) -> Result<(), BadArgument> {
        match self {
            SyncInterval::Every(interval) if interval < Duration::from_millis(1) => {
                Err(BadArgument::new("sync interval", format!("{interval:?}"), "at least 1ms, or always"))
            }
            SyncInterval::Always | SyncInterval::Every(_) => Ok(()),
        }
    }
}

impl fmt::Display for SyncInterval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SyncInterval::Always => f.write_str("always"),
            SyncInterval::Every(interval) => write!(f, "{interval:?}"),
        }
    }
}

/// The storage type for new streams (`storage` in a stream's configuration).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub enum StreamStorage {
    /// `file`.
    File,
    /// `memory`.
    Memory,
}

impl fmt::Display for StreamStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StreamStorage::File => "file",
            StreamStorage::Memory => "memory",
        })
    }
}

/// Why a broker did not start, or an operation on a member failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BrokerError {
    /// A setting is invalid.
    #[error(transparent)]
    Settings(#[from] BadArgument),
    /// A certificate file cannot be read.
    #[error(transparent)]
    Certificate(#[from] AccessError),
    /// A port of the node cannot be used, usually because another program listens on it.
    #[error(
        "broker port {} for {what}: {source}{}",
        address,
        kept.as_ref().map_or_else(String::new, |file| format!("; the port is chosen in {}", file.display()))
    )]
    Port {
        /// The address.
        address: std::net::SocketAddr,
        /// Who connects to it.
        what: &'static str,
        /// The file that contains the port, if the engine chose it.
        kept: Option<PathBuf>,
        /// The cause.
        source: io::Error,
    },
    /// No usable nats-server was found.
    #[error(transparent)]
    Binary(#[from] NoServerFound),
    /// The server is older than the one that wrote the store, so it could drop records.
    #[error(
        "broker directory {}: nats-server {version} does not start on this store, because {why}. Set \
         CREWLET_NATS_SERVER to the path of the server that ran on it, or restore a backup into an empty store",
        path.display()
    )]
    OlderServer {
        /// The server's directory.
        path: PathBuf,
        /// The version of the server that would start.
        version: String,
        /// What is known about the server that wrote the store.
        why: String,
    },
    /// The executable has changed since the node chose it, so the node's checks of the store may not fit it.
    #[error("the node's nats-server has changed, so restart the node: {why}")]
    ServerReplaced {
        /// The path, and what it reports now.
        why: String,
    },
    /// A file or directory of the broker cannot be used.
    #[error("broker directory: {attempt} {}: {source}", path.display())]
    Directory {
        /// The attempted action.
        attempt: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another cluster uses the directory.
    #[error("broker directory {}: in use by another broker (process {holder})", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process id of the other broker.
        holder: String,
    },
    /// The directory belongs to a cluster with another number of members.
    #[error("broker directory {}: holds a cluster of {written} members, not {asked}", path.display())]
    OtherSize {
        /// The directory.
        path: PathBuf,
        /// The number of members in the directory.
        written: String,
        /// The requested number of members.
        asked: u8,
    },
    /// The operating system refused something that every start needs.
    #[error("broker: {attempt}: {source}")]
    System {
        /// The attempted action.
        attempt: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// A server process could not be started.
    #[error("broker member {member}: start {}: {source}", binary.display())]
    Spawn {
        /// The member.
        member: String,
        /// The executable.
        binary: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A server ended before it was ready.
    #[error(
        "broker member {} (process {}) ended before it was ready: {}; it last said:\n  {}",
        exit.member, exit.pid, exit.status, exit.last_lines.join("\n  ")
    )]
    Exited {
        /// The exit.
        exit: ServerExit,
    },
    /// The cluster is not ready in time.
    #[error("broker not ready after {} ms: {standing}", within.as_millis())]
    NotReady {
        /// The time limit.
        within: Duration,
        /// The progress, for example `2 of 3 members, no meta leader`.
        standing: String,
    },
    /// The member runs already, or does not run, and the operation needs the opposite.
    #[error("broker member {member}: {}", if *running { "runs already" } else { "does not run" })]
    Running {
        /// The member.
        member: String,
        /// Whether it runs.
        running: bool,
    },
    /// The operating system refused a signal to a server.
    #[error("broker member {member}: {attempt}: {source}")]
    Signal {
        /// The attempted action.
        attempt: &'static str,
        /// The member.
        member: String,
        /// The cause.
        source: io::Error,
    },
}
