//! Computes each node's share of the seats, and says why a node may not hold a seat.
//!
//! Seats with the same [`Placement`] form a group, and the nodes that may hold it share it evenly. The shares add up to the
//! group, so every seat has one place. Tests: `placement/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

#[cfg(test)]
mod tests;

/// The role of nodes that hold seats.
pub const SEATS: &str = "seats";

/// The nodes that may hold a seat. Every node may, by default.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PlacementRule))]
pub struct Placement {
    /// The id of the only node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub node: Option<String>,
    /// Labels that a node must have.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// A live node, as its presence describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementNode {
    /// What it does for the fleet.
    #[serde(default)]
    pub roles: BTreeSet<String>,
    /// What placements ask for.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Whether it gives up its seats: it stops, or cannot apply the company.
    #[serde(default)]
    pub withdrawn: bool,
    /// How many seats it holds, if it says so.
    #[serde(default)]
    pub seats: Option<usize>,
}

/// Why a node may not hold a seat. The later ones are closer to a yes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum PlacementObstacle {
    /// The node has other roles.
    #[error("it does not have the role `seats`")]
    NoSeats,
    /// The seat's placement names another node.
    #[error("the seat is pinned to {0}")]
    Pinned(String),
    /// The node lacks a label.
    #[error("it does not have the label {0}={1}")]
    Label(String, String),
    /// The node stops, or cannot apply the company.
    #[error("it gives up its seats")]
    Withdrawn,
}

/// What keeps a node from seats with this placement. `None`: it may hold them.
pub fn obstacle(placement: &Placement, id: &str, node: &PlacementNode) -> Option<PlacementObstacle> {
    if !node.roles.contains(SEATS) {
        return Some(PlacementObstacle::NoSeats);
    }
    if let Some(pinned) = placement.node.as_ref().filter(|pinned| *pinned != id) {
        return Some(PlacementObstacle::Pinned(pinned.clone()));
    }
    let lacking = placement.labels.iter().find(|(name, value)| node.labels.get(*name) != Some(*value));
    if let Some((name, value)) = lacking {
        return Some(PlacementObstacle::Label(name.clone(), value.clone()));
    }
    if node.withdrawn {
        return Some(PlacementObstacle::Withdrawn);
    }
    None
}

/// What a node holds before some seats are shared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLoad {
    /// How many of those seats.
    pub held: usize,
    /// How many others, which stay with it.
    pub other: usize,
}

/// Shares `seats` so that the loads become as even as possible, and as few seats as possible move.
///
/// The remainder goes to the nodes that already hold it, and then to the first ones.
pub fn shares(seats: usize, loads: &[NodeLoad]) -> Vec<usize> {
    let needed_for = |level: usize| loads.iter().map(|load| level.saturating_sub(load.other)).sum::<usize>();
    let Some(least) = loads.iter().map(|load| load.other).min() else { return Vec::new() };
    // Finds the highest load to which the seats can raise every node.
    let mut level = least;
    let mut too_high = least + seats + 1;
    while level + 1 < too_high {
        let middle = level.midpoint(too_high);
        if needed_for(middle) <= seats {
            level = middle;
        } else {
            too_high = middle;
        }
    }

    let mut shares: Vec<usize> = loads.iter().map(|load| level.saturating_sub(load.other)).collect();
    let mut at_level: Vec<usize> = (0..loads.len()).filter(|node| loads[*node].other <= level).collect();
    // `false` sorts first: a node that holds more than its share keeps one seat more, so that fewer seats move.
    at_level.sort_by_key(|node| loads[*node].held <= shares[*node]);
    for node in at_level.into_iter().take(seats - needed_for(level)) {
        shares[node] += 1;
    }
    shares
}

/// The seats that no live node may hold, each with the reason.
pub fn unplaceable<'a>(
    seats: impl IntoIterator<Item = (&'a str, &'a Placement)>,
    nodes: &BTreeMap<String, PlacementNode>,
) -> impl Iterator<Item = (&'a str, String)> {
    let mut groups: BTreeMap<&Placement, Vec<&str>> = BTreeMap::new();
    for (seat, placement) in seats {
        groups.entry(placement).or_default().push(seat);
    }
    let mut found = Vec::new();
    for (placement, seats) in groups {
        if nodes.iter().all(|(id, node)| obstacle(placement, id, node).is_some()) {
            let why = why_unplaceable(placement, nodes);
            found.extend(seats.into_iter().map(|seat| (seat, why.clone())));
        }
    }
    found.into_iter()
}

fn why_unplaceable(placement: &Placement, nodes: &BTreeMap<String, PlacementNode>) -> String {
    if let Some(pinned) = placement.node.as_ref().filter(|pinned| !nodes.contains_key(*pinned)) {
        return format!("the seat is pinned to {pinned}, which is not live");
    }
    let obstacles = nodes.iter().filter_map(|(id, node)| Some((obstacle(placement, id, node)?, id)));
    match obstacles.max() {
        Some((obstacle, id)) => format!("{id}: {obstacle}"),
        None => "no node is live".to_owned(),
    }
}
