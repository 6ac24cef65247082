//! The record of a seat's last exchanges. The node that holds the seat next reads what was said. Tests: in this file.

use std::borrow::Cow;

use coordproto::answer::BadArgument;
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, key_of};
use coordproto::record::status::cut;
use coordproto::slot::{HISTORIES, Slot};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::conversation::ConversationKey;
use super::delivery::Delivery;
use super::outcome::CallResult;

/// How many exchanges a history keeps.
pub const EXCHANGES_MAX: usize = 20;

/// How many bytes of text a history keeps. Written as JSON they can become six times as long, far below a record's limit.
pub const BYTES_MAX: usize = 32 << 10;

/// How many bytes of one text open work keeps, and the name of a turn depends on.
pub const TEXT_BYTES_MAX: usize = 4 << 10;

/// How many tool calls of one turn a history keeps: the last ones.
const CALLS_MAX: usize = 40;

/// How many bytes of a call's result a history keeps.
const RESULT_BYTES_MAX: usize = 2 << 10;

/// The longest name of a tool that providers accept.
const NAME_BYTES_MAX: usize = 64;

/// What a call takes in the record beside its texts.
const CALL_BYTES: usize = 64;

/// What a long exchange keeps in a full history. One long message then leaves room for the exchanges before it.
const NEWEST_BYTES_MIN: usize = BYTES_MAX / 2;
const OLDER_BYTES_MIN: usize = BYTES_MAX / 4;

/// Stands for the middle of a shortened text.
const GAP: &str = " […] ";

/// The class of the histories of conversations. The key of a shared history is only the handle.
const CLASS: &str = "conversation";

/// What a turn was asked, and its reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Exchange {
    /// When the turn ended, on the clock of its node.
    pub at: Timestamp,
    /// The deliveries.
    pub asked: String,
    /// The agent's reply.
    pub replied: String,
}

/// A tool call of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PastCall {
    /// The position of its exchange in the history, from 0.
    pub exchange: usize,
    /// The tool's name, as the model wrote it.
    pub tool: String,
    /// The arguments, as the model wrote them. Shortened ones are no longer JSON.
    pub arguments: String,
    /// What is known of the call.
    pub result: CallResult,
    /// The text of the result. A long one lacks its middle.
    pub text: String,
}

impl PastCall {
    /// A call for [`History::add`], which gives it its position.
    pub fn new(tool: &str, arguments: &str, result: CallResult, text: &str) -> PastCall {
        let tool = cut(tool, NAME_BYTES_MAX).into();
        let arguments = without_middle(arguments, BYTES_MAX).into();
        PastCall { exchange: 0, tool, arguments, result, text: without_middle(text, RESULT_BYTES_MAX).into() }
    }
}

/// The beginning and the end of a text, in `most` bytes. The mark between them always stays.
pub fn without_middle(text: &str, most: usize) -> Cow<'_, str> {
    if text.len() <= most {
        return Cow::Borrowed(text);
    }
    let half = most.saturating_sub(GAP.len()) / 2;
    [&text[..text.floor_char_boundary(half)], GAP, &text[text.ceil_char_boundary(text.len() - half)..]].concat().into()
}

/// The last exchanges of a seat, in one conversation or outside of any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The seat's handle.
    pub handle: String,
    /// The fencing token of the holder that wrote it. A holder with a lower one has lost the seat.
    pub token: u64,
    /// The exchanges, the oldest first.
    pub exchanges: Vec<Exchange>,
    /// Its conversation. `None` for the history that all deliveries without a key share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation: Option<ConversationKey>,
    /// The turn of its last exchange. A turn that runs again after a crash replaces that exchange.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_turn: Option<String>,
    /// The tool calls of its exchanges, in their order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<PastCall>,
}

impl History {
    /// The history of a seat without a turn.
    pub fn new(handle: &str, conversation: Option<&ConversationKey>) -> History {
        History { handle: handle.to_owned(), conversation: conversation.cloned(), ..History::default() }
    }

    /// Selects the histories of all conversations.
    pub fn conversations() -> KeyFilter {
        KeyClass::parse(CLASS).expect("it is made of literal bytes").filter()
    }

    /// Selects the histories of a seat's conversations.
    ///
    /// # Errors
    /// An empty or too long handle.
    pub fn of_seat(handle: &str) -> Result<KeyFilter, BadArgument> {
        Ok(KeyFilter::below(&key_of(&[("class", CLASS), ("handle", handle)])?))
    }

