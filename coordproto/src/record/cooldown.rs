//! The record of a credential in cooldown: until when its vendor refuses it.
//!
//! A JSON object under `provider entry|hint`. It stores an instant, because a duration would start again for every reader.
//! Tests: in this file.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::rfc2822;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::pair;
use crate::answer::{BadArgument, Cause};
use crate::key::Key;

/// The shortest cooldown, also used when the vendor's answer is missing or unreadable.
pub const FLOOR: Duration = Duration::from_secs(60);

/// The longest cooldown: the age of the bucket that keeps it.
pub const CAP: Duration = Duration::from_secs(24 * 60 * 60);

const HINT_BYTES: usize = 6;

/// The cooldown of one credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CooldownRecord {
    /// When the credential may be tried again.
    pub until: Timestamp,
}

impl CooldownRecord {
    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode. It says nothing about the credential.
    pub fn decode(value: &[u8]) -> Result<CooldownRecord, Cause> {
        serde_json::from_slice(value).map_err(Cause::undecodable)
    }

    /// Writes a record.
    pub fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

/// One credential under one provider entry. Under another entry the same credential has another rate limit at the vendor, and
/// its own record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Credential {
    entry: Box<str>,
    hint: Box<str>,
    key: Key,
}

impl Credential {
    /// The credential `secret` of a provider entry. The secret itself is not kept.
    ///
    /// # Errors
    /// An entry without a name, or with one too long.
    pub fn new(entry: &str, secret: &[u8]) -> Result<Credential, BadArgument> {
        let hint: String = Sha256::digest(secret)[..HINT_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
        let key = pair::key(("provider entry", entry), ("hint", &hint))?;
        Ok(Credential { entry: entry.into(), hint: hint.into(), key })
    }

    /// The credential of the record at `key`; `None` for a key that no credential produces.
    pub fn from_key(key: &Key) -> Option<Credential> {
        let (entry, hint) = pair::parts(key)?;
        let is_hint = hint.len() == 2 * HINT_BYTES && hint.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        is_hint.then(|| Credential { entry: entry.into(), hint: hint.into(), key: key.clone() })
    }

    /// The provider entry that it is listed under.
    pub fn entry(&self) -> &str {
        &self.entry
    }

    /// The first 12 hex digits of its SHA-256.
    pub fn hint(&self) -> &str {
        &self.hint
    }

    /// The key of its record.
    pub fn key(&self) -> &Key {
        &self.key
    }
}

/// As `entry (hint)`.
impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.entry, self.hint)
    }
}

/// An HTTP date in any of the three forms that a recipient must accept (RFC 9110, section 5.6.7).
pub fn date(header: &str) -> Option<Timestamp> {
    if let Ok(at) = rfc2822::DateTimeParser::new().parse_timestamp(header) {
        return Some(at);
    }
    let obsolete = ["%A, %d-%b-%y %H:%M:%S GMT", "%a %b %e %H:%M:%S %Y"];
    let at = obsolete.iter().find_map(|format| DateTime::strptime(format, header).ok())?;
    Offset::UTC.to_timestamp(at).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: &str = "2026-01-02T03:04:05Z";

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn a_record_keeps_its_wire_shape() {
        let record = CooldownRecord { until: at(NOW) };
        assert_eq!(record.encode(), r#"{"until":"2026-01-02T03:04:05Z"}"#);
        assert_eq!(CooldownRecord::decode(br#"{"by":"n1","until":"2026-01-02T03:04:05Z"}"#).unwrap(), record);
        for wire in ["", "{}", "null", "garbage", r#"{"until":60}"#, r#"{"until":"an hour"}"#] {
            assert!(matches!(CooldownRecord::decode(wire.as_bytes()), Err(Cause::Undecodable(_))), "{wire}");
        }
    }

    #[test]
    fn a_credential_is_an_entry_and_a_hint() {
        let fast = Credential::new("fast", b"sk-1").unwrap();
        let smart = Credential::new("smart", b"sk-1").unwrap();
        assert_eq!((fast.hint().len(), fast.hint(), fast.entry()), (12, smart.hint(), "fast"));
        assert_ne!(fast.key(), smart.key(), "another entry is another rate limit");
        assert_ne!(fast, Credential::new("fast", b"sk-2").unwrap());
        for entry in ["fast", "a|b", "a\\|", "openai/gpt é"] {
            let credential = Credential::new(entry, b"sk-1").unwrap();
            assert_eq!(Credential::from_key(credential.key()), Some(credential));
        }
        // The digest of the three bytes "abc", by FIPS 180-4.
        let known = Credential::new("e", b"abc").unwrap();
        assert_eq!((known.key().as_str(), known.to_string()), ("e=7Cba7816bf8f01", "e (ba7816bf8f01)".to_owned()));
    }

    #[test]
    fn an_entry_has_a_name() {
        for bad in ["", &"a".repeat(1100)] {
            assert_eq!(Credential::new(bad, b"sk-1").unwrap_err().what, "provider entry");
        }
    }

    #[test]
    fn a_key_of_another_shape_is_no_credentials() {
        for raw in ["e", "e=7C", "e=7Cba7816bf8f0", "e=7Cba7816bf8f011", "e=7CBA7816BF8F01", "e=7Cba7816bf8f0g", "a.b"]
        {
            assert_eq!(Credential::from_key(&Key::parse(raw).unwrap()), None, "{raw}");
        }
    }
}
