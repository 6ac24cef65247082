//! The records of the crash brake: the seats that each process works, and the processes that ended while they worked a seat.
//!
//! JSON objects in one bucket, so their revisions have one order. `docs/internals/node.md` has the reasons. Tests: in this
//! file.

use std::collections::BTreeSet;
use std::time::Duration;

use coordproto::answer::BadArgument;
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, key_of};
pub use coordproto::record::lease::node_of;
use coordproto::slot::{CHANGES, Slot};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// How many ended processes brake a seat.
pub const CRASHES_MIN: usize = 3;

/// If a process ends with more seats at work than this, its end counts against none of them.
pub const SUSPECTS_MAX: usize = 8;

/// How many ended processes a brake names.
const NAMED_MAX: usize = 16;

/// The seats that a process starts up, or runs a turn of. A process that dies leaves this record as it was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AtWork {
    /// The owner of the process's leases.
    pub process: String,
    /// The seats.
    pub seats: BTreeSet<String>,
    /// When it wrote this, on its own clock.
    pub at: Timestamp,
}

/// The processes that ended while they worked a seat, since the seat's last whole turn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Brake {
    /// The seat's handle.
    pub seat: String,
    /// The processes, the earliest first.
    pub ended: Vec<Ended>,
    /// The seat does not start before this time.
    pub until: Option<Timestamp>,
}

/// A process that ended while it worked a seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// The owner of its leases.
    pub process: String,
    /// Its last sign of work.
    pub at: Timestamp,
}

/// A process that is in the fleet's list of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Live {
    /// The owner of its leases.
    pub process: String,
    /// When it started, if it says so.
    pub started_at: Option<Timestamp>,
}

impl AtWork {
    /// Whether the end of this process counts against its seats.
    pub fn is_evidence(&self, live: &[Live]) -> bool {
        let mut others = live.iter().filter(|live| node_of(&live.process) != node_of(&self.process)).peekable();
        // After a power cut, every node has started anew. A node alone cannot tell the two apart.
        let is_single = others.peek().is_none() || others.any(|live| live.started_at.is_none_or(|at| at <= self.at));
        is_single && self.seats.len() <= SUSPECTS_MAX
    }
}

impl Brake {
    /// A seat that has ended no process.
    pub fn none(seat: impl Into<String>) -> Brake {
        Brake { seat: seat.into(), ended: Vec::new(), until: None }
    }

    /// Adds a process. The earliest ones are forgotten above a limit.
    pub fn add(&mut self, ended: Ended) {
        self.ended.push(ended);
        self.ended.drain(..self.ended.len().saturating_sub(NAMED_MAX));
    }

    /// How long the seat has to wait.
    pub fn wait(&self) -> Option<Duration> {
        let minutes = match self.ended.len() {
            0..CRASHES_MIN => return None,
            CRASHES_MIN => 1,
            4 => 5,
            _ => 15,
        };
        Some(Duration::from_secs(60 * minutes))
    }

    /// Whether the seat has to wait at this time.
    pub fn holds(&self, now: Timestamp) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

/// The table of one class of records in the bucket.
macro_rules! class {
    ($record:ident, $class:literal, $name:ident) => {
        impl KeyedRecord for $record {
            const SLOT: &'static Slot = &CHANGES;

            type Name<'a> = &'a str;

            fn name(&self) -> &str {
                &self.$name
            }

            fn key_of($name: &str) -> Result<Key, BadArgument> {
                key_of(&[("class", $class), (stringify!($name), $name)])
            }

            fn filter() -> KeyFilter {
                KeyClass::parse($class).expect("it is made of literal bytes").filter()
            }
        }
    };
}

class!(AtWork, "work", process);
class!(Brake, "brake", seat);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn live(process: &str, started_at: i64) -> Live {
        Live { process: process.to_owned(), started_at: Some(at(started_at)) }
    }

    fn at_work(seats: usize) -> AtWork {
        let seats = (0..seats).map(|nth| format!("s{nth}")).collect();
        AtWork { process: "n1:a".to_owned(), seats, at: at(100) }
    }

    #[test]
    fn records_keep_their_wire_shape() {
        let wire = r#"{"process":"n1:a","seats":["s0"],"at":"1970-01-01T00:01:40Z"}"#;
        assert_eq!(at_work(1).encode(), wire);
        let key = at_work(1).key().unwrap();
        assert_eq!((key.as_str(), AtWork::decode(&key, wire.as_bytes())), ("work.n1=3Aa", Ok(at_work(1))));
        let mut brake = Brake::none("ada");
        brake.add(Ended { process: "n1:a".to_owned(), at: at(100) });
        let wire = r#"{"seat":"ada","ended":[{"process":"n1:a","at":"1970-01-01T00:01:40Z"}],"until":null}"#;
        assert_eq!((brake.encode().as_ref(), brake.key().unwrap().as_str()), (wire.as_bytes(), "brake.ada"));
    }

    #[test]
    fn process_that_ends_alone_with_few_seats_is_evidence() {
        assert!(at_work(1).is_evidence(&[live("n2:b", 50)]), "n2 lived on");
        assert!(at_work(1).is_evidence(&[live("n1:c", 105), live("n2:b", 50)]), "n1 is back");
        assert!(!at_work(1).is_evidence(&[live("n1:c", 105), live("n2:d", 106)]), "a power cut");
        assert!(at_work(1).is_evidence(&[live("n1:c", 105)]), "a node alone");
        assert!(at_work(SUSPECTS_MAX).is_evidence(&[]) && !at_work(SUSPECTS_MAX + 1).is_evidence(&[]));
        assert!(at_work(1).is_evidence(&[Live { process: "n2:b".to_owned(), started_at: None }]), "an older build");
    }

    #[test]
    fn third_process_brakes_the_seat_and_later_ones_for_longer() {
        let mut brake = Brake::none("ada");
        let mut waits = Vec::new();
        for nth in 0..20 {
            brake.add(Ended { process: format!("n{nth}:a"), at: at(nth) });
            waits.push(brake.wait().map_or(0, |wait| wait.as_secs() / 60));
        }
        assert_eq!(waits[..6], [0, 0, 1, 5, 15, 15]);
        assert_eq!((brake.ended.len(), &*brake.ended[0].process, waits[19]), (NAMED_MAX, "n4:a", 15));
        let braked = Brake { until: Some(at(5)), ..brake };
        assert!(braked.holds(at(4)) && !braked.holds(at(5)) && !Brake::none("ada").holds(at(0)));
    }
}
