//! Notices a provider that refuses every delivery of a seat. Its words may hide that the configuration is the cause.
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
