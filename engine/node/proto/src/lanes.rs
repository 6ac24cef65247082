//! Which conversation of a seat runs next, and with which deliveries.
//!
//! `docs/internals/delivery.md` draws the steps. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::record::conversation::ConversationKey;
use crate::record::journal::Turn;

/// The most conversations of a seat that wait for a cause of their own. Further ones wait behind them.
const ASIDE_MAX: usize = 256;

/// The unit of order: a conversation, or all deliveries without a key.
pub type Lane = Option<ConversationKey>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It runs an attempt, or waits for something that the whole seat needs.
    Busy,
    /// It waits for a cause of its own.
    Aside,
}

/// The lanes of one held seat.
#[derive(Debug, Default)]
pub struct Lanes {
    phases: BTreeMap<Lane, Phase>,
    /// The lanes whose own wait is over. They take turns.
    due: VecDeque<Lane>,
    /// Whether the last attempt was a retry. Retries have the oldest deliveries, and would otherwise take every turn.
    has_retried: bool,
}

impl Lanes {
    /// How many lanes count against the seat's limit.
    pub fn busy(&self) -> usize {
        self.count(Phase::Busy)
    }

    /// How many more lanes may begin on a seat that runs `most` at once.
    pub fn room(&self, most: usize) -> usize {
        if self.count(Phase::Aside) < ASIDE_MAX { most.saturating_sub(self.busy()) } else { 0 }
    }

    /// The lanes that the next read leaves out, and whether one of them only gives way for that read.
    pub fn skip(&mut self, room: usize) -> (BTreeSet<Lane>, bool) {
        let gives_way = std::mem::take(&mut self.has_retried) && self.phases.len() + self.due.len() < ASIDE_MAX;
        let offered = if gives_way { 0 } else { room.min(self.due.len()) };
        let skipped = self.phases.keys().chain(self.due.iter().skip(offered)).cloned().collect();
        self.due.rotate_left(offered);
        (skipped, offered < self.due.len())
    }

    /// An attempt begins.
    pub fn begin(&mut self, lane: &Lane) {
        self.has_retried |= self.due.contains(lane);
        self.due.retain(|other| other != lane);
        self.phases.insert(lane.clone(), Phase::Busy);
    }

    /// A lane waits for a cause of its own, so another one may run.
    pub fn step_aside(&mut self, lane: &Lane) {
        self.phases.insert(lane.clone(), Phase::Aside);
    }

    /// The attempt of a lane and its wait are over, or the lane has no delivery left.
    pub fn release(&mut self, lane: &Lane) {
        self.due.retain(|other| other != lane);
        if self.phases.remove(lane) == Some(Phase::Aside) {
            self.due.push_back(lane.clone());
        }
    }

    fn count(&self, phase: Phase) -> usize {
        self.phases.values().filter(|other| **other == phase).count()
    }
}

/// Sorts deliveries into lanes, and keeps their order. The lane of the oldest one comes first.
pub fn split<T>(oldest_first: Vec<T>, lane_of: impl Fn(&T) -> &Lane) -> Vec<(Lane, Vec<T>)> {
    let mut lanes: Vec<(Lane, Vec<T>)> = Vec::new();
    for delivery in oldest_first {
        match lanes.iter_mut().find(|(lane, _)| lane == lane_of(&delivery)) {
            Some((_, own)) => own.push(delivery),
            None => lanes.push((lane_of(&delivery).clone(), vec![delivery])),
        }
    }
    lanes
}

/// What a holder knew of a lane's journal when it read the deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Journaled<'a> {
    /// It had not read the head. The seat's last attempt began at this revision of the inbox.
    Unread(u64),
    /// The head has no turn with these deliveries.
    No,
    /// It has this one.
    Yes(&'a Turn),
}

/// What a lane does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Reads the head, and then the inbox again: an earlier holder may have left a journal.
    ReadHead,
    /// Goes on with an open turn.
    Resume(Turn),
    /// Opens the turn of a replayed dead letter again.
    Reopen(Turn),
    /// Begins a turn with at most this many of the deliveries.
    Begin(usize),
}

/// Decides for the deliveries of one lane, the oldest first. Each has its revision, and the turn of its dead letter.
pub fn step(deliveries: &[(u64, Option<&Turn>)], journaled: Journaled<'_>) -> Step {
    match (journaled, deliveries.first()) {
        (Journaled::Yes(turn), _) => Step::Resume(turn.clone()),
        (Journaled::Unread(begun), Some((revision, turn))) if *revision < begun || turn.is_some() => Step::ReadHead,
        (_, Some((_, Some(turn)))) => Step::Reopen(Turn::clone(turn)),
        _ => Step::Begin(deliveries.iter().take_while(|(_, turn)| turn.is_none()).count()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lane(name: impl ToString) -> Lane {
        Some(name.to_string().parse().unwrap())
    }

    #[test]
    fn step_follows_the_journal_and_a_new_turn_ends_before_a_replayed_delivery() {
        let turn = Turn::new(1, Vec::new());
        let (new, replayed) = ((7, None), (8, Some(&turn)));
        for (deliveries, journaled, want) in [
            (&[new, new, replayed, new][..], Journaled::Unread(6), Step::Begin(2)),
            (&[new], Journaled::Unread(8), Step::ReadHead),
            (&[new], Journaled::No, Step::Begin(1)),
            (&[replayed], Journaled::Unread(0), Step::ReadHead),
            (&[replayed], Journaled::No, Step::Reopen(turn.clone())),
            (&[replayed], Journaled::Yes(&turn), Step::Resume(turn.clone())),
        ] {
            assert_eq!(step(deliveries, journaled), want);
        }
    }

    #[test]
    fn lanes_that_step_aside_leave_room_up_to_their_limit() {
        let mut lanes = Lanes::default();
        for nth in 0..ASIDE_MAX {
            lanes.begin(&lane(nth));
            assert_eq!([1, 3].map(|most| lanes.room(most)), [0, 2]);
            lanes.step_aside(&lane(nth));
        }
        assert_eq!((lanes.room(3), lanes.skip(1).0.len()), (0, ASIDE_MAX));
        lanes.release(&lane(0));
        assert_eq!((lanes.room(3), lanes.skip(1).0.len()), (3, ASIDE_MAX - 1));
    }

    #[test]
    fn retries_take_turns_with_each_other_and_with_new_lanes() {
        let mut lanes = Lanes::default();
        for name in ["a", "b"] {
            lanes.step_aside(&lane(name));
            lanes.release(&lane(name));
        }
        assert_eq!([lanes.skip(1), lanes.skip(1)], ["b", "a"].map(|other| ([lane(other)].into(), true)));
        lanes.begin(&lane("a"));
        assert_eq!(lanes.skip(1), ([lane("a"), lane("b")].into(), true));
        assert_eq!(lanes.skip(1), ([lane("a")].into(), false));
    }
}
