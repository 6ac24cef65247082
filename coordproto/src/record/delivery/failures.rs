//! The failed attempts of all conversations of a seat, in the record of [`FailedTurns`]. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::FailedTurns;
use crate::answer::BadArgument;
use crate::key::{Filter, Key};
use crate::record::keyed::Keyed;
use crate::slot::Slot;

/// The numbers of a seat's failed and running attempts, by their first delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Failures {
    /// Those of the delivery that began last. An older release keeps only these.
    #[serde(flatten)]
    last: FailedTurns,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    others: BTreeMap<String, BTreeSet<u64>>,
}

impl Failures {
    /// The record of a seat without an attempt.
    pub fn none(seat: &str) -> Failures {
        Failures { last: FailedTurns::none(seat), others: BTreeMap::new() }
    }

    /// The first deliveries that it names.
    pub fn deliveries(&self) -> impl Iterator<Item = &str> {
        self.others.keys().chain([&self.last.first]).map(String::as_str)
    }

    /// How many attempts with this first delivery are counted.
    pub fn with(&self, first: &str) -> usize {
        self.others.get(first).map_or_else(|| self.last.with(first), BTreeSet::len)
    }

    /// Counts an attempt. The same number counts once.
    pub fn begin(&mut self, first: &str, number: u64) {
        if self.last.first != first {
            let turns = std::mem::replace(&mut self.last.turns, self.others.remove(first).unwrap_or_default());
            let before = std::mem::replace(&mut self.last.first, first.to_owned());
            self.others.extend((!turns.is_empty()).then_some((before, turns)));
        }
        self.last.turns.insert(number);
    }

    /// Takes back the count of an attempt.
    pub fn spare(&mut self, number: u64) {
        self.last.turns.remove(&number);
        self.others.retain(|_, turns| !turns.remove(&number) || !turns.is_empty());
    }

    /// Drops the counts of a delivery.
    pub fn forget(&mut self, first: &str) {
        self.others.remove(first);
        if self.last.first == first {
            self.last.turns.clear();
        }
    }
}

impl Keyed for Failures {
    const SLOT: &'static Slot = FailedTurns::SLOT;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        self.last.name()
    }

    fn key_of(seat: &str) -> Result<Key, BadArgument> {
        FailedTurns::key_of(seat)
    }

    fn filter() -> Filter {
        FailedTurns::filter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_delivery_keeps_its_count_beside_the_released_fields() {
        let mut failures = Failures::none("ada");
        for (first, number) in [("a", 1), ("b", 2), ("c", 3), ("a", 4), ("a", 4)] {
            failures.begin(first, number);
        }
        failures.spare(3);
        assert_eq!(failures.encode(), r#"{"seat":"ada","first":"a","turns":[1,4],"others":{"b":[2]}}"#);
        failures.forget("a");
        assert_eq!(["a", "b", "c"].map(|first| failures.with(first)), [0, 1, 0]);
    }
}
