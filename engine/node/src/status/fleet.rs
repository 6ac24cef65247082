//! The fleet in one answer: presence, seats and duties from the leases, and what each node applied.
//!
//! What a node or the store did not say is null, never zero. Uses [`engine::Coordination`]. Tests: `control/tests`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::fault::Kind;
use coordproto::presence::{self, Presence, missing_roles};
use coordproto::record::brake::Brake;
use coordproto::record::status::StatusRecord;
use coordproto::slot::LEASES;
use engine::lease::LeaseView;
use engine::store::Bucket;
use jiff::Timestamp;

use super::placement::unheld;
use super::{Sources, margin};
use crate::api::fleet::{
    BackupAge, BrakedView, FleetReport, FleetView, HeldView, Inventory, NodeInventory, NodeView, PausedView,
    ServerState, ServerView,
};
use crate::cluster::backup::last;
use crate::cluster::monitor::nodes::silence;
use crate::observe::faults::Faults;
use crate::plane::{Nodes, Plane, bucket_of, node_of, nodes_of, on};

/// The fleet now. The `own` faults replace those in this node's presence, which a fault can keep from being written.
pub(crate) async fn report(
    sources: Sources<'_>,
    own: &Faults,
    with_margin: bool,
) -> Result<FleetReport, engine::Error> {
    let backup = async { Ok(Box::pin(last::age(sources.env, sources.plane)).await) };
    let leader = async { Ok(Box::pin(leader(sources.plane)).await) };
    let ((mut report, present), backup, leader) = tokio::try_join!(Box::pin(read(sources)), backup, leader)?;
    let company = sources.runtime.current().map(|applied| applied.company.name.clone());
    report.inventory = Some(Inventory::new(company, leader, &present, backup));
    let faults = own.all();
    // A leader that is cut off answers for up to 20 s more, with leases that seem to have ended.
    if faults.iter().any(|fault| fault.kind == Kind::NoQuorum) {
        return Err(Unknown::settled("list", "node", Cause::Leaderless).into());
    }
    report.faults.insert(sources.node.to_owned(), faults);
    if with_margin {
        report.add_margin(
            Box::pin(margin::read(sources.env, sources.plane, sources.node, &present)).await,
            sources.plane,
        );
    }
    Ok(report)
}

/// The leader of the leases, to which the members move the other buckets. `None` is unknown, or no cluster.
async fn leader(plane: &Plane) -> Option<String> {
    let Plane::Nats(store) = plane else { return None };
    let leases = Some(bucket_of(store, &LEASES)).filter(|leases| leases.replicas() > 1)?;
    leases.replica_states().await.into_iter().flatten().next().map(|leader| leader.name)
}

impl FleetReport {
    /// Adds a margin, and the sizes that its survey has read.
    pub(crate) fn add_margin(&mut self, margin: crate::api::fleet::Margin, plane: &Plane) {
        if let Some(inventory) = self.inventory.as_mut().filter(|_| margin.may_fail.is_some()) {
            inventory.store = super::store::last(plane);
        }
        self.margin = Some(margin);
    }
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
    pub(crate) fn add_report(&mut self, report: StatusRecord) {
        self.config_epoch = Some(report.epoch);
        self.config_revision = Some(report.revision);
        self.config_status = Some(report.status);
        self.config_error = (!report.error.is_empty()).then_some(report.error);
    }

    fn present(lease: LeaseView, about: Presence, now: Timestamp) -> NodeView {
        NodeView {
            version: about.version,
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
        said.server = self.server;
        said.shared = self.shared;
        said.error = self.error;
        said.since = self.since;
        said.running = self.running;
        said.failed = self.failed;
        said.tools = self.tools;
        said
    }

    /// `None` for a state that [`ServerState`] lacks.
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

/// The fleet without its margin, and what its live nodes say.
pub(crate) async fn read(sources: Sources<'_>) -> Result<(FleetReport, Nodes), engine::Error> {
    let plane = sources.plane;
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
    let seats = held(seats);
    let duties = held(duties);
    let now = sources.env.wall();
    let about = nodes_of(&present);
    let live = about.iter().map(|(id, about)| (id.clone(), about.placement())).collect();
    let (free, unplaceable) = sources.runtime.current().map(|applied| unheld(&applied, &live, &seats)).unzip();

    // A listing without this node is from its start, or from the end of an outage.
    let missing_roles = missing_roles(about.values()).filter(|_| about.contains_key(sources.node));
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
            sources.keyring.open_presence(&mut about);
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
        this_node: sources.node.to_owned(),
        target_epoch: target.ok().flatten().map(|target| target.epoch),
        inbox_full: full.ok(),
    };
    Ok((FleetReport { fleet, faults, missing_roles, silent_seconds, margin: None, inventory: None }, about))
}

/// The name of a lease without its class.
pub(crate) fn bare(lease: &LeaseView) -> String {
    let name = lease.resource.name();
    name.split_once(':').map_or(name, |(_, name)| name).to_owned()
}

impl Inventory {
    fn new(
        company: Option<String>,
        leader: Option<String>,
        present: &Nodes,
        backup: Result<Option<Duration>, Unknown>,
    ) -> Inventory {
        let node = |id: &str, about: &Presence| NodeInventory {
            kind: match about.brokers.as_ref().filter(|members| members.len() > 1) {
                Some(members) => Some(if members.contains(id) { "member" } else { "broker" }.to_owned()),
                None => (about.client == Some(true)).then(|| "client".to_owned()),
            },
            api_address: about.api_address.clone(),
            broker_address: about.broker_address.clone(),
            turns_per_minute: about.turns_per_minute,
        };
        Inventory {
            company,
            leader,
            store: None,
            cluster: present.values().find_map(|about| about.cluster.clone()),
            backup: backup.ok().map(|age| BackupAge { age_seconds: age.map(|age| age.as_secs()) }),
            nodes: present.iter().map(|(id, about)| (id.clone(), node(id, about))).collect(),
        }
    }
}
