//! The records of the `inbox` bucket: deliveries that wait for a seat, those that failed too often, and unverified webhooks.
//!
//! JSON objects. A waiting record is created once and never changed, so a purge can remove it. Tests: in this file.

mod announcement;
mod backlog;
pub mod dropped;
mod failures;
mod posted;

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::announcement::Announcement;
pub use self::backlog::{Backlog, Full, Limit, RECORDS_MAX};
pub use self::failures::Failures;
pub use self::posted::Posted;
use super::keyed::{Keyed, checked, key_of};
use crate::answer::{BadArgument, Cause};
use crate::key::{Class, Filter, Key};
use crate::slot::{INBOX, Slot};

/// A message that waits for a seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Delivery {
    /// Its id, which is unique in the seat's inbox. A second delivery with the same id is the same delivery.
    pub id: String,
    /// Who sent it: `operator:ID`, `schedule:NAME`, `webhook:INTEGRATION` or `seat:HANDLE`.
    pub from: String,
    /// What it says.
    pub text: String,
    /// When it was sent, on the clock of the node that stored it.
    pub at: Timestamp,
}

/// A delivery in the inbox of its seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The seat's handle.
    pub seat: String,
    /// The delivery.
    #[serde(flatten)]
    pub delivery: Delivery,
}

/// A dead letter: a delivery whose turns failed too often.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeadLetter {
    /// The seat's handle.
    pub seat: String,
    /// The delivery.
    #[serde(flatten)]
    pub delivery: Delivery,
    /// The last failure.
    pub error: String,
    /// When it left the inbox.
    pub given_up_at: Timestamp,
}

/// A webhook as it was received. Its signature is not verified yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    /// The integration that it was posted to.
    pub integration: String,
    /// The id that this fleet gave it.
    pub id: String,
    /// The sender's id. A retry of the sender has the same one.
    pub sender_id: Option<String>,
    /// The signature of the body.
    pub signature: Option<String>,
    /// The body, byte for byte.
    pub body: String,
    /// When it was received.
    pub at: Timestamp,
}

/// The turns of a seat that began with the same delivery, and did not handle it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedTurns {
    /// The seat's handle.
    pub seat: String,
    /// The id of the first delivery of these turns.
    pub first: String,
    /// Their numbers, the running turn included. A process that dies in its turn leaves the number here.
    pub turns: BTreeSet<u64>,
}

impl FailedTurns {
    /// The record of a seat without a failed turn.
    pub fn none(seat: &str) -> FailedTurns {
        FailedTurns { seat: seat.to_owned(), first: String::new(), turns: BTreeSet::new() }
    }

    /// How many turns with this first delivery have failed.
    pub fn with(&self, first: &str) -> usize {
        if self.first == first { self.turns.len() } else { 0 }
    }

    /// The record while a turn runs. A turn that is counted already changes nothing.
    #[must_use]
    pub fn begun(&self, first: &str, turn: u64) -> FailedTurns {
        let earlier = if self.first == first { self.turns.clone() } else { BTreeSet::new() };
        let turns = earlier.into_iter().chain([turn]).collect();
        FailedTurns { seat: self.seat.clone(), first: first.to_owned(), turns }
    }

    /// The record after a turn that does not count.
    #[must_use]
    pub fn spared(&self, turn: u64) -> FailedTurns {
        let turns = self.turns.iter().copied().filter(|failed| *failed != turn).collect();
        FailedTurns { turns, ..self.clone() }
    }
}

/// The table of one class of records: an id below the name of its queue.
macro_rules! queued {
    ($record:ident, $class:literal, $queue:ident, $($id:ident).+) => {
        impl Keyed for $record {
            const SLOT: &'static Slot = &INBOX;
            const IS_SEALED: bool = true;

            type Name<'a> = (&'a str, &'a str);

            fn name(&self) -> (&str, &str) {
                (&self.$queue, &self.$($id).+)
            }

            fn key_of((queue, id): (&str, &str)) -> Result<Key, BadArgument> {
                key_of(&[("class", $class), (stringify!($queue), queue), ("id", id)])
            }

            fn filter() -> Filter {
                Class::parse($class).expect("it is made of literal bytes").filter()
            }

            fn decode(key: &Key, value: &[u8]) -> Result<Self, Cause> {
                checked(key, super::conversation::split(value)?.1)
            }
        }

        impl $record {
            /// Selects the records of one queue.
            ///
            /// # Errors
            /// An empty or too long name.
            pub fn of($queue: &str) -> Result<Filter, BadArgument> {
                Ok(Filter::below(&key_of(&[("class", $class), (stringify!($queue), $queue)])?))
            }
        }
    };
}

queued!(Waiting, "wait", seat, delivery.id);
queued!(DeadLetter, "dead", seat, delivery.id);
queued!(Hook, "hook", integration, id);

/// The seat of a key of deliveries, dead letters or failed turns.
pub fn seat_of(key: &Key) -> Option<String> {
    key.segments().nth(1)
}

impl Keyed for FailedTurns {
    const SLOT: &'static Slot = &INBOX;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.seat
    }

    fn key_of(seat: &str) -> Result<Key, BadArgument> {
        key_of(&[("class", "failed"), ("seat", seat)])
    }

    fn filter() -> Filter {
        Class::parse("failed").expect("it is made of literal bytes").filter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delivery() -> Delivery {
        let at = "2026-01-02T03:04:05Z".parse().unwrap();
        Delivery { id: "m.1".into(), from: "operator:ada".into(), text: "hello".into(), at }
    }

    #[test]
    fn waiting_delivery_keeps_its_wire_shape() {
        let waiting = Waiting { seat: "alpha".into(), delivery: delivery() };
        let wire = r#"{"seat":"alpha","id":"m.1","from":"operator:ada","text":"hello","at":"2026-01-02T03:04:05Z"}"#;
        assert_eq!(waiting.encode(), wire);
        let key = waiting.key().unwrap();
        assert_eq!((key.as_str(), seat_of(&key).as_deref()), ("wait.alpha.m=2E1", Some("alpha")));
        assert_eq!(Waiting::decode(&key, wire.as_bytes()), Ok(waiting));
        assert!(Waiting::of("alpha").unwrap().selects(key.as_str()));
        assert!(!Waiting::of("alph").unwrap().selects(key.as_str()));
        assert!(Waiting::decode(&Key::parse("wait.beta.m=2E1").unwrap(), wire.as_bytes()).is_err());
    }

    #[test]
    fn empty_names_are_refused_by_what_they_are() {
        assert_eq!(Waiting::key_of(("", "m")).unwrap_err().what, "seat");
        assert_eq!(Waiting::key_of(("alpha", "")).unwrap_err().what, "id");
        assert_eq!(Hook::key_of(("", "h")).unwrap_err().what, "integration");
    }

    #[test]
    fn turns_count_by_their_first_delivery_and_once() {
        let second = FailedTurns::none("alpha").begun("a", 7).begun("a", 7).begun("a", 3);
        assert_eq!((second.with("a"), second.with("b")), (2, 0));
        assert_eq!(second.spared(7).spared(7).with("a"), 1);
        assert_eq!(second.begun("b", 9).with("b"), 1);
        assert_eq!(second.encode(), r#"{"seat":"alpha","first":"a","turns":[3,7]}"#);
    }
}
