//! Records of typed tables: a record knows its bucket, and its key follows from its name. Tests: in this file.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::answer::{BadArgument, Cause};
use crate::key::{Key, KeyFilter};
use crate::slot::Slot;

/// A record of a typed table, stored as a JSON object.
pub trait KeyedRecord: Serialize + DeserializeOwned {
    /// The slot whose bucket has the table.
    const SLOT: &'static Slot;

    /// Whether the record holds the text of a conversation. A table then seals it, if its bucket has a sealer.
    const IS_SEALED: bool = false;

    /// The name of a record, usually `&str`.
    type Name<'a>: Copy + Ord;

    /// The record's name.
    fn name(&self) -> Self::Name<'_>;

    /// The key of the record of this name.
    ///
    /// # Errors
    /// A name that no valid key can have.
    fn key_of(name: Self::Name<'_>) -> Result<Key, BadArgument>;

    /// The record's key.
    ///
    /// # Errors
    /// As [`KeyedRecord::key_of`].
    fn key(&self) -> Result<Key, BadArgument> {
        Self::key_of(self.name())
    }

    /// Checks the rules between its fields.
    ///
    /// # Errors
    /// The broken rule.
    fn check(&self) -> Result<(), BadArgument> {
        Ok(())
    }

    /// Selects the table's keys in the bucket.
    fn filter() -> KeyFilter {
        KeyFilter::every()
    }

    /// Whether a name produces this key. Listings skip the bucket's other keys.
    fn is_key(_key: &Key) -> bool {
        true
    }

    /// Reads the record under `key`.
    ///
    /// # Errors
    /// A value that does not decode, breaks the record's rules, or names another key.
    fn decode(key: &Key, value: &[u8]) -> Result<Self, Cause> {
        checked(key, value)
    }

    /// Writes the record.
    fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

/// Reads a record that keeps its rules, and belongs under `key`.
pub fn checked<R: KeyedRecord>(key: &Key, value: &[u8]) -> Result<R, Cause> {
    let record: R = json(value)?;
    record.check().map_err(Cause::undecodable)?;
    let own = record.key().map_err(Cause::undecodable)?;
    if own != *key {
        return Err(Cause::undecodable(format_args!("the record of {own} stands at {key}")));
    }
    Ok(record)
}

/// Reads a JSON object.
pub fn json<'a, T: Deserialize<'a>>(value: &'a [u8]) -> Result<T, Cause> {
    serde_json::from_slice(value).map_err(Cause::undecodable)
}

/// The key of these segments, each given with its name for errors.
///
/// # Errors
/// An empty segment, which the error names, or a key too long.
pub fn key_of(named: &[(&'static str, &str)]) -> Result<Key, BadArgument> {
    for (what, name) in named {
        filled(what, name)?;
    }
    let (what, name) = named.last().copied().unwrap_or_default();
    Key::from_segments(what, name, named.iter().map(|(_, name)| *name))
}

/// Refuses an empty value.
pub(crate) fn filled(what: &'static str, given: &str) -> Result<(), BadArgument> {
    if given.is_empty() { Err(BadArgument::new(what, given, "it cannot be empty")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_segment_is_refused_by_what_it_is() {
        let error = key_of(&[("node", "n1"), ("domain", "")]).unwrap_err();
        assert_eq!((error.what, &*error.given), ("domain", ""));
        assert_eq!(key_of(&[("node", "n.1"), ("domain", "a:b")]).unwrap().as_str(), "n=2E1.a=3Ab");
        assert!(key_of(&[("node", &"n".repeat(2000))]).unwrap_err().rule.contains("at most"));
    }
}
