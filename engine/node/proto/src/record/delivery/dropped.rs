//! The webhooks that failed their verification, or were filtered. The node that verifies counts them in memory, and answers other nodes.
//!
//! They are not stored, so a forged webhook causes no further write. Tests: in this file.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The most integrations in one answer.
const COUNTED: usize = 1000;

/// The dropped webhooks of one integration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = DroppedWebhooks)]
pub struct Dropped {
    /// How many failed their verification.
    pub count: u64,
    /// When the node that counts them began to verify.
    pub since: Timestamp,
    /// When the last one arrived.
    pub last_at: Option<Timestamp>,
    /// Why the last one failed.
    pub why: Option<String>,
    /// How many verified ones `events` or `ignore` kept from the seat. Null is unknown.
    pub filtered: Option<u64>,
    /// Why the last of those was filtered.
    pub why_filtered: Option<String>,
}

/// The dropped webhooks of all integrations.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tally {
    since: Timestamp,
    integrations: BTreeMap<String, Dropped>,
    /// Whether an integration found no room.
    is_partial: bool,
    /// The count and the last reason, by integration.
    filtered: BTreeMap<String, (u64, String)>,
}

impl Tally {
    /// Begins to count.
    pub fn new(since: Timestamp) -> Tally {
        Tally { since, integrations: BTreeMap::new(), is_partial: false, filtered: BTreeMap::new() }
    }

    /// Counts one webhook.
    pub fn add(&mut self, integration: &str, at: Timestamp, why: &str) {
        if self.integrations.len() >= COUNTED && !self.integrations.contains_key(integration) {
            self.is_partial = true;
            return;
        }
        let one = self.integrations.entry(integration.to_owned()).or_default();
        one.count += 1;
        one.since = self.since;
        one.last_at = Some(at);
        one.why = Some(why.to_owned());
    }

    /// Counts one filtered webhook.
    pub fn add_filtered(&mut self, integration: &str, why: String) {
        if self.filtered.len() < COUNTED || self.filtered.contains_key(integration) {
            let one = self.filtered.entry(integration.to_owned()).or_default();
            *one = (one.0 + 1, why);
        }
    }

    /// The count of an integration. `None` is unknown.
    pub fn of(&self, integration: &str) -> Option<Dropped> {
        let zero = || (!self.is_partial).then(|| Dropped { since: self.since, ..Dropped::default() });
        let mut one = self.integrations.get(integration).cloned().or_else(zero)?;
        let (count, why) = self.filtered.get(integration).cloned().unzip();
        one.filtered = count.or_else(|| (self.filtered.len() < COUNTED).then_some(0));
        one.why_filtered = why;
        Some(one)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integration_without_room_is_unknown_and_the_others_still_count() {
        let mut tally = Tally::new(Timestamp::UNIX_EPOCH);
        assert_eq!(tally.of("0"), Some(Dropped { filtered: Some(0), ..Dropped::default() }));
        for number in (0..=COUNTED).chain([0]) {
            tally.add(&number.to_string(), Timestamp::UNIX_EPOCH, "wrong");
        }
        assert_eq!((tally.of("0").unwrap().count, tally.of(&COUNTED.to_string())), (2, None));
    }
}
