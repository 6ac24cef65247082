//! The fleet in one answer: presence, seats and duties from the leases, and what each node applied.
//!
//! What a node or the store did not say is null, never zero. Uses [`engine::Coordination`]. Tests: `control/tests`.

use std::collections::{BTreeMap, BTreeSet};

use coordproto::answer::{Cause, Unknown};
use coordproto::fault::{Fault, Kind};
use coordproto::posture::Posture;
use coordproto::presence::{self, MissingRole, Presence, missing_roles};
use coordproto::record::brake::Brake;
use coordproto::record::delivery::Full;
use coordproto::record::status::{ApplyStatus, StatusRecord};
use coordproto::wait::Group;
use engine::lease::LeaseView;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::inventory::Inventory;
use super::margin::{self, Margin};
use super::placement::unheld;
use super::{Control, Shared, UnplaceableView};
use crate::cluster::backup::last;
use crate::cluster::monitor::nodes::silence;
use crate::observe::faults::Faults;
use crate::plane::{Nodes, node_of, nodes_of, on};

/// A node of the fleet.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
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
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct HeldView {
    /// The handle of the seat, or the name of the duty.
    pub name: String,
    /// The node that holds it.
    pub node: String,
    /// The fencing token.
    pub token: u64,
}

/// A paused seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BrakedView {
    /// The seat.
    pub seat: String,
    /// When it starts again.
    pub until: Timestamp,
    /// The nodes whose processes ended while they worked it, the earliest first.
    pub ended: Vec<String>,
}

/// The fleet.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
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
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct FleetReport {
    #[serde(flatten)]
    pub(crate) fleet: FleetView,
    /// The faults that each node knows of, by its id. A node of release 0.1.0 has no entry.
    #[serde(default)]
    #[schema(required = true)]
    pub(crate) faults: BTreeMap<String, Vec<Fault>>,
    /// The roles that no live node has now. Null if that is unknown. One that lasts becomes the fault `role_missing`.
    pub(crate) missing_roles: Option<Vec<MissingRole>>,
    /// For how many seconds each silent node has not reported. Null if the broker's clock is unknown.
    pub(crate) silent_seconds: Option<BTreeMap<String, u64>>,
    /// How many more members may fail, if the caller asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) margin: Option<Margin>,
    /// Names, addresses, throughput and the backup's age, for a caller with a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) inventory: Option<Inventory>,
}

/// The fleet now. The `own` faults replace those in this node's presence, which a fault can keep from being written.
pub(crate) async fn report(control: &Control, own: &Faults, with_margin: bool) -> Result<FleetReport, engine::Error> {
    let Shared { deps, options, .. } = &*control.0;
    let backup = async { Ok(Box::pin(last::age(&deps.env, &deps.plane)).await) };
    let ((mut report, present), backup) = tokio::try_join!(Box::pin(read(control)), backup)?;
    let company = deps.runtime.current().map(|applied| applied.company.name.clone());
    report.inventory = Some(Inventory::new(company, &present, backup));
    let faults = own.all();
    // A leader that is cut off answers for up to 20 s more, with leases that seem to have ended.
    if faults.iter().any(|fault| fault.kind == Kind::NoQuorum) {
        return Err(Unknown::settled("list", "node", Cause::Leaderless).into());
    }
    report.faults.insert(options.node.clone(), faults);
    if with_margin {
        report.margin = Some(Box::pin(margin::read(&deps.env, &deps.plane, &options.node, &present)).await);
    }
    Ok(report)
}

impl BrakedView {
    /// A brake that holds at this time.
    pub(super) fn of(brake: Brake, now: Timestamp) -> Option<BrakedView> {
        let until = brake.until.filter(|_| brake.holds(now))?;
        let ended = brake.ended.iter().map(|ended| node_of(&ended.process)).collect();
        Some(BrakedView { seat: brake.seat, until, ended })
    }
}

impl From<coordproto::record::seat_pause::SeatPause> for PausedView {
    fn from(pause: coordproto::record::seat_pause::SeatPause) -> PausedView {
        let coordproto::record::seat_pause::SeatPause { handle, by, why, at, turn_stopped } = pause;
        PausedView { seat: handle, by, why, at, turn_stopped }
    }
}

impl NodeView {
    /// Adds how the node's last apply ended.
    pub(super) fn add_report(&mut self, report: StatusRecord) {
        self.config_epoch = Some(report.epoch);
        self.config_revision = Some(report.revision);
        self.config_status = Some(report.status);
        self.config_error = (!report.error.is_empty()).then_some(report.error);
    }

    fn present(lease: LeaseView, about: Presence, now: Timestamp) -> NodeView {
        NodeView {
            version: about.release().map(str::to_owned),
            id: bare(&lease),
            roles: about.roles.map(BTreeSet::from_iter),
            labels: about.labels,
            protocol: Some(lease.protocol),
            company_version: about.company_version,
            key_ids: about.key_ids.map(Vec::from_iter),
            started_at: about.started_at,
            expires_in: Some(now.duration_until(lease.deadline).as_secs()),
            posture: about.posture,
            draining: about.draining,
            turns: about.turns,
            max_concurrent: about.max_concurrent,
            mcp: about.mcp.and_then(|servers| servers.into_iter().map(ServerView::of).collect()),
            waits: about.waits,
            owner: Some(lease.owner),
            ..NodeView::default()
        }
    }
}

