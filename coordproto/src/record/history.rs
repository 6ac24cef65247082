//! The record of a seat's last exchanges. The node that holds the seat next reads what was said. Tests: in this file.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::conversation::ConversationKey;
use super::delivery::Delivery;
use super::keyed::{Keyed, key_of};
use super::status::cut;
use crate::answer::BadArgument;
use crate::key::{Class, Filter, Key};
use crate::slot::{HISTORIES, Slot};

/// How many exchanges a history keeps.
pub const EXCHANGES_MAX: usize = 20;

/// How many bytes of text a history keeps. Written as JSON they can become six times as long, far below a record's limit.
pub const BYTES_MAX: usize = 32 << 10;

/// How many bytes of one text a history keeps. One long message then leaves room for the exchanges before it.
pub const TEXT_BYTES_MAX: usize = 4 << 10;

/// The class of the histories of conversations. The key of a shared history is only the handle.
const CLASS: &str = "conversation";

/// The last exchanges of a seat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The seat's handle.
    pub handle: String,
    /// The fencing token of the holder that wrote it. A holder with a lower one has lost the seat.
    pub token: u64,
    /// The exchanges, the oldest first.
    pub exchanges: Vec<Exchange>,
}

/// What a turn was asked, and its reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Exchange {
    /// When the turn ended, on the clock of its node.
    pub at: Timestamp,
    /// The deliveries.
    pub asked: String,
    /// The agent's reply.
    pub replied: String,
}

impl History {
    /// The history of a seat without a turn.
    pub fn new(handle: impl Into<String>) -> History {
        History { handle: handle.into(), ..History::default() }
    }

    /// Adds an exchange. Shortens its texts, and drops the oldest exchanges above the limits.
    pub fn push(&mut self, Exchange { at, asked, replied }: Exchange) {
        let short = |text: &str| cut(text, TEXT_BYTES_MAX).into_owned();
        self.exchanges.push(Exchange { at, asked: short(&asked), replied: short(&replied) });
        let mut bytes = 0;
        let fits = |exchange: &&Exchange| {
            bytes += exchange.asked.len() + exchange.replied.len();
            bytes <= BYTES_MAX
        };
        let kept = self.exchanges.iter().rev().take(EXCHANGES_MAX).take_while(fits).count();
        self.exchanges.drain(..self.exchanges.len() - kept);
    }
}

impl Keyed for History {
    const SLOT: &'static Slot = &HISTORIES;
    const IS_SEALED: bool = true;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.handle
    }

    fn key_of(handle: &str) -> Result<Key, BadArgument> {
        key_of(&[("handle", handle)])
    }

    fn is_key(key: &Key) -> bool {
        key.segments().count() == 1
    }
}

/// A history that names the turn of its last exchange. A turn that runs again after a crash replaces that exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Remembered {
    /// The history. A reader of [`History`] ignores the rest.
    #[serde(flatten)]
    pub history: History,
    /// Its conversation. `None` for the history that all deliveries without a key share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation: Option<ConversationKey>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_turn: Option<String>,
}

impl Remembered {
    /// The history of a seat without a turn.
    pub fn new(handle: &str, conversation: Option<&ConversationKey>) -> Remembered {
        Remembered { history: History::new(handle), conversation: conversation.cloned(), last_turn: None }
    }

    /// Selects the histories of all conversations.
    pub fn conversations() -> Filter {
        Class::parse(CLASS).expect("it is made of literal bytes").filter()
    }

    /// Selects the histories of a seat's conversations.
    ///
    /// # Errors
    /// An empty or too long handle.
    pub fn of_seat(handle: &str) -> Result<Filter, BadArgument> {
        Ok(Filter::below(&key_of(&[("class", CLASS), ("handle", handle)])?))
    }

    /// Selects the histories of one conversation at all seats, for an index.
    ///
    /// # Errors
    /// A key too long for the store.
    pub fn of_conversation(key: &ConversationKey) -> Result<Filter, BadArgument> {
        Ok(Filter::around(CLASS, &key_of(&[("conversation", key.as_str())])?))
    }

