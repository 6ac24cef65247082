//! Since when each schedule has been in the company without a change. A schedule ignores the times before that.
//!
//! The record has digests only, because the company document is sealed. Tests: in this file.

use std::collections::BTreeMap;

use bytes::Bytes;
use coordproto::answer::Cause;
use coordproto::key::Key;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The start of each schedule of the newest activation that a node applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleStarts {
    /// The time of that activation.
    activated_at: Timestamp,
    /// By [`digest`], the second of the activation that added the schedule or changed it last.
    starts: BTreeMap<String, i64>,
}

impl ScheduleStarts {
    /// The starts of an activation's schedules. A schedule that `known` has too keeps its start.
    pub fn after(known: Option<&ScheduleStarts>, activated_at: Timestamp, digests: &[String]) -> ScheduleStarts {
        let second = activated_at.as_second();
        let start =
            |digest| known.and_then(|known| known.starts.get(digest)).map_or(second, |start| second.min(*start));
        ScheduleStarts { activated_at, starts: digests.iter().map(|digest| (digest.clone(), start(digest))).collect() }
    }

    /// Whether this record must replace the stored one. A fleet that never had a schedule stores none.
    pub fn replaces(&self, stored: Option<&ScheduleStarts>) -> bool {
        let is_empty = self.starts.is_empty() && stored.is_none_or(|stored| stored.starts.is_empty());
        !is_empty && stored.is_none_or(|stored| stored.activated_at < self.activated_at)
    }

    /// The start of a schedule. `None` for one that the activation lacks.
    pub fn of(&self, digest: &str) -> Option<Timestamp> {
        Timestamp::from_second(*self.starts.get(digest)?).ok()
    }

    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode.
    pub fn decode(value: &[u8]) -> Result<ScheduleStarts, Cause> {
        serde_json::from_slice(value).map_err(Cause::undecodable)
    }

    /// Writes the record.
    pub fn encode(&self) -> Bytes {
        coordproto::record::encode(self)
    }
}

/// Identifies a schedule by everything that defines it.
pub fn digest(seat: &str, name: &str, cron: &str, time_zone: &str, message: &str) -> String {
    let hash = Sha256::digest(coordproto::record::encode(&[seat, name, cron, time_zone, message]));
    hash[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The key of the record.
pub fn key() -> Key {
    Key::parse("schedules").expect("it is made of literal bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn after(known: Option<&ScheduleStarts>, second: i64, digests: &[&str]) -> ScheduleStarts {
        ScheduleStarts::after(known, at(second), &digests.iter().map(|digest| (*digest).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn schedule_keeps_its_start_until_an_activation_lacks_it() {
        let first = after(None, 10, &["a", "b"]);
        let second = after(Some(&first), 20, &["a", "c"]);
        let third = after(Some(&second), 30, &["a", "b", "c"]);
        assert_eq!(["a", "b", "c", "d"].map(|id| third.of(id)), [Some(at(10)), Some(at(30)), Some(at(20)), None]);
        let wire = r#"{"activated_at":"1970-01-01T00:00:30Z","starts":{"a":10,"b":30,"c":20}}"#;
        assert_eq!(third.encode(), wire);
        assert_eq!(ScheduleStarts::decode(wire.as_bytes()).unwrap(), third);
    }

    #[test]
    fn record_replaces_only_an_older_one() {
        let (old, new) = (after(None, 10, &["a"]), after(None, 20, &[]));
        assert!(old.replaces(None) && new.replaces(Some(&old)));
        assert!(!old.replaces(Some(&old)) && !old.replaces(Some(&new)));
        assert!(!new.replaces(None), "there is nothing to record");
    }

    #[test]
    fn record_is_apart_from_the_bodies_that_an_activation_deletes() {
        for filter in
            [coordproto::record::config::bodies(), crate::record::kept::copies(), crate::record::kept::trials()]
        {
            assert!(!filter.selects(key().as_str()));
        }
    }
}
