//! Bounds what one turn adds to its conversation. The node holds all of it, and the store has a record for each call.
//!
//! Tests: in this file, and `engine/node/tests/node/limits/provider.rs`.

use coordproto::input::{JSON_VALUES_MAX, json_values};
use nodeproto::record::journal::Entry;

/// The most tool calls in a turn. Their records count towards the limit of the fleet's inbox.
const CALLS_MAX: usize = 10_000;

/// The most bytes of answers and results in a turn. That is about eight million tokens.
const BYTES_MAX: usize = 32 << 20;

/// The size of a journal.
#[derive(Default)]
pub(super) struct JournalSize {
    /// How many entries are counted.
    entries: usize,
    calls: usize,
    bytes: usize,
    values: usize,
}

impl JournalSize {
    /// Counts the new entries of a journal. The error names the limit that allows no further call.
    pub(super) fn allows_call(&mut self, entries: &[Entry]) -> Result<(), String> {
        for entry in entries.iter().skip(self.entries) {
            if let Entry::Called { text, .. } = entry {
                self.calls += 1;
                self.bytes += text.len();
            } else {
                let text = serde_json::to_vec(entry).expect("it has a JSON form");
                self.bytes += text.len();
                self.values += json_values(&text);
            }
        }
        self.entries = entries.len();
        let limit = if self.calls >= CALLS_MAX {
            format!("{CALLS_MAX} tool calls")
        } else if self.bytes >= BYTES_MAX {
            format!("{} MiB of answers and results", BYTES_MAX >> 20)
        } else if self.values >= JSON_VALUES_MAX {
            format!("{JSON_VALUES_MAX} JSON values in its answers")
        } else {
            return Ok(());
        };
        Err(format!("the turn has reached its limit of {limit}"))
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use nodeproto::chat::Answer;
    use nodeproto::record::journal::Round;
    use nodeproto::record::outcome::CallResult;

    use super::*;

    #[test]
    fn turn_may_call_until_it_reaches_a_limit() {
        let called = |bytes| Entry::Called { result: CallResult::Ok, text: "x".repeat(bytes) };
        let mut round = Round::new(Timestamp::UNIX_EPOCH, "p", Answer::default(), false, Vec::new());
        round.answer.returned.insert("reasoning".to_owned(), vec![0; JSON_VALUES_MAX / 10].into());
        for (entry, most, limit) in [
            (called(1), CALLS_MAX, "10000 tool calls"),
            (called(64 << 10), 512, "32 MiB"),
            (Entry::Round(round), 10, "250000 JSON values"),
        ] {
            let (entries, mut size) = (vec![entry; most], JournalSize::default());
            assert_eq!(size.allows_call(&entries[..most / 2]), Ok(()));
            assert_eq!(size.allows_call(&entries[..most - 1]), Ok(()));
            assert!(size.allows_call(&entries).is_err_and(|why| why.contains(limit)), "{limit}");
        }
    }
}
