//! The stored records: one file per record family, with its codec and its tests.
//!
//! Newer builds only add fields, and this build ignores them. A record that does not decode is unknown, never absent. Instants
//! are UTC, RFC 3339.

pub mod budget;
pub mod channel;
pub mod charge;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod claim;
pub mod config;
pub mod cooldown;
pub mod custody;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod fire;
pub mod follow;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod hints;
pub mod integration;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod keyed;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod lease;
pub mod ledger;
pub mod mailbox;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod named;
pub mod objects;
mod opaque;
mod pair;
pub mod position;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod rate;
pub mod rebase;
pub mod sandbox_run;
pub mod seat_pause;
pub mod secret;
pub mod status;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod token_base;

use std::io::{self, Write};

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use crate::answer::BadArgument;

/// The usual maximum length of a record.
const SHORT_RECORD_BYTES_MAX: usize = 256;

/// A record's text and its reference count, in one allocation.
struct ShortRecord {
    text: [u8; SHORT_RECORD_BYTES_MAX],
    len: usize,
}

impl Write for ShortRecord {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        self.write_all(part).map(|()| part.len())
    }

    fn write_all(&mut self, part: &[u8]) -> io::Result<()> {
        let end = self.len + part.len();
        let room = self.text.get_mut(self.len..end).ok_or(io::ErrorKind::WriteZero)?;
        room.copy_from_slice(part);
        self.len = end;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsRef<[u8]> for ShortRecord {
    fn as_ref(&self) -> &[u8] {
        &self.text[..self.len]
    }
}

/// Writes a record as JSON. A short one is written on the stack first, so that it costs one allocation.
#[doc(hidden)]
pub fn encode<T: Serialize>(record: &T) -> Bytes {
    let mut short = ShortRecord { text: [0; SHORT_RECORD_BYTES_MAX], len: 0 };
    if serde_json::to_writer(&mut short, record).is_ok() {
        return Bytes::from_owner(short);
    }
    serde_json::to_vec(record).expect("it has a JSON form").into()
}

/// How deep free JSON may nest inside a record: the reader's limit, less the record itself.
pub const DEPTH_MAX: usize = 126;

/// Refuses free JSON that no reader would accept.
///
/// # Errors
/// A value nested deeper than [`DEPTH_MAX`].
pub fn check_depth(what: &'static str, value: &Value) -> Result<(), BadArgument> {
    fn fits(value: &Value, levels_left: usize) -> bool {
        match value {
            Value::Array(values) => levels_left > 0 && values.iter().all(|value| fits(value, levels_left - 1)),
            Value::Object(fields) => levels_left > 0 && fields.values().all(|value| fits(value, levels_left - 1)),
            _ => true,
        }
    }
    if fits(value, DEPTH_MAX) {
        return Ok(());
    }
    Err(BadArgument::new(what, "a JSON value", format!("it is nested at most {DEPTH_MAX} levels deep")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::lease::LeaseRecord;

    #[test]
    fn json_is_refused_exactly_where_it_could_not_be_read_back() {
        let nested = |depth: usize| (0..depth).fold(Value::Null, |inner, _| Value::Array(vec![inner]));
        let read_back = |meta: Value| {
            let wire = serde_json::json!({"resource": "seat:a", "ttl_ms": 1, "protocol": 3, "meta": meta});
            LeaseRecord::decode(&serde_json::to_vec(&wire).unwrap(), 1).is_ok()
        };
        for (depth, fits) in [(0, true), (DEPTH_MAX, true), (DEPTH_MAX + 1, false)] {
            assert_eq!(
                (check_depth("meta", &nested(depth)).is_ok(), read_back(nested(depth))),
                (fits, fits),
                "{depth}"
            );
        }
        let object = serde_json::json!({"a": [nested(DEPTH_MAX - 1)]});
        assert_eq!(check_depth("meta", &object).unwrap_err().what, "meta");
    }

    #[test]
    fn numbers_come_back_to_the_last_digit() {
        for number in
            ["0.1", "1.7976931348623157e308", "2.2250738585072014e-308", "123456789.123456789", "0.30000000000000004"]
        {
            let value: Value = serde_json::from_str(number).unwrap();
            assert_eq!(value.as_f64(), number.parse().ok(), "{number}");
        }
    }
}
