//! Notices a provider that refuses every delivery of a seat, or its number of tools. Its words may hide the cause.
//!
//! Tests: `turn/tests/ends.rs`.

use std::collections::{BTreeSet, HashMap};

use coordproto::chat::Owner;
use parking_lot::Mutex;

use super::client::NoAnswer;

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

/// Whether a request with fewer tools is worth a try. Providers name that limit in many ways, and some gateways with status 500.
pub(super) fn may_be_tool_limit(none: &NoAnswer) -> bool {
    let is_refusal = matches!(none.owner, Owner::Request | Owner::Configuration);
    none.tokens == 0 && (is_refusal || (none.owner == Owner::Outage && none.why.contains("tools")))
}

/// By seat, the epoch in which its provider refused all tools and then accepted fewer. Another epoch may have another provider.
#[derive(Default)]
pub(super) struct ToolLimits(Mutex<HashMap<String, u64>>);

impl ToolLimits {
    /// Notes the `refusal` of all tools, unless it was about the request's length: the next one may be shorter.
    pub(super) fn add(&self, seat: &str, epoch: u64, refusal: &NoAnswer) {
        if !["context", "tokens"].iter().any(|word| refusal.why.contains(word)) {
            self.0.lock().insert(seat.to_owned(), epoch);
        }
    }

    pub(super) fn has(&self, seat: &str, epoch: u64) -> bool {
        self.0.lock().get(seat) == Some(&epoch)
    }
}
