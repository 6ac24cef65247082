//! The record of a paused seat: who paused it, why, when, and whether its running turn was stopped.
//!
//! A JSON object. Only the key names the seat, so that the two cannot differ. Tests: in this file.

use std::iter::once;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::keyed::{KeyedRecord, filled, json};
use crate::answer::{BadArgument, Cause};
use crate::key::{Key, KeyClass, KeyFilter};
use crate::slot::{POSITIONS, Slot};

/// The class of these records in the `positions` bucket.
const CLASS: &str = "seat_pause";

/// A seat that a person paused. The record's presence pauses the seat; its fields decide nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeatPause {
    /// The seat's handle. Only the key has it.
    #[serde(skip)]
    pub handle: String,
    /// Who paused the seat, as authenticated.
    pub by: String,
    /// Why, in that person's words.
    pub why: String,
    /// When, on the wall clock of the node that was asked. For people; it decides nothing.
    pub at: Timestamp,
    /// Whether the running turn was stopped too. Otherwise it finishes, and no other turn begins.
    pub turn_stopped: bool,
}

impl KeyedRecord for SeatPause {
    const SLOT: &'static Slot = &POSITIONS;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.handle
    }

    /// The handle is one segment of the key, with any content.
    fn key_of(handle: &str) -> Result<Key, BadArgument> {
        filled("handle", handle)?;
        Key::from_segments("handle", handle, once(CLASS).chain(once(handle)))
    }

    /// A person who wants to resume the seat must know whom to ask.
    fn check(&self) -> Result<(), BadArgument> {
        filled("by", &self.by)
    }

    fn filter() -> KeyFilter {
        KeyClass::parse(CLASS).expect("it is made of literal bytes").filter()
    }

    fn decode(key: &Key, value: &[u8]) -> Result<SeatPause, Cause> {
        let handle = key.segments().nth(1).unwrap_or_default();
        match SeatPause::key_of(&handle) {
            Ok(own) if own == *key => Ok(SeatPause { handle, ..json(value)? }),
            _ => Err(Cause::undecodable(format_args!("{key} is not the key of a seat's pause"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(value: &[u8]) -> Result<SeatPause, Cause> {
        SeatPause::decode(&SeatPause::key_of("alpha").unwrap(), value)
    }

    fn record() -> SeatPause {
        SeatPause {
            handle: "alpha".into(),
            by: "ada".into(),
            why: "it mails the wrong people".into(),
            at: "2026-01-02T03:04:05Z".parse().unwrap(),
            turn_stopped: true,
        }
    }

    #[test]
    fn a_record_keeps_its_wire_shape() {
        let wire = r#"{"by":"ada","why":"it mails the wrong people","at":"2026-01-02T03:04:05Z","turn_stopped":true}"#;
        assert_eq!(record().encode(), wire);
        assert_eq!(decode(wire.as_bytes()).unwrap(), record());
    }

    #[test]
    fn fields_of_a_newer_build_are_ignored() {
        let wire = br#"{"until":{"day":3},"by":"a","why":"","at":"2026-01-02T03:04:05Z","turn_stopped":false,"v":2}"#;
        assert_eq!(decode(wire).unwrap().by, "a");
    }

    #[test]
    fn a_record_without_what_it_needs_is_unknown() {
        let whole = serde_json::to_value(record()).unwrap();
        for field in ["by", "why", "at", "turn_stopped"] {
            for broken in [None, Some(serde_json::json!(7)), Some(serde_json::Value::Null)] {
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
        let cut = record().encode();
        for wire in [&b""[..], b"{}", b"null", b"[]", b"garbage", &cut[..cut.len() - 1]] {
            assert!(matches!(decode(wire), Err(Cause::Undecodable(_))), "{wire:?}");
        }
    }

    #[test]
    fn a_handle_is_one_segment_and_comes_back_byte_for_byte() {
        for (name, want) in [
            ("alpha", "seat_pause.alpha"),
            ("A.B", "seat_pause.A=2EB"),
            ("a:b", "seat_pause.a=3Ab"),
            ("..", "seat_pause.=2E=2E"),
            ("*", "seat_pause.=2A"),
            ("é \u{0}", "seat_pause.=C3=A9=20=00"),
        ] {
            let key = SeatPause::key_of(name).unwrap();
            assert_eq!(
                (key.as_str(), SeatPause::decode(&key, &record().encode()).unwrap().handle.as_str()),
                (want, name)
            );
            assert!(SeatPause::filter().selects(key.as_str()));
        }
    }

    #[test]
    fn empty_or_overlong_handle_is_refused() {
        assert_eq!(SeatPause::key_of("").unwrap_err().what, "handle");
        for long in ["a".repeat(2000), "é".repeat(200)] {
            let error = SeatPause::key_of(&long).unwrap_err();
            assert!(error.rule.contains("at most") && error.given.len() < 300, "{error}");
        }
    }

    #[test]
    fn a_key_of_another_shape_names_no_seat() {
        for raw in ["seat_pause.a.b", "seat_pause", "node.a", "seat.a"] {
            assert!(SeatPause::decode(&Key::parse(raw).unwrap(), &record().encode()).is_err(), "{raw}");
        }
    }
}