    /// Names a turn by its first delivery, which every attempt has.
    pub fn turn_of(deliveries: &[Delivery]) -> Option<String> {
        let Delivery { id, text, at, .. } = deliveries.first()?;
        Some(super::fingerprint([&**id, &at.to_string(), &cut(text, TEXT_BYTES_MAX)]))
    }

    /// The exchanges before a turn.
    pub fn before(&self, turn: Option<&str>) -> &[Exchange] {
        match self.history.exchanges.split_last() {
            Some((_, before)) if turn.is_some() && self.last_turn.as_deref() == turn => before,
            Some(_) | None => &self.history.exchanges,
        }
    }

    /// Adds the exchange of a turn. Returns `false` if it has this very answer already.
    pub fn add(&mut self, turn: Option<&str>, exchange: Exchange) -> bool {
        let is_same =
            |last: &Exchange| last.at == exchange.at && last.replied == cut(&exchange.replied, TEXT_BYTES_MAX);
        if self.history.exchanges.last().is_some_and(is_same) {
            return false;
        }
        self.history.exchanges.truncate(self.before(turn).len());
        self.history.push(exchange);
        self.last_turn = turn.map(str::to_owned);
        true
    }
}

impl Keyed for Remembered {
    const SLOT: &'static Slot = History::SLOT;
    const IS_SEALED: bool = History::IS_SEALED;
    type Name<'a> = (&'a str, Option<&'a ConversationKey>);

    fn name(&self) -> Self::Name<'_> {
        (self.history.name(), self.conversation.as_ref())
    }

    fn key_of((handle, conversation): Self::Name<'_>) -> Result<Key, BadArgument> {
        match conversation {
            Some(key) => key_of(&[("class", CLASS), ("handle", handle), ("conversation", key.as_str())]),
            None => History::key_of(handle),
        }
    }

    fn is_key(key: &Key) -> bool {
        History::is_key(key) || key.segments().next().as_deref() == Some(CLASS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answer::Cause;

    fn exchange(asked: impl Into<String>) -> Exchange {
        Exchange { at: Timestamp::UNIX_EPOCH, asked: asked.into(), replied: "yes".to_owned() }
    }

    #[test]
    fn a_record_keeps_its_wire_shape() {
        let mut record = History { token: 7, ..History::new("ada") };
        record.push(exchange("ready?"));
        let wire = r#"{"handle":"ada","token":7,"exchanges":[{"at":"1970-01-01T00:00:00Z","asked":"ready?","replied":"yes"}]}"#;
        assert_eq!(record.encode(), wire);
        let key = History::key_of("ada").unwrap();
        assert_eq!(History::decode(&key, wire.as_bytes()).unwrap(), record);
        for wire in ["", "{}", "garbage", r#"{"handle":"bob","token":7,"exchanges":[]}"#] {
            assert!(matches!(History::decode(&key, wire.as_bytes()), Err(Cause::Undecodable(_))), "{wire}");
        }
    }

    #[test]
    fn history_keeps_the_newest_exchanges_within_its_limits() {
        let mut record = History::new("ada");
        for nth in 0..2 * EXCHANGES_MAX {
            record.push(exchange(nth.to_string()));
        }
        let kept: Vec<&str> = record.exchanges.iter().map(|exchange| &*exchange.asked).collect();
        assert_eq!((kept.len(), kept[0], kept[EXCHANGES_MAX - 1]), (EXCHANGES_MAX, "20", "39"));

        // The control character takes six bytes in JSON.
        for _ in 0..2 * EXCHANGES_MAX {
            record.push(exchange("\u{1}".repeat(1 << 20)));
        }
        let texts: usize = record.exchanges.iter().map(|one| one.asked.len() + one.replied.len()).sum();
        assert!(record.exchanges.len() > 1 && texts <= BYTES_MAX, "{texts} bytes");
        assert!(record.encode().len() < 256 << 10, "{} bytes", record.encode().len());
    }
}
