//! The keys that seal a fleet's records, each wrapped under other keys, and what a node announces about its own.
//!
//! The record exists from the moment at which the fleet writes format 3. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};

use coordproto::answer::BadArgument;
use coordproto::key::Key;
use coordproto::record::keyed::KeyedRecord;
use coordproto::record::secret::SealedValue;
use coordproto::slot::{OBJECTS, Slot};
use serde::{Deserialize, Serialize};

/// Every key that a record of the fleet may be sealed with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetKeys {
    /// The key that came into use last. A node seals with it unless its own choice is in `keys`.
    pub current: Option<String>,
    /// The keys by id.
    pub keys: BTreeMap<String, StoredKey>,
}

/// One key, in forms that only the holder of another key can use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKey {
    /// An empty text that the key sealed. It tells two keys with the same id apart.
    pub proof: SealedValue,
    /// The key's material, by the id of the key that sealed it. Empty for a key that only the nodes' files have.
    pub wraps: BTreeMap<String, SealedValue>,
}

impl StoredKey {
    /// A key without wraps.
    pub fn new(proof: SealedValue) -> StoredKey {
        StoredKey { proof, wraps: BTreeMap::new() }
    }
}

impl FleetKeys {
    /// Adds the keys and wraps of another fleet. What this one has stays.
    pub fn merge(&mut self, other: &FleetKeys) {
        for (id, key) in &other.keys {
            let own = self.keys.entry(id.clone()).or_insert_with(|| key.clone());
            for (wrapper, wrap) in &key.wraps {
                own.wraps.entry(wrapper.clone()).or_insert_with(|| wrap.clone());
            }
        }
        if self.current.is_none() {
            self.current.clone_from(&other.current);
        }
    }
}

impl KeyedRecord for FleetKeys {
    const SLOT: &'static Slot = &OBJECTS;

    /// A fleet has one.
    type Name<'a> = ();

    fn name(&self) {}

    fn key_of((): ()) -> Result<Key, BadArgument> {
        Key::parse("keys")
    }
}

/// The fields of a node's presence that say what it can open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Opens {
    /// The ids of its keys.
    pub key_ids: BTreeSet<String>,
    /// The ids of the wrapping keys that it derives from its cluster's secrets.
    pub secret_ids: BTreeSet<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_adds_keys_and_wraps_and_replaces_nothing() {
        let read = |wire: &str| FleetKeys::decode(&FleetKeys::key_of(()).unwrap(), wire.as_bytes()).unwrap();
        let mut own = read(r#"{"current":"a","keys":{"a":{"proof":"AQ==","wraps":{"s":"AQ=="}}}}"#);
        own.merge(&read(
            r#"{"current":"b","keys":{"a":{"proof":"Ag==","wraps":{"s":"Ag==","t":"Ag=="}},"b":{"proof":"Ag==","wraps":{}}}}"#,
        ));
        assert_eq!(
            own.encode(),
            r#"{"current":"a","keys":{"a":{"proof":"AQ==","wraps":{"s":"AQ==","t":"Ag=="}},"b":{"proof":"Ag==","wraps":{}}}}"#
        );
    }
}