    /// Selects the histories of one conversation at all seats, for an index.
    ///
    /// # Errors
    /// A key too long for the store.
    pub fn of_conversation(key: &ConversationKey) -> Result<KeyFilter, BadArgument> {
        Ok(KeyFilter::around(CLASS, &key_of(&[("conversation", key.as_str())])?))
    }

    /// Names a turn by its first delivery, which every attempt has.
    pub fn turn_of(deliveries: &[Delivery]) -> Option<String> {
        let Delivery { id, text, at, .. } = deliveries.first()?;
        Some(crate::record::fingerprint([&**id, &at.to_string(), &cut(text, TEXT_BYTES_MAX)]))
    }

    /// The exchanges before a turn.
    pub fn before(&self, turn: Option<&str>) -> &[Exchange] {
        match self.exchanges.split_last() {
            Some((_, before)) if turn.is_some() && self.last_turn.as_deref() == turn => before,
            Some(_) | None => &self.exchanges,
        }
    }

    /// Adds the exchange of a turn with its calls. Returns `false` if it has this very answer already.
    ///
    /// A full history first shortens its long exchanges, and then drops the oldest.
    pub fn add(&mut self, turn: Option<&str>, exchange: Exchange, calls: &[PastCall]) -> bool {
        let is_reply = |kept: &str| {
            kept == exchange.replied || kept.split_once(GAP).is_some_and(|(head, _)| exchange.replied.starts_with(head))
        };
        if self.exchanges.last().is_some_and(|last| last.at == exchange.at && is_reply(&last.replied)) {
            return false;
        }
        let position = self.before(turn).len();
        self.exchanges.truncate(position);
        self.exchanges.push(exchange);
        self.calls.retain(|call| call.exchange < position);
        let last_calls = &calls[calls.len().saturating_sub(CALLS_MAX)..];
        self.calls.extend(last_calls.iter().map(|call| PastCall { exchange: position, ..call.clone() }));
        self.last_turn = turn.map(str::to_owned);
        self.make_room();
        true
    }

    /// How many bytes count towards [`BYTES_MAX`].
    pub fn bytes(&self) -> usize {
        (0..self.exchanges.len()).map(|position| self.bytes_of(position)).sum()
    }

    fn bytes_of(&self, position: usize) -> usize {
        let Exchange { asked, replied, .. } = &self.exchanges[position];
        let calls = self.calls.iter().filter(|call| call.exchange == position);
        let calls = calls.map(|call| CALL_BYTES + call.tool.len() + call.arguments.len() + call.text.len());
        asked.len() + replied.len() + calls.sum::<usize>()
    }

    fn make_room(&mut self) {
        while self.exchanges.len() > EXCHANGES_MAX {
            self.drop_oldest();
        }
        let count = self.exchanges.len();
        for position in 0..count {
            let excess @ 1.. = self.bytes().saturating_sub(BYTES_MAX) else { return };
            let least = if position + 1 == count { NEWEST_BYTES_MIN } else { OLDER_BYTES_MIN };
            self.shorten(position, excess.min(self.bytes_of(position).saturating_sub(least)));
        }
        while self.bytes() > BYTES_MAX {
            self.drop_oldest();
        }
    }

    /// Takes `excess` bytes from the longest texts of an exchange.
    fn shorten(&mut self, position: usize, excess: usize) {
        let Exchange { asked, replied, .. } = &mut self.exchanges[position];
        let calls = self.calls.iter_mut().filter(|call| call.exchange == position);
        let mut texts = vec![asked, replied];
        texts.extend(calls.flat_map(|call| [&mut call.arguments, &mut call.text]));
        texts.sort_by_key(|text| text.len());
        let mut room = texts.iter().map(|text| text.len()).sum::<usize>().saturating_sub(excess);
        for (left, text) in (1..=texts.len()).rev().zip(texts) {
            if let Cow::Owned(shorter) = without_middle(text, room / left) {
                *text = shorter;
            }
            room = room.saturating_sub(text.len());
        }
    }

    fn drop_oldest(&mut self) {
        self.exchanges.remove(0);
        self.calls.retain(|call| call.exchange > 0);
        self.calls.iter_mut().for_each(|call| call.exchange -= 1);
    }
}

impl KeyedRecord for History {
    const SLOT: &'static Slot = &HISTORIES;
    const IS_SEALED: bool = true;

    type Name<'a> = (&'a str, Option<&'a ConversationKey>);

    fn name(&self) -> Self::Name<'_> {
        (&self.handle, self.conversation.as_ref())
    }

    fn key_of((handle, conversation): Self::Name<'_>) -> Result<Key, BadArgument> {
        match conversation {
            Some(key) => key_of(&[("class", CLASS), ("handle", handle), ("conversation", key.as_str())]),
            None => key_of(&[("handle", handle)]),
        }
    }

    fn is_key(key: &Key) -> bool {
        key.segments().count() == 1 || key.segments().next().as_deref() == Some(CLASS)
    }
}

