//! The order of a seat's deliveries, and what its holder has learned from their records.
//!
//! A key names neither the size nor the conversation of its delivery. Tests: `queue/tests.rs`.

use std::collections::{BTreeSet, VecDeque};

use coordproto::key::Key;
use nodeproto::lanes::Lane;

use super::UNSIZED_AT_ONCE;

/// The order of an inbox that needs several turns, as the seat's holder remembers it.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The deliveries of each lane are in their order. Those with a known lane come first.
    pub(super) queue: VecDeque<Queued>,
    /// A sequence of the stream at which all of them were stored.
    pub(super) seq: u64,
    /// Whether the last read had room for more. The next one then looks for new deliveries too.
    pub(super) is_short: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Queued {
    pub(super) key: Key,
    /// The bytes of its record, once that was read.
    pub(super) size: Option<usize>,
    /// Its lane, once its record was decoded.
    pub(super) lane: Option<Lane>,
}

impl Queued {
    pub(super) fn is_in(&self, lanes: &BTreeSet<Lane>) -> bool {
        self.lane.as_ref().is_some_and(|lane| lanes.contains(lane))
    }
}

impl Backlog {
    /// Forgets a delivery that left the inbox.
    pub fn forget(&mut self, id: &str) {
        if let Some(position) = self.queue.iter().position(|it| id_of(&it.key).is_some_and(|known| known == id)) {
            self.queue.remove(position);
        }
        if self.queue.is_empty() {
            *self = Backlog::default();
        }
    }

    /// Whether it knows of no delivery.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The ids of its deliveries. The oldest ones have their lane, because a read has reached them.
    pub fn deliveries(&self) -> impl Iterator<Item = (String, Option<&Lane>)> {
        self.queue.iter().filter_map(|it| Some((id_of(&it.key)?, it.lane.as_ref())))
    }

    /// Replaces the first `asked` deliveries outside of `skipped` by those that a read found.
    pub(super) fn learn(&mut self, skipped: &BTreeSet<Lane>, mut asked: usize, found: Vec<Queued>) {
        let mut passed = Vec::new();
        while asked > 0
            && let Some(first) = self.queue.pop_front()
        {
            if first.is_in(skipped) { passed.push(first) } else { asked -= 1 }
        }
        passed.into_iter().chain(found).rev().for_each(|it| self.queue.push_front(it));
    }
}

/// The first keys that may still fit into `bytes` after `read`, and how many of them have no known size.
pub(super) fn next_read(queue: &[&Queued], mut read: usize, bytes: usize) -> (Vec<Key>, usize) {
    let mut keys = Vec::new();
    let mut without_size = 0;
    for Queued { key, size, .. } in queue {
        let is_first = read == 0;
        read += size.unwrap_or(1);
        if (read > bytes && !is_first) || without_size == UNSIZED_AT_ONCE {
            break;
        }
        without_size += usize::from(size.is_none());
        keys.push(key.clone());
    }
    (keys, without_size)
}

pub(super) fn id_of(key: &Key) -> Option<String> {
    key.segments().nth(2)
}
