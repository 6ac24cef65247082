//! The gauges of nodes and seats. The nodes' own counts serve while they add up, and a listing of the seats otherwise.
//!
//! Uses [`coordproto::placement`]. Tests: `gauges/tests.rs`.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use coordproto::placement::{self, PlacementNode, SEATS};
use crewlet_state::fleet_store::Nodes;
use crewlet_state::observe::metrics::fleet::{FREE, NODES, SEATS_HELD, SEATS_UNHELD, SEATS_WANTED, UNPLACEABLE};
use engine::env::Instant;
use tokio::sync::watch;

use super::Parts;
use super::readings::{Reading, Readings, Sample, Topic};

/// What each live node says about itself, and when the listing began. `None` while that is unknown.
pub(super) type Present = Option<(Instant, Arc<Nodes>)>;

/// Lists the nodes, for their gauges and for the topics that follow `present`.
pub(super) async fn nodes(parts: &Parts, readings: &Readings, present: &watch::Sender<Present>) {
    loop {
        let began = parts.env.now();
        let listed = parts.fleet_store.nodes().await.map(Arc::new);
        present.send_replace(listed.as_ref().ok().map(|nodes| (began, nodes.clone())));
        let samples = listed.map(|nodes| {
            let mut samples = super::reports::samples(&nodes, &parts.keyring);
            samples.push((&NODES, None, nodes.len() as f64));
            samples
        });
        readings.set(Topic::Nodes, began, samples);
        parts.next_round(began).await;
    }
}

pub(super) async fn seats(parts: &Parts, readings: &Readings, mut present: watch::Receiver<Present>) {
    while present.changed().await.is_ok() {
        let listed = present.borrow_and_update().clone();
        match listed {
            Some((began, nodes)) => readings.set(Topic::Seats, began, read(parts, &nodes).await),
            None => readings.set(Topic::Seats, parts.env.now(), Ok(Vec::new())),
        }
    }
}

async fn read(parts: &Parts, present: &Nodes) -> Reading {
    let nodes: BTreeMap<String, PlacementNode> =
        present.iter().map(|(id, about)| (id.clone(), about.placement())).collect();
    let hosts = || nodes.values().filter(|node| node.roles.contains(SEATS));
    let counted: Option<usize> = hosts().map(|node| node.seats).sum();
    let Some(applied) = parts.company() else {
        if parts.fleet_store.config().target().await?.is_none() {
            return Ok(samples(0, 0, 0, 0));
        }
        return Ok(counted.map(|held| (&SEATS_HELD, None, held as f64)).into_iter().collect());
    };
    let roles = &applied.company.roles;
    let seats = roles.iter().map(|(seat, role)| (seat.as_str(), &role.placement));
    let unplaceable: HashSet<&str> = placement::unplaceable(seats, &nodes).map(|(seat, _)| seat).collect();
    let placeable = roles.len() - unplaceable.len();
    // A withdrawn node keeps the seats that no other node may hold, so its count may include unplaceable ones.
    if counted == Some(placeable) && hosts().all(|node| !node.withdrawn || node.seats == Some(0)) {
        return Ok(samples(roles.len(), placeable, 0, unplaceable.len()));
    }
    let leases = parts.fleet_store.list("seat").await?;
    let held: HashSet<&str> = leases.iter().filter_map(|lease| lease.resource.name().strip_prefix("seat:")).collect();
    let unheld = || roles.keys().filter(|seat| !held.contains(seat.as_str()));
    let free = unheld().filter(|seat| !unplaceable.contains(seat.as_str())).count();
    Ok(samples(roles.len(), held.len(), free, unheld().count() - free))
}

fn samples(wanted: usize, held: usize, free: usize, unplaceable: usize) -> Vec<Sample> {
    vec![
        (&SEATS_WANTED, None, wanted as f64),
        (&SEATS_HELD, None, held as f64),
        (&SEATS_UNHELD, Some(FREE), free as f64),
        (&SEATS_UNHELD, Some(UNPLACEABLE), unplaceable as f64),
    ]
}
