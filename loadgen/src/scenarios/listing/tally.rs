//! Results of the listings, by strategy.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Strategy, Wrong};
use crate::results::report::Found;
use crate::support::units::count;

/// The results. Clones share the same data.
#[derive(Clone, Default)]
pub(super) struct Tally {
    listings: Arc<Mutex<[Listings; 3]>>,
    found: Found,
}

/// The results of one strategy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Listings {
    pub(super) answered: u64,
    /// Answered listings that lacked a key that was live throughout.
    pub(super) short: u64,
    /// Answered listings with a repeated key.
    pub(super) double: u64,
    /// Answered listings with an older revision than was acknowledged before.
    pub(super) old: u64,
    pub(super) unknown: u64,
    /// Single-key leader reads of all listings, the unanswered ones included.
    pub(super) leader_reads: u64,
}

impl Tally {
    /// An empty tally, which adds its anomalies to `found`.
    pub(super) fn new(found: &Found) -> Tally {
        Tally { found: found.clone(), ..Tally::default() }
    }

    /// Records an answered listing. Returns whether it broke a guarantee of its strategy, which is an anomaly.
    pub(super) fn answered(&self, strategy: Strategy, wrong: Wrong, leader_reads: u64) -> bool {
        let [short, double, old] = [wrong.missed, wrong.twice, wrong.old].map(|keys| u64::from(keys > 0));
        let listings = &mut self.listings.lock()[strategy as usize];
        listings.answered += 1;
        listings.short += short;
        listings.double += double;
        listings.old += old;
        listings.leader_reads += leader_reads;
        // A naive listing promises nothing, and only a quorum listing promises the newest revisions.
        let whole = u64::from(strategy != Strategy::Naive);
        let new = u64::from(strategy == Strategy::Quorum);
        let mut found = self.found.lock();
        found.listing_short += whole * short;
        found.listing_double += whole * double;
        found.listing_old += new * old;
        whole * (short + double) + new * old > 0
    }

    /// Records an unanswered listing.
    pub(super) fn unknown(&self, strategy: Strategy, leader_reads: u64) {
        let listings = &mut self.listings.lock()[strategy as usize];
        listings.unknown += 1;
        listings.leader_reads += leader_reads;
    }

    pub(super) fn of(&self, strategy: Strategy) -> Listings {
        self.listings.lock()[strategy as usize]
    }

    pub(super) fn progress(&self, strategies: &[Strategy]) -> String {
        let each = strategies.iter().map(|strategy| {
            let listings = self.of(*strategy);
            let [answered, short, unknown] = [listings.answered, listings.short, listings.unknown].map(count);
            format!("{} {answered} ({short} short, {unknown} unknown)", strategy.name())
        });
        each.collect::<Vec<_>>().join(", ")
    }

    pub(super) fn reported(&self, strategies: &[Strategy]) -> Value {
        let each = strategies.iter().map(|strategy| {
            let Listings { answered, short, double, old, unknown, leader_reads } = self.of(*strategy);
            let ended = answered + unknown;
            let reads = (ended > 0).then(|| (leader_reads as f64 / ended as f64 * 1000.0).round() / 1000.0);
            let counts = json!({
                "answered": answered, "short": short, "double": double, "old": old, "unknown": unknown,
                "leader_reads_per_listing": reads,
            });
            (strategy.name().to_owned(), counts)
        });
        Value::Object(each.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_way_does_not_promise_is_counted_and_no_anomaly() {
        let of = |strategy, missed, twice, old| {
            let tally = Tally::default();
            let wrong = tally.answered(strategy, Wrong { missed, twice, old }, 2);
            let listings = tally.of(strategy);
            assert_eq!((listings.answered, listings.leader_reads), (1, 2));
            assert_eq!(
                [listings.short, listings.double, listings.old],
                [missed, twice, old].map(|keys| (keys > 0) as u64)
            );
            let found = *tally.found.lock();
            assert_eq!(wrong, found.total() > 0);
            [found.listing_short, found.listing_double, found.listing_old]
        };
        assert_eq!(of(Strategy::Naive, 2, 1, 1), [0, 0, 0]);
        assert_eq!(of(Strategy::Leader, 2, 1, 1), [1, 1, 0]);
        assert_eq!(of(Strategy::Quorum, 2, 1, 1), [1, 1, 1]);
        for strategy in [Strategy::Leader, Strategy::Quorum] {
            assert_eq!(of(strategy, 0, 0, 0), [0, 0, 0]);
            assert_eq!(of(strategy, 0, 1, 0), [0, 1, 0]);
        }
        assert_eq!(of(Strategy::Quorum, 0, 0, 3), [0, 0, 1]);
    }
}
