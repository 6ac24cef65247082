//! The webhooks that failed their verification. The node that verifies counts them in memory, and answers other nodes.
//!
//! They are not stored, so a forged webhook causes no further write. Tests: in this file.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The most integrations in one answer.
const COUNTED: usize = 1000;

/// The dropped webhooks of one integration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = DroppedWebhooks))]
#[non_exhaustive]
pub struct Dropped {
    /// How many failed their verification.
    pub count: u64,
    /// When the node that counts them began to verify.
    pub since: Timestamp,
    /// When the last one arrived.
    pub last_at: Option<Timestamp>,
    /// Why the last one failed.
    pub why: Option<String>,
}

/// The dropped webhooks of all integrations.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tally {
    since: Timestamp,
    integrations: BTreeMap<String, Dropped>,
    /// Whether an integration found no room.
    is_partial: bool,
}

impl Tally {
    /// Begins to count.
    pub fn new(since: Timestamp) -> Tally {
        Tally { since, integrations: BTreeMap::new(), is_partial: false }
    }

    /// Counts one webhook.
    pub fn add(&mut self, integration: &str, at: Timestamp, why: &str) {
        if self.integrations.len() >= COUNTED && !self.integrations.contains_key(integration) {
            self.is_partial = true;
            return;
        }
        let one = self.integrations.entry(integration.to_owned()).or_default();
        *one = Dropped { count: one.count + 1, since: self.since, last_at: Some(at), why: Some(why.to_owned()) };
    }

    /// The count of an integration. `None` is unknown.
    pub fn of(&self, integration: &str) -> Option<Dropped> {
        let zero = || (!self.is_partial).then(|| Dropped { since: self.since, ..Dropped::default() });
        self.integrations.get(integration).cloned().or_else(zero)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integration_without_room_is_unknown_and_the_others_still_count() {
        let mut tally = Tally::new(Timestamp::UNIX_EPOCH);
        assert_eq!(tally.of("0"), Some(Dropped::default()));
        for number in (0..=COUNTED).chain([0]) {
            tally.add(&number.to_string(), Timestamp::UNIX_EPOCH, "wrong");
        }
        assert_eq!((tally.of("0").unwrap().count, tally.of(&COUNTED.to_string())), (2, None));
    }
}
