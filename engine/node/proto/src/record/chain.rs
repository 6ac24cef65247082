//! A chain: the asks that follow from one turn, and the ids of their messages. `docs/internals/delivery.md` has the protocol.
//!
//! A JSON object in the bucket `channels`, under a key that listings of channels skip. Tests: in this file.

use std::fmt;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause};
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, checked, key_of};
use coordproto::slot::{CHANNELS, Slot};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::conversation::{self, ConversationKey};
use super::delivery::Delivery;

/// The most asks of a chain. Each has one answer.
pub const ASKS_MAX: usize = 20;

/// The most asks that wait for each other in a row.
pub const DEPTH_MAX: usize = 4;

/// What `from` begins with in a delivery of a seat.
pub const FROM_SEAT: &str = "seat:";

/// The id of an ask or of its answer, as in `ask-00c0ffee00c0ffee-1`. An ask's id is also the id of its channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageId {
    /// The chain's id: the id of the turn that asked first.
    pub chain: String,
    /// The ask's number in the chain, from 1.
    pub number: usize,
    /// Whether it names the answer.
    pub is_answer: bool,
}

impl MessageId {
    /// The id of an ask.
    pub fn ask(chain: &str, number: usize) -> MessageId {
        MessageId { chain: chain.to_owned(), number, is_answer: false }
    }

    /// The id of the answer to this ask.
    #[must_use]
    pub fn answer(&self) -> MessageId {
        MessageId { is_answer: true, ..self.clone() }
    }

    /// Reads an id. `None` for a text that no node writes.
    pub fn parse(text: &str) -> Option<MessageId> {
        let rest = text.strip_prefix("ask-").or_else(|| text.strip_prefix("answer-"))?;
        let (chain, number) = rest.split_once('-')?;
        let is_turn = chain.len() == 16 && chain.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let id = MessageId { chain: chain.to_owned(), number: number.parse().ok()?, is_answer: text.starts_with("an") };
        (is_turn && id.to_string() == text).then_some(id)
    }

    /// The id of a delivery that a seat sent. A sender chooses an id, but never `from`.
    pub fn of(delivery: &Delivery) -> Option<MessageId> {
        delivery.from.strip_prefix(FROM_SEAT).and_then(|_| MessageId::parse(&delivery.id))
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", if self.is_answer { "answer" } else { "ask" }, self.chain, self.number)
    }
}

/// The asks that follow from one turn. It changes by compare-and-set, so its limits hold for the whole fleet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Chain {
    /// The id of the turn that asked first.
    pub id: String,
    /// Its asks, by their numbers from 1.
    pub asks: Vec<Link>,
    /// When the last ask was added, on the clock of its node.
    pub changed_at: Timestamp,
    /// The conversation of all its messages. The record's [wrapper](conversation::wrap) has it.
    #[serde(skip)]
    pub conversation: Option<ConversationKey>,
    /// Fields of newer builds. Written back unchanged.
    #[serde(flatten)]
    pub newer: Map<String, Value>,
}

/// One ask of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The id of the tool call. It is the same in every attempt.
    pub call: String,
    /// The seat that asks.
    pub asker: String,
    /// The number of the ask that this seat has to answer. `None` for the seat that began the chain.
    pub parent: Option<usize>,
    /// 1 without a parent, and otherwise one more than the parent's.
    pub depth: usize,
}

/// Why a chain takes no further ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It has [`ASKS_MAX`] asks.
    TooMany,
    /// The ask would be deeper than [`DEPTH_MAX`].
    TooDeep,
    /// It lacks the ask or answer that woke the seat.
    UnknownCause,
}

impl Chain {
    /// A chain without an ask.
    pub fn new(id: &str, at: Timestamp) -> Chain {
        Chain { id: id.to_owned(), asks: Vec::new(), changed_at: at, conversation: None, newer: Map::new() }
    }

    /// Each ask with its id.
    pub fn links(&self) -> impl Iterator<Item = (MessageId, &Link)> {
        self.asks.iter().enumerate().map(|(index, link)| (MessageId::ask(&self.id, index + 1), link))
    }

    /// The number of the ask that the receiver of a message has to answer.
    pub fn owed(&self, message: &MessageId) -> Option<usize> {
        if message.is_answer { self.link(message.number)?.parent } else { Some(message.number) }
    }

