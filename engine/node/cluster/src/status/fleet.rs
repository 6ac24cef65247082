//! The fleet in one answer: presence, seats and duties from the leases, and what each node applied.
//!
//! What a node or the store did not say is null, never zero. Uses [`engine::Coordination`]. Tests: `control/tests`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::slot::LEASES;
use crewlet_state::fleet_store::{FleetStore, Nodes, node_of, nodes_of};
use crewlet_state::observe::faults::Faults;
use engine::lease::LeaseView;
use engine::store::Bucket;
use jiff::Timestamp;
use nodeproto::api::fleet::{
    BackupAge, BrakedView, FleetReport, FleetView, HeldView, Inventory, NodeInventory, NodeView, ServerView,
};
use nodeproto::fault::Kind;
use nodeproto::presence::{Presence, missing_roles};

use super::placement::unheld;
use super::{Sources, margin};
use crate::backup::last;
use crate::monitor::nodes::silence;

/// The fleet now. The `own` faults replace those in this node's presence, which a fault can keep from being written.
pub async fn report(sources: Sources<'_>, own: &Faults, with_margin: bool) -> Result<FleetReport, engine::Error> {
    let backup = async { Ok(Box::pin(last::age(sources.env, sources.fleet_store)).await) };
    let leader = async { Ok(Box::pin(leader(sources.fleet_store)).await) };
    let ((mut report, present), backup, leader) = tokio::try_join!(Box::pin(read(sources)), backup, leader)?;
    let company = sources.runtime.current().map(|applied| applied.company.name.clone());
    report.inventory = Some(inventory(company, leader, &present, backup));
    let faults = own.all();
    // A leader that is cut off answers for up to 20 s more, with leases that seem to have ended.
    if faults.iter().any(|fault| fault.kind == Kind::NoQuorum) {
        return Err(Unknown::settled("list", "node", Cause::Leaderless).into());
    }
    report.faults.insert(sources.node.to_owned(), faults);
    if with_margin {
        let margin = Box::pin(margin::read(sources.env, sources.fleet_store, sources.node, &present)).await;
        add_margin(&mut report, margin, sources.fleet_store);
    }
    Ok(report)
}

/// The leader of the leases, to which the members move the other buckets. `None` is unknown, or no cluster.
async fn leader(fleet_store: &FleetStore) -> Option<String> {
    let store = fleet_store.nats()?;
    let leases = Some(store.of(&LEASES)).filter(|leases| leases.replicas() > 1)?;
    leases.replica_states().await.into_iter().flatten().next().map(|leader| leader.name)
}

/// Adds a margin to a report, and the sizes that its survey has read.
pub fn add_margin(report: &mut FleetReport, margin: nodeproto::api::fleet::Margin, fleet_store: &FleetStore) {
    if let Some(inventory) = report.inventory.as_mut().filter(|_| margin.may_fail.is_some()) {
        inventory.store = super::store::last(fleet_store);
    }
    report.margin = Some(margin);
}

fn node_view(lease: LeaseView, about: Presence, now: Timestamp) -> NodeView {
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
        mcp: about.mcp.map(|servers| servers.into_iter().map(ServerView::of).collect()),
        waits: about.waits,
        owner: Some(lease.owner),
        ..NodeView::default()
    }
}

/// The fleet without its margin, and what its live nodes say.
pub async fn read(sources: Sources<'_>) -> Result<(FleetReport, Nodes), engine::Error> {
    let fleet_store = sources.fleet_store;
    let (present, seats, duties) =
        { tokio::try_join!(fleet_store.node_leases(), fleet_store.list("seat"), fleet_store.list("worker")) }?;
    let (status, target, pauses, brakes, full) = {
        tokio::join!(
            fleet_store.status().fleet(),
            fleet_store.config().target(),
            fleet_store.pauses().list(),
            fleet_store.brakes().list(),
            Box::pin(fleet_store.inbox().full())
        )
    };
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
    let lease_ttl = fleet_store.lease_ttl();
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
            node_view(lease, about, now)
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
pub fn bare(lease: &LeaseView) -> String {
    let name = lease.resource.name();
    name.split_once(':').map_or(name, |(_, name)| name).to_owned()
}

fn inventory(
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
