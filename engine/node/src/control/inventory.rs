//! What the fleet is called, where its nodes are, how much they work, and how old its backup is.
//!
//! Uses the nodes' presence. Tests: `engine/node/tests/node/live/views.rs`, `dashboards/tests/browser`.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::presence::Presence;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::plane::Nodes;

/// The fleet's names, addresses, throughput and backup.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Inventory {
    /// The name of the company that this node serves.
    company: Option<String>,
    /// `stream.cluster.name`. Null without a cluster of embedded brokers.
    cluster: Option<String>,
    /// The newest complete backup. Null if that is unknown.
    backup: Option<BackupAge>,
    /// Each present node, by its id.
    nodes: BTreeMap<String, NodeInventory>,
}

/// The age of the newest complete backup.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
struct BackupAge {
    /// The time since it began. Null before the first backup.
    age_seconds: Option<u64>,
}

/// A node's addresses and throughput. Releases before 0.3.0 report none of them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
struct NodeInventory {
    /// The `host:port` of its API.
    api_address: Option<String>,
    /// The `host:port` at which other brokers reach its own.
    broker_address: Option<String>,
    /// How many turns it completed in a minute that ended up to 15 s ago.
    turns_per_minute: Option<u64>,
}

impl Inventory {
    pub(super) fn new(
        company: Option<String>,
        present: &Nodes,
        backup: Result<Option<Duration>, Unknown>,
    ) -> Inventory {
        let node = |about: &Presence| NodeInventory {
            api_address: about.api_address.clone(),
            broker_address: about.broker_address.clone(),
            turns_per_minute: about.turns_per_minute,
        };
        Inventory {
            company,
            cluster: present.values().find_map(|about| about.cluster.clone()),
            backup: backup.ok().map(|age| BackupAge { age_seconds: age.map(|age| age.as_secs()) }),
            nodes: present.iter().map(|(id, about)| (id.clone(), node(about))).collect(),
        }
    }
}
