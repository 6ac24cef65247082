//! The record that names the open turns of a seat, and fences its earlier holders. Tests: in this file.

use serde::{Deserialize, Serialize};

use super::Turn;
use crate::answer::BadArgument;
use crate::key::{Class, Filter, Key};
use crate::record::keyed::{Keyed, key_of};
use crate::slot::{INBOX, Slot};

/// The head of a seat's journals. It stays after their turns, so that it fences earlier holders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
#[non_exhaustive]
pub struct Head {
    /// The seat's handle.
    pub seat: String,
    /// The fencing token of the holder that wrote it.
    pub token: u64,
    /// A turn that has not ended. [`Head::turns`] has those of all conversations.
    pub turn: Option<Turn>,
    /// The id of a turn that just ended. Its entries are left if its node died then. [`Head::all_ended`] has all.
    pub ended: Option<String>,
    more_turns: Vec<Turn>,
    more_ended: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    seat: String,
    token: u64,
    turn: Option<StoredTurns>,
    ended: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    more_ended: Vec<String>,
}

/// An older release would drop a new field, and repeat the calls of its turns. It cannot read a list here, so it waits.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredTurns {
    One(Turn),
    Several(Vec<Turn>),
}

impl From<Head> for Stored {
    fn from(Head { seat, token, turn, ended, more_turns, more_ended }: Head) -> Stored {
        let turn = match more_turns.is_empty() {
            true => turn.map(StoredTurns::One),
            false => Some(StoredTurns::Several(turn.into_iter().chain(more_turns).collect())),
        };
        Stored { seat, token, turn, ended, more_ended }
    }
}

impl From<Stored> for Head {
    fn from(Stored { seat, token, turn, ended, more_ended }: Stored) -> Head {
        let (turn, more_turns) = match turn {
            None => (None, Vec::new()),
            Some(StoredTurns::One(turn)) => (Some(turn), Vec::new()),
            Some(StoredTurns::Several(turns)) => first_and_more(turns.into_iter()),
        };
        Head { seat, token, turn, ended, more_turns, more_ended }
    }
}

fn first_and_more<T>(mut all: impl Iterator<Item = T>) -> (Option<T>, Vec<T>) {
    (all.next(), all.collect())
}

impl Head {
    /// The head that a holder writes.
    pub fn new(seat: &str, token: u64, turn: Option<Turn>) -> Head {
        Head { seat: seat.to_owned(), token, turn, ended: None, more_turns: Vec::new(), more_ended: Vec::new() }
    }

    /// The turns that have not ended.
    pub fn turns(&self) -> impl Iterator<Item = &Turn> {
        self.turn.iter().chain(&self.more_turns)
    }

    /// The open turn that works a delivery.
    pub fn turn_with(&self, delivery: &str) -> Option<&Turn> {
        self.turns().find(|turn| turn.deliveries.iter().any(|id| id == delivery))
    }

    /// Adds, replaces or removes the turn with this id.
    pub fn set_turn(&mut self, id: &str, turn: Option<Turn>) {
        let all = self.turn.take().into_iter().chain(std::mem::take(&mut self.more_turns));
        (self.turn, self.more_turns) = first_and_more(all.filter(|other| other.id != id).chain(turn));
    }

    /// The ids of the ended turns whose entries may be left.
    pub fn all_ended(&self) -> impl Iterator<Item = &String> {
        self.ended.iter().chain(&self.more_ended)
    }

    /// Says whether the entries of an ended turn may be left.
    pub fn set_ended(&mut self, id: &str, has_entries: bool) {
        let others = self.all_ended().filter(|other| *other != id).cloned();
        (self.ended, self.more_ended) = first_and_more(others.chain(has_entries.then(|| id.to_owned())));
    }
}

impl Keyed for Head {
    const SLOT: &'static Slot = &INBOX;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.seat
    }

    fn key_of(seat: &str) -> Result<Key, BadArgument> {
        key_of(&[("class", "journal"), ("seat", seat)])
    }

    fn filter() -> Filter {
        Class::parse("journal").expect("it is made of literal bytes").filter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_decoder_refuses_a_head_only_while_it_has_several_turns() {
        let [one, two] = [1, 2].map(|number| Turn::new(number, vec![format!("m{number}")]));
        let released = |head: &Head| Option::<Turn>::deserialize(&serde_json::to_value(head).unwrap()["turn"]);
        let mut head = Head::new("ada", 1, Some(one.clone()));
        head.set_turn(&two.id, Some(two.clone()));
        ["x", "y"].into_iter().for_each(|id| head.set_ended(id, true));
        assert_eq!(Head::decode(&head.key().unwrap(), &head.encode()).as_ref(), Ok(&head));
        assert!(released(&head).is_err() && head.turn_with("m2") == Some(&two));
        head.set_turn(&one.id, None);
        head.set_ended("x", false);
        assert_eq!((released(&head).unwrap(), head.ended.as_deref()), (Some(two), Some("y")));
    }
}
