//! What changed in the fleet lately. Each node keeps a journal of its own, and the journals are merged when an operator asks.
//!
//! A journal is one record, so its limits bound the whole: a node writes it again with every change. Tests: in this file.

use std::collections::BTreeSet;

use coordproto::answer::BadArgument;
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, key_of};
use coordproto::record::status::cut;
use coordproto::slot::{CHANGES, Slot};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::brake::node_of;

/// How many changes a journal keeps.
pub const CHANGES_MAX: usize = 300;

/// How many bytes of names and reasons a journal keeps.
pub const BYTES_MAX: usize = 48 << 10;

/// How many names a change has. The others are counted.
pub const NAMES_MAX: usize = 100;

/// How many bytes of a reason a change has.
const WHY_BYTES_MAX: usize = 300;

/// Seats that move within this time and for one reason are one change.
const TOGETHER: SignedDuration = SignedDuration::from_secs(10);

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = ChangeKind)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A process is in the fleet's list of nodes.
    NodeJoined,
    /// A node gives up its seats, and stops.
    NodeDrains,
    /// A process has stopped in order.
    NodeLeft,
    /// A process is gone without a stop.
    NodeLost,
    /// A revision became the fleet's configuration.
    ConfigActivated,
    /// A node has another posture.
    PostureChanged,
    /// A node took seats.
    SeatsTaken,
    /// A node gave seats up.
    SeatsGivenUp,
    /// A person paused a seat.
    SeatPaused,
    /// A person resumed a seat.
    SeatResumed,
    /// A seat ended several processes, and waits.
    SeatBraked,
    /// A person lifted the wait.
    SeatRetried,
    /// A kind that only newer builds know.
    #[serde(other)]
    Other,
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = NodeChange)]
pub struct Change {
    /// When, on the clock of the node that recorded it.
    pub at: Timestamp,
    /// What happened.
    pub kind: Kind,
    /// To what: a process, a revision, a posture or seats.
    #[serde(default)]
    #[schema(required = true)]
    pub names: Vec<String>,
    /// How many more there are.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub more: usize,
    /// Why, or who asked for it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// The changes that one node recorded, the oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// The node.
    pub node: String,
    /// The changes.
    pub changes: Vec<Change>,
}

/// A change of the fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FleetChange {
    /// The node that it happened on, or that it happened to.
    pub node: String,
    /// The change.
    #[serde(flatten)]
    pub change: Change,
}

impl Journal {
    /// The journal of a new node.
    pub fn new(node: impl Into<String>) -> Journal {
        Journal { node: node.into(), changes: Vec::new() }
    }

    /// Adds a change. Forgets the oldest above the limits.
    pub fn add(&mut self, mut change: Change) {
        change.why = cut(&change.why, WHY_BYTES_MAX).into_owned();
        let same = self.changes.iter_mut().rev().take_while(|earlier| change.at.duration_since(earlier.at) <= TOGETHER);
        let moves = matches!(change.kind, Kind::SeatsTaken | Kind::SeatsGivenUp);
        let same = same.filter(|earlier| moves && earlier.kind == change.kind && earlier.why == change.why);
        match { same }.next() {
            Some(earlier) => {
                earlier.names.append(&mut change.names);
                earlier.more += change.more;
                earlier.shorten();
            }
            None => {
                change.shorten();
                self.changes.push(change);
            }
        }
        let mut bytes = 0;
        let fits = |change: &&Change| {
            bytes += change.why.len() + change.names.iter().map(String::len).sum::<usize>();
            bytes <= BYTES_MAX
        };
        let kept = self.changes.iter().rev().take(CHANGES_MAX).take_while(fits).count().max(1);
        self.changes.drain(..self.changes.len() - kept);
    }

    /// The last process of this node, if it did not stop in order.
    pub fn unfinished(&self) -> Option<&str> {
        let own = self.changes.iter().rev().filter_map(|change| {
            let process = change.names.first().filter(|process| node_of(process) == self.node)?;
            Some((change.kind, process.as_str()))
        });
        let is_about_it = |kind| matches!(kind, Kind::NodeJoined | Kind::NodeLeft | Kind::NodeLost);
        let (last, process) = { own }.find(|(kind, _)| is_about_it(*kind))?;
        (last == Kind::NodeJoined).then_some(process)
    }
}

impl Change {
    fn shorten(&mut self) {
        self.more += self.names.len().saturating_sub(NAMES_MAX);
        self.names.truncate(NAMES_MAX);
    }
}

/// The changes of all nodes since a time, the oldest first. A loss that several nodes recorded is one change.
pub fn merge(journals: Vec<Journal>, since: Timestamp) -> Vec<FleetChange> {
    let all = journals.into_iter().flat_map(|Journal { node, changes }| {
        changes.into_iter().map(move |change| match (change.kind, change.names.first()) {
            (Kind::NodeLost, Some(process)) => FleetChange { node: node_of(process).to_owned(), change },
            _ => FleetChange { node: node.clone(), change },
        })
    });
    let mut all: Vec<FleetChange> = all.collect();
    all.sort_by(|a, b| (a.change.at, &a.node).cmp(&(b.change.at, &b.node)));
    let mut ended: BTreeSet<String> =
        all.iter().filter(|one| one.change.kind == Kind::NodeLeft).flat_map(|one| one.change.names.clone()).collect();
    all.retain(|FleetChange { change, .. }| match change.names.first() {
        // A node that saw the end may have missed that it was an orderly one.
        Some(process) if change.kind == Kind::NodeLost => ended.insert(process.clone()),
        _ => true,
    });
    all.retain(|one| one.change.at >= since);
    all
}

