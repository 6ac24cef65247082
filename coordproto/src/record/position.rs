//! The records of the `positions` bucket: what the state log may delete, and the progress of a change of its size.
//!
//! JSON objects that never expire. Their instants are for people and decide nothing. A sequence is a position in a domain's
//! log; 0 is before the first record. Paused seats are in [`seat_pause`](super::seat_pause).
//!
//! Tests: in this file.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::check_depth;
use super::keyed::{KeyedRecord, filled, key_of};
use crate::answer::BadArgument;
use crate::key::{Key, KeyClass, KeyFilter};
use crate::slot::{POSITIONS, Slot};

/// The table of one class of records in the bucket. The class is the first segment of a key, and the fields name a record.
macro_rules! class {
    ($class:literal, $name:ident) => {
        type Name<'a> = &'a str;

        fn name(&self) -> &str {
            &self.$name
        }

        fn key_of($name: &str) -> Result<Key, BadArgument> {
            key_of(&[("class", $class), (stringify!($name), $name)])
        }

        class!($class);
    };
    ($class:literal, $first:ident, $second:ident) => {
        type Name<'a> = (&'a str, &'a str);

        fn name(&self) -> (&str, &str) {
            (&self.$first, &self.$second)
        }

        fn key_of(($first, $second): (&str, &str)) -> Result<Key, BadArgument> {
            key_of(&[("class", $class), (stringify!($first), $first), (stringify!($second), $second)])
        }

        class!($class);
    };
    ($class:literal) => {
        const SLOT: &'static Slot = &POSITIONS;

        fn filter() -> KeyFilter {
            KeyClass::parse($class).expect("it is made of literal bytes").filter()
        }
    };
}

/// A node's position in a domain's log. The record stays after the node is excluded, because readmission depends on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePosition {
    /// The node.
    pub node: String,
    /// The domain.
    pub domain: String,
    /// The newest sequence that it has applied.
    pub applied: u64,
    /// When it wrote this.
    pub at: Timestamp,
}

impl KeyedRecord for NodePosition {
    class!("node", node, domain);
}

/// Log records kept for a backup or a joining node, while this record exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHold {
    /// The id of the backup or the join.
    pub id: String,
    /// Its holder and purpose, in words.
    pub by: String,
    /// For each domain, the first sequence to keep.
    pub pins: BTreeMap<String, u64>,
    /// When the hold began.
    pub at: Timestamp,
}

impl KeyedRecord for LogHold {
    class!("hold", id);
}

/// The coverage of an owner's newest backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCoverage {
    /// The owner of the backups.
    pub owner: String,
    /// The newest backup.
    pub backup: String,
    /// For each domain the newest sequence that it covers.
    pub covers: BTreeMap<String, u64>,
    /// When it was complete.
    pub at: Timestamp,
}

impl KeyedRecord for BackupCoverage {
    class!("backup", owner);
}

/// The published result of the trim for a domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimFloor {
    /// The domain.
    pub domain: String,
    /// Records below this sequence may be gone when a node needs them.
    pub floor: u64,
    /// Records up to this sequence may be deleted. It is never above the floor, and 0 allows no deletion.
    pub trim_to: u64,
    /// Every term that was considered, and the sequence that it allows.
    #[serde(default)]
    pub terms: BTreeMap<String, u64>,
    /// The term that limits the floor. It is set when terms were considered and the trim may delete nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<String>,
    /// When it was published.
    pub at: Timestamp,
}

impl KeyedRecord for TrimFloor {
    class!("floor", domain);

    fn check(&self) -> Result<(), BadArgument> {
        if self.trim_to > self.floor {
            let rule = format!("at most the floor, {}", self.floor);
            return Err(BadArgument::new("trim_to", self.trim_to.to_string(), rule));
        }
        let blocked_by = self.blocked_by.as_deref().unwrap_or_default();
        if self.trim_to == 0 && !self.terms.is_empty() && blocked_by.is_empty() {
            return Err(BadArgument::new(
                "blocked_by",
                blocked_by,
                "a trim to 0 with terms names the one that blocks it",
            ));
        }
        Ok(())
    }
}

/// A change of a log's size under way. Meanwhile no node is admitted to publish to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogMaintenance {
    /// The log.
    pub log: String,
    /// The id of the change.
    pub operation: String,
    /// Who requested it.
    pub by: String,
    /// When it began.
    pub at: Timestamp,
    /// Its kind and progress; opaque here.
    pub state: Value,
}