    /// Adds an ask. `cause` is the message that woke the asker, if a seat sent it.
    ///
    /// # Errors
    /// A limit, or a cause that the chain lacks. The chain stays as it is.
    pub fn add(&mut self, call: &str, asker: &str, cause: Option<&MessageId>, at: Timestamp) -> Result<(), Refusal> {
        if cause.is_some_and(|cause| self.link(cause.number).is_none()) {
            return Err(Refusal::UnknownCause);
        }
        let parent = cause.and_then(|cause| self.owed(cause));
        let depth = parent.and_then(|parent| self.link(parent)).map_or(1, |parent| parent.depth.saturating_add(1));
        if self.asks.len() >= ASKS_MAX {
            return Err(Refusal::TooMany);
        }
        if depth > DEPTH_MAX {
            return Err(Refusal::TooDeep);
        }
        self.asks.push(Link { call: call.to_owned(), asker: asker.to_owned(), parent, depth });
        self.changed_at = at;
        Ok(())
    }

    fn link(&self, number: usize) -> Option<&Link> {
        self.asks.get(number.checked_sub(1)?)
    }
}

impl KeyedRecord for Chain {
    const SLOT: &'static Slot = &CHANNELS;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.id
    }

    fn key_of(id: &str) -> Result<Key, BadArgument> {
        key_of(&[("class", "chain"), ("chain", id)])
    }

    fn filter() -> KeyFilter {
        KeyClass::parse("chain").expect("it is made of literal bytes").filter()
    }

    fn decode(key: &Key, value: &[u8]) -> Result<Chain, Cause> {
        let (conversation, record) = conversation::split(value)?;
        Ok(Chain { conversation, ..checked(key, record)? })
    }

    fn encode(&self) -> Bytes {
        conversation::wrap(self.conversation.as_ref(), coordproto::record::encode(self))
    }
}

#[cfg(test)]
mod tests {
    use coordproto::record::channel::Channel;

    use super::*;

    const ID: &str = "00c0ffee00c0ffee";
    const AT: Timestamp = Timestamp::UNIX_EPOCH;

    #[test]
    fn chain_keeps_its_wire_shape_and_is_no_channel() {
        let mut chain = Chain::new(ID, AT);
        chain.add("t-1", "ada", None, AT).unwrap();
        let wire = r#"{"id":"00c0ffee00c0ffee","asks":[{"call":"t-1","asker":"ada","parent":null,"depth":1}],"changed_at":"1970-01-01T00:00:00Z"}"#;
        let key = chain.key().unwrap();
        assert_eq!((chain.encode(), key.as_str()), (wire.into(), "chain.00c0ffee00c0ffee"));
        assert_eq!(Chain::decode(&key, wire.as_bytes()), Ok(chain));
        assert!(!Channel::is_key(&key));
    }

    #[test]
    fn message_id_needs_its_exact_form_and_a_seat_as_sender() {
        let ask = MessageId::ask(ID, 12);
        for (id, text) in [(ask.answer(), "answer-00c0ffee00c0ffee-12"), (ask, "ask-00c0ffee00c0ffee-12")] {
            let from = |from: &str| Delivery { id: text.into(), from: from.into(), text: String::new(), at: AT };
            assert_eq!((id.to_string(), MessageId::of(&from("seat:ada"))), (text.to_owned(), Some(id)));
            assert_eq!(MessageId::of(&from("operator:seat:ada")), None);
        }
        for text in ["ask-1", "ask-bob-1", "ask-00c0ffee00c0ffee-01", "ask-00C0FFEE00C0FFEE-1", "ask-00c0ffee00c0ffee-"]
        {
            assert_eq!(MessageId::parse(text), None, "{text}");
        }
    }

    #[test]
    fn ask_upon_an_ask_is_deeper_and_ask_upon_an_answer_is_not() {
        let (mut chain, ask) = (Chain::new(ID, AT), |number| MessageId::ask(ID, number));
        chain.add("c", "ada", None, AT).unwrap();
        for number in 1..DEPTH_MAX {
            chain.add("c", "bob", Some(&ask(number)), AT).unwrap();
        }
        assert_eq!(chain.add("c", "bob", Some(&ask(DEPTH_MAX)), AT), Err(Refusal::TooDeep));
        for number in [0, DEPTH_MAX + 1] {
            assert_eq!(chain.add("c", "bob", Some(&ask(number).answer()), AT), Err(Refusal::UnknownCause));
        }
        for _ in DEPTH_MAX..ASKS_MAX {
            chain.add("c", "bob", Some(&ask(2).answer()), AT).unwrap();
        }
        assert_eq!(chain.asks.last().map(|link| (link.parent, link.depth)), Some((Some(1), 2)));
        assert_eq!((chain.add("c", "ada", None, AT), chain.asks.len()), (Err(Refusal::TooMany), ASKS_MAX));
    }
}