impl KeyedRecord for Journal {
    const SLOT: &'static Slot = &CHANGES;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.node
    }

    fn key_of(node: &str) -> Result<Key, BadArgument> {
        key_of(&[("class", "journal"), ("node", node)])
    }

    fn filter() -> KeyFilter {
        KeyClass::parse("journal").expect("it is made of literal bytes").filter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(second: i64, kind: Kind, names: &[&str], why: &str) -> Change {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        Change { at: Timestamp::from_second(second).unwrap(), kind, names, more: 0, why: why.to_owned() }
    }

    fn journal(node: &str, changes: &[Change]) -> Journal {
        let mut journal = Journal::new(node);
        changes.iter().for_each(|change| journal.add(change.clone()));
        journal
    }

    #[test]
    fn journal_keeps_its_wire_shape_and_reads_a_newer_one() {
        let record = journal("n1", &[change(5, Kind::SeatPaused, &["ada"], "grace: it mails")]);
        let wire = r#"{"node":"n1","changes":[{"at":"1970-01-01T00:00:05Z","kind":"seat_paused","names":["ada"],"why":"grace: it mails"}]}"#;
        assert_eq!(record.encode(), wire);
        let key = Journal::key_of("n1").unwrap();
        assert_eq!((key.as_str(), Journal::decode(&key, wire.as_bytes())), ("journal.n1", Ok(record)));
        let newer = wire.replace("seat_paused", "seat_promoted");
        assert_eq!(Journal::decode(&key, newer.as_bytes()).unwrap().changes[0].kind, Kind::Other);
    }

    #[test]
    fn seats_that_move_together_are_one_change() {
        let (taken, up) = (Kind::SeatsTaken, Kind::SeatsGivenUp);
        let moves = [
            change(1, taken, &["a"], ""),
            change(2, up, &["x"], "it stops"),
            change(3, taken, &["b"], ""),
            change(4, up, &["y"], "it was removed"),
            change(20, taken, &["c"], ""),
        ];
        let found = journal("n1", &moves).changes;
        let found: Vec<(Kind, String)> = found.into_iter().map(|one| (one.kind, one.names.concat())).collect();
        let expected = [(taken, "ab"), (up, "x"), (up, "y"), (taken, "c")].map(|(kind, all)| (kind, all.to_owned()));
        assert_eq!(found, expected);

        let names: Vec<String> = (0..3 * NAMES_MAX).map(|nth| nth.to_string()).collect();
        let mut many = Journal::new("n1");
        names.iter().for_each(|name| many.add(change(1, taken, &[name], "")));
        assert_eq!((many.changes[0].names.len(), many.changes[0].more), (NAMES_MAX, 2 * NAMES_MAX));
    }

    #[test]
    fn journal_forgets_its_oldest_changes_above_its_limits() {
        let mut full = Journal::new("n1");
        for second in 0..1000 {
            full.add(change(second, Kind::SeatResumed, &["ada"], ""));
        }
        assert_eq!((full.changes.len(), full.changes[0].at.as_second()), (CHANGES_MAX, 1000 - CHANGES_MAX as i64));
        for second in 0..1000 {
            full.add(change(2000 + second, Kind::SeatPaused, &["s".repeat(900).as_str()], &"\u{1}".repeat(10_000)));
        }
        assert!(full.encode().len() < 200 << 10, "{} bytes", full.encode().len());
        assert!(full.changes.len() > 30);
    }

    #[test]
    fn merged_changes_are_in_order_and_name_a_loss_once() {
        let n1 = [
            change(1, Kind::NodeJoined, &["n1:a"], ""),
            change(9, Kind::NodeLost, &["n3:c"], "n1 noticed it"),
            change(9, Kind::NodeLost, &["n2:b"], "n1 noticed it"),
        ];
        let n2 = [change(2, Kind::NodeJoined, &["n2:b"], ""), change(8, Kind::NodeLeft, &["n2:b"], "")];
        let n3 = [change(3, Kind::NodeJoined, &["n3:c"], ""), change(12, Kind::NodeLost, &["n3:c"], "it is back")];
        let journals = vec![journal("n1", &n1), journal("n2", &n2), journal("n3", &n3)];
        assert_eq!([journals[0].unfinished(), journals[1].unfinished()], [Some("n1:a"), None]);
        assert_eq!(journal("n3", &n3[..1]).unfinished(), Some("n3:c"));
        let merged = |since| {
            let merged = merge(journals.clone(), Timestamp::from_second(since).unwrap());
            merged.into_iter().map(|one| (one.change.at.as_second(), one.node, one.change.kind)).collect::<Vec<_>>()
        };
        let expected = [
            (2, "n2", Kind::NodeJoined),
            (3, "n3", Kind::NodeJoined),
            (8, "n2", Kind::NodeLeft),
            (9, "n3", Kind::NodeLost),
        ];
        assert_eq!(merged(2), expected.map(|(at, node, kind)| (at, node.to_owned(), kind)));
        assert_eq!(merged(10), [], "the loss was earlier");
    }
}
