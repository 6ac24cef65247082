//! The fleet's nodes, leases and changes.

use std::collections::{BTreeMap, BTreeSet};

use coordproto::record::seat_pause::SeatPause;
use coordproto::record::status::{ApplyStatus, StatusRecord};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::seats::UnplaceableView;
use super::store::StoreSize;
use crate::fault::Fault;
use crate::posture::Posture;
use crate::presence;
use crate::presence::MissingRole;
use crate::record::brake::{Brake, node_of};
use crate::record::change::FleetChange;
use crate::record::delivery::Full;
use crate::wait::Group;

/// A node of the fleet.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// Its id.
    pub id: String,
    /// What it does for the fleet.
    pub roles: Option<BTreeSet<String>>,
    /// What placements ask for.
    pub labels: Option<BTreeMap<String, String>>,
    /// The process that holds its presence.
    pub owner: Option<String>,
    /// The lease protocol of its build.
    pub protocol: Option<u32>,
    /// The newest company document that its build knows.
    pub company_version: Option<u32>,
    /// The keys that it can open.
    pub key_ids: Option<Vec<String>>,
    /// When its process started.
    pub started_at: Option<Timestamp>,
    /// Seconds until its presence ends without a renewal.
    pub expires_in: Option<i64>,
    /// What it does while it is behind.
    pub posture: Option<Posture>,
    /// Whether it gives up its seats and stops.
    pub draining: Option<bool>,
    /// How many seats it holds.
    pub seats: Option<usize>,
    /// How many turns run on it, up to 15 s ago.
    pub turns: Option<usize>,
    /// How many can run at once.
    pub max_concurrent: Option<u32>,
    /// The state of its MCP servers.
    pub mcp: Option<Vec<ServerView>>,
    /// The newest epoch that it processed.
    pub config_epoch: Option<u64>,
    /// The revision of that epoch.
    pub config_revision: Option<String>,
    /// How that ended.
    pub config_status: Option<ApplyStatus>,
    /// Why it failed.
    pub config_error: Option<String>,
    /// When it reported that.
    pub config_reported_at: Option<Timestamp>,
    /// Its seats whose deliveries wait, by the cause.
    pub waits: Option<Vec<Group>>,
    /// The version of its build.
    pub version: Option<String>,
}

/// The state of a server. The worst comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServerState {
    /// It answers.
    Running,
    /// It was started, and has not answered yet.
    Starting,
    /// It ended or did not answer, and is started again.
    Failed,
}

/// How a server of the company stands on a node. A server that seats have for themselves has many children, and one summary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServerView {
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
    /// Why one of them failed, with the seat that it belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub error: Option<String>,
    /// Since when that child has its state.
    pub since: Timestamp,
}

/// A lease of a seat or a duty.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct HeldView {
    /// The handle of the seat, or the name of the duty.
    pub name: String,
    /// The node that holds it.
    pub node: String,
    /// The fencing token.
    pub token: u64,
}

/// A paused seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PausedView {
    /// The seat.
    pub seat: String,
    /// Who paused it.
    pub by: String,
    /// Why.
    pub why: String,
    /// When.
    pub at: Timestamp,
    /// Whether its running turn was stopped, too.
    pub turn_stopped: bool,
}

/// A seat that waits because it ended several processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrakedView {
    /// The seat.
    pub seat: String,
    /// When it starts again.
    pub until: Timestamp,
    /// The nodes whose processes ended while they worked it, the earliest first.
    pub ended: Vec<String>,
}

/// The fleet.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FleetView {
    /// Every node that is present or has reported within a minute.
    pub nodes: Vec<NodeView>,
    /// The seats that a node holds.
    pub seats: Vec<HeldView>,
    /// The seats of the company that no node holds, although one may. A node claims them within seconds.
    pub free: Option<Vec<String>>,
    /// The seats of the company that no live node may hold.
    pub unplaceable: Option<Vec<UnplaceableView>>,
    /// The paused seats.
    pub paused: Option<Vec<PausedView>>,
    /// The seats that wait because they ended several processes.
    pub braked: Option<Vec<BrakedView>>,
    /// The duties that a node holds.
    pub duties: Vec<HeldView>,
    /// The node that answers.
    pub this_node: String,
    /// The current epoch. Null also when nothing was activated.
    pub target_epoch: Option<u64>,
    /// The limits of the inbox that refuse senders now.
    pub inbox_full: Option<Vec<Full>>,
}

