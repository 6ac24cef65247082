//! The record of a lease. A JSON object; instants are UTC, RFC 3339. Tests: in this file.

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::answer::Cause;
use crate::listing::KeyVersion;

/// The lease protocol that this build speaks.
pub const PROTOCOL: u32 = 5;

/// A record of the `leases` or the `duties` bucket.
///
/// A claim writes `base`, and its fencing token is that base plus the record's revision. Every later write stores the token
/// as `epoch`. A record without an `owner` is released. One with an owner and no token is an older protocol's unfinished claim.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The resource's whole name.
    pub resource: String,
    /// The holder, `{node id}:{random}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The fencing token. [`LeaseRecord::decode`] also fills it in for a claim's record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// In a claim's record: the [base](super::token_base) under which it was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<u64>,
    /// The claim that wrote this record. It tells a claim's late write from a later claim of the same owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
    /// Its time to live after the write, in milliseconds.
    pub ttl_ms: u64,
    /// The lease protocol of the build that wrote it.
    pub protocol: u32,
    /// The holder's data about itself; opaque here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meta: Option<Value>,
    /// When the tenure began, on the wall clock of the node that claimed. For people; it decides nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acquired_at: Option<Timestamp>,
    /// The presence with which a bound seat ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub under: Option<Box<BoundPresence>>,
}

/// The tenure of a presence with which a bound seat ends. Both have one owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BoundPresence {
    /// The node's name.
    pub node: String,
    /// The fencing token of its presence.
    pub epoch: u64,
    /// An acknowledged revision of that tenure.
    pub since: u64,
}

impl BoundPresence {
    /// The tenure at `epoch`, which has written the revision `since`.
    pub fn new(node: &str, epoch: u64, since: u64) -> BoundPresence {
        BoundPresence { node: node.to_owned(), epoch, since }
    }
}

/// A `meta` that belongs to one tenure: a repeated claim cannot replace it.
#[derive(Serialize, Deserialize)]
pub struct TenureValue<'a> {
    tenure_value: &'a str,
    /// A lease of an older protocol may have inherited another owner's `meta`, so a reader compares the owner.
    owner: &'a str,
}

impl TenureValue<'_> {
    /// The `meta` for a claim by `owner`.
    pub fn meta(owner: &str, value: &str) -> Value {
        serde_json::to_value(TenureValue { tenure_value: value, owner }).expect("two strings always encode")
    }

    /// Whether [`TenureValue::meta`] made this.
    pub fn is(meta: &Value) -> bool {
        meta.get("tenure_value").is_some()
    }

    /// The value in `meta`, if `owner` attached it.
    pub fn of<'a>(owner: &str, meta: &'a Value) -> Option<&'a str> {
        TenureValue::deserialize(meta).ok().filter(|value| value.owner == owner).map(|value| value.tenure_value)
    }
}

impl LeaseRecord {
    /// Reads the record that is stored at `revision`. The result has its token in `epoch`, and no `base`, so it keeps that
    /// token when it is written again.
    ///
    /// # Errors
    /// A value that does not decode, which makes the lease unknown.
    pub fn decode(value: &[u8], revision: u64) -> Result<LeaseRecord, Cause> {
        LeaseRecord::decode_with_base(value, revision).map(|(record, _)| record)
    }

    /// The record in a version, as [`LeaseRecord::decode`] reads it. `None` for a removal marker.
    ///
    /// # Errors
    /// As [`LeaseRecord::decode`].
    pub fn of(version: &KeyVersion) -> Result<Option<LeaseRecord>, Cause> {
        version.value.as_deref().map(|value| LeaseRecord::decode(value, version.revision)).transpose()
    }

    /// As [`LeaseRecord::decode`]. If the stored record is a claim's, it also returns the base of that claim.
    ///
    /// # Errors
    /// As [`LeaseRecord::decode`].
    pub fn decode_with_base(value: &[u8], revision: u64) -> Result<(LeaseRecord, Option<u64>), Cause> {
        // One check of the whole text is faster than the parser's check of each string.
        let text = str::from_utf8(value).map_err(Cause::undecodable)?;
        let mut record: LeaseRecord = serde_json::from_str(text).map_err(Cause::undecodable)?;
        let base = record.base.take().filter(|_| record.epoch.is_none());
        if let Some(base) = base {
            let token = base.checked_add(revision).ok_or_else(|| Cause::undecodable("its base is too high"))?;
            record.epoch = Some(token);
        }
        Ok((record, base))
    }

    /// Writes a record.
    pub fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

/// The node of a process: an owner of leases is a node and a random number.
pub fn node_of(process: &str) -> &str {
    process.rsplit_once(':').map_or(process, |(node, _)| node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_record_keeps_its_wire_shape() {
        let record = LeaseRecord {
            resource: "seat:alpha".into(),
            owner: Some("n1:9f".into()),
            epoch: Some(7),
            base: None,
            claim: None,
            ttl_ms: 45_000,
            protocol: 5,
            meta: Some(serde_json::json!({"roles": ["seats"]})),
            acquired_at: Some("2026-01-02T03:04:05Z".parse().unwrap()),
            under: Some(Box::new(BoundPresence::new("n1", 3, 812))),
        };
        let wire = r#"{"resource":"seat:alpha","owner":"n1:9f","epoch":7,"ttl_ms":45000,"protocol":5,"meta":{"roles":["seats"]},"acquired_at":"2026-01-02T03:04:05Z","under":{"node":"n1","epoch":3,"since":812}}"#;
        assert_eq!(record.encode(), wire);
        assert_eq!(LeaseRecord::decode(wire.as_bytes(), 900).unwrap(), record);
    }

    #[test]
    fn token_of_a_claim_is_its_base_plus_its_revision_and_survives_a_rewrite() {
        let wire = br#"{"resource":"seat:a","owner":"n","base":1000,"ttl_ms":1,"protocol":5}"#;
        let (record, base) = LeaseRecord::decode_with_base(wire, 7).unwrap();
        assert_eq!((record.epoch, base), (Some(1007), Some(1000)));
        assert_eq!(LeaseRecord::decode_with_base(&record.encode(), 9).unwrap(), (record, None));
    }

    #[test]
    fn unfinished_claim_of_an_older_protocol_has_no_token() {
        let wire = br#"{"resource":"seat:a","owner":"n","claim":"c","ttl_ms":1,"protocol":4,"preferred":"n1"}"#;
        assert_eq!(LeaseRecord::decode(wire, 7).unwrap().epoch, None);
    }

    #[test]
    fn fields_of_a_newer_build_are_ignored() {
        let wire = br#"{"resource":"seat:a","owner":"n","epoch":1,"ttl_ms":1,"protocol":9,"shard":{"of":3}}"#;
        assert_eq!(LeaseRecord::decode(wire, 1).unwrap().protocol, 9);
    }

    #[test]
    fn what_does_not_decode_is_unknown() {
        let overflowing = r#"{"resource":"seat:a","base":18446744073709551615,"ttl_ms":1,"protocol":5}"#;
        for wire in ["", "{}", "null", "garbage", r#"{"resource":"seat:a","epoch":-1}"#, overflowing] {
            assert!(matches!(LeaseRecord::decode(wire.as_bytes(), 1), Err(Cause::Undecodable(_))), "{wire}");
        }
    }
}
