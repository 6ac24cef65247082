//! Recognises a conditional write after a refusal that may be false.
//!
//! A deposed leader can refuse a write that the new leader stores. So a conditional write carries an [`AttemptId`] in the
//! header [`HEADER`], and later versions repeat it. See `docs/internals/architecture.md`.
//!
//! The header starts with the write's own id. The revision from which the list is complete follows, if known. Then come earlier
//! attempts with their revisions, oldest first:
//!
//! ```text
//! 3f9a0c21d1.17 0 77b2e0.4:1201 90c1aa.12:1207
//! ```
//!
//! Tests: in this file.

use std::fmt::{self, Write as _};
use std::str::FromStr;

/// The header that a conditional write carries.
pub const HEADER: &str = "Attempt";

/// The most earlier attempts in one header, far above the number of concurrent writers of one record.
const EARLIER_MAX: usize = 128;

/// How many stream revisions back an earlier attempt is kept. No write stays in doubt for that long.
const EARLIER_REVISIONS_MAX: u64 = 10_000;

/// The id of one conditional write. All its copies share the id, because at most one of them can be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AttemptId {
    /// The writing process, drawn at its start.
    pub writer: u64,
    /// Counts the writes of that process.
    pub number: u64,
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{}", self.writer, self.number)
    }
}

impl FromStr for AttemptId {
    type Err = ();

    fn from_str(text: &str) -> Result<AttemptId, ()> {
        let (writer, number) = text.split_once('.').ok_or(())?;
        let writer = u64::from_str_radix(writer, 16).map_err(drop)?;
        Ok(AttemptId { writer, number: number.parse().map_err(drop)? })
    }
}

/// What a stored version says about the write that made it, and about earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AttemptTrail {
    /// The revision that the write replaced, 0 for none; `None` when the write had no condition.
    pub over: Option<u64>,
    /// The text of [`HEADER`].
    pub text: Option<Box<str>>,
}

/// What a version says about a refused attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptFate {
    /// The attempt was stored at this revision.
    Stored(u64),
    /// The attempt was never stored and never will be.
    Refused,
    /// The attempt's condition still holds, so a copy of it may still be stored.
    Open,
    /// The version is older than the one that the attempt replaces, so it comes from a stale member.
    Stale,
    /// The version does not say.
    Unclear,
}

impl AttemptTrail {
    /// Of a version whose writer is unknown: it says nothing about any write.
    pub fn unknown(revision: u64) -> AttemptTrail {
        AttemptTrail { over: Some(revision), text: None }
    }

    /// The id of the write that made the version.
    pub fn attempt(&self) -> Option<AttemptId> {
        self.tokens().next()?.parse().ok()
    }

    /// How many other processes wrote the record since this version's writer last did.
    pub fn others(&self) -> usize {
        self.earlier().count()
    }

    /// What this version, read at `revision`, says about `attempt`, which replaces revision `over`.
    pub fn fate(&self, revision: u64, attempt: AttemptId, over: u64) -> AttemptFate {
        if revision <= over {
            return if revision == over { AttemptFate::Open } else { AttemptFate::Stale };
        }
        if self.attempt() == Some(attempt) {
            return AttemptFate::Stored(revision);
        }
        if let Some((_, revision)) = self.earlier().find(|(earlier, _)| *earlier == attempt) {
            return AttemptFate::Stored(revision);
        }
        if self.complete_from(revision) <= over { AttemptFate::Refused } else { AttemptFate::Unclear }
    }

    /// The header for a write by `attempt` that replaces this version, read at `revision`. A process omits its own `settled`
    /// attempts.
    pub fn extended(&self, revision: u64, attempt: AttemptId, settled: impl Fn(AttemptId) -> bool) -> String {
        let mut from = self.complete_from(revision);
        let replaced = self.attempt().map(|replaced| (replaced, revision));
        let earlier = self.earlier().chain(replaced).filter(|(earlier, _)| !settled(*earlier));
        let earlier: Vec<(AttemptId, u64)> = earlier.collect();
        let too_old = earlier.partition_point(|(_, stored_at)| stored_at + EARLIER_REVISIONS_MAX < revision);
        let too_many = earlier.len().saturating_sub(EARLIER_MAX);
        let (dropped, kept) = earlier.split_at(too_old.max(too_many));
        if let Some((_, last_dropped_at)) = dropped.last() {
            // An attempt stored before this one replaced an earlier revision.
            from = from.max(*last_dropped_at);
        }
        let mut text = String::with_capacity(32 + kept.len() * 28);
        // Writing into a string does not fail.
        let _ = write!(text, "{attempt} {from}");
        for (earlier, revision) in kept {
            let _ = write!(text, " {earlier}:{revision}");
        }
        text
    }

    fn tokens(&self) -> std::str::SplitAsciiWhitespace<'_> {
        self.text.as_deref().unwrap_or_default().split_ascii_whitespace()
    }

    fn earlier(&self) -> impl Iterator<Item = (AttemptId, u64)> {
        self.tokens().skip(2).filter_map(|token| {
            let (attempt, revision) = token.split_once(':')?;
            Some((attempt.parse().ok()?, revision.parse().ok()?))
        })
    }

    /// The first revision from which this version names every attempt that a process may still ask about.
    pub fn complete_from(&self, revision: u64) -> u64 {
        let stated = self.tokens().nth(1).and_then(|from| from.parse().ok());
        // A writer that did not know the version it replaced knows only its own write.
        stated.or(self.over).unwrap_or_else(|| revision.saturating_sub(1))
    }
}

