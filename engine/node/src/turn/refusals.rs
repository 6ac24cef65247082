//! Notices a provider that refuses every delivery of a seat, or its number of tools. Its words may hide the cause.
//!
//! Tests: `turn/tests/ends.rs`.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

/// How many different deliveries in a row a provider refuses before the node suspects the configuration.
const SUSPECT_AT: usize = 3;

/// By seat, the deliveries that the provider refused since its last answer.
#[derive(Default)]
pub(super) struct Refusals(Mutex<HashMap<String, BTreeSet<String>>>);

impl Refusals {
    /// Notes a refusal. Returns whether the configuration is suspect.
    pub(super) fn add(&self, seat: &str, delivery: &str) -> bool {
        let mut seats = self.0.lock();
        let refused = seats.entry(seat.to_owned()).or_default();
        if refused.len() < SUSPECT_AT {
            refused.insert(delivery.to_owned());
        }
        refused.len() == SUSPECT_AT
    }

    /// The provider has answered a request of the seat.
    pub(super) fn clear(&self, seat: &str) {
        self.0.lock().remove(seat);
    }
}

/// By seat, the epoch in which its provider refused all tools and then accepted fewer. Another epoch may have another provider.
#[derive(Default)]
pub(super) struct ToolLimits(Mutex<HashMap<String, u64>>);

impl ToolLimits {
    pub(super) fn add(&self, seat: &str, epoch: u64) {
        self.0.lock().insert(seat.to_owned(), epoch);
    }

    pub(super) fn has(&self, seat: &str, epoch: u64) -> bool {
        self.0.lock().get(seat) == Some(&epoch)
    }
}