impl KeyedRecord for LogMaintenance {
    class!("maintenance", log);

    fn check(&self) -> Result<(), BadArgument> {
        filled("operation", &self.operation)?;
        check_depth("state", &self.state)
    }
}

/// A node's permission to publish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishAdmission {
    /// The node.
    pub node: String,
    /// The admitted run of that node.
    pub incarnation: String,
    /// When.
    pub at: Timestamp,
}

impl KeyedRecord for PublishAdmission {
    class!("admitted", node);

    fn check(&self) -> Result<(), BadArgument> {
        filled("incarnation", &self.incarnation)
    }
}

/// A node's confirmation that it restarted for a change of a log's size. Its key has the operation too, so confirmations do not
/// collide.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceAck {
    /// The operation.
    pub operation: String,
    /// The node.
    pub node: String,
    /// When it had restarted.
    pub at: Timestamp,
}

impl KeyedRecord for MaintenanceAck {
    class!("maintenance-ack", operation, node);
}

/// An operator's decision that the trim no longer waits for a node. It holds until the node is readmitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEviction {
    /// The node.
    pub node: String,
    /// Who decided it.
    pub by: String,
    /// Why.
    pub reason: String,
    /// When.
    pub at: Timestamp,
}

impl KeyedRecord for NodeEviction {
    class!("evicted", node);