/// The fleet, with what is wrong in it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FleetReport {
    #[serde(flatten)]
    pub fleet: FleetView,
    /// The faults that each node knows of, by its id. A node whose faults are unknown has no entry.
    pub faults: BTreeMap<String, Vec<Fault>>,
    /// The roles that no live node has now. Null if that is unknown. One that lasts becomes the fault `role_missing`.
    pub missing_roles: Option<Vec<MissingRole>>,
    /// For how many seconds each silent node has not reported. Null if the broker's clock is unknown.
    pub silent_seconds: Option<BTreeMap<String, u64>>,
    /// How many more members may fail, if the caller asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub margin: Option<Margin>,
    /// Names, addresses, throughput and the backup's age, for a caller with a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub inventory: Option<Inventory>,
}

/// The fleet's names, addresses, throughput and backup.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Inventory {
    /// The name of the company that this node serves.
    pub company: Option<String>,
    /// `stream.cluster.name`. Null without a cluster of embedded brokers.
    pub cluster: Option<String>,
    /// The newest complete backup. Null if that is unknown.
    pub backup: Option<BackupAge>,
    /// The broker that leads the leases. Null without a cluster, or if that is unknown.
    pub leader: Option<String>,
    /// The size of the store, beside a known `margin`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub store: Option<StoreSize>,
    /// Each present node, by its id.
    pub nodes: BTreeMap<String, NodeInventory>,
}

/// The age of the newest complete backup.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BackupAge {
    /// The time since it began. Null before the first backup.
    pub age_seconds: Option<u64>,
}

/// A node's addresses and throughput.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeInventory {
    /// Its part in the embedded cluster: `member`, `client`, or `broker` for a broker without records. Otherwise null.
    pub kind: Option<String>,
    /// The `host:port` of its API.
    pub api_address: Option<String>,
    /// The `host:port` at which other brokers reach its own.
    pub broker_address: Option<String>,
    /// How many turns it completed in a minute that ended up to 15 s ago.
    pub turns_per_minute: Option<u64>,
}

/// How many more members may fail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Margin {
    /// How many brokers keep the records. `None` if that is unknown.
    pub members: Option<usize>,
    /// How many more of them may fail, in the worst choice. `None` if that is unknown.
    pub may_fail: Option<usize>,
    /// Why it is unknown, or less than the number of members allows.
    pub reasons: Vec<String>,
}

/// What changed in the fleet.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Changes {
    pub changes: Vec<FleetChange>,
}

impl BrakedView {
    /// A brake that holds at this time.
    pub fn of(brake: Brake, now: Timestamp) -> Option<BrakedView> {
        let until = brake.until.filter(|_| brake.holds(now))?;
        let ended = brake.ended.iter().map(|ended| node_of(&ended.process).to_owned()).collect();
        Some(BrakedView { seat: brake.seat, until, ended })
    }
}

impl From<SeatPause> for PausedView {
    fn from(pause: SeatPause) -> PausedView {
        let SeatPause { handle, by, why, at, turn_stopped } = pause;
        PausedView { seat: handle, by, why, at, turn_stopped }
    }
}

impl NodeView {
    /// Adds how the node's last apply ended.
    pub fn add_report(&mut self, report: StatusRecord) {
        self.config_epoch = Some(report.epoch);
        self.config_revision = Some(report.revision);
        self.config_status = Some(report.status);
        self.config_error = (!report.error.is_empty()).then_some(report.error);
    }
}

impl ServerView {
    /// Its form in a presence.
    pub fn said(self) -> presence::Server {
        let ServerView { server, shared, state, running, failed, tools, error, since } = self;
        let state = match state {
            ServerState::Running => presence::ServerState::Running,
            ServerState::Starting => presence::ServerState::Starting,
            ServerState::Failed => presence::ServerState::Failed,
        };
        presence::Server { server, shared, state, running, failed, tools, error, since }
    }

    /// Reads its form in a presence.
    pub fn of(said: presence::Server) -> ServerView {
        let presence::Server { server, shared, state, running, failed, tools, error, since } = said;
        let state = match state {
            presence::ServerState::Running => ServerState::Running,
            presence::ServerState::Starting => ServerState::Starting,
            presence::ServerState::Failed => ServerState::Failed,
        };
        ServerView { server, shared, state, running, failed, tools, error, since }
    }
}