impl ServerView {
    /// Its form in a presence.
    pub(crate) fn said(self) -> presence::Server {
        let mut said = presence::Server::default();
        said.state = match self.state {
            ServerState::Running => presence::ServerState::Running,
            ServerState::Starting => presence::ServerState::Starting,
            ServerState::Failed => presence::ServerState::Failed,
        };
        (said.server, said.shared, said.error, said.since) = (self.server, self.shared, self.error, self.since);
        (said.running, said.failed, said.tools) = (self.running, self.failed, self.tools);
        said
    }

    /// `None` for a state that the released [`ServerState`] lacks.
    fn of(said: presence::Server) -> Option<ServerView> {
        let presence::Server { server, shared, state, running, failed, tools, error, since, .. } = said;
        let state = match state {
            presence::ServerState::Running => ServerState::Running,
            presence::ServerState::Starting => ServerState::Starting,
            presence::ServerState::Failed => ServerState::Failed,
            _ => return None,
        };
        Some(ServerView { server, shared, state, running, failed, tools, error, since })
    }
}

impl Control {
    /// The fleet now.
    ///
    /// # Errors
    /// When the leases cannot be read. What else cannot be read is null.
    pub async fn fleet(&self) -> Result<FleetView, engine::Error> {
        Ok(read(self).await?.0.fleet)
    }
}

/// The fleet without its margin, and what its live nodes say.
async fn read(control: &Control) -> Result<(FleetReport, Nodes), engine::Error> {
    let plane = &control.0.deps.plane;
    let (present, seats, duties) = on!(plane, store => {
        tokio::try_join!(plane.node_leases(), store.list("seat"), store.list("worker"))
    })?;
    let (status, target, pauses, brakes, full) = on!(plane, store => {
        tokio::join!(store.status().fleet(), store.config().target(), store.pauses().list(), store.brakes().list(), Box::pin(store.inbox().full()))
    });
    let held = |leases: Vec<LeaseView>| -> Vec<HeldView> {
        leases
            .iter()
            .map(|lease| HeldView { name: bare(lease), node: node_of(&lease.owner), token: lease.epoch })
            .collect()
    };
    let (seats, duties, now) = (held(seats), held(duties), control.0.deps.env.wall());
    let about = nodes_of(&present);
    let live = about.iter().map(|(id, about)| (id.clone(), about.placement())).collect();
    let (free, unplaceable) = control.0.deps.runtime.current().map(|applied| unheld(&applied, &live, &seats)).unzip();

    // A listing without this node is from its start, or from the end of an outage.
    let missing_roles = missing_roles(about.values()).filter(|_| about.contains_key(&control.0.options.node));
    let faults = about.iter().filter_map(|(id, about)| Some((id.clone(), about.faults.clone()?))).collect();
    let lease_ttl = on!(plane, store => store.lease_ttl());
    let silent_seconds = status.as_ref().ok().map(|status| {
        let gone = status.nodes.iter().filter(|row| !about.contains_key(&row.node));
        let gone = gone.map(|row| (row.node.clone(), row.reported_at.duration_until(status.clock).unsigned_abs()));
        let listed = present.iter().filter_map(|lease| Some((bare(lease), silence(lease, lease_ttl, status.clock)?)));
        gone.chain(listed).map(|(node, silence)| (node, silence.as_secs())).collect()
    });

    let mut nodes: BTreeMap<String, NodeView> = present
        .into_iter()
        .map(|lease| {
            let mut about = Presence::read(lease.meta.as_ref());
            control.0.deps.keyring.open_presence(&mut about);
            NodeView::present(lease, about, now)
        })
        .map(|node| (node.id.clone(), node))
        .collect();
    nodes.values_mut().for_each(|node| node.seats = Some(0));
    for seat in &seats {
        if let Some(count) = nodes.get_mut(&seat.node).and_then(|node| node.seats.as_mut()) {
            *count += 1;
        }
    }
    for row in status.map(|fleet| fleet.nodes).unwrap_or_default() {
        let view = nodes.entry(row.node.clone()).or_insert_with(|| NodeView { id: row.node, ..NodeView::default() });
        view.add_report(row.report);
        view.config_reported_at = Some(row.reported_at);
    }
    let fleet = FleetView {
        nodes: nodes.into_values().collect(),
        free,
        unplaceable,
        paused: pauses.ok().map(|rows| rows.into_iter().map(|row| row.record.into()).collect()),
        braked: brakes.ok().map(|rows| rows.into_iter().filter_map(|row| BrakedView::of(row.record, now)).collect()),
        seats,
        duties,
        this_node: control.0.options.node.clone(),
        target_epoch: target.ok().flatten().map(|target| target.epoch),
        inbox_full: full.ok(),
    };
    Ok((FleetReport { fleet, faults, missing_roles, silent_seconds, margin: None, inventory: None }, about))
}

/// The name of a lease without its class.
pub(super) fn bare(lease: &LeaseView) -> String {
    let name = lease.resource.name();
    name.split_once(':').map_or(name, |(_, name)| name).to_owned()
}
