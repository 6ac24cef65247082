//! What a node says about itself in its lease `node:ID`, and which roles a fleet lacks.
//!
//! Builds of several releases read it, so each field stands alone: an unknown key is ignored, and a field that does not decode
//! leaves the others. `None` always means that the node did not say. Tests: `presence/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use coordproto::placement::PlacementNode;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::fault::Fault;
use crate::members::Listed;
use crate::node_file::ROLES;
use crate::posture::Posture;
use crate::record::keys::Opens;
use crate::wait::Group;

#[cfg(test)]
mod tests;

macro_rules! presence {
    ($($(#[$doc:meta])* $field:ident: $type:ty,)*) => {
        /// What a node says about itself.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
        pub struct Presence {
            $($(#[$doc])* #[serde(skip_serializing_if = "Option::is_none")] pub $field: Option<$type>,)*
            /// The keys whose values did not decode.
            #[serde(skip)]
            unread: Vec<&'static str>,
        }

        impl Presence {
            /// Reads the `meta` of a node's lease.
            pub fn read(meta: Option<&Value>) -> Presence {
                let mut presence = Presence::default();
                $(if let Some(value) = meta.and_then(|meta| meta.get(stringify!($field))) {
                    match Deserialize::deserialize(value) {
                        Ok(said) => presence.$field = said,
                        Err(_) => presence.unread.push(stringify!($field)),
                    }
                })*
                presence
            }
        }
    };
}

presence! {
    /// What it does for the fleet, in the order of its file.
    roles: Vec<String>,
    /// What placements ask for.
    labels: BTreeMap<String, String>,
    /// How many turns can run at once.
    max_concurrent: u32,
    /// The newest company document that its build knows.
    company_version: u32,
    /// The nodes whose brokers keep the fleet's records. Empty: an external NATS keeps them.
    brokers: BTreeSet<String>,
    /// `stream.replicas`, if its file sets it.
    replicas: u8,
    /// When its process started.
    started_at: Timestamp,
    /// What it does while it is behind.
    posture: Posture,
    /// Whether it stops.
    draining: bool,
    /// How many seats it holds. Only a node with the role `seats` has this field and the next five.
    seats: usize,
    /// Whether it takes no seats.
    withdrawn: bool,
    /// How many turns run on it.
    turns: usize,
    /// The state of its MCP servers.
    mcp: Vec<Server>,
    /// Its seats whose deliveries wait. A cause can quote a message, so a fleet that seals stores only an empty list here.
    waits: Vec<Group>,
    /// The sealed JSON of `waits`, in Base64.
    sealed_waits: String,
    /// The ids of its keys.
    key_ids: BTreeSet<String>,
    /// The ids of the wrapping keys that it derives from its cluster's secrets.
    secret_ids: BTreeSet<String>,
    /// The faults that it knows of.
    faults: Vec<Fault>,
    /// The version of its build.
    version: String,
    /// The name of its broker's cluster.
    cluster: String,
    /// The `host:port` of its API.
    api_address: String,
    /// The `host:port` at which other brokers reach its own.
    broker_address: String,
    /// How many turns it completed in the last minute.
    turns_per_minute: u64,
    /// Whether it is a client node: it runs no broker, and its file names no `brokers`.
    client: bool,
}

/// How an MCP server of the company stands on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// Its name in the company.
    pub server: String,
    /// Whether all seats of the node share one child.
    pub shared: bool,
    /// The worst state of its children.
    pub state: ServerState,
    /// How many children answer.
    pub running: usize,
    /// How many children ended or did not answer.
    pub failed: usize,
    /// How many tools a child serves.
    pub tools: usize,
    /// Why one of them failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Since when that child has its state.
    pub since: Timestamp,
}

/// The state of an MCP server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerState {
    /// It answers.
    Running,
    /// It was started, and has not answered yet.
    #[default]
    Starting,
    /// It ended or did not answer.
    Failed,
}

impl Presence {
    /// The `meta` for the node's lease.
    pub fn meta(&self) -> Value {
        serde_json::json!(self)
    }

    /// Whether the node has a role. `None` if it does not name its roles.
    pub fn has_role(&self, role: &str) -> Option<bool> {
        self.roles.as_ref().map(|roles| roles.iter().any(|own| own == role))
    }

    /// The node as placement sees it. All builds must compute the same shares, so one unreadable field makes it hold no seats.
    pub fn placement(&self) -> PlacementNode {
        if self.unread.iter().any(|key| matches!(*key, "roles" | "labels" | "withdrawn" | "seats")) {
            return PlacementNode::default();
        }
        PlacementNode {
            roles: self.roles.iter().flatten().cloned().collect(),
            labels: self.labels.clone().unwrap_or_default(),
            withdrawn: self.withdrawn == Some(true),
            seats: self.seats,
        }
    }

    /// What its file says about the members. `None` if that is not known in full.
    pub fn listed(&self) -> Option<Listed> {
        let brokers = self.brokers.clone().filter(|_| !self.unread.contains(&"replicas"))?;
        Some(Listed::new(brokers, self.replicas))
    }

    /// What it is known to open.
    pub fn opens(&self) -> Opens {
        Opens {
            key_ids: self.key_ids.clone().unwrap_or_default(),
            secret_ids: self.secret_ids.clone().unwrap_or_default(),
        }
    }

    /// Says what it can open.
    pub fn set_opens(&mut self, Opens { key_ids, secret_ids }: Opens) {
        self.key_ids = Some(key_ids);
        self.secret_ids = Some(secret_ids);
    }
}

/// Whether the `meta` of a lease `node:ID` is the status of a library program, and not of a node.
///
/// Every release of the node writes `company_version` and `key_ids`. A lease without a status is unknown, so it counts as a node.
pub fn is_program(meta: Option<&Value>) -> bool {
    meta.is_some_and(|meta| {
        let mut roles = meta["roles"].as_array().into_iter().flatten().filter_map(Value::as_str);
        ["company_version", "key_ids"].iter().all(|key| meta.get(key).is_none())
            && !roles.any(|role| ROLES.contains(&role))
    })
}

/// A role that no live node has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MissingRole {
    /// `seats`, `workers`, `ingress` or `data`.
    pub role: String,
    /// The consequence, and what an operator can do.
    pub detail: String,
}

/// The roles that none of these live nodes has. `None` if that is unknown: a node that names no roles may have them.
///
/// An empty listing is unknown too. It lacks the node that asks, as after an outage of the store.
pub fn missing_roles<'a>(live: impl IntoIterator<Item = &'a Presence>) -> Option<Vec<MissingRole>> {
    let live: Vec<&Presence> = live.into_iter().collect();
    let missing = |role: &&str| {
        let consequence = match *role {
            "seats" => "no agent works, and deliveries wait",
            "workers" => "no schedule is sent, no integration is reconciled, and nothing is cleaned up",
            "ingress" => "webhooks wait, and reach no seat",
            "data" => "no node keeps the event log",
            _ => "its work is not done",
        };
        let advice = "Start a node that has it, or add it to node.roles of a node and restart that node";
        let detail = format!("no live node has the role {role}: {consequence}. {advice}");
        MissingRole { role: (*role).to_owned(), detail }
    };
    let is_missing = |role: &&&str| live.iter().all(|node| node.has_role(role) != Some(true));
    let missing: Vec<MissingRole> = ROLES.iter().filter(is_missing).map(missing).collect();
    let is_known = missing.is_empty() || !live.is_empty() && live.iter().all(|node| node.roles.is_some());
    is_known.then_some(missing)
}
