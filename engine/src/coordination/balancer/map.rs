//! The placer's picture of who holds which seat. It may be wrong: a lease's compare-and-set decides.
//!
//! Uses [`coordproto::placement`], and neither the store nor a clock. Tests: `engine/node/src/seats/tests/placers.rs`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use coordproto::company::Placement;
use coordproto::placement::{Node, shares};

use super::messages::{Demand, LIST_MAX};
use super::share::Groups;

/// Where a seat is. The default is a free seat without a hint.
#[derive(Clone, Default)]
pub(super) struct Place {
    /// Its holder, or the last one.
    pub(super) node: String,
    pub(super) is_held: bool,
}

/// The seats of one group whose [`Place`] names one node.
#[derive(Default)]
struct Part {
    held: usize,
    free: BTreeSet<String>,
}

pub(super) struct Map {
    groups: Arc<Groups>,
    /// By handle. It also has held seats that the catalog lacks.
    places: HashMap<String, Place>,
    /// The catalog's seats by group and node.
    parts: BTreeMap<Placement, BTreeMap<String, Part>>,
}

impl Map {
    pub(super) fn new(groups: Arc<Groups>, mut places: HashMap<String, Place>) -> Map {
        let parts = groups.sizes.keys().map(|placement| (placement.clone(), BTreeMap::new())).collect();
        let mut map = Map { groups: groups.clone(), places: HashMap::new(), parts };
        for seat in groups.catalog.seats().map(|(seat, _)| seat) {
            map.set(seat, places.remove(seat).unwrap_or_default());
        }
        map.places.extend(places.into_iter().filter(|(_, place)| place.is_held));
        map
    }

    pub(super) fn into_places(self) -> HashMap<String, Place> {
        self.places
    }

    fn set(&mut self, seat: &str, place: Place) {
        let before = self.places.insert(seat.to_owned(), place.clone());
        let Some(parts) = self.groups.placement(seat).and_then(|group| self.parts.get_mut(group)) else { return };
        if let Some(before) = before {
            let part = parts.entry(before.node).or_default();
            part.held -= usize::from(before.is_held);
            part.free.remove(seat);
        }
        let part = parts.entry(place.node).or_default();
        if place.is_held {
            part.held += 1;
        } else {
            part.free.insert(seat.to_owned());
        }
    }

    /// Marks a seat as held by a node.
    pub(super) fn hold(&mut self, node: &str, seat: &str) {
        self.set(seat, Place { node: node.to_owned(), is_held: true });
    }

    /// Frees a seat that a node has returned, unless it has gone to another node since.
    pub(super) fn free(&mut self, node: &str, seat: &str) {
        if self.places.get(seat).is_none_or(|place| !place.is_held || place.node == node) {
            self.set(seat, Place { node: node.to_owned(), is_held: false });
        }
    }

    pub(super) fn held_by(&self, node: &str) -> Vec<String> {
        let held = self.places.iter().filter(|(_, place)| place.is_held && place.node == node);
        held.map(|(seat, _)| seat.clone()).collect()
    }

    /// How many of the catalog's seats each node holds.
    pub(super) fn counts(&self) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        self.parts.values().flatten().for_each(|(node, part)| *counts.entry(node.as_str()).or_default() += part.held);
        counts
    }

    /// Chooses free seats for a node: those that it held last, then those that their last holder has no room for, then any.
    pub(super) fn choose(&self, node: &str, demand: &Demand, nodes: &BTreeMap<String, Node>) -> Vec<String> {
        let mut chosen = Vec::new();
        for (placement, room) in &demand.room {
            let parts = self.parts.get(placement).filter(|parts| parts.values().any(|part| !part.free.is_empty()));
            let Some(parts) = parts else { continue };
            let shares = shares(placement, self.groups.sizes[placement], nodes);
            let others = parts.iter().filter(|(id, _)| *id != node).map(|(id, part)| {
                (&part.free, shares.get(id.as_str()).map_or(0, |share| share.saturating_sub(part.held)))
            });
            let own = parts.get(node).into_iter().flat_map(|part| &part.free);
            let own = own.filter(|seat| !demand.resting.contains(*seat));
            let spare = others.clone().flat_map(|(free, kept)| free.iter().skip(kept));
            let kept = others.flat_map(|(free, kept)| free.iter().take(kept));
            chosen.extend(own.chain(spare).chain(kept).take((*room).min(LIST_MAX - chosen.len())).cloned());
        }
        chosen
    }
}
