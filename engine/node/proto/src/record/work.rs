//! Open work: the messages that a seat received and sent in one chain, kept until its last answer is worked.
//!
//! A sealed record of its own, because a history drops its old exchanges. Tests: in this file.

use std::collections::BTreeMap;

use coordproto::answer::BadArgument;
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, key_of};
use coordproto::record::status::cut;
use coordproto::slot::{INBOX, Slot};
use serde::{Deserialize, Serialize};

use super::chain::MessageId;
use super::conversation::ConversationKey;
use super::delivery::Delivery;
use super::history::TEXT_BYTES_MAX;

/// How many bytes it keeps of the deliveries that began the work. Every other text has up to [`TEXT_BYTES_MAX`].
pub const TASK_BYTES_MAX: usize = 16 << 10;

const CLASS: &str = "work";

/// What a seat needs to understand the answers that it waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenWork {
    /// The seat that asked.
    pub seat: String,
    /// The id of the chain.
    pub chain: String,
    /// The conversation of the chain.
    pub conversation: Option<ConversationKey>,
    /// The deliveries that led to its asks, and the answers so far, the oldest first.
    pub heard: Vec<Delivery>,
    /// Its questions, by their numbers in the chain.
    pub questions: BTreeMap<usize, String>,
}

impl OpenWork {
    /// Work without a question.
    pub fn new((seat, chain, conversation): <Self as KeyedRecord>::Name<'_>) -> OpenWork {
        let seat = seat.to_owned();
        let chain = chain.to_owned();
        let conversation = conversation.cloned();
        OpenWork { seat, chain, conversation, heard: Vec::new(), questions: BTreeMap::new() }
    }

    /// Adds the deliveries of a turn, each once.
    pub fn hear(&mut self, deliveries: &[Delivery]) {
        let bytes = if self.heard.is_empty() { TASK_BYTES_MAX / deliveries.len().max(1) } else { TEXT_BYTES_MAX };
        for Delivery { id, from, text, at } in deliveries {
            if !self.has_heard(id) {
                self.heard.push(Delivery {
                    id: id.clone(),
                    from: from.clone(),
                    text: cut(text, bytes).into(),
                    at: *at,
                });
            }
        }
    }

    /// Adds a question.
    pub fn ask(&mut self, number: usize, question: &str) {
        self.questions.insert(number, cut(question, TEXT_BYTES_MAX).into());
    }

    /// The question that a delivery answers.
    pub fn question(&self, delivery: &Delivery) -> Option<&str> {
        let answer = MessageId::of(delivery).filter(|id| id.is_answer)?;
        self.questions.get(&answer.number).map(String::as_str)
    }

    /// Whether every question has its answer.
    pub fn is_done(&self) -> bool {
        self.questions.keys().all(|number| self.has_heard(&MessageId::ask(&self.chain, *number).answer().to_string()))
    }

    fn has_heard(&self, id: &str) -> bool {
        self.heard.iter().any(|heard| heard.id == id)
    }

    /// Selects the open work of all seats in a conversation.
    ///
    /// # Errors
    /// A key too long for the store.
    pub fn of(conversation: &ConversationKey) -> Result<KeyFilter, BadArgument> {
        Ok(KeyFilter::below(&key_of(&[("class", CLASS), ("kind", "in"), ("conversation", conversation.as_str())])?))
    }
}

impl KeyedRecord for OpenWork {
    const SLOT: &'static Slot = &INBOX;
    const IS_SEALED: bool = true;
    /// The seat, the chain and its conversation.
    type Name<'a> = (&'a str, &'a str, Option<&'a ConversationKey>);

    fn name(&self) -> Self::Name<'_> {
        (&self.seat, &self.chain, self.conversation.as_ref())
    }

    fn key_of((seat, chain, conversation): Self::Name<'_>) -> Result<Key, BadArgument> {
        let class = ("class", CLASS);
        let seat = ("seat", seat);
        let chain = ("chain", chain);
        match conversation {
            Some(key) => key_of(&[class, ("kind", "in"), ("conversation", key.as_str()), seat, chain]),
            None => key_of(&[class, ("kind", "shared"), seat, chain]),
        }
    }

    fn filter() -> KeyFilter {
        KeyClass::parse(CLASS).expect("it is made of literal bytes").filter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHAIN: &str = "00c0ffee00c0ffee";

    fn delivery(id: &str, text: &str) -> [Delivery; 1] {
        [Delivery { id: id.into(), from: "seat:bob".into(), text: text.into(), at: jiff::Timestamp::UNIX_EPOCH }]
    }

    #[test]
    fn work_keeps_its_wire_shape() {
        let mut work = OpenWork::new(("ada", CHAIN, Some(&"c.1".parse().unwrap())));
        work.hear(&delivery("m1", "go"));
        work.ask(1, "How many?");
        let wire = r#"{"seat":"ada","chain":"00c0ffee00c0ffee","conversation":"c.1","heard":[{"id":"m1","from":"seat:bob","text":"go","at":"1970-01-01T00:00:00Z"}],"questions":{"1":"How many?"}}"#;
        assert_eq!(work.encode(), wire);
        assert_eq!(
            OpenWork::decode(&Key::parse("work.in.c=2E1.ada.00c0ffee00c0ffee").unwrap(), wire.as_bytes()),
            Ok(work)
        );
    }

    #[test]
    fn work_cuts_its_texts_and_is_done_with_its_last_answer() {
        let (mut work, long) = (OpenWork::new(("ada", CHAIN, None)), "x".repeat(1 << 20));
        for number in [1, 2] {
            work.hear(&delivery("m1", &long));
            work.ask(number, &long);
        }
        for (number, is_done) in [(2, false), (2, false), (1, true)] {
            work.hear(&delivery(&format!("answer-{CHAIN}-{number}"), &long));
            assert_eq!(work.is_done(), is_done);
        }
        let lengths = work.heard.iter().map(|heard| &heard.text).chain(work.questions.values()).map(String::len);
        assert_eq!(Vec::from_iter(lengths), [16 << 10, 4 << 10, 4 << 10, 4 << 10, 4 << 10]);
    }
}
