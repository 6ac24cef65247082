//! Groups waiting seats by their cause, so that 10,000 seats with one fault make one line.
//!
//! Uses [`nodeproto::wait`]. Tests: `waits/tests.rs`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::record::status::cut;
use engine::env::Instant;
use nodeproto::wait::{Group, Reason, Wait};

/// The most causes that are listed with their text. Every renewal of the node's presence carries them.
const LISTED_MAX: usize = 5;
/// The most handles and the longest text of a group.
const NAMED_MAX: usize = 5;
const WHY_BYTES_MAX: usize = 500;

/// A cause that returns within this time is not logged again.
pub(super) const REMEMBERED: Duration = Duration::from_secs(60);
/// The most causes of one reason that are logged within that time.
pub(super) const LOGGED_MAX: usize = 10;

/// What makes two waits the same cause.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(Reason, String);

impl Key {
    /// Leaves out what differs between the seats and attempts of one cause: the handle, ids, times and counts.
    pub(super) fn of(seat: &str, reason: Reason, why: &str) -> Key {
        let varies = |word: &str| {
            let digits = word.bytes().filter(u8::is_ascii_digit).count();
            let is_status = digits == 3 && word.len() == 3;
            let is_number = word.starts_with(|first: char| first.is_ascii_digit());
            word == seat || (is_number && !is_status) || (digits > 0 && word.len() >= 16)
        };
        let words = why.split(|letter: char| !letter.is_alphanumeric() && !"-_.".contains(letter));
        let words = words.map(|word| word.trim_matches('.')).filter(|word| !word.is_empty() && !varies(word));
        Key(reason, words.collect::<Vec<_>>().join(" "))
    }
}

/// The causes that seats wait for now.
#[derive(Default)]
pub(super) struct Causes {
    current: BTreeMap<Key, (Wait, BTreeSet<String>)>,
    counts: BTreeMap<Reason, usize>,
    /// When a logged cause began or ended last.
    logged: BTreeMap<Key, Instant>,
}

impl Causes {
    /// Adds a seat to a cause. Returns whether the log has to name the cause.
    pub(super) fn add(&mut self, key: &Key, seat: &str, wait: &Wait, now: Instant) -> bool {
        *self.counts.entry(key.0).or_default() += 1;
        let (_, seats) = self.current.entry(key.clone()).or_insert_with(|| (wait.clone(), BTreeSet::new()));
        seats.insert(seat.to_owned());
        if seats.len() > 1 {
            return false;
        }
        self.logged.retain(|_, at| now.since(*at) < REMEMBERED);
        let is_new = !self.logged.contains_key(key);
        if is_new && self.logged.keys().filter(|logged| logged.0 == key.0).count() >= LOGGED_MAX {
            return false;
        }
        self.logged.insert(key.clone(), now);
        is_new
    }

    /// Takes a seat out of the cause that it was added to.
    pub(super) fn remove(&mut self, key: &Key, seat: &str, now: Instant) {
        let Some((_, seats)) = self.current.get_mut(key) else { return };
        seats.remove(seat);
        self.counts.entry(key.0).and_modify(|count| *count -= 1);
        if seats.is_empty() {
            self.current.remove(key);
            self.logged.entry(key.clone()).and_modify(|at| *at = now);
        }
    }

    /// How many seats wait for each reason that ever had one.
    pub(super) fn counts(&self) -> &BTreeMap<Reason, usize> {
        &self.counts
    }

    /// The gravest and largest causes, and then one group for the rest of each reason. Each seat is counted once.
    pub(super) fn groups(&self) -> Vec<Group> {
        let mut causes: Vec<_> = self.current.values().collect();
        causes.sort_by_key(|(wait, seats)| (wait.reason, Reverse(seats.len())));
        let mut groups: Vec<Group> = Vec::new();
        for (nth, (wait, seats)) in causes.into_iter().enumerate() {
            let joins = nth > LISTED_MAX && groups.last().is_some_and(|rest| rest.wait.reason == wait.reason);
            if !joins {
                let why =
                    if nth < LISTED_MAX { &wait.why } else { "further causes; `crewlet explain seat` shows each" };
                let wait = Wait::new(wait.reason, cut(why, WHY_BYTES_MAX).into_owned(), wait.since);
                groups.push(Group::new(wait, 0, Vec::new()));
            }
            if let Some(group) = groups.last_mut() {
                group.count += seats.len();
                group.wait.since = group.wait.since.min(wait.since);
                let room = NAMED_MAX - group.seats.len();
                group.seats.extend(seats.iter().take(room).cloned());
            }
        }
        groups
    }
}