/// The header of a write that replaces nothing.
pub fn first(attempt: AttemptId) -> String {
    let mut text = String::with_capacity(32);
    // Writing into a string does not fail.
    let _ = write!(text, "{attempt} 0");
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(writer: u64, number: u64) -> AttemptId {
        AttemptId { writer, number }
    }

    fn trail(over: Option<u64>, text: &str) -> AttemptTrail {
        AttemptTrail { over, text: Some(text.into()) }
    }

    #[test]
    fn attempt_id_survives_the_trip() {
        for attempt in [id(0, 0), id(0x3f9a, 17), id(u64::MAX, u64::MAX)] {
            assert_eq!(attempt.to_string().parse(), Ok(attempt));
        }
        for text in ["", ".", "1", "x.1", "1.x", "1.-1"] {
            assert_eq!(text.parse::<AttemptId>(), Err(()), "{text}");
        }
    }

    #[test]
    fn lone_writer_carries_its_own_id_alone() {
        let mut text = first(id(1, 1));
        for number in 2..50 {
            text = trail(Some(number - 2), &text).extended(number - 1, id(1, number), |earlier| earlier.writer == 1);
            assert_eq!(text, format!("1.{number} 0"));
        }
    }

    #[test]
    fn version_without_a_header_tells_only_what_it_replaced() {
        let (mine, plain) = (id(1, 1), |over| AttemptTrail { over, text: None });
        assert_eq!(plain(Some(7)).fate(9, mine, 7), AttemptFate::Refused);
        assert_eq!(plain(Some(8)).fate(9, mine, 7), AttemptFate::Unclear);
        assert_eq!(plain(None).fate(9, mine, 7), AttemptFate::Unclear);
        assert_eq!(
            (plain(None).fate(8, mine, 7), AttemptTrail::unknown(8).fate(8, mine, 7)),
            (AttemptFate::Refused, AttemptFate::Unclear)
        );
        assert_eq!(plain(None).fate(7, mine, 7), AttemptFate::Open);
        assert_eq!(plain(None).fate(6, mine, 7), AttemptFate::Stale);
    }

    #[test]
    fn list_is_bounded_and_says_from_where_it_is_complete() {
        let (mut text, writers) = (first(id(0, 0)), EARLIER_MAX as u64 + 40);
        for writer in 1..writers {
            text = trail(Some(writer - 1), &text).extended(writer, id(writer, 0), |_| false);
        }
        let last = trail(Some(writers - 1), &text);
        assert_eq!(last.others(), EARLIER_MAX);
        assert_eq!(last.fate(writers, id(writers - 9, 0), writers - 9), AttemptFate::Stored(writers - 8));
        assert_eq!(last.fate(writers, id(999, 0), writers - 9), AttemptFate::Refused);
        assert_eq!(last.fate(writers, id(999, 0), 3), AttemptFate::Unclear);
        // A process that writes alone from then on repeats the list for a while, then drops it.
        for (later, others) in
            [(writers, EARLIER_MAX), (EARLIER_REVISIONS_MAX + writers - 3, 4), (EARLIER_REVISIONS_MAX + 2 * writers, 0)]
        {
            text = trail(None, &text).extended(later, id(7777, later), |earlier| earlier.writer == 7777);
            assert_eq!(trail(None, &text).others(), others, "{later}");
        }
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        /// A process writes over the version it read.
        Change(u64),
        /// A process writes over a revision, and knows only its number.
        Replace(u64),
        /// A write over the version, without an id.
        Bare,
        /// A write without a condition.
        Plain,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            12 => (0..5_u64).prop_map(Step::Change),
            2 => (0..5_u64).prop_map(Step::Replace),
            1 => Just(Step::Bare),
            1 => Just(Step::Plain),
        ]
    }

    proptest! {
        /// Each process may doubt its own attempts, stored or not, for the whole history. A later version's word on them is
        /// true or unclear.
        #[test]
        fn fate_is_true_or_unclear(steps in proptest::collection::vec((step(), any::<bool>()), 1..200)) {
            let (mut revision, mut stands, mut number) = (0, AttemptTrail { over: Some(0), text: Some("f.0 0".into()) }, 0);
            // Each attempt in doubt, the revision it replaces, and the revision it was stored at.
            let mut doubts: Vec<(AttemptId, u64, Option<u64>)> = Vec::new();
            for (step, in_doubt) in steps {
                number += 1;
                if let Step::Change(writer) | Step::Replace(writer) = step {
                    // Another writer's attempt over the same version, refused.
                    doubts.push((id((writer + 1) % 5, number), revision, None));
                    number += 1;
                }
                let (over, text) = match step {
                    Step::Change(writer) => {
                        let unsettled = |asked: AttemptId| doubts.iter().any(|(doubt, ..)| *doubt == asked);
                        let settled = |earlier: AttemptId| earlier.writer == writer && !unsettled(earlier);
                        (Some(revision), Some(stands.extended(revision, id(writer, number), settled)))
                    }
                    Step::Replace(writer) => (Some(revision), Some(id(writer, number).to_string())),
                    Step::Bare => (Some(revision), None),
                    Step::Plain => (None, None),
                };
                if let (Step::Change(writer) | Step::Replace(writer), true) = (step, in_doubt) {
                    doubts.push((id(writer, number), revision, Some(revision + 1)));
                }
                (revision, stands) = (revision + 1, AttemptTrail { over, text: text.map(Into::into) });
                for (attempt, over, stored) in &doubts {
                    match stands.fate(revision, *attempt, *over) {
                        AttemptFate::Stored(told) => prop_assert_eq!(Some(told), *stored),
                        AttemptFate::Refused => prop_assert_eq!(None, *stored),
                        AttemptFate::Unclear => {}
                        fate => prop_assert!(false, "{:?}", fate),
                    }
                }
            }
        }
    }
}
