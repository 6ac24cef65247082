//! A node's share of the seats: how many it lacks, and which it gives up.
//!
//! A plan reads the node's own seats, not all of the catalog. Uses [`coordproto::placement`]. Tests: `tests.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordproto::company::Placement;
use coordproto::placement::{Node, Obstacle, obstacle, shares};

use super::Catalog;

/// A catalog, and how many seats have each placement.
pub(super) struct Groups {
    pub(super) catalog: Arc<dyn Catalog>,
    pub(super) sizes: BTreeMap<Placement, usize>,
}

/// What a node does about its seats.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// How many seats it lacks of each group, the most constrained first.
    pub(super) room: Vec<(Placement, usize)>,
    /// The seats above its share. The first goes first.
    pub(super) surplus: Vec<String>,
    /// The seats that it may not hold any more.
    pub(super) leave: Vec<String>,
}

impl Groups {
    pub(super) fn of(catalog: Arc<dyn Catalog>) -> Arc<Groups> {
        let mut sizes = BTreeMap::<&Placement, usize>::new();
        catalog.seats().for_each(|(_, placement)| *sizes.entry(placement).or_default() += 1);
        let sizes = sizes.into_iter().map(|(placement, size)| (placement.clone(), size)).collect();
        Arc::new(Groups { catalog, sizes })
    }

    /// `None` if the catalog lacks the seat.
    pub(super) fn placement(&self, seat: &str) -> Option<&Placement> {
        self.catalog.placement(seat)
    }

    /// The plan of the node `id`, which is one of `nodes`. It gives up the last of `held` first.
    pub(super) fn plan(&self, nodes: &BTreeMap<String, Node>, id: &str, held: &[&str]) -> Plan {
        let mut own = BTreeMap::<Option<&Placement>, Vec<&str>>::new();
        held.iter().for_each(|seat| own.entry(self.placement(seat)).or_default().push(seat));
        let mut eligible = Vec::new();
        for (placement, size) in &self.sizes {
            match obstacle(placement, id, &nodes[id]) {
                None => eligible.push((placement, shares(placement, *size, nodes))),
                // It keeps the seats that no other node could take.
                Some(Obstacle::Withdrawn) if shares(placement, *size, nodes).is_empty() => {
                    own.remove(&Some(placement));
                }
                Some(_) => {}
            }
        }
        eligible.sort_by_key(|(_, shares)| shares.len());
        let mut plan = Plan::default();
        for (placement, shares) in eligible {
            let own = own.remove(&Some(placement)).unwrap_or_default();
            let share = shares[id];
            if own.len() < share {
                plan.room.push((placement.clone(), share - own.len()));
            }
            plan.surplus.extend(own.into_iter().skip(share).map(str::to_owned));
        }
        plan.surplus.reverse();
        plan.leave = own.into_values().flatten().map(str::to_owned).collect();
        plan
    }
}
