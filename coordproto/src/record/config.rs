//! The records of the company's current revision: a pointer that names it, and bodies that hold the bytes of revisions.
//!
//! The revision of the pointer's key is the epoch. Every activation writes its own body, `body.<revision>.<attempt>`, and the
//! pointer names the attempt. So two activations of one revision cannot replace each other's bytes.
//!
//! Tests: in this file, and `tests/src/cases/config.rs`.

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::answer::{BadArgument, Cause};
use crate::key::{Key, KeyClass, KeyFilter, shortened};

const BODY: &str = "body";

/// The author, source and time of a revision. The pointer carries it, so that every node records the same author.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionOrigin {
    /// The author's label: the id of a token, a login or a node. It may be empty, and does not say what kind of author it is.
    pub author: String,
    /// The kind of author, as the writer states it: `operator` or `node`.
    pub author_kind: String,
    /// How the revision was made.
    pub source: String,
    /// When it was written, on the wall clock of the node that wrote it.
    pub created_at: Timestamp,
}

/// The activation pointer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointerRecord {
    /// The id of the revision that is current.
    pub revision: String,
    /// Which body of that revision was activated, see [`body_key`].
    pub attempt: String,
    /// When it was activated; later than every activation before it.
    pub activated_at: Timestamp,
    /// The revision's author, source and time.
    pub origin: RevisionOrigin,
}

impl PointerRecord {
    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode, or that lacks a required field. The current revision is then unknown.
    pub fn decode(value: &[u8]) -> Result<PointerRecord, Cause> {
        let record: PointerRecord = serde_json::from_slice(value).map_err(Cause::undecodable)?;
        check_revision(&record.revision).map_err(Cause::undecodable)?;
        record.origin.check().map_err(Cause::undecodable)?;
        body_key(&record.revision, &record.attempt).map_err(Cause::undecodable)?;
        Ok(record)
    }

    /// Writes a record.
    pub fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

impl RevisionOrigin {
    fn check(&self) -> Result<(), BadArgument> {
        for (what, given) in [("author kind", &self.author_kind), ("source", &self.source)] {
            if given.is_empty() {
                return Err(BadArgument::new(what, "", "an origin has to state it"));
            }
        }
        Ok(())
    }
}

/// A revision to activate, and its condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActivationProposal {
    /// The revision's id.
    pub revision: String,
    /// The revision's author, source and time.
    pub origin: RevisionOrigin,
    /// The revision that the pointer must name, if a pointer exists.
    pub expect: Option<String>,
    /// Whether there must be no pointer.
    pub expect_absent: bool,
}

impl ActivationProposal {
    /// An unconditional activation of a revision.
    pub fn new(revision: impl Into<String>, origin: RevisionOrigin) -> ActivationProposal {
        ActivationProposal { revision: revision.into(), origin, expect: None, expect_absent: false }
    }

    /// Checks what needs no request: the revision, then the origin, then the expectations.
    ///
    /// # Errors
    /// The first broken rule.
    pub fn check(&self) -> Result<(), BadArgument> {
        check_revision(&self.revision)?;
        self.origin.check()?;
        match &self.expect {
            Some(expect) if self.expect_absent => {
                let rule = "a revision is expected and none at the same time";
                Err(BadArgument::new("expectation", shortened(expect), rule))
            }
            Some(expect) if expect.is_empty() => {
                Err(BadArgument::new("expectation", "", "no revision has an empty id"))
            }
            _ => Ok(()),
        }
    }

    /// Whether it may replace the current pointer. An expected revision conflicts with another revision, but not with a missing
    /// pointer.
    pub fn admits(&self, active_revision: Option<&str>) -> bool {
        let Some(active_revision) = active_revision else { return true };
        !self.expect_absent && self.expect.as_deref().is_none_or(|expect| expect == active_revision)
    }
}

