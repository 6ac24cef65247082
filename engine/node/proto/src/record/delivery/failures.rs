//! The failed attempts of all conversations of a seat. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};

use coordproto::answer::BadArgument;
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, key_of};
use coordproto::slot::{INBOX, Slot};
use serde::{Deserialize, Serialize};

/// The numbers of a seat's failed and running attempts, by their first delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failures {
    seat: String,
    /// The delivery that began last.
    first: String,
    /// The numbers of its attempts. A process that dies in its turn leaves the number here.
    turns: BTreeSet<u64>,
    /// Those of the other deliveries.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    others: BTreeMap<String, BTreeSet<u64>>,
}

impl Failures {
    /// The record of a seat without an attempt.
    pub fn none(seat: &str) -> Failures {
        Failures { seat: seat.to_owned(), first: String::new(), turns: BTreeSet::new(), others: BTreeMap::new() }
    }

    /// The first deliveries that it names.
    pub fn deliveries(&self) -> impl Iterator<Item = &str> {
        self.others.keys().chain([&self.first]).map(String::as_str)
    }

    /// How many attempts with this first delivery are counted.
    pub fn with(&self, first: &str) -> usize {
        if self.first == first { self.turns.len() } else { self.others.get(first).map_or(0, BTreeSet::len) }
    }

    /// Counts an attempt. The same number counts once.
    pub fn begin(&mut self, first: &str, number: u64) {
        if self.first != first {
            let turns = std::mem::replace(&mut self.turns, self.others.remove(first).unwrap_or_default());
            let before = std::mem::replace(&mut self.first, first.to_owned());
            self.others.extend((!turns.is_empty()).then_some((before, turns)));
        }
        self.turns.insert(number);
    }

    /// Takes back the count of an attempt.
    pub fn spare(&mut self, number: u64) {
        self.turns.remove(&number);
        self.others.retain(|_, turns| !turns.remove(&number) || !turns.is_empty());
    }

    /// Drops the counts of a delivery.
    pub fn forget(&mut self, first: &str) {
        self.others.remove(first);
        if self.first == first {
            self.turns.clear();
        }
    }
}

impl KeyedRecord for Failures {
    const SLOT: &'static Slot = &INBOX;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.seat
    }

    fn key_of(seat: &str) -> Result<Key, BadArgument> {
        key_of(&[("class", "failed"), ("seat", seat)])
    }

    fn filter() -> KeyFilter {
        KeyClass::parse("failed").expect("it is made of literal bytes").filter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_delivery_keeps_its_count_and_the_record_its_wire_shape() {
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
