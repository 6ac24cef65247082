//! Seals and opens the values of a bucket, with keys that the caller has.
//!
//! A sealed value is an optional JSON object in plain text, and then an envelope. An envelope begins with a zero byte, which JSON
//! never has. It is bound to the slot, the key and the plain part. Tests: `engine/node/tests/node/sealed.rs`.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::key::Key;

use super::Bucket;

/// The cipher and the keys for the records that hold conversations.
pub trait Sealer: Send + Sync + 'static {
    /// The envelope of a text, which begins with a zero byte and is at most 256 bytes longer. `None`: store the plain text.
    ///
    /// # Errors
    /// The text must be sealed, and cannot be.
    fn seal(&self, purpose: &str, plain: &[u8]) -> Result<Option<Bytes>, Cause>;

    /// The text of an envelope.
    ///
    /// # Errors
    /// A missing key, or an envelope that was changed or moved.
    fn open(&self, purpose: &str, envelope: &[u8]) -> Result<Bytes, Cause>;
}

/// The sealer of one bucket.
pub(crate) struct BucketSealer {
    /// The slot's name. The bucket's name would change with the prefix of a restored fleet.
    slot: &'static str,
    sealer: AssertUnwindSafe<Arc<dyn Sealer>>,
}

impl fmt::Debug for BucketSealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealing({})", self.slot)
    }
}

impl BucketSealer {
    fn purpose(&self, key: &Key, plain_part: &[u8]) -> String {
        format!("record:{}:{key}:{}", self.slot, String::from_utf8_lossy(plain_part))
    }
}

/// Gives a bucket and all its clones their sealer. The first one stays.
pub fn install<B: Bucket>(bucket: &B, slot: &'static str, sealer: Arc<dyn Sealer>) {
    bucket.notes().sealing.get_or_init(|| BucketSealer { slot, sealer: AssertUnwindSafe(sealer) });
}

/// Whether a bucket has a sealer.
pub(crate) fn is_installed<B: Bucket>(bucket: &B) -> bool {
    bucket.notes().sealing.get().is_some()
}

/// The plain part of a JSON record's value, and its envelope if it is sealed.
pub fn split(value: &[u8]) -> (&[u8], Option<&[u8]>) {
    // `contains` scans a word at a time, and most values that are large have no envelope or begin with it.
    if value.contains(&0)
        && let Some(at) = value.iter().position(|byte| *byte == 0)
    {
        (&value[..at], Some(&value[at..]))
    } else {
        (value, None)
    }
}

/// The value to store for a record.
pub fn seal<B: Bucket>(bucket: &B, key: &Key, record: Bytes) -> Result<Bytes, Unknown> {
    seal_behind(bucket, key, Bytes::new, record)
}

/// As [`seal`]. A sealed value begins with `plain_part`, for readers without the key.
pub fn seal_behind<B: Bucket>(
    bucket: &B,
    key: &Key,
    plain_part: impl FnOnce() -> Bytes,
    record: Bytes,
) -> Result<Bytes, Unknown> {
    let Some(sealing) = bucket.notes().sealing.get() else { return Ok(record) };
    let plain_part = plain_part();
    let sealed = sealing.sealer.seal(&sealing.purpose(key, &plain_part), &record);
    Ok(match sealed.map_err(|cause| Unknown::settled("seal", key.as_str(), cause))? {
        None => record,
        Some(envelope) if plain_part.is_empty() => envelope,
        Some(envelope) => [&plain_part[..], &envelope[..]].concat().into(),
    })
}

/// The record in a stored value.
pub fn open<B: Bucket>(bucket: &B, key: &Key, value: &Bytes) -> Result<Bytes, Cause> {
    let (plain_part, Some(envelope)) = split(value) else { return Ok(value.clone()) };
    match bucket.notes().sealing.get() {
        Some(sealing) => sealing.sealer.open(&sealing.purpose(key, plain_part), envelope),
        None => Err(Cause::undecodable("it is sealed, and this program has no keys")),
    }
}
