//! The embedded broker: finds or downloads nats-server, and runs a cluster of it.
//!
//! [`Cluster::start`] returns when a write through every member was acknowledged. [`resolve()`] chooses the binary.
//! [`Access`] describes how to connect, also to a NATS that runs elsewhere. A member that fails is reported and stays down
//! until the caller starts it.
//!
//! [`NodeBroker`] runs the one server of a node, alone or in a cluster with the servers of other hosts. It starts a server
//! that fails again, and refuses a damaged store. [`System`] asks that server about its streams and links.
//!
//! On macOS, members survive a parent that was killed by SIGKILL. The port of a stopped member can be taken there. Linux
//! prevents both.
//!
//! Tests: `engine/tests/engine/broker.rs`, `engine/tests/engine/broker_node.rs`, `engine/tests/engine/broker_binary.rs`,
//! `engine/tests/engine/broker_access.rs`.

mod access;
mod account;
mod blocks;
mod cluster;
mod config;
mod damage;
mod directory;
mod disk_probe;
mod early_election;
mod join;
mod kept;
mod member;
mod membership;
mod node;
mod node_settings;
mod output;
mod owner;
mod patrol;
mod pem;
mod ports;
mod process;
mod provision;
mod raft;
mod raft_groups;
mod ready;
mod replica;
mod resolve;
mod restart;
mod route_certificates;
mod routes;
mod secret;
mod series;
mod server_file;
mod survivor;
mod system;
mod trust;
mod wheel;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use coordproto::answer::BadArgument;

pub use access::{Access, AccessError, Auth, ClientCertificate, Tls};
pub(crate) use account::DEFAULT_PREFIX;
pub use cluster::Cluster;
pub use damage::Damage;
pub use disk_probe::DiskProbe;
pub use join::JoinCredential;
pub use member::Member;
pub use membership::{MemberTags, Membership};
pub use node::{NodeBroker, NodeSettings};
pub use node_settings::{ClusterSettings, RouteTls, SECRET_BYTES_MIN};
pub use owner::{LoneData, is_directory_of};
pub use process::Exit;
pub use resolve::{Binary, Lookup, Source, Tried, Unresolved, VERSION_MIN, is_supported, resolve};
pub use restart::{ServerState, Troubles};
pub use route_certificates::RouteCertificates;
pub use routes::{Route, Routes};
pub use secret::Secret;
pub use server_file::Joining;
pub use survivor::Survivor;
pub use system::System;
pub use trust::crypto_provider;

/// The settings of a cluster.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of servers: 1, 3 or 5.
    pub members: u8,
    /// Where the data is stored.
    pub store: Store,
    /// When the servers sync writes to disk.
    pub sync: SyncInterval,
    /// The time limit of [`Cluster::start`] and [`Member::start`].
    pub ready_within: Duration,
    /// Where to find nats-server.
    pub lookup: Lookup,
    /// How the members reach each other. Only fault tests change this.
    pub routes: Routes,
}

impl Settings {
    /// The defaults: a temporary directory, every write synced, 30 s to become ready, and the nats-server that the
    /// environment selects.
    pub fn new(members: u8) -> Settings {
        Settings {
            members,
            store: Store::Temporary,
            sync: SyncInterval::Always,
            ready_within: Duration::from_secs(30),
            lookup: Lookup::system(),
            routes: Routes::Direct,
        }
    }
}

/// Where the data of a cluster is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Store {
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
pub enum SyncInterval {
    /// Before they acknowledge a write.
    Always,
    /// At this interval. A power failure can lose acknowledged writes from the last interval.
    Every(Duration),
}

impl SyncInterval {
    fn check(self) -> Result<(), BadArgument> {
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
pub enum Storage {
    /// `file`.
    File,
    /// `memory`.
    Memory,
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Storage::File => "file",
            Storage::Memory => "memory",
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
    /// The directory has the data of another node, or of the same node outside this cluster.
    #[error("broker directory {}: holds the data of {written}, not of {asked}: use another directory. If this is the last member of a lost cluster, run `crewlet recover` instead", path.display())]
    OtherOwner {
        /// The directory.
        path: PathBuf,
        /// The owner of the data.
        written: String,
        /// The node that starts.
        asked: String,
    },
    /// The records of a node that ran alone did not reach its cluster. They are still in the directory.
    #[error("broker directory {}: cannot bring the records of the lone node into the cluster: {why}", path.display())]
    Growth {
        /// The directory.
        path: PathBuf,
        /// The cause, and what to do.
        why: String,
    },
    /// Files of the store are damaged, so the server would start with records missing.
    #[error("broker store damaged: {0}")]
    Damaged(Box<Damage>),
    /// No usable nats-server was found.
    #[error(transparent)]
    Binary(#[from] Unresolved),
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
        exit: Exit,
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
