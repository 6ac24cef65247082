//! The base of a bucket's fencing tokens, and the decision when it changes. A token is the base plus a claim's revision.
//!
//! `epochs` has one such record for `leases` and one for `duties`, each under its slot's name. Proof: "Fencing tokens" in
//! `docs/internals/leases.md`. Tests: in this file.

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::lease::PROTOCOL;
use crate::answer::Cause;
use crate::key::Key;
use crate::listing::StreamState;
use crate::slot::{DUTIES, LEASES, Slot};

/// The slots whose buckets have a base.
pub const SLOTS: [&Slot; 2] = [&LEASES, &DUTIES];

/// The lowest base. An older protocol's counter passed it only after a restore, and then stayed below its bucket's sequence.
pub const BASE_MIN: u64 = 1 << 48;

/// Every token is below this number, up to which every reader of JSON is exact.
pub const TOKEN_LIMIT: u64 = 1 << 53;

/// The highest number from which tokens may continue. It leaves room for 2^48 revisions.
pub const START_MAX: u64 = TOKEN_LIMIT - BASE_MIN;

/// How far a new ceiling is above the bucket's last token.
pub const CEILING_STEP: u64 = 1 << 20;

/// The key of a slot's base in `epochs`.
pub fn key(slot: &Slot) -> Key {
    Key::parse(slot.name).expect("a slot's name is made of literal bytes")
}

/// A period in which a bucket loses no acknowledged write: one stream under one leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderTerm {
    /// When the stream was created.
    pub created: Timestamp,
    /// The server that leads it.
    pub leader: String,
    /// What changes when that server leads again: the time of its election, or for a single replica the id of its process.
    /// `None` for a single replica on another server than the connected one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
}

impl LeaderTerm {
    /// Whether this observed term is the `earlier` one, as far as its observer can tell.
    pub fn continues(&self, earlier: &LeaderTerm) -> bool {
        let has_same_start = self.since.is_none() || self.since == earlier.since;
        self.created == earlier.created && self.leader == earlier.leader && has_same_start
    }
}

/// A bucket's state and its term, from one reply of its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TermState {
    /// The term.
    pub term: LeaderTerm,
    /// The leader's clock and last sequence.
    pub stream: StreamState,
}

/// The record of a base.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseRecord {
    /// The lease protocol of the store.
    pub protocol: u32,
    /// The term for which the base was chosen. Without one, the next claim chooses a new base.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<LeaderTerm>,
    /// What a claim adds to its revision. It only rises.
    pub base: u64,
    /// No granted token is higher.
    pub ceiling: u64,
}

impl BaseRecord {
    /// A record without a term, under which every token will be above `floor`.
    pub fn above(floor: u64) -> BaseRecord {
        let base = floor.max(BASE_MIN);
        BaseRecord { protocol: PROTOCOL, term: None, base, ceiling: base }
    }

    /// This record after a restore with this floor.
    #[must_use]
    pub fn raised_to(&self, floor: u64) -> BaseRecord {
        BaseRecord { protocol: PROTOCOL, term: None, base: self.base.max(floor), ceiling: self.ceiling.max(floor) }
    }

    /// Whether the base was chosen for the observed term.
    pub fn serves(&self, observed: &LeaderTerm) -> bool {
        self.term.as_ref().is_some_and(|own| observed.continues(own))
    }

    /// The record with a new base of at least `base_min`. The bucket's next token is above the ceiling and the leader's clock.
    ///
    /// The clock matters only if this record has gone back too. One that would let tokens pass [`TOKEN_LIMIT`] is ignored.
    #[must_use]
    pub fn rebased(&self, TermState { term, stream }: &TermState, base_min: u64) -> BaseRecord {
        let clock = u64::try_from(stream.clock.as_microsecond()).unwrap_or_default();
        let start = if clock <= START_MAX { self.ceiling.max(clock) } else { self.ceiling };
        let base = start.saturating_sub(stream.last_seq).max(self.base.saturating_add(1)).max(base_min);
        BaseRecord { protocol: PROTOCOL, term: Some(term.clone()), base, ceiling: ceiling(base, stream.last_seq) }
    }

