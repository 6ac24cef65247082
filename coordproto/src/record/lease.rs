//! The records of a lease: its holder, and the fencing counter. JSON objects; instants are UTC, RFC 3339. Tests: in this file.

use std::borrow::Cow;

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::answer::Cause;

/// A record of the `leases` or the `duties` bucket.
///
/// It has three shapes: a claim under way (`owner` and `claim`, no `epoch` yet), a lease (`owner` and `epoch`), and a released
/// record (no `owner`). A seat of the first shape is a lease if its counter has an epoch for it: [`EpochRecord::issued_to`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The resource's whole name.
    pub resource: String,
    /// The holder, `{node id}:{random}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The fencing token; absent until the claim or the first renewal has written it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The claim that wrote this record. It tells a claim's late write from a later claim of the same owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
    /// Its time to live after the write, in milliseconds.
    pub ttl_ms: u64,
    /// The lease protocol of the build that wrote it.
    pub protocol: u32,
    /// The node on which the resource should run: a placement hint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preferred: Option<String>,
    /// The holder's data about itself; opaque here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meta: Option<Value>,
    /// When the tenure began, on the wall clock of the node that claimed. For people; it decides nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acquired_at: Option<Timestamp>,
}

/// A record of the `epochs` bucket: a resource's token counter and its placement hint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochRecord<'a> {
    /// The resource's whole name.
    #[serde(borrow)]
    pub resource: Cow<'a, str>,
    /// The newest token issued.
    pub epoch: u64,
    /// The placement hint of the newest claim that named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preferred: Option<String>,
    /// Fields of newer builds, written back unchanged, because all builds share the record and it never expires.
    #[serde(flatten)]
    pub newer: Map<String, Value>,
}

/// The field of a counter that holds an [`Issued`].
const ISSUED: &str = "issued";

/// The newest token that a claim in two writes took. A later claim in three writes raises the counter and keeps this.
#[derive(Serialize, Deserialize)]
struct Issued<'a> {
    claim: &'a str,
    epoch: u64,
    /// The revision of the lease's record. A claim that starts again keeps its id, but not this.
    revision: u64,
}

/// A released record that names the revision of its counter.
#[derive(Serialize)]
struct WithCounter<'a> {
    #[serde(flatten)]
    record: &'a LeaseRecord,
    counter: u64,
}

/// The tenure of a presence with which a bound seat ends. Both have one owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Under {
    /// The node's name.
    pub node: String,
    /// The fencing token of its presence.
    pub epoch: u64,
    /// An acknowledged revision of that tenure.
    pub since: u64,
}

impl Under {
    /// The tenure at `epoch`, which has written the revision `since`.
    pub fn new(node: &str, epoch: u64, since: u64) -> Under {
        Under { node: node.to_owned(), epoch, since }
    }
}

/// A `meta` that belongs to one tenure: a repeated claim cannot replace it, and the next tenure does not inherit it.
#[derive(Serialize, Deserialize)]
pub struct TenureValue<'a> {
    tenure_value: &'a str,
    /// A stored lease may have inherited another owner's `meta`, so a reader compares the owner.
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
    /// Writes a bound seat. `counter` is as in [`LeaseRecord::encode_with_counter`].
    pub fn encode_under(&self, under: &Under, counter: Option<u64>) -> Bytes {
        #[derive(Serialize)]
        struct Bound<'a> {
            #[serde(flatten)]
            record: &'a LeaseRecord,
            under: &'a Under,
            #[serde(skip_serializing_if = "Option::is_none")]
            counter: Option<u64>,
        }
        super::encode(&Bound { record: self, under, counter })
    }

    /// The presence that [`LeaseRecord::encode_under`] wrote into a value.
    ///
    /// # Errors
    /// A value that does not decode.
    pub fn under_in(value: &[u8]) -> Result<Option<Under>, Cause> {
        #[derive(Deserialize)]
        struct Named {
            under: Option<Under>,
        }
        decode(value).map(|named: Named| named.under)
    }

    /// Writes a released record with the revision of its counter. At that revision the counter must have this record's epoch
    /// and hint, and no field of a newer build. The next claim then need not read it.
    pub fn encode_with_counter(&self, counter: u64) -> Bytes {
        super::encode(&WithCounter { record: self, counter })
    }

    /// The revision that [`LeaseRecord::encode_with_counter`] wrote into a value.
    ///
    /// # Errors
    /// A value that does not decode.
    pub fn counter_in(value: &[u8]) -> Result<Option<u64>, Cause> {
        #[derive(Deserialize)]
        struct Named {
            counter: Option<u64>,
        }
        decode(value).map(|named: Named| named.counter)
    }

    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode, which makes the lease unknown.
    pub fn decode(value: &[u8]) -> Result<LeaseRecord, Cause> {
        decode(value)
    }

    /// Writes a record.
    pub fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