    fn check(&self) -> Result<(), BadArgument> {
        filled("by", &self.by)?;
        filled("reason", &self.reason)
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;
    use crate::answer::Cause;
    use crate::record::seat_pause::SeatPause;

    /// Checks that `wire` decodes at `at`, with a newer build's field, and fails without any of `needs`.
    fn keeps<R: KeyedRecord + PartialEq + Debug>(record: &R, at: &str, wire: &str, needs: &[&str]) {
        let key = Key::parse(at).unwrap();
        assert_eq!(record.key().unwrap(), key);
        assert_eq!(record.encode(), wire);
        let mut newer: Value = serde_json::from_str(wire).unwrap();
        let fields = newer.as_object_mut().unwrap();
        fields.insert("shard".into(), serde_json::json!({"of": 3}));
        assert_eq!(R::decode(&key, newer.to_string().as_bytes()).unwrap(), *record);
        for need in needs {
            for broken in [None, Some(Value::Null), Some(serde_json::json!([7]))] {
                let mut value: Value = serde_json::from_str(wire).unwrap();
                let fields = value.as_object_mut().unwrap();
                match broken {
                    None => fields.remove(*need),
                    Some(broken) => fields.insert((*need).into(), broken),
                };
                let told = R::decode(&key, value.to_string().as_bytes());
                assert!(matches!(told, Err(Cause::Undecodable(_))), "{value}");
            }
        }
        for bad in [&b""[..], b"{}", b"null", b"garbage", &wire.as_bytes()[..wire.len() - 1]] {
            assert!(matches!(R::decode(&key, bad), Err(Cause::Undecodable(_))), "{at}: {bad:?}");
        }
        let elsewhere = Key::parse(&format!("{at}x")).unwrap();
        assert!(matches!(R::decode(&elsewhere, wire.as_bytes()), Err(Cause::Undecodable(_))), "{elsewhere}");
    }

    fn at() -> Timestamp {
        "2026-01-02T03:04:05Z".parse().unwrap()
    }

    fn map(domain: &str, sequence: u64) -> BTreeMap<String, u64> {
        BTreeMap::from([(domain.to_owned(), sequence)])
    }

    fn floor() -> TrimFloor {
        let blocked_by = Some("node.n1".into());
        TrimFloor { domain: "work".into(), floor: 9, trim_to: 9, terms: map("node.n1", 9), blocked_by, at: at() }
    }

    #[test]
    fn filter_of_a_class_selects_no_other_class() {
        let filters = [
            NodePosition::filter(),
            LogHold::filter(),
            BackupCoverage::filter(),
            TrimFloor::filter(),
            LogMaintenance::filter(),
            PublishAdmission::filter(),
            MaintenanceAck::filter(),
            NodeEviction::filter(),
            SeatPause::filter(),
        ];
        for filter in &filters {
            let key = filter.as_str().replace('>', "maintenance-ack");
            let selecting: Vec<&KeyFilter> = filters.iter().filter(|other| other.selects(&key)).collect();
            assert_eq!(selecting, [filter]);
        }
    }

    #[test]
    fn the_records_keep_their_wire_shapes() {
        let node = NodePosition { node: "n.1".into(), domain: "work".into(), applied: u64::MAX, at: at() };
        let wire = r#"{"node":"n.1","domain":"work","applied":18446744073709551615,"at":"2026-01-02T03:04:05Z"}"#;
        keeps(&node, "node.n=2E1.work", wire, &["node", "domain", "applied", "at"]);
        let hold = LogHold { id: "b1".into(), by: "backup of n1".into(), pins: map("work", 4), at: at() };
        let wire = r#"{"id":"b1","by":"backup of n1","pins":{"work":4},"at":"2026-01-02T03:04:05Z"}"#;
        keeps(&hold, "hold.b1", wire, &["id", "by", "pins", "at"]);
        let backup = BackupCoverage { owner: "ops".into(), backup: "b1".into(), covers: map("work", 4), at: at() };
        let wire = r#"{"owner":"ops","backup":"b1","covers":{"work":4},"at":"2026-01-02T03:04:05Z"}"#;
        keeps(&backup, "backup.ops", wire, &["owner", "backup", "covers", "at"]);
        let wire = r#"{"domain":"work","floor":9,"trim_to":9,"terms":{"node.n1":9},"blocked_by":"node.n1","at":"2026-01-02T03:04:05Z"}"#;
        keeps(&floor(), "floor.work", wire, &["domain", "floor", "trim_to", "at"]);
        let state = serde_json::json!({"to_bytes": 7});
        let by = "ada".to_owned();
        let maintenance = LogMaintenance { log: "work".into(), operation: "o1".into(), by, at: at(), state };
        let wire = r#"{"log":"work","operation":"o1","by":"ada","at":"2026-01-02T03:04:05Z","state":{"to_bytes":7}}"#;
        keeps(&maintenance, "maintenance.work", wire, &["log", "operation", "by", "at"]);
        let admission = PublishAdmission { node: "n1".into(), incarnation: "r7".into(), at: at() };
        let wire = r#"{"node":"n1","incarnation":"r7","at":"2026-01-02T03:04:05Z"}"#;
        keeps(&admission, "admitted.n1", wire, &["node", "incarnation", "at"]);
        let ack = MaintenanceAck { operation: "o1".into(), node: "n1".into(), at: at() };
        let wire = r#"{"operation":"o1","node":"n1","at":"2026-01-02T03:04:05Z"}"#;
        keeps(&ack, "maintenance-ack.o1.n1", wire, &["operation", "node", "at"]);
        let eviction =
            NodeEviction { node: "n1".into(), by: "ada".into(), reason: "its disk is gone".into(), at: at() };
        let wire = r#"{"node":"n1","by":"ada","reason":"its disk is gone","at":"2026-01-02T03:04:05Z"}"#;
        keeps(&eviction, "evicted.n1", wire, &["node", "by", "reason", "at"]);
    }

    #[test]
    fn a_floor_that_contradicts_itself_is_none() {
        let above = TrimFloor { trim_to: 10, ..floor() };
        let unnamed = TrimFloor { trim_to: 0, blocked_by: None, ..floor() };
        let empty = TrimFloor { blocked_by: Some(String::new()), ..unnamed.clone() };
        for (bad, what) in [(above, "trim_to"), (unnamed.clone(), "blocked_by"), (empty, "blocked_by")] {
            assert_eq!(bad.check().unwrap_err().what, what);
            let told = TrimFloor::decode(&bad.key().unwrap(), &bad.encode());
            assert!(matches!(told, Err(Cause::Undecodable(_))), "{bad:?}");
        }
        for good in [
            TrimFloor { trim_to: 0, ..floor() },
            TrimFloor { trim_to: 1, ..unnamed.clone() },
            TrimFloor { terms: BTreeMap::new(), ..unnamed.clone() },
            TrimFloor { floor: 0, trim_to: 0, terms: BTreeMap::new(), ..unnamed },
        ] {
            assert_eq!(TrimFloor::decode(&good.key().unwrap(), &good.encode()).unwrap(), good);
        }
    }

    #[test]
    fn what_has_no_name_is_refused() {
        assert_eq!(LogHold::key_of("").unwrap_err().what, "id");
        assert_eq!(NodePosition::key_of(("n1", "")).unwrap_err().what, "domain");
        assert_eq!(MaintenanceAck::key_of(("", "n1")).unwrap_err().what, "operation");
        let admission = PublishAdmission { node: "n1".into(), incarnation: String::new(), at: at() };
        assert_eq!(admission.check().unwrap_err().what, "incarnation");
    }
}
