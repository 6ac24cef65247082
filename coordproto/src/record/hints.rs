//! The seats that a node held last. After a stop of the whole fleet, the placer offers them to that node again.
//!
//! A hint decides nothing, so a seat is named by 32 bits of its hash. Tests: in this file.

use std::iter::once;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::answer::{BadArgument, Cause};
use crate::key::Key;

/// The start of a record's name, before its node.
const NAME_START: &str = "hints:";

/// The most seats in a record. More would not fit into it.
const SEATS_MAX: usize = 50_000;

/// The hints of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintRecord {
    /// The [hashes](seat_hash) of its seats.
    pub seats: Vec<u32>,
}

impl HintRecord {
    /// The record of these seats, named without their class.
    pub fn of<'a>(seats: impl IntoIterator<Item = &'a str>) -> HintRecord {
        HintRecord { seats: seats.into_iter().take(SEATS_MAX).map(seat_hash).collect() }
    }

    /// The key of a node's record: one segment.
    ///
    /// # Errors
    /// A name that is too long.
    pub fn key(node: &str) -> Result<Key, BadArgument> {
        Key::from_segments("node", node, once(&*format!("{NAME_START}{node}")))
    }

    /// The node of the record at `key`. `None` for another kind of record.
    pub fn node_at(key: &Key) -> Option<String> {
        key.segments().last()?.strip_prefix(NAME_START).map(str::to_owned)
    }

    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode.
    pub fn decode(value: &[u8]) -> Result<HintRecord, Cause> {
        serde_json::from_slice(value).map_err(Cause::undecodable)
    }

    /// Writes a record.
    pub fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

/// The number that stands for a seat: the first four bytes of its SHA-256.
pub fn seat_hash(seat: &str) -> u32 {
    let digest = Sha256::digest(seat);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

/// The id that a client node makes for one process. No other process ever has it.
pub fn transient_id(host: &str, random: u64) -> String {
    let host =
        String::from_iter(host.chars().take_while(|letter| letter.is_ascii_alphanumeric() || *letter == '-').take(40));
    format!("client.{host}.{:012x}", random >> 16)
}

/// Whether an id has the form of a [`transient_id`].
pub fn is_transient(id: &str) -> bool {
    let random = id.strip_prefix("client.").and_then(|rest| rest.split_once('.'));
    random.is_some_and(|(_, digits)| digits.len() == 12 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_record_keeps_its_wire_shape() {
        assert_eq!(HintRecord::of(["abc"]).encode(), r#"{"seats":[3128432319]}"#);
        let key = HintRecord::key("n1.example").unwrap();
        assert_eq!(key.as_str(), "hints=3An1=2Eexample");
        assert_eq!(HintRecord::node_at(&key).as_deref(), Some("n1.example"));
        assert_eq!(HintRecord::node_at(&Key::parse("leases").unwrap()), None);
    }
}
