//! The seats that one process names, and how the placer gets those of another process.
//!
//! Uses [`coordproto::placement::Placement`]. Tests: `engine/tests/engine/shards.rs`.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use coordproto::placement::Placement;
use highway::HighwayHasher;

use super::messages::{CatalogPart, batches};

/// The seats to share.
pub trait SeatCatalog: Send + Sync {
    /// Orders the catalogs of a fleet. A node gets a seat only if the catalog with the highest epoch places it alike.
    ///
    /// With `None`, each process may hold all seats of its own catalog.
    fn epoch(&self) -> Option<u64>;

    /// The nodes that may hold a seat. `None` if the catalog lacks the seat.
    fn placement(&self, seat: &str) -> Option<&Placement>;

    /// Every seat, in the order of the names.
    fn seats(&self) -> Box<dyn Iterator<Item = (&str, &Placement)> + Send + '_>;
}

impl SeatCatalog for BTreeMap<String, Placement> {
    fn epoch(&self) -> Option<u64> {
        None
    }

    fn placement(&self, seat: &str) -> Option<&Placement> {
        self.get(seat)
    }

    fn seats(&self) -> Box<dyn Iterator<Item = (&str, &Placement)> + Send + '_> {
        Box::new(self.iter().map(|(seat, placement)| (seat.as_str(), placement)))
    }
}

/// A hash of the seats and their placements. It stands for a catalog in messages.
pub(super) type CatalogDigest = u64;

/// The catalog of this process.
pub(super) struct OwnCatalog {
    pub(super) seats: Arc<dyn SeatCatalog>,
    pub(super) digest: CatalogDigest,
}

impl OwnCatalog {
    #[inline]
    pub(super) fn new(seats: Arc<dyn SeatCatalog>) -> OwnCatalog {
        let mut hasher = HighwayHasher::default();
        for seat in seats.seats() {
            seat.hash(&mut hasher);
        }
        OwnCatalog { digest: hasher.finish(), seats }
    }

    /// The catalog in parts that each fit a message. An empty catalog has one part.
    #[inline]
    pub(super) fn parts(&self) -> Vec<CatalogPart> {
        let seats = self.seats.seats().map(|(seat, placement)| (seat.to_owned(), placement.clone()));
        let batches = batches(seats, |(seat, _)| seat);
        let parts = batches.len();
        let part = |(index, seats)| CatalogPart { digest: self.digest, index, parts, seats };
        batches.into_iter().enumerate().map(part).collect()
    }
}

/// The parts of another process's catalog that have arrived. A repeated transfer fills the gaps.
#[derive(Default)]
pub(super) struct PartialCatalog {
    parts: BTreeMap<usize, Vec<(String, Placement)>>,
}

impl PartialCatalog {
    /// Adds a part, and returns the catalog once it is complete.
    #[inline]
    pub(super) fn add(&mut self, part: CatalogPart) -> Option<Arc<dyn SeatCatalog>> {
        self.parts.insert(part.index, part.seats);
        if self.parts.len() < part.parts {
            return None;
        }
        let seats: BTreeMap<String, Placement> = std::mem::take(&mut self.parts).into_values().flatten().collect();
        Some(Arc::new(seats))
    }
}
