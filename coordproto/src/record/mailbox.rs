//! The record of a mailbox that may exist: since when its seat is missing, and since when it is being retired. A JSON object.
//! Tests: in this file.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::keyed::{KeyedRecord, json};
use super::named;
use crate::answer::{BadArgument, Cause};
use crate::key::Key;
use crate::slot::{MAILBOXES, Slot};

/// A mailbox that may exist. For a seat in the active revision, both instants are absent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Mailbox {
    /// The seat's handle. Only the key has it.
    #[serde(skip)]
    pub handle: String,
    /// Since when the seat is missing from the active revision, on the clock of the node that noticed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent_since: Option<Timestamp>,
    /// Since when the mailbox is being retired, on the clock of the node that retires it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retiring_since: Option<Timestamp>,
    /// Fields of newer builds. Written back unchanged.
    #[serde(flatten)]
    pub newer: Map<String, Value>,
}

impl Mailbox {
    /// The mailbox of a seat that is in the active revision.
    pub fn new(handle: impl Into<String>) -> Mailbox {
        Mailbox { handle: handle.into(), ..Mailbox::default() }
    }

    /// The mailbox of a seat that is in the active revision: neither missing nor being retired.
    #[must_use]
    pub fn present(&self) -> Mailbox {
        Mailbox { absent_since: None, retiring_since: None, ..self.clone() }
    }

    /// The mailbox of a missing seat. The first instant stays.
    #[must_use]
    pub fn absent(&self, at: Timestamp) -> Mailbox {
        Mailbox { absent_since: self.absent_since.or(Some(at)), ..self.clone() }
    }

    /// The mailbox of a missing seat that is being retired. The first instant stays.
    #[must_use]
    pub fn retiring(&self, at: Timestamp) -> Mailbox {
        Mailbox { retiring_since: self.retiring_since.or(Some(at)), ..self.absent(at) }
    }
}

impl KeyedRecord for Mailbox {
    const SLOT: &'static Slot = &MAILBOXES;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.handle
    }

    /// The handle is one segment, with any content.
    fn key_of(handle: &str) -> Result<Key, BadArgument> {
        named::key("handle", handle)
    }

    fn is_key(key: &Key) -> bool {
        named::name(key).is_some()
    }

    fn decode(key: &Key, value: &[u8]) -> Result<Mailbox, Cause> {
        Ok(Mailbox { handle: named::name(key).unwrap_or_default(), ..json(value)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(value: &[u8]) -> Result<Mailbox, Cause> {
        Mailbox::decode(&Mailbox::key_of("alpha").unwrap(), value)
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_767_322_800 + second).unwrap()
    }

    #[test]
    fn a_record_keeps_its_wire_shape() {
        let present = Mailbox::new("alpha");
        for (record, wire) in [
            (present.clone(), "{}"),
            (present.absent(at(0)), r#"{"absent_since":"2026-01-02T03:00:00Z"}"#),
            (
                present.absent(at(0)).retiring(at(1)),
                r#"{"absent_since":"2026-01-02T03:00:00Z","retiring_since":"2026-01-02T03:00:01Z"}"#,
            ),
        ] {
            assert_eq!(record.encode(), wire);
            assert_eq!(decode(wire.as_bytes()).unwrap(), record);
        }
    }

    #[test]
    fn the_first_stamp_stays_until_the_seat_is_back() {
        let record = Mailbox::new("alpha").absent(at(0));
        assert_eq!(record.absent(at(9)), record);
        let retiring = record.retiring(at(5));
        assert_eq!((retiring.absent_since, retiring.retiring_since), (Some(at(0)), Some(at(5))));
        assert_eq!(retiring.retiring(at(9)), retiring);
        assert_eq!(retiring.present(), Mailbox::new("alpha"));
        let unseen = Mailbox::new("alpha").retiring(at(5));
        assert_eq!(
            (unseen.absent_since, unseen.retiring_since),
            (Some(at(5)), Some(at(5))),
            "nobody retires a seat that is there"
        );
    }

    #[test]
    fn what_a_newer_build_wrote_is_written_back() {
        let record = decode(br#"{"moved_to":{"node":"n2"},"v":2}"#).unwrap();
        for written in [record.absent(at(0)), record.retiring(at(0)), record.retiring(at(0)).present()] {
            let written: Value = serde_json::from_slice(&written.encode()).unwrap();
            assert_eq!(
                (&written["moved_to"]["node"], &written["v"]),
                (&serde_json::json!("n2"), &serde_json::json!(2))
            );
        }
    }

    #[test]
    fn what_does_not_decode_is_unknown() {
        for wire in ["", "null", "[]", "7", "garbage", r#"{"absent_since":7}"#, r#"{"retiring_since":"soon"}"#, "{"] {
            assert!(matches!(decode(wire.as_bytes()), Err(Cause::Undecodable(_))), "{wire}");
        }
    }

    #[test]
    fn handle_of_any_content_is_one_segment() {
        assert_eq!(Mailbox::key_of("a:b").unwrap().as_str(), "a=3Ab");
        for bad in ["", &"a".repeat(2000)] {
            assert_eq!(Mailbox::key_of(bad).unwrap_err().what, "handle", "{bad}");
        }
    }
}
