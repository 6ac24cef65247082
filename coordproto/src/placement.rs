//! Decides which seats a node claims and gives up, and says why a node may not hold a seat.
//!
//! Seats with the same [`Placement`] form a group, and the nodes that may hold it share it evenly. The shares add up to the
//! group, so every seat has one place. Only a node that joins or leaves changes them. Tests: `placement/tests.rs`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::company::Placement;

#[cfg(test)]
mod tests;

/// The role of nodes that hold seats.
pub const SEATS: &str = "seats";

/// A live node, as its presence describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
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

impl Node {
    /// Reads what a node says about itself. A node that this build cannot read holds no seats.
    pub fn read(about: Option<&Value>) -> Node {
        about.and_then(|about| Node::deserialize(about).ok()).unwrap_or_default()
    }
}

/// Why a node may not hold a seat. The later ones are closer to a yes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Obstacle {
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
pub fn obstacle(placement: &Placement, id: &str, node: &Node) -> Option<Obstacle> {
    if !node.roles.contains(SEATS) {
        return Some(Obstacle::NoSeats);
    }
    if let Some(pinned) = placement.node.as_ref().filter(|pinned| *pinned != id) {
        return Some(Obstacle::Pinned(pinned.clone()));
    }
    let lacking = placement.labels.iter().find(|(name, value)| node.labels.get(*name) != Some(*value));
    if let Some((name, value)) = lacking {
        return Some(Obstacle::Label(name.clone(), value.clone()));
    }
    node.withdrawn.then_some(Obstacle::Withdrawn)
}

/// The nodes that may hold a group of `seats` with this placement, each with its share.
pub fn shares<'a>(placement: &Placement, seats: usize, nodes: &'a BTreeMap<String, Node>) -> BTreeMap<&'a str, usize> {
    let eligible = nodes.iter().filter(|(id, node)| obstacle(placement, id, node).is_none());
    let eligible: Vec<&str> = eligible.map(|(id, _)| id.as_str()).collect();
    eligible.iter().enumerate().map(|(place, id)| (*id, share(seats, eligible.len(), place))).collect()
}

/// The first nodes take the remainder.
fn share(seats: usize, nodes: usize, place: usize) -> usize {
    seats / nodes + usize::from(place < seats % nodes)
}

/// The company's seats, and the nodes that may hold them.
pub struct Fleet<'a> {
    nodes: &'a BTreeMap<String, Node>,
    /// The most constrained first.
    groups: Vec<Group<'a>>,
}

/// The seats with one placement.
struct Group<'a> {
    placement: &'a Placement,
    seats: Vec<&'a str>,
    eligible: Vec<&'a str>,
}

/// What one node knows about the seats.
#[derive(Clone, Copy, Debug)]
pub struct Own<'a> {
    /// Its id.
    pub node: &'a str,
    /// The seats that it holds or claims. It gives up the last ones first.
    pub held: &'a [&'a str],
    /// Seats without a holder, as far as it knows.
    pub free: &'a BTreeSet<String>,
    /// Seats that it held last. It claims them first.
    pub hinted: &'a BTreeSet<String>,
}

/// What a node does about its seats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// How many more seats it may claim, free or not.
    pub room: usize,
    /// The free seats to claim, in this order.
    pub claim: Vec<String>,
    /// The seats above its share. The first goes first.
    pub surplus: Vec<String>,
    /// The seats that it may not hold any more.
    pub leave: Vec<String>,
}