/// The instant to publish for an activation: `now`, or one millisecond after `replaced` if `now` is no later. A slow clock must
/// not make a later activation look earlier, because derived configuration refuses an older stamp.
///
/// # Errors
/// When `replaced` is the last representable instant.
pub fn instant_after(replaced: Option<Timestamp>, now: Timestamp) -> Result<Timestamp, Cause> {
    match replaced {
        Some(replaced) if now.as_millisecond() <= replaced.as_millisecond() => {
            let next = replaced.checked_add(SignedDuration::from_millis(1));
            next.map_err(|_| Cause::Undecodable(format!("an activation at {replaced}, after which is nothing").into()))
        }
        _ => Ok(now),
    }
}

/// The key of the pointer.
pub fn pointer_key() -> Key {
    Key::parse("pointer").expect("it is made of literal bytes")
}

/// The key of the body that an attempt to activate a revision wrote.
///
/// # Errors
/// A revision's id that is empty or too long for a key, or an empty attempt.
pub fn body_key(revision: &str, attempt: &str) -> Result<Key, BadArgument> {
    Key::from_segments("revision", revision, [BODY, revision, attempt].into_iter())
}

/// Selects the bodies, without the pointer.
pub fn bodies() -> KeyFilter {
    KeyClass::parse(BODY).expect("it is made of literal bytes").filter()
}

/// The name of an attempt that drew this number: 16 hexadecimal digits.
pub fn attempt(drawn: u64) -> String {
    format!("{drawn:016x}")
}

