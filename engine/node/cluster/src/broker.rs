//! The nats-server of one node: alone, or in a cluster with the servers of other hosts.
//!
//! [`NodeBroker`] starts a server that fails again, and refuses a damaged store. [`System`] asks that server about its streams and
//! links.
//!
//! Uses the processes and directories of [`engine::broker`]. Tests: `engine/node/tests/node/node_broker.rs`.

mod blocks;
mod damage;
mod disk_probe;
mod early_election;
mod membership;
mod node;
mod node_settings;
mod owner;
mod patrol;
mod raft;
mod raft_groups;
mod replica;
mod restart;
mod route_certificates;
mod server_file;
mod survivor;
mod system;

use std::path::PathBuf;

use engine::broker::BrokerError;

pub use self::damage::Damage;
pub use self::disk_probe::DiskProbe;
pub use self::membership::{MemberTags, Membership};
pub use self::node::{NodeBroker, NodeSettings};
pub use self::node_settings::{ClusterSettings, RouteTls, SECRET_BYTES_MIN};
pub use self::owner::{LoneData, is_directory_of};
pub use self::restart::{ServerState, Troubles};
pub use self::route_certificates::RouteCertificates;
pub use self::server_file::Joining;
pub use self::survivor::Survivor;
pub use self::system::System;

/// Why a node's server did not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeBrokerError {
    /// A failure that any embedded server can have.
    #[error(transparent)]
    Server(BrokerError),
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
}

impl<E: Into<BrokerError>> From<E> for NodeBrokerError {
    fn from(error: E) -> NodeBrokerError {
        NodeBrokerError::Server(error.into())
    }
}
