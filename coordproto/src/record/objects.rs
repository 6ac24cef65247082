//! Two records about the company's files: which store holds them, and the collector's last result.
//!
//! JSON objects; the instant is UTC, RFC 3339. Tests: in this file.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::check_depth;
use super::keyed::{KeyedRecord, filled};
use crate::answer::BadArgument;
use crate::key::Key;
use crate::slot::{OBJECTS, Slot};

/// The store that holds the company's files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendRecord {
    /// `nats`, or `s3:<endpoint>/<bucket>/<prefix>`. Compared byte for byte and never parsed.
    pub backend: String,
}

/// The result of the collector's newest run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CollectionRecord {
    /// The node that ran it.
    pub node: String,
    /// When, on that node's clock. For people; it decides nothing.
    pub at: Timestamp,
    /// The result; opaque here.
    pub found: Value,
}

impl KeyedRecord for BackendRecord {
    const SLOT: &'static Slot = &OBJECTS;

    /// A fleet has one.
    type Name<'a> = ();

    fn name(&self) {}

    fn key_of((): ()) -> Result<Key, BadArgument> {
        Key::parse("backend")
    }

    fn check(&self) -> Result<(), BadArgument> {
        filled("backend", &self.backend)
    }
}

impl KeyedRecord for CollectionRecord {
    const SLOT: &'static Slot = &OBJECTS;

    /// A fleet has one.
    type Name<'a> = ();

    fn name(&self) {}

    fn key_of((): ()) -> Result<Key, BadArgument> {
        Key::parse("collection")
    }

    fn check(&self) -> Result<(), BadArgument> {
        filled("node", &self.node)?;
        check_depth("found", &self.found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answer::Cause;

    #[test]
    fn the_records_keep_their_wire_shapes() {
        let nats = BackendRecord { backend: "nats".into() };
        assert_eq!(nats.encode(), r#"{"backend":"nats"}"#);
        assert_eq!(BackendRecord::decode(&nats.key().unwrap(), br#"{"v":2,"backend":"nats"}"#).unwrap(), nats);
        let found = serde_json::json!({"orphans": 3});
        let pass = CollectionRecord { node: "n1".into(), at: "2026-01-02T03:04:05Z".parse().unwrap(), found };
        let wire = r#"{"node":"n1","at":"2026-01-02T03:04:05Z","found":{"orphans":3}}"#;
        assert_eq!(pass.encode(), wire);
        assert_eq!(CollectionRecord::decode(&pass.key().unwrap(), wire.as_bytes()).unwrap(), pass);
    }

    #[test]
    fn what_does_not_decode_is_unknown() {
        for wire in ["", "{}", "null", "garbage", r#"{"backend":""}"#, r#"{"node":"n1","found":{}}"#] {
            let backend = BackendRecord::decode(&Key::parse("backend").unwrap(), wire.as_bytes()).map(drop);
            let pass = CollectionRecord::decode(&Key::parse("collection").unwrap(), wire.as_bytes()).map(drop);
            for told in [backend, pass] {
                assert!(matches!(told, Err(Cause::Undecodable(_))), "{wire}");
            }
        }
    }
}
