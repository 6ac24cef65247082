//! The placer's picture of who holds which seat. It may be wrong: a lease's compare-and-set decides.
//!
//! Uses `catalog`, and neither the store nor a clock. Tests: `tests.rs`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use coordproto::placement::Placement;

use super::catalog::{CatalogDigest, SeatCatalog};

/// Where a seat is. The default is a free seat without a hint.
#[derive(Clone, Default)]
pub(super) struct SeatLocation {
    /// Its holder, or the last one.
    pub(super) node: String,
    pub(super) state: SeatState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SeatState {
    #[default]
    Free,
    /// The node holds it, or was offered it.
    Held,
    /// The node gives it up once its work has ended.
    Recalled,
}

/// The catalogs of the nodes that take seats.
#[derive(Clone, Default)]
pub(super) struct NodeCatalogs {
    pub(super) by_digest: BTreeMap<CatalogDigest, Arc<dyn SeatCatalog>>,
    /// The one with the highest [epoch](SeatCatalog::epoch), which overrules the others.
    pub(super) newest: Option<CatalogDigest>,
}

impl PartialEq for NodeCatalogs {
    fn eq(&self, other: &NodeCatalogs) -> bool {
        self.newest == other.newest && self.by_digest.keys().eq(other.by_digest.keys())
    }
}

/// Seats that the same nodes may hold: they have one placement, and the same catalogs name them.
pub(super) struct SeatClass {
    pub(super) placement: Placement,
    pub(super) catalogs: Vec<CatalogDigest>,
    pub(super) size: usize,
    /// By the node that their [`SeatLocation`] names.
    pub(super) by_node: BTreeMap<String, NodeSeats>,
}

/// The seats of one class whose [`SeatLocation`] names one node.
#[derive(Default)]
pub(super) struct NodeSeats {
    pub(super) free: BTreeSet<String>,
    pub(super) held: BTreeSet<String>,
    pub(super) recalled: BTreeSet<String>,
}

impl NodeSeats {
    #[inline]
    fn with_state(&mut self, state: SeatState) -> &mut BTreeSet<String> {
        match state {
            SeatState::Free => &mut self.free,
            SeatState::Held => &mut self.held,
            SeatState::Recalled => &mut self.recalled,
        }
    }
}

impl SeatClass {
    /// How many seats a node holds and keeps.
    pub(super) fn held_by(&self, node: &str) -> usize {
        self.by_node.get(node).map_or(0, |seats| seats.held.len())
    }

    #[inline]
    fn add(&mut self, seat: &str, location: &SeatLocation) {
        self.by_node.entry(location.node.clone()).or_default().with_state(location.state).insert(seat.to_owned());
    }

    #[inline]
    fn remove(&mut self, seat: &str, location: &SeatLocation) {
        let Some(seats) = self.by_node.get_mut(&location.node) else { return };
        seats.with_state(location.state).remove(seat);
        if seats.free.is_empty() && seats.held.is_empty() && seats.recalled.is_empty() {
            self.by_node.remove(&location.node);
        }
    }
}

#[derive(Default)]
pub(super) struct SeatMap {
    pub(super) catalogs: NodeCatalogs,
    pub(super) classes: Vec<SeatClass>,
    /// By name. It also has held seats that no catalog names.
    locations: HashMap<String, SeatLocation>,
    /// The index of each named seat's class.
    class_of: HashMap<String, usize>,
}

impl SeatMap {
    #[inline]
    pub(super) fn new(catalogs: NodeCatalogs, mut locations: HashMap<String, SeatLocation>) -> SeatMap {
        let mut map = SeatMap::default();
        let mut class_indexes = BTreeMap::new();
        let deciding =
            catalogs.by_digest.iter().filter(|(digest, _)| catalogs.newest.is_none_or(|newest| newest == **digest));
        for (seat, placement) in deciding.flat_map(|(_, catalog)| catalog.seats()) {
            if map.class_of.contains_key(seat) {
                continue;
            }
            let agreeing = catalogs.by_digest.iter().filter(|(_, catalog)| catalog.placement(seat) == Some(placement));
            let digests: Vec<CatalogDigest> = agreeing.map(|(digest, _)| *digest).collect();
            let index = *class_indexes.entry((placement, digests)).or_insert_with_key(|(_, digests)| {
                let catalogs = digests.clone();
                map.classes.push(SeatClass {
                    placement: placement.clone(),
                    catalogs,
                    size: 0,
                    by_node: BTreeMap::new(),
                });
                map.classes.len() - 1
            });
            map.classes[index].size += 1;
            map.class_of.insert(seat.to_owned(), index);
            map.set(seat, locations.remove(seat).unwrap_or_default());
        }
        map.locations.extend(locations.into_iter().filter(|(_, location)| location.state != SeatState::Free));
        map.catalogs = catalogs;
        map
    }

    /// Sorts the seats into the classes of other catalogs.
    #[inline]
    pub(super) fn follow(&mut self, catalogs: NodeCatalogs) {
        if self.catalogs != catalogs {
            *self = SeatMap::new(catalogs, std::mem::take(&mut self.locations));
        }
    }

    /// Replaces the holders with those of a listing. A free seat keeps its last holder, and a recalled one its state.
    #[inline]
    pub(super) fn replace_holders(&mut self, mut listed: HashMap<String, SeatLocation>) {
        for (seat, known) in std::mem::take(&mut self.locations) {
            match listed.get_mut(&seat) {
                Some(location) if known.state == SeatState::Recalled && location.node == known.node => {
                    *location = known
                }
                Some(_) => {}
                None => {
                    listed.insert(seat, SeatLocation { state: SeatState::Free, ..known });
                }
            }
        }
        *self = SeatMap::new(std::mem::take(&mut self.catalogs), listed);
    }

    #[inline]
    fn set(&mut self, seat: &str, location: SeatLocation) {
        let Some(class) = self.class_of.get(seat).map(|index| &mut self.classes[*index]) else {
            match location.state {
                SeatState::Free => self.locations.remove(seat),
                SeatState::Held | SeatState::Recalled => self.locations.insert(seat.to_owned(), location),
            };
            return;
        };
        if let Some(before) = self.locations.get(seat) {
            class.remove(seat, before);
        }
        class.add(seat, &location);
        self.locations.insert(seat.to_owned(), location);
    }

    /// Notes an offer, a recall or a release. The last two count only for the node that has the seat.
    #[inline]
    pub(super) fn note(&mut self, seat: &str, location: SeatLocation) {
        let is_with_node = |known: &SeatLocation| known.node == location.node && known.state != SeatState::Free;
        if location.state == SeatState::Held || self.locations.get(seat).is_some_and(is_with_node) {
            self.set(seat, location);
        }
    }

    /// The seats that a node holds, also the recalled ones.
    #[inline]
    pub(super) fn seats_of(&self, node: &str) -> Vec<String> {
        let of_node =
            self.locations.iter().filter(|(_, location)| location.state != SeatState::Free && location.node == node);
        of_node.map(|(seat, _)| seat.clone()).collect()
    }

    /// How many named seats each holder has, also the recalled ones.
    #[inline]
    pub(super) fn holders(&self) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        for (node, seats) in self.classes.iter().flat_map(|class| &class.by_node) {
            let count = seats.held.len() + seats.recalled.len();
            if count > 0 {
                *counts.entry(node.as_str()).or_default() += count;
            }
        }
        counts
    }
}