    /// The record with a higher ceiling, once the bucket has used half of the room below this one.
    pub fn with_more_room(&self, last_seq: u64) -> Option<BaseRecord> {
        let higher = ceiling(self.base, last_seq);
        (higher.saturating_sub(self.ceiling) > CEILING_STEP / 2).then(|| BaseRecord { ceiling: higher, ..self.clone() })
    }

    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode, or a later protocol than this build's.
    pub fn decode(value: &[u8]) -> Result<BaseRecord, Cause> {
        #[derive(Deserialize)]
        struct ProtocolField {
            protocol: u32,
        }
        let ProtocolField { protocol } = serde_json::from_slice(value).map_err(Cause::undecodable)?;
        if protocol > PROTOCOL {
            return Err(Cause::LaterProtocol(protocol));
        }
        serde_json::from_slice(value).map_err(Cause::undecodable)
    }

    /// Writes a record.
    pub fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

fn ceiling(base: u64, last_seq: u64) -> u64 {
    base.saturating_add(last_seq).saturating_add(CEILING_STEP).min(TOKEN_LIMIT - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_800_000_000_000_000;

    fn term(leader: &str, since: Option<&str>) -> LeaderTerm {
        LeaderTerm { created: Timestamp::UNIX_EPOCH, leader: leader.to_owned(), since: since.map(str::to_owned) }
    }

    fn state(clock: u64, last_seq: u64) -> TermState {
        let clock = Timestamp::from_microsecond(clock as i64).unwrap();
        TermState { term: term("n1", Some("a")), stream: StreamState { clock, last_seq, records: 0 } }
    }

    #[test]
    fn base_record_keeps_its_wire_shape() {
        let wire = r#"{"protocol":5,"term":{"created":"1970-01-01T00:00:00Z","leader":"n1","since":"a"},"base":1799999999999990,"ceiling":1800000001048576}"#;
        let record = BaseRecord::above(0).rebased(&state(START, 10), 0);
        assert_eq!(record.encode(), wire);
        assert_eq!(BaseRecord::decode(wire.as_bytes()), Ok(record));
    }

    #[test]
    fn later_protocol_is_refused_whatever_its_shape() {
        assert_eq!(BaseRecord::decode(br#"{"protocol":6,"bases":[]}"#), Err(Cause::LaterProtocol(6)));
    }

    #[test]
    fn new_base_continues_above_the_ceiling_with_any_clock_and_any_sequence() {
        let old = BaseRecord::above(0).rebased(&state(START, 5000), 0);
        for clock in [0, START - 1, START + 10 * CEILING_STEP, TOKEN_LIMIT] {
            for last_seq in [0, 4000, 5000, 5000 + 3 * CEILING_STEP] {
                let new = old.rebased(&state(clock, last_seq), 0);
                assert!(new.base > old.base && new.base + last_seq >= old.ceiling, "{clock} {last_seq}");
                assert_eq!(new.ceiling, new.base + last_seq + CEILING_STEP);
                assert!(new.ceiling < START + 20 * CEILING_STEP, "a clock near the limit is ignored");
            }
        }
        assert_eq!(old.rebased(&state(START, 0), 2 * START).base, 2 * START);
    }

    #[test]
    fn ceiling_rises_after_half_of_its_room_and_stays_below_the_limit() {
        let record = BaseRecord::above(0).rebased(&state(START, 0), 0);
        assert_eq!(record.with_more_room(CEILING_STEP / 2), None);
        let higher = record.with_more_room(CEILING_STEP).unwrap();
        assert_eq!((higher.base, higher.ceiling), (record.base, record.ceiling + CEILING_STEP));
        assert_eq!(record.with_more_room(u64::MAX).unwrap().ceiling, TOKEN_LIMIT - 1);
    }

    #[test]
    fn term_without_a_start_continues_any_of_its_leader() {
        let stored = term("n1", Some("a"));
        let observed = [term("n1", Some("a")), term("n1", None), term("n1", Some("b")), term("n2", None)];
        assert_eq!(observed.map(|term| term.continues(&stored)), [true, true, false, false]);
        assert!(!stored.continues(&term("n1", None)));
        assert!(!LeaderTerm { created: Timestamp::MAX, ..stored.clone() }.continues(&stored));
        assert!(!BaseRecord::above(0).serves(&stored));
    }
}
