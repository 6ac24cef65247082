//! The lines above the sentence: how long each size took to come up, and which warnings were logged.
//!
//! Uses `resizes` and `log_events` of the report's `params`. Tests: at the end of this file.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::measure::events::Counts;
use crate::support::units::{count, time};

/// The most events with a name in the text. The report has all.
const EVENTS: usize = 11;

/// One change of the number of seats.
#[derive(Serialize, Deserialize)]
pub(super) struct Resized {
    pub(super) from: u64,
    pub(super) seats: u64,
    /// The time until all seats were held. `None` if they did not come up.
    pub(super) seats_held_ns: Option<u64>,
}

pub(super) fn lines(params: &Map<String, Value>) -> Vec<String> {
    let resizes = params.get("resizes").and_then(|resizes| Vec::<Resized>::deserialize(resizes).ok());
    let resize = |resized: &Resized| match resized.seats_held_ns {
        Some(ns) => format!("{} after {}", count(resized.seats), time(ns)),
        None => format!("{} not reached", count(resized.seats)),
    };
    let resizes: Vec<String> = resizes.iter().flatten().map(resize).collect();

    let events = params.get("log_events").and_then(|events| Counts::deserialize(events).ok());
    let mut events = Vec::from_iter(events.unwrap_or_default());
    events.sort_by_key(|(name, times)| (!name.starts_with("fault_raised"), Reverse(*times)));
    let others: u64 = events.iter().skip(EVENTS).map(|(_, times)| times).sum();
    events.truncate(EVENTS);
    events.extend((others > 0).then(|| ("others".to_owned(), others)));
    let events: Vec<String> = events.iter().map(|(name, times)| format!("{} {name}", count(*times))).collect();

    [wrapped("All seats held:", &resizes, 5), wrapped("Warnings (-v shows each):", &events, 3)].concat()
}

fn wrapped(title: &str, items: &[String], per_line: usize) -> Vec<String> {
    let starts = std::iter::once(title).chain(std::iter::repeat(" "));
    items.chunks(per_line).zip(starts).map(|(items, start)| format!("{start} {}", items.join("; "))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn notes_name_each_size_and_put_faults_first() {
        let mut params = json!({
            "resizes": [
                {"from": 0, "seats": 2000, "seats_held_ns": 2_500_000_000_u64},
                {"from": 2000, "seats": 4000, "seats_held_ns": null},
            ],
            "log_events": {"a": 5, "b": 500, "fault_raised/disk": 1},
        });
        let expected = [
            "All seats held: 2,000 after 2.50 s; 4,000 not reached",
            "Warnings (-v shows each): 1 fault_raised/disk; 500 b; 5 a",
        ];
        assert_eq!(lines(params.as_object().unwrap()), expected);
        params["log_events"] = (0..50).map(|number| (format!("e{number}"), 2)).collect();
        let many = lines(params.as_object().unwrap());
        assert!(many.len() == 5 && many[4].ends_with("; 78 others"), "{many:?}");
        assert!(lines(&Map::new()).is_empty());
    }
}