impl<'a> EpochRecord<'a> {
    /// Records that this epoch belongs to the claim that won the lease's record at `revision`. Returns whether the counter has
    /// no other field of a newer build.
    pub fn issue_to(&mut self, claim: &str, revision: u64) -> bool {
        let issued = serde_json::to_value(Issued { claim, revision, epoch: self.epoch });
        self.newer.insert(ISSUED.to_owned(), issued.expect("a string and two numbers always encode"));
        self.is_plain()
    }

    /// Whether the counter has no field of a newer build, other than that of [`EpochRecord::issue_to`].
    pub fn is_plain(&self) -> bool {
        self.newer.keys().all(|field| field == ISSUED)
    }

    /// The record that [`EpochRecord::issue_to`] would make, encoded. For a plain counter it builds no JSON value.
    pub fn encode_issued_to(&self, claim: &str, revision: u64) -> Bytes {
        #[derive(Serialize)]
        struct Plain<'a> {
            resource: &'a str,
            epoch: u64,
            #[serde(skip_serializing_if = "Option::is_none")]
            preferred: Option<&'a str>,
            issued: Issued<'a>,
        }
        if !self.is_plain() {
            let mut counter = self.clone();
            counter.issue_to(claim, revision);
            return counter.encode();
        }
        let issued = Issued { claim, epoch: self.epoch, revision };
        super::encode(&Plain {
            resource: &self.resource,
            epoch: self.epoch,
            preferred: self.preferred.as_deref(),
            issued,
        })
    }

    /// The epoch of the claim that won the lease's record at `revision`; `None` while that claim is under way.
    ///
    /// # Errors
    /// A field that does not decode.
    pub fn issued_to(&self, claim: &str, revision: u64) -> Result<Option<u64>, Cause> {
        let Some(issued) = self.newer.get(ISSUED) else { return Ok(None) };
        let issued = Issued::deserialize(issued).map_err(Cause::undecodable)?;
        Ok((issued.claim == claim && issued.revision == revision).then_some(issued.epoch))
    }

    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode. The counter is then unknown; it never starts again.
    pub fn decode(value: &'a [u8]) -> Result<EpochRecord<'a>, Cause> {
        decode(value)
    }

    /// Writes a record.
    pub fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

fn decode<'a, T: Deserialize<'a>>(value: &'a [u8]) -> Result<T, Cause> {
    serde_json::from_slice(value).map_err(Cause::undecodable)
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
            claim: None,
            ttl_ms: 45_000,
            protocol: 3,
            preferred: Some("n1".into()),
            meta: Some(serde_json::json!({"roles": ["seats"]})),
            acquired_at: Some("2026-01-02T03:04:05Z".parse().unwrap()),
        };
        let wire = r#"{"resource":"seat:alpha","owner":"n1:9f","epoch":7,"ttl_ms":45000,"protocol":3,"preferred":"n1","meta":{"roles":["seats"]},"acquired_at":"2026-01-02T03:04:05Z"}"#;
        assert_eq!(record.encode(), wire);
        assert_eq!(LeaseRecord::decode(wire.as_bytes()).unwrap(), record);
    }

    #[test]
    fn counter_is_encoded_as_if_it_had_been_issued() {
        let counters = [
            (r#"{"resource":"seat:a","epoch":4}"#, true),
            (
                r#"{"resource":"seat:\"","epoch":4,"preferred":"n1","issued":{"claim":"b","epoch":3,"revision":2}}"#,
                true,
            ),
            (r#"{"resource":"seat:a","epoch":4,"minted_by":"n9"}"#, false),
        ];
        for (wire, is_plain) in counters {
            let mut counter = EpochRecord::decode(wire.as_bytes()).unwrap();
            assert_eq!(counter.is_plain(), is_plain, "{wire}");
            let encoded = counter.encode_issued_to("c", 7);
            assert_eq!(counter.issue_to("c", 7), is_plain, "{wire}");
            assert_eq!(encoded, counter.encode());
        }
    }

    #[test]
    fn fields_of_a_newer_build_are_ignored() {
        let wire = br#"{"resource":"seat:a","owner":"n","epoch":1,"ttl_ms":1,"protocol":9,"shard":{"of":3}}"#;
        assert_eq!(LeaseRecord::decode(wire).unwrap().protocol, 9);
        let wire = br#"{"resource":"seat:a","epoch":4,"minted_by":"n9"}"#;
        assert_eq!(EpochRecord::decode(wire).unwrap().epoch, 4);
    }

    #[test]
    fn what_a_newer_build_keeps_beside_a_counter_is_written_back() {
        let wire = br#"{"minted":{"by":"n9","n":18446744073709551615},"resource":"seat:a","epoch":4}"#;
        let next = EpochRecord { epoch: 5, ..EpochRecord::decode(wire).unwrap() };
        let wire = r#"{"resource":"seat:a","epoch":5,"minted":{"by":"n9","n":18446744073709551615}}"#;
        assert_eq!(next.encode(), wire);
    }

    #[test]
    fn issued_epoch_belongs_to_one_claim_and_revision_and_outlasts_a_bump() {
        let mut counter = EpochRecord::decode(br#"{"resource":"seat:a","epoch":4}"#).unwrap();
        assert_eq!(counter.issued_to("c1", 9), Ok(None));
        assert!(counter.issue_to("c1", 9));
        let wire = EpochRecord { epoch: 5, ..counter }.encode();
        let bumped = EpochRecord::decode(&wire).unwrap();
        let found = [("c1", 9), ("c2", 9), ("c1", 10)].map(|(claim, won)| bumped.issued_to(claim, won).unwrap());
        assert_eq!(found, [Some(4), None, None]);
        let mut other = EpochRecord::decode(br#"{"resource":"seat:a","epoch":4,"issued":7,"more":1}"#).unwrap();
        assert!(matches!(other.issued_to("c1", 9), Err(Cause::Undecodable(_))));
        assert!(!other.issue_to("c1", 9), "it has a field of a newer build");
    }

    #[test]
    fn released_record_with_its_counter_reads_as_the_same_record() {
        let record = LeaseRecord::decode(br#"{"resource":"seat:a","epoch":4,"ttl_ms":1,"protocol":4}"#).unwrap();
        let wire = record.encode_with_counter(12);
        assert_eq!(wire, r#"{"resource":"seat:a","epoch":4,"ttl_ms":1,"protocol":4,"counter":12}"#);
        assert_eq!(
            (LeaseRecord::counter_in(&wire), LeaseRecord::counter_in(&record.encode())),
            (Ok(Some(12)), Ok(None))
        );
        assert_eq!(LeaseRecord::decode(&wire).unwrap(), record);
    }

    #[test]
    fn what_does_not_decode_is_unknown() {
        for wire in
            ["", "{}", "null", "garbage", r#"{"resource":"seat:a","epoch":-1}"#, r#"{"resource":"seat:a","epoch":"7"}"#]
        {
            assert!(matches!(EpochRecord::decode(wire.as_bytes()), Err(Cause::Undecodable(_))), "{wire}");
            assert!(matches!(LeaseRecord::decode(wire.as_bytes()), Err(Cause::Undecodable(_))), "{wire}");
        }
    }

    #[test]
    fn counters_are_exact_beyond_what_a_double_holds() {
        let record = EpochRecord { resource: "seat:a".into(), epoch: u64::MAX, preferred: None, newer: Map::new() };
        assert_eq!(EpochRecord::decode(&record.encode()).unwrap(), record);
    }
}
