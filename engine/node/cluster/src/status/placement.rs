//! Says which nodes may hold a seat, and which rule decided.
//!
//! Uses [`coordproto::placement`]. Tests: `engine/node/src/control/tests/placement.rs`, `engine/node/src/control/tests/scale.rs`.

use std::collections::{BTreeMap, HashSet};

use coordproto::placement::{PlacementNode, obstacle, unplaceable};
use crewlet_state::applied::Applied;
use crewlet_state::fleet_store::{is_node, node_of};
use engine::lease::LeaseView;
use nodeproto::api::fleet::{BrakedView, HeldView};
use nodeproto::api::seats::{Eligibility, SeatPlacement, UnplaceableView};
use nodeproto::presence::Presence;

use super::Sources;
use super::fleet::bare;

/// `None` for a seat that the company does not have.
pub async fn read(sources: Sources<'_>, seat: &str) -> Result<Option<SeatPlacement>, engine::Error> {
    let fleet_store = sources.fleet_store;
    let now = sources.env.wall();
    let applied = sources.runtime.current();
    let Some(role) = applied.as_ref().and_then(|applied| applied.company.roles.get(seat)) else { return Ok(None) };
    let lease = format!("seat:{seat}");
    let (present, holder, pause, brake, waiting) = {
        let records = async {
            let waiting = fleet_store.inbox().waiting_count(seat);
            let (pause, brake, waiting) =
                tokio::join!(fleet_store.pauses().get(seat), fleet_store.brakes().get(seat), waiting);
            Ok::<_, engine::Error>((pause?, brake?, waiting?))
        };
        let (present, holder, (pause, brake, waiting)) =
            tokio::try_join!(fleet_store.list("node"), fleet_store.holder(&lease), Box::pin(records))?;
        (present, holder, pause, brake, waiting)
    };
    let eligibility = |lease: &LeaseView| {
        let id = bare(lease);
        let node = Presence::read(lease.meta.as_ref()).placement();
        let obstacle = obstacle(&role.placement, &id, &node).map(|obstacle| obstacle.to_string());
        let may_hold = obstacle.is_none();
        Eligibility { node: id, may_hold, why: obstacle.unwrap_or_else(|| "its placement allows it".to_owned()) }
    };
    Ok(Some(SeatPlacement {
        seat: seat.to_owned(),
        holder: holder.map(|lease| node_of(&lease.owner)),
        paused: pause.map(|row| row.record.into()),
        braked: brake.and_then(|row| BrakedView::of(row.record, now)),
        waiting,
        nodes: present.iter().filter(|lease| is_node(lease)).map(eligibility).collect(),
    }))
}

/// The seats without a holder: those that a live node may hold, and the others.
pub(super) fn unheld(
    applied: &Applied,
    live: &BTreeMap<String, PlacementNode>,
    held: &[HeldView],
) -> (Vec<String>, Vec<UnplaceableView>) {
    let roles = &applied.company.roles;
    let seats = roles.iter().map(|(seat, role)| (seat.as_str(), &role.placement));
    let mut listed: HashSet<&str> = held.iter().map(|held| &*held.name).collect();
    // A withdrawn node keeps its seats while no other may hold them.
    let unplaceable = unplaceable(seats, live).filter(|(seat, _)| listed.insert(seat));
    let unplaceable = unplaceable.map(|(seat, why)| UnplaceableView { name: seat.to_owned(), why }).collect();
    (roles.keys().filter(|seat| !listed.contains(seat.as_str())).cloned().collect(), unplaceable)
}
