//! The record that names the open turns of a seat, and fences its earlier holders. Tests: in this file.

use coordproto::answer::BadArgument;
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, key_of};
use coordproto::slot::{INBOX, Slot};
use serde::{Deserialize, Serialize};

use super::Turn;

/// The head of a seat's journals. It stays after their turns, so that it fences earlier holders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Head {
    /// The seat's handle.
    pub seat: String,
    /// The fencing token of the holder that wrote it.
    pub token: u64,
    /// The turns that have not ended.
    pub turns: Vec<Turn>,
    /// The ids of the turns that just ended. Their entries are left if their node died then.
    pub ended: Vec<String>,
}

/// The head as the store has it.
#[derive(Serialize, Deserialize)]
struct Stored {
    seat: String,
    token: u64,
    turn: Option<StoredTurns>,
    ended: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    more_ended: Vec<String>,
}

/// The record has an only turn without a list around it.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredTurns {
    One(Turn),
    Several(Vec<Turn>),
}

impl From<Head> for Stored {
    fn from(Head { seat, token, mut turns, ended }: Head) -> Stored {
        let turn = if turns.len() > 1 { Some(StoredTurns::Several(turns)) } else { turns.pop().map(StoredTurns::One) };
        let mut ended = ended.into_iter();
        Stored { seat, token, turn, ended: ended.next(), more_ended: ended.collect() }
    }
}

impl From<Stored> for Head {
    fn from(Stored { seat, token, turn, ended, more_ended }: Stored) -> Head {
        let turns = match turn {
            None => Vec::new(),
            Some(StoredTurns::One(turn)) => vec![turn],
            Some(StoredTurns::Several(turns)) => turns,
        };
        Head { seat, token, turns, ended: ended.into_iter().chain(more_ended).collect() }
    }
}

impl Head {
    /// The head that a holder writes.
    pub fn new(seat: &str, token: u64, turn: Option<Turn>) -> Head {
        Head { seat: seat.to_owned(), token, turns: Vec::from_iter(turn), ended: Vec::new() }
    }

    /// The open turn that works a delivery.
    pub fn turn_with(&self, delivery: &str) -> Option<&Turn> {
        self.turns.iter().find(|turn| turn.deliveries.iter().any(|id| id == delivery))
    }

    /// Adds, replaces or removes the turn with this id.
    pub fn set_turn(&mut self, id: &str, turn: Option<Turn>) {
        self.turns.retain(|other| other.id != id);
        self.turns.extend(turn);
    }

    /// Says whether the entries of an ended turn may be left.
    pub fn set_ended(&mut self, id: &str, has_entries: bool) {
        self.ended.retain(|other| other != id);
        if has_entries {
            self.ended.push(id.to_owned());
        }
    }
}

impl KeyedRecord for Head {
    const SLOT: &'static Slot = &INBOX;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.seat
    }

    fn key_of(seat: &str) -> Result<Key, BadArgument> {
        key_of(&[("class", "journal"), ("seat", seat)])
    }

    fn filter() -> KeyFilter {
        KeyClass::parse("journal").expect("it is made of literal bytes").filter()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn stored_head_has_lists_only_for_several_turns() {
        let [one, two] = [1, 2].map(|number| Turn::new(number, vec![format!("m{number}")]));
        let mut head = Head::new("ada", 1, Some(one.clone()));
        head.set_turn(&two.id, Some(two.clone()));
        head.set_ended("x", true);
        head.set_ended("y", true);
        assert_eq!(
            json!(head),
            json!({"seat": "ada", "token": 1, "turn": [one, two], "ended": "x", "more_ended": ["y"]})
        );
        assert_eq!(Head::decode(&head.key().unwrap(), &head.encode()).as_ref(), Ok(&head));
        assert_eq!(head.turn_with("m2"), Some(&two));
        head.set_turn(&one.id, None);
        head.set_ended("x", false);
        assert_eq!(json!(head), json!({"seat": "ada", "token": 1, "turn": two, "ended": "y"}));
    }
}