#[cfg(test)]
mod tests {
    use coordproto::answer::Cause;

    use super::*;

    fn exchange(asked: impl Into<String>) -> Exchange {
        Exchange { at: Timestamp::UNIX_EPOCH, asked: asked.into(), replied: "yes".to_owned() }
    }

    #[test]
    fn a_record_keeps_its_wire_shape() {
        let mut record = History { token: 7, ..History::new("ada", None) };
        assert!(record.add(None, exchange("ready?"), &[]));
        let wire = r#"{"handle":"ada","token":7,"exchanges":[{"at":"1970-01-01T00:00:00Z","asked":"ready?","replied":"yes"}]}"#;
        assert_eq!(record.encode(), wire);
        let key = History::key_of(("ada", None)).unwrap();
        assert_eq!(History::decode(&key, wire.as_bytes()).unwrap(), record);
        for wire in ["", "{}", "garbage", r#"{"handle":"bob","token":7,"exchanges":[]}"#] {
            assert!(matches!(History::decode(&key, wire.as_bytes()), Err(Cause::Undecodable(_))), "{wire}");
        }
    }

    #[test]
    fn history_keeps_the_newest_exchanges_within_its_limits() {
        let mut record = History::new("ada", None);
        for nth in 0..2 * EXCHANGES_MAX {
            assert!(add(&mut record, nth, "yes", &[]));
        }
        let kept: Vec<&str> = record.exchanges.iter().map(|exchange| &*exchange.asked).collect();
        assert_eq!((kept.len(), kept[0], kept[EXCHANGES_MAX - 1]), (EXCHANGES_MAX, "20", "39"));

        // The control character takes six bytes in JSON.
        for nth in 0..2 * EXCHANGES_MAX {
            assert!(add(&mut record, 100 + nth, &"\u{1}".repeat(1 << 20), &[]));
        }
        let texts: usize = record.exchanges.iter().map(|one| one.asked.len() + one.replied.len()).sum();
        assert!(record.exchanges.len() > 1 && texts <= BYTES_MAX, "{texts} bytes");
        assert!(record.encode().len() < 256 << 10, "{} bytes", record.encode().len());
    }

    fn add(record: &mut History, turn: usize, replied: &str, calls: &[PastCall]) -> bool {
        let (at, asked) = (Timestamp::from_second(turn as i64).unwrap(), turn.to_string());
        record.add(Some(&turn.to_string()), Exchange { at, asked, replied: replied.to_owned() }, calls)
    }

    #[test]
    fn recent_exchanges_stay_whole_with_their_own_calls() {
        let (mut record, reply) = (History::new("ada", None), "x".repeat(6000));
        for turn in 0..30 {
            let calls = [PastCall::new("post", &turn.to_string(), CallResult::Ok, "sent")];
            assert!(add(&mut record, turn, "an attempt before a crash", &calls));
            assert!(add(&mut record, turn, &reply, &calls));
        }
        let exchanges = &record.exchanges;
        assert_eq!((exchanges.len(), record.calls.len()), (5, 5));
        assert!(exchanges.iter().all(|exchange| exchange.replied == reply));
        assert!(record.calls.iter().all(|call| call.arguments == exchanges[call.exchange].asked));
        let key = History::key_of(("ada", None)).unwrap();
        assert_eq!(History::decode(&key, &record.encode()).unwrap(), record);
    }

    #[test]
    fn huge_turn_is_bounded_and_leaves_its_neighbours() {
        let (mut record, huge) = (History::new("ada", None), format!("first{}last", "\u{1}ü".repeat(50_000)));
        let calls = vec![PastCall::new(&huge, &huge, CallResult::Ok, &huge); 2 * CALLS_MAX];
        assert!(calls[0].text.len() <= RESULT_BYTES_MAX);
        assert!(add(&mut record, 0, "before", &[]) && add(&mut record, 1, &huge, &calls));
        assert!(!add(&mut record, 1, &huge, &calls), "it has this answer");
        assert!(add(&mut record, 2, &"x".repeat(20_000), &[]));
        let [before, long, after] = &record.exchanges[..] else { panic!("{record:?}") };
        assert_eq!((&*before.replied, record.calls.len(), after.replied.len()), ("before", CALLS_MAX, 20_000));
        assert!(long.replied.starts_with("first") && long.replied.ends_with("last"));
        assert!(record.bytes() <= BYTES_MAX && record.encode().len() < 256 << 10);
    }
}