fn check_revision(revision: &str) -> Result<(), BadArgument> {
    if revision.is_empty() {
        return Err(BadArgument::new("revision", "", "a revision has an id"));
    }
    body_key(revision, &attempt(0)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(instant: &str) -> Timestamp {
        instant.parse().unwrap()
    }

    fn origin() -> RevisionOrigin {
        RevisionOrigin {
            author: "ada".into(),
            author_kind: "operator".into(),
            source: "api".into(),
            created_at: at("2026-01-02T03:04:05Z"),
        }
    }

    fn record() -> PointerRecord {
        let activated_at = at("2026-01-02T03:04:06.25Z");
        PointerRecord { revision: "cfg-1".into(), attempt: attempt(0x9f), activated_at, origin: origin() }
    }

    #[test]
    fn a_pointer_keeps_its_wire_shape() {
        let wire = concat!(
            r#"{"revision":"cfg-1","attempt":"000000000000009f","activated_at":"2026-01-02T03:04:06.25Z","#,
            r#""origin":{"author":"ada","author_kind":"operator","source":"api","created_at":"2026-01-02T03:04:05Z"}}"#
        );
        assert_eq!(record().encode(), wire);
        assert_eq!(PointerRecord::decode(wire.as_bytes()).unwrap(), record());
    }

    #[test]
    fn fields_and_kinds_of_a_newer_build_are_no_obstacle() {
        let mut value = serde_json::to_value(record()).unwrap();
        value["canary"] = serde_json::json!({"of": 3});
        value["origin"]["via"] = "mail".into();
        value["origin"]["author_kind"] = "robot".into();
        value["origin"]["author"] = "".into();
        let decoded = PointerRecord::decode(value.to_string().as_bytes()).unwrap();
        let origin = RevisionOrigin { author: String::new(), author_kind: "robot".into(), ..origin() };
        assert_eq!(decoded, PointerRecord { origin, ..record() });
    }

    #[test]
    fn a_pointer_without_what_it_needs_is_unknown() {
        let whole = serde_json::to_value(record()).unwrap();
        let broken = |path: &str, with: Option<serde_json::Value>| {
            let mut value = whole.clone();
            let (parent, field) = path.rsplit_once('/').unwrap();
            let parent = value.pointer_mut(parent).unwrap().as_object_mut().unwrap();
            match with {
                None => parent.remove(field),
                Some(with) => parent.insert(field.into(), with),
            };
            let answer = PointerRecord::decode(value.to_string().as_bytes());
            assert!(matches!(answer, Err(Cause::Undecodable(_))), "{value}");
        };
        let fields = ["/revision", "/attempt", "/activated_at", "/origin"];
        let origin = ["/origin/author", "/origin/author_kind", "/origin/source", "/origin/created_at"];
        for path in fields.iter().chain(&origin) {
            broken(path, None);
            broken(path, Some(7.into()));
            broken(path, Some(serde_json::Value::Null));
            if *path != "/origin/author" {
                broken(path, Some("".into()));
            }
        }
        let cut = record().encode();
        for wire in [&b""[..], b"{}", b"null", b"[]", b"garbage", &cut[..cut.len() - 1]] {
            assert!(matches!(PointerRecord::decode(wire), Err(Cause::Undecodable(_))), "{wire:?}");
        }
    }

    /// Each proposal breaks the named rule and all later ones, so the error shows the order of the checks.
    #[test]
    fn a_proposal_is_checked_in_order() {
        let mut proposal = ActivationProposal {
            revision: String::new(),
            origin: RevisionOrigin {
                author: String::new(),
                author_kind: String::new(),
                source: String::new(),
                ..origin()
            },
            expect: Some("cfg-0".into()),
            expect_absent: true,
        };
        let refused = |proposal: &ActivationProposal| proposal.check().unwrap_err().what;
        assert_eq!(refused(&proposal), "revision");
        proposal.revision = "r".repeat(2000);
        assert_eq!(refused(&proposal), "revision");
        proposal.revision = "cfg-1".into();
        assert_eq!(refused(&proposal), "author kind");
        proposal.origin.author_kind = "node".into();
        assert_eq!(refused(&proposal), "source");
        proposal.origin.source = "seed".into();
        assert_eq!(refused(&proposal), "expectation");
        proposal.expect = Some(String::new());
        proposal.expect_absent = false;
        assert_eq!(refused(&proposal), "expectation");
        for (expect, expect_absent) in [(None, false), (None, true), (Some("cfg-0".to_owned()), false)] {
            assert_eq!(
                ActivationProposal { expect, expect_absent, ..proposal.clone() }.check(),
                Ok(()),
                "nobody has to be named"
            );
        }
    }

    #[test]
    fn an_expected_revision_is_missed_by_another_and_absence_by_any() {
        let proposal = ActivationProposal::new("cfg-2", origin());
        for (expect, expect_absent, over_none, over_it, over_another) in [
            (None, false, true, true, true),
            (Some("cfg-1"), false, true, true, false),
            (None, true, true, false, false),
        ] {
            let proposal = ActivationProposal { expect: expect.map(str::to_owned), expect_absent, ..proposal.clone() };
            let admitted = [None, Some("cfg-1"), Some("cfg-0")].map(|active_revision| proposal.admits(active_revision));
            assert_eq!(admitted, [over_none, over_it, over_another], "{proposal:?}");
        }
    }

    #[test]
    fn an_activation_is_later_to_the_millisecond() {
        let replaced = at("2026-01-02T03:04:05.0065Z");
        for (now, published) in [
            ("2026-01-02T03:04:05.007Z", "2026-01-02T03:04:05.007Z"),
            ("2026-01-02T03:04:05.007000001Z", "2026-01-02T03:04:05.007000001Z"),
            ("2026-01-02T03:04:05.0069Z", "2026-01-02T03:04:05.0075Z"),
            ("2026-01-02T03:04:05.0065Z", "2026-01-02T03:04:05.0075Z"),
            ("2026-01-02T03:04:05.006Z", "2026-01-02T03:04:05.0075Z"),
            ("2025-01-02T03:04:05Z", "2026-01-02T03:04:05.0075Z"),
        ] {
            assert_eq!(instant_after(Some(replaced), at(now)), Ok(at(published)), "{now}");
        }
        assert_eq!(instant_after(None, replaced), Ok(replaced));
        assert!(matches!(instant_after(Some(Timestamp::MAX), replaced), Err(Cause::Undecodable(_))));
    }

    #[test]
    fn a_revision_is_one_segment_of_its_bodies_keys() {
        let key = |revision| body_key(revision, &attempt(1)).unwrap();
        assert_eq!(key("cfg-1").as_str(), "body.cfg-1.0000000000000001");
        assert_eq!(key("a.b/é").as_str(), "body.a=2Eb=2F=C3=A9.0000000000000001");
        assert!(bodies().selects(key("pointer").as_str()) && !bodies().selects(pointer_key().as_str()));
        for refused in [body_key("", &attempt(1)), body_key("cfg-1", ""), body_key(&"é".repeat(200), &attempt(1))] {
            assert_eq!(refused.unwrap_err().what, "revision");
        }
    }
}
