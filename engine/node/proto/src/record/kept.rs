//! The records beside the activation pointer: copies of revisions that outlive their activation, and a trial that ends with an
//! undo.
//!
//! A copy is one line of JSON and then the sealed body, so that one write replaces both. Tests: in this file.

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause};
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::config::RevisionOrigin;
use coordproto::record::secret::SealedValue;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const COPY: &str = "kept";
const TRIAL: &str = "trial";

/// Why a copy is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep<'a> {
    /// It is the last revision that some node applied. A new node serves it while the pointer names one that does not apply.
    Proven,
    /// This revision replaced it. An undo returns to the copy.
    Before(&'a str),
}

/// A revision's body, with what its pointer said.
#[derive(Clone, PartialEq, Eq)]
pub struct KeptRecord {
    /// What its pointer said.
    pub was: EarlierActivation,
    /// The sealed body.
    pub body: Bytes,
}

/// An earlier activation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierActivation {
    /// The revision's id.
    pub revision: String,
    /// The epoch of its activation.
    pub epoch: u64,
    /// When it was activated.
    pub activated_at: Timestamp,
    /// The revision's author, source and time.
    pub origin: RevisionOrigin,
}

impl KeptRecord {
    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode.
    pub fn decode(value: &Bytes) -> Result<KeptRecord, Cause> {
        let end = memchr::memchr(b'\n', value).ok_or_else(|| Cause::undecodable("no line before the body"))?;
        let was = serde_json::from_slice(&value[..end]).map_err(Cause::undecodable)?;
        Ok(KeptRecord { was, body: value.slice(end + 1..) })
    }

    /// Writes the record.
    pub fn encode(&self) -> Bytes {
        let line = coordproto::record::encode(&self.was);
        [&line[..], b"\n", &self.body[..]].concat().into()
    }
}

/// Hides the body from logs: it may hold the whole company in plain text.
impl std::fmt::Debug for KeptRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeptRecord").field("was", &self.was).field("body_bytes", &self.body.len()).finish()
    }
}

/// What is known about a revision beside its activation: it is undone unless an operator confirms it, or it was undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialRecord {
    /// The revision.
    pub revision: String,
    /// What became of it.
    pub state: Trial,
    /// A digest of the revision's content, sealed. It recognises the same content under another id.
    pub content: SealedValue,
}

/// The state of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trial {
    /// It is undone this many seconds after the record was written, on the broker's clock.
    Armed(u32),
    /// It was undone. The same content needs a confirmation before it is activated again.
    Undone,
}

impl TrialRecord {
    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode.
    pub fn decode(value: &[u8]) -> Result<TrialRecord, Cause> {
        serde_json::from_slice(value).map_err(Cause::undecodable)
    }

    /// Writes the record.
    pub fn encode(&self) -> Bytes {
        coordproto::record::encode(self)
    }
}

/// The key of a copy.
///
/// # Errors
/// A revision's id that is empty or too long for a key.
pub fn key(keep: Keep<'_>) -> Result<Key, BadArgument> {
    match keep {
        Keep::Proven => Key::from_segments("kept", "proven", [COPY, "proven"].into_iter()),
        Keep::Before(revision) => Key::from_segments("revision", revision, [COPY, "before", revision].into_iter()),
    }
}

/// Selects the copies.
pub fn copies() -> KeyFilter {
    KeyClass::parse(COPY).expect("it is made of literal bytes").filter()
}

/// Selects the trials.
pub fn trials() -> KeyFilter {
    KeyClass::parse(TRIAL).expect("it is made of literal bytes").filter()
}

/// The key of a revision's trial. Each revision has its own, so that no late write ends the trial of another.
///
/// # Errors
/// As [`key`].
pub fn trial_key(revision: &str) -> Result<Key, BadArgument> {
    Key::from_segments("revision", revision, [TRIAL, revision].into_iter())
}

/// The key of the record about the revision that was undone last.
pub fn undone_key() -> Key {
    Key::parse("undone").expect("it is made of literal bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(body: &'static [u8]) -> KeptRecord {
        let at = "2026-01-02T03:04:05Z".parse().unwrap();
        let origin = RevisionOrigin {
            author: "ada\n".into(),
            author_kind: "operator".into(),
            source: "api".into(),
            created_at: at,
        };
        let was = EarlierActivation { revision: "cfg-1".into(), epoch: 7, activated_at: at, origin };
        KeptRecord { was, body: Bytes::from_static(body) }
    }

    #[test]
    fn copy_keeps_every_byte_of_its_body() {
        for body in [&b""[..], b"\n", b"\0\n{}\n\xff", b"{\"name\":\"acme\"}"] {
            let record = kept(body);
            assert_eq!(KeptRecord::decode(&record.encode()).unwrap(), record);
        }
    }

    #[test]
    fn copy_that_does_not_decode_is_an_error() {
        for wire in ["", "{}", "{}\nbody", "null\nbody", "garbage\n"] {
            assert!(matches!(KeptRecord::decode(&Bytes::from_static(wire.as_bytes())), Err(Cause::Undecodable(_))));
        }
        assert!(!format!("{:?}", kept(b"TOK_SECRET123")).contains("TOK"));
    }

    #[test]
    fn keys_are_apart_from_bodies() {
        let (proven, before) = (key(Keep::Proven).unwrap(), key(Keep::Before("cfg-1")).unwrap());
        assert_eq!((proven.as_str(), before.as_str()), ("kept.proven", "kept.before.cfg-1"));
        assert!(copies().selects(proven.as_str()) && copies().selects(before.as_str()));
        assert!(
            !coordproto::record::config::bodies().selects(before.as_str()) && !copies().selects(undone_key().as_str())
        );
        assert_eq!(trial_key("cfg-1").unwrap().as_str(), "trial.cfg-1");
        assert!(key(Keep::Before("")).is_err());
    }

    #[test]
    fn trial_keeps_its_wire_shape() {
        let content = SealedValue::new("d").unwrap();
        for (state, wire) in [
            (Trial::Armed(600), r#"{"revision":"cfg-1","state":{"armed":600},"content":"ZA=="}"#),
            (Trial::Undone, r#"{"revision":"cfg-1","state":"undone","content":"ZA=="}"#),
        ] {
            let record = TrialRecord { revision: "cfg-1".into(), state, content: content.clone() };
            assert_eq!(record.encode(), wire);
            assert_eq!(TrialRecord::decode(wire.as_bytes()).unwrap(), record);
        }
    }
}