impl<'a> Fleet<'a> {
    /// A company's seats and their placements, on the live nodes.
    pub fn new(
        seats: impl IntoIterator<Item = (&'a str, &'a Placement)>,
        nodes: &'a BTreeMap<String, Node>,
    ) -> Fleet<'a> {
        let mut grouped: BTreeMap<&Placement, Vec<&str>> = BTreeMap::new();
        for (seat, placement) in seats {
            grouped.entry(placement).or_default().push(seat);
        }
        let group = |(placement, seats)| {
            let eligible = nodes.iter().filter(|(id, node)| obstacle(placement, id, node).is_none());
            Group { placement, seats, eligible: eligible.map(|(id, _)| id.as_str()).collect() }
        };
        let mut groups: Vec<Group<'a>> = grouped.into_iter().map(group).collect();
        groups.sort_by_key(|group| group.eligible.len());
        Fleet { nodes, groups }
    }

    /// What a node claims and gives up.
    pub fn plan(&self, own: Own<'_>) -> Plan {
        let mut plan = Plan::default();
        let mut held: HashMap<&str, usize> = own.held.iter().enumerate().map(|(at, seat)| (*seat, at)).collect();
        for group in &self.groups {
            let mut mine = Vec::new();
            let mut free = Vec::new();
            for (index, seat) in group.seats.iter().enumerate() {
                match held.remove(seat) {
                    Some(at) => mine.push((at, index)),
                    None if own.free.contains(*seat) => free.push(index),
                    None => {}
                }
            }
            mine.sort_unstable();
            let name = |index: usize| group.seats[index].to_owned();
            let names = |held: &[(usize, usize)]| held.iter().map(|(_, index)| name(*index)).collect::<Vec<_>>();
            let Some(place) = group.eligible.iter().position(|id| *id == own.node) else {
                if !self.must_keep(group, own.node) {
                    plan.leave.extend(names(&mine));
                }
                continue;
            };
            let seats = group.seats.len();
            let nodes = group.eligible.len();
            let share_of = |seats: usize| share(seats, nodes, place);
            let first_of = |seats: usize| seats / nodes * place + place.min(seats % nodes);
            let share = share_of(seats);
            if mine.len() > share {
                let earlier = std::mem::take(&mut plan.surplus);
                plan.surplus = names(&mine[share..]).into_iter().rev().chain(earlier).collect();
                continue;
            }
            let room = share - mine.len();
            plan.room += room;
            // Nodes begin at different places, so that they do not race for one seat. In a new fleet each fills a section of
            // the group. The sections stay apart even if a node lists the seats after others have begun.
            let first = first_of(seats);
            let section = first..first + share;
            let [from, to] = [section.start, section.end].map(|bound| free.partition_point(|index| *index < bound));
            let fills_section = to - from == room && mine.iter().all(|(_, index)| section.contains(index));
            let taken = seats - free.len();
            let begin = if fills_section {
                from
            } else if mine.len() == share_of(taken) {
                // The taken seats seem to be spread evenly, so the nodes before this one have room for exactly this many.
                first - first_of(taken)
            } else {
                free.len() * place / nodes
            };
            free.rotate_left(begin);
            let (hinted, others): (Vec<usize>, Vec<usize>) =
                free.into_iter().partition(|index| own.hinted.contains(group.seats[*index]));
            plan.claim.extend(hinted.into_iter().chain(others).take(room).map(name));
        }
        // The company no longer has these.
        plan.leave.extend(held.into_keys().map(str::to_owned));
        plan.leave.sort_unstable();
        plan
    }

    /// Whether a withdrawn node keeps its seats of a group, because no other node could take them.
    fn must_keep(&self, group: &Group<'_>, id: &str) -> bool {
        let obstacle = self.nodes.get(id).and_then(|node| obstacle(group.placement, id, node));
        group.eligible.is_empty() && obstacle == Some(Obstacle::Withdrawn)
    }

    /// Whether a seat may be free, judged by the nodes' own counts.
    pub fn may_have_free(&self) -> bool {
        let placeable: usize =
            self.groups.iter().filter(|group| !group.eligible.is_empty()).map(|group| group.seats.len()).sum();
        let held: Option<usize> =
            self.nodes.values().filter(|node| node.roles.contains(SEATS)).map(|node| node.seats).sum();
        held.is_none_or(|held| held < placeable)
    }

    /// The seats that no live node may hold, each with the reason.
    pub fn unplaceable(&self) -> impl Iterator<Item = (&'a str, String)> + '_ {
        self.groups.iter().filter(|group| group.eligible.is_empty()).flat_map(move |group| {
            let why = self.why_unplaceable(group.placement);
            group.seats.iter().map(move |seat| (*seat, why.clone()))
        })
    }

    fn why_unplaceable(&self, placement: &Placement) -> String {
        if let Some(pinned) = placement.node.as_ref().filter(|pinned| !self.nodes.contains_key(*pinned)) {
            return format!("the seat is pinned to {pinned}, which is not live");
        }
        let obstacles = self.nodes.iter().filter_map(|(id, node)| Some((obstacle(placement, id, node)?, id)));
        match obstacles.max() {
            Some((obstacle, id)) => format!("{id}: {obstacle}"),
            None => "no node is live".to_owned(),
        }
    }
}
