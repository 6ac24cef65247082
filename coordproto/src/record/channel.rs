//! The record of a channel: which seat asks which, and whether the ask is open.
//!
//! A JSON object. A channel is opened once and closed once, and a closed record is never written again. Tests: in this file.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::keyed::{KeyedRecord, filled, json};
use super::named;
use crate::answer::{BadArgument, Cause};
use crate::key::Key;
use crate::slot::{CHANNELS, Slot};

/// A channel between two seats. It allows the asked seat to answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Channel {
    /// Its id. Only the key has it.
    #[serde(skip)]
    pub id: String,
    /// The seat that asks.
    pub asker: String,
    /// The seat that is asked.
    pub asked: String,
    /// When it was opened, on the clock of the node that opened it. For people; it decides nothing.
    pub opened_at: Timestamp,
    /// When it was first closed, on the clock of the node that closed it. Absent while the ask is open. Only its presence
    /// decides; the value is for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed_at: Option<Timestamp>,
    /// How many messages were counted.
    pub messages: u64,
    /// Fields of newer builds. Written back unchanged.
    #[serde(flatten)]
    pub newer: Map<String, Value>,
}

impl Channel {
    /// A channel to be opened.
    pub fn open(id: &str, asker: &str, asked: &str, at: Timestamp) -> Channel {
        let id = id.to_owned();
        let asker = asker.to_owned();
        let asked = asked.to_owned();
        Channel { id, asker, asked, opened_at: at, closed_at: None, messages: 0, newer: Map::new() }
    }

    /// Whether the ask still waits for its answer.
    pub fn is_open(&self) -> bool {
        self.closed_at.is_none()
    }

    /// The channel closed at `at`; `None` if it is already closed, because the first instant stays.
    #[must_use]
    pub fn closed(&self, at: Timestamp) -> Option<Channel> {
        self.is_open().then(|| Channel { closed_at: Some(at), ..self.clone() })
    }

    /// The channel with one more message; `None` if it is closed.
    #[must_use]
    pub fn counted(&self) -> Option<Channel> {
        self.is_open().then(|| Channel { messages: self.messages.saturating_add(1), ..self.clone() })
    }
}

impl KeyedRecord for Channel {
    const SLOT: &'static Slot = &CHANNELS;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.id
    }

    fn key_of(id: &str) -> Result<Key, BadArgument> {
        named::key("channel", id)
    }

    /// A channel is between two seats.
    fn check(&self) -> Result<(), BadArgument> {
        filled("asker", &self.asker)?;
        filled("asked", &self.asked)
    }

    fn is_key(key: &Key) -> bool {
        named::name(key).is_some()
    }

    fn decode(key: &Key, value: &[u8]) -> Result<Channel, Cause> {
        Ok(Channel { id: named::name(key).unwrap_or_default(), ..json(value)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_767_322_800 + second).unwrap()
    }

    fn decode(value: &[u8]) -> Result<Channel, Cause> {
        Channel::decode(&Channel::key_of("c1").unwrap(), value)
    }

    fn record() -> Channel {
        Channel::open("c1", "ada", "bob", at(0))
    }

    #[test]
    fn a_record_keeps_its_wire_shape() {
        let wire = r#"{"asker":"ada","asked":"bob","opened_at":"2026-01-02T03:00:00Z","messages":0}"#;
        assert_eq!(record().encode(), wire);
        assert_eq!(decode(wire.as_bytes()).unwrap(), record());
        let closed = record().counted().unwrap().closed(at(60)).unwrap();
        let wire = r#"{"asker":"ada","asked":"bob","opened_at":"2026-01-02T03:00:00Z","closed_at":"2026-01-02T03:01:00Z","messages":1}"#;
        assert_eq!(closed.encode(), wire);
        assert_eq!(decode(wire.as_bytes()).unwrap(), closed);
    }

    #[test]
    fn the_first_close_stays_and_ends_the_counting() {
        let closed = record().closed(at(1)).unwrap();
        assert!(record().is_open() && !closed.is_open());
        assert_eq!((closed.closed(at(2)), closed.counted()), (None, None));
        let full = Channel { messages: u64::MAX, ..record() };
        assert_eq!(full.counted().unwrap().messages, u64::MAX, "a full counter does not start again");
    }

    #[test]
    fn what_a_newer_build_wrote_is_written_back() {
        let wire = br#"{"messages":1,"asker":"a","asked":"b","opened_at":"2026-01-02T03:00:00Z","topic":{"n":18446744073709551615}}"#;
        let record = decode(wire).unwrap().counted().unwrap().closed(at(0)).unwrap();
        let written: Value = serde_json::from_slice(&record.encode()).unwrap();
        assert_eq!(written["topic"]["n"], u64::MAX);
        assert_eq!((record.messages, record.is_open()), (2, false));
    }

    #[test]
    fn a_record_without_what_it_needs_is_unknown() {
        let whole = serde_json::to_value(record()).unwrap();
        for field in ["asker", "asked", "opened_at", "messages"] {
            for broken in [None, Some(serde_json::json!(-7)), Some(Value::Null)] {
                let mut value = whole.clone();
                let fields = value.as_object_mut().unwrap();
                match broken {
                    None => fields.remove(field),
                    Some(broken) => fields.insert(field.into(), broken),
                };
                let answer = decode(value.to_string().as_bytes());
                assert!(matches!(answer, Err(Cause::Undecodable(_))), "{value}");
            }
        }
        let mut value = whole;
        value["closed_at"] = serde_json::json!("yesterday");
        assert!(decode(value.to_string().as_bytes()).is_err(), "neither open nor closed");
        for wire in [&b""[..], b"{}", b"null", b"[]", b"garbage"] {
            assert!(matches!(decode(wire), Err(Cause::Undecodable(_))), "{wire:?}");
        }
    }

    #[test]
    fn a_channel_has_two_ends() {
        assert_eq!(Channel::open("c1", "", "bob", at(0)).check().unwrap_err().what, "asker");
        assert_eq!(Channel::open("c1", "ada", "", at(0)).check().unwrap_err().what, "asked");
        assert_eq!(Channel::key_of("").unwrap_err().what, "channel");
    }
}
