//! The records of the `inbox` bucket: deliveries that wait for a seat, those that failed too often, and unverified webhooks.
//!
//! JSON objects. A waiting record is created once and never changed, so a purge can remove it. Tests: in this file.

mod announcement;
mod backlog;
pub mod dropped;
mod failures;
mod hook;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause};
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, checked, json, key_of};
use coordproto::slot::{INBOX, Slot};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use self::announcement::Announcement;
pub use self::backlog::{Backlog, Full, Limit, RECORDS_MAX};
pub use self::failures::Failures;
pub use self::hook::Hook;
use super::conversation::{ConversationKey, split, wrap};
use super::journal::Turn;
use super::outcome::Outcome;

/// A message that waits for a seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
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

impl Delivery {
    /// The first 64 bits of its text's SHA-256, in hex.
    pub fn text_digest(&self) -> String {
        crate::record::hex(&Sha256::digest(&self.text)[..8])
    }
}

/// A delivery in the inbox of its seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The seat's handle.
    pub seat: String,
    /// The delivery.
    #[serde(flatten)]
    pub delivery: Delivery,
    /// The turn that gave it up after a tool call, before its replay. The next attempt goes on from that turn's journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<Turn>,
    /// Its conversation. The store has it in a wrapper around the record.
    #[serde(skip)]
    pub conversation: Option<ConversationKey>,
}

/// A dead letter: a delivery whose turns failed too often.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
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
    /// The turn that gave it up after a tool call. Only the stored record has this field and the next two.
    #[serde(skip)]
    pub turn: Option<Turn>,
    /// How that turn ended, without the error. The record of a very large delivery, or of release 0.1.0, has none.
    #[serde(skip)]
    pub outcome: Option<Outcome>,
    /// Its conversation.
    #[serde(skip)]
    pub conversation: Option<ConversationKey>,
}

/// What the record of a dead letter has beside the fields that the API shows.
#[derive(Serialize, Deserialize)]
struct LastTurn<T, O> {
    #[serde(skip_serializing_if = "Option::is_none")]
    turn: Option<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<O>,
}

impl Waiting {
    /// A delivery that no turn has begun with.
    pub fn new(seat: &str, conversation: Option<&ConversationKey>, delivery: Delivery) -> Waiting {
        Waiting { seat: seat.to_owned(), delivery, turn: None, conversation: conversation.cloned() }
    }

    /// Selects the deliveries of one seat.
    ///
    /// # Errors
    /// An empty or too long handle.
    pub fn of(seat: &str) -> Result<KeyFilter, BadArgument> {
        Ok(KeyFilter::below(&key_of(&[("class", "wait"), ("seat", seat)])?))
    }
}

impl KeyedRecord for Waiting {
    const SLOT: &'static Slot = &INBOX;
    const IS_SEALED: bool = true;

    type Name<'a> = (&'a str, &'a str);

    fn name(&self) -> (&str, &str) {
        (&self.seat, &self.delivery.id)
    }

    fn key_of((seat, id): (&str, &str)) -> Result<Key, BadArgument> {
        key_of(&[("class", "wait"), ("seat", seat), ("id", id)])
    }

    fn filter() -> KeyFilter {
        KeyClass::parse("wait").expect("it is made of literal bytes").filter()
    }

    fn decode(key: &Key, value: &[u8]) -> Result<Waiting, Cause> {
        let (conversation, value) = split(value)?;
        Ok(Waiting { conversation, ..checked(key, value)? })
    }

    fn encode(&self) -> Bytes {
        wrap(self.conversation.as_ref(), coordproto::record::encode(self))
    }
}

impl DeadLetter {
    /// Selects the dead letters of one seat.
    ///
    /// # Errors
    /// An empty or too long handle.
    pub fn of(seat: &str) -> Result<KeyFilter, BadArgument> {
        Ok(KeyFilter::below(&key_of(&[("class", "dead"), ("seat", seat)])?))
    }

    /// Its outcome, with the error.
    pub fn into_outcome(self) -> Outcome {
        let outcome = match self.outcome {
            Some(outcome) => Outcome { error: Some(self.error), ..outcome },
            None => Outcome::dead_letter(&self.error, self.given_up_at),
        };
        outcome.of_delivery(self.conversation.as_ref(), &self.delivery)
    }
}

impl KeyedRecord for DeadLetter {
    const SLOT: &'static Slot = &INBOX;
    const IS_SEALED: bool = true;

    type Name<'a> = (&'a str, &'a str);

    fn name(&self) -> (&str, &str) {
        (&self.seat, &self.delivery.id)
    }

    fn key_of((seat, id): (&str, &str)) -> Result<Key, BadArgument> {
        key_of(&[("class", "dead"), ("seat", seat), ("id", id)])
    }

    fn filter() -> KeyFilter {
        KeyClass::parse("dead").expect("it is made of literal bytes").filter()
    }

    fn decode(key: &Key, value: &[u8]) -> Result<DeadLetter, Cause> {
        let (conversation, value) = split(value)?;
        let LastTurn { turn, outcome } = json(value)?;
        Ok(DeadLetter { turn, outcome, conversation, ..checked(key, value)? })
    }

    fn encode(&self) -> Bytes {
        #[derive(Serialize)]
        struct Stored<'a> {
            #[serde(flatten)]
            letter: &'a DeadLetter,
            #[serde(flatten)]
            last_turn: LastTurn<&'a Turn, &'a Outcome>,
        }
        let last_turn = LastTurn { turn: self.turn.as_ref(), outcome: self.outcome.as_ref() };
        wrap(self.conversation.as_ref(), coordproto::record::encode(&Stored { letter: self, last_turn }))
    }
}

/// The seat of a key of deliveries, dead letters or failed turns.
pub fn seat_of(key: &Key) -> Option<String> {
    key.segments().nth(1)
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
        let waiting = Waiting::new("alpha", None, delivery());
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
    fn dead_letter_stores_its_turn_outcome_and_conversation_and_shows_none_of_them() {
        let at = delivery().at;
        let dead = DeadLetter {
            seat: "alpha".into(),
            delivery: delivery(),
            error: "no".into(),
            given_up_at: at,
            turn: Some(Turn::new(1, vec!["m.1".into()])),
            outcome: Some(Outcome::new(crate::record::outcome::End::DeadLetter, at)),
            conversation: Some("t1".parse().unwrap()),
        };
        let shown = serde_json::json!(dead);
        assert!(["turn", "outcome", "conversation"].iter().all(|field| shown.get(field).is_none()), "{shown}");
        let mut record = shown;
        record["turn"] = serde_json::json!(dead.turn);
        record["outcome"] = serde_json::json!(dead.outcome);
        let stored: serde_json::Value = serde_json::from_slice(&dead.encode()).unwrap();
        assert_eq!(stored, serde_json::json!({"in_conversation": "t1", "record": record}));
        assert_eq!(DeadLetter::decode(&dead.key().unwrap(), &dead.encode()), Ok(dead));
    }
}
