//! The record of a secret: the sealed value, its author and its time.
//!
//! A JSON object, with the sealed bytes in standard base64. Sealed bytes never appear in [`Debug`](fmt::Debug) output or in
//! errors. Tests: in this file.

use std::fmt;

use base64_simd::STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::keyed::KeyedRecord;
use super::named;
use crate::answer::{BadArgument, Cause};
use crate::key::Key;
use crate::slot::{SECRETS, Slot};

/// The largest sealed value in bytes: a secret of 64 KiB, and as much again for its envelope.
pub const SEALED_BYTES_MAX: usize = 128 << 10;

/// A value that the caller has sealed. It is never empty, because even an empty secret has an envelope.
#[derive(Clone, PartialEq, Eq)]
pub struct SealedValue(Bytes);

impl SealedValue {
    /// Wraps the bytes that the caller has sealed.
    ///
    /// # Errors
    /// An empty value, or more than [`SEALED_BYTES_MAX`]. The error gives the length, not the content.
    pub fn new(bytes: impl Into<Bytes>) -> Result<SealedValue, BadArgument> {
        let bytes = bytes.into();
        match bytes.len() {
            0 => Err(BadArgument::new("sealed value", "0 bytes", "a sealed value is not empty")),
            1..=SEALED_BYTES_MAX => Ok(SealedValue(bytes)),
            more => {
                let rule = format!("at most {SEALED_BYTES_MAX} bytes");
                Err(BadArgument::new("sealed value", format!("{more} bytes"), rule))
            }
        }
    }

    /// The sealed bytes. Only the caller has the key.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }
}

/// Prints the length, not the content.
impl fmt::Debug for SealedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealed({} bytes)", self.0.len())
    }
}

impl Serialize for SealedValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode_to_string(&self.0))
    }
}

impl<'de> Deserialize<'de> for SealedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SealedValue, D::Error> {
        let encoded = String::deserialize(deserializer)?;
        let bytes = STANDARD.decode_to_vec(encoded).map_err(|_| de::Error::custom("no base64"))?;
        SealedValue::new(bytes).map_err(de::Error::custom)
    }
}

/// A sealed secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRecord {
    /// `NAME` in `${NAME}`. Only the key has it.
    #[serde(skip)]
    pub name: String,
    /// What the caller sealed.
    pub sealed: SealedValue,
    /// Who set it, as authenticated.
    pub by: String,
    /// When, on the wall clock of the node that was asked. For people; it decides nothing.
    pub at: Timestamp,
}

impl KeyedRecord for SecretRecord {
    const SLOT: &'static Slot = &SECRETS;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.name
    }

    /// Refuses other characters than `A-Z a-z 0-9 _`, and a leading digit. The error gives only the length, in case a caller
    /// passed the secret itself.
    fn key_of(name: &str) -> Result<Key, BadArgument> {
        let refused = |rule: &str| Err(BadArgument::new("name", format!("{} bytes", name.len()), rule));
        let Some(first) = name.bytes().next() else { return refused("a secret has a name") };
        if first.is_ascii_digit() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            return refused("a name is made of A-Z a-z 0-9 _ and does not start with a digit");
        }
        named::key("name", name).or_else(|error| refused(&error.rule))
    }

    fn is_key(key: &Key) -> bool {
        named::name(key).is_some_and(|name| SecretRecord::key_of(&name).is_ok())
    }

    /// The error gives only the position, because the decoder's message would quote the value.
    fn decode(key: &Key, value: &[u8]) -> Result<SecretRecord, Cause> {
        let secret: SecretRecord = serde_json::from_slice(value).map_err(|error| {
            let what = match error.classify() {
                serde_json::error::Category::Data => "not the record of a secret",
                _ => "no JSON",
            };
            let line = error.line();
            let column = error.column();
            let bytes = value.len();
            Cause::Undecodable(format!("{what}, at line {line}, column {column}, of {bytes} bytes").into())
        })?;
        Ok(SecretRecord { name: named::name(key).unwrap_or_default(), ..secret })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: &str = "TOK_SECRET123";

    fn decode(value: &[u8]) -> Result<SecretRecord, Cause> {
        SecretRecord::decode(&SecretRecord::key_of("API_KEY").unwrap(), value)
    }

    fn record() -> SecretRecord {
        let at = "2026-01-02T03:04:05Z".parse().unwrap();
        SecretRecord { name: "API_KEY".into(), sealed: SealedValue::new(VALUE).unwrap(), by: "ada".into(), at }
    }

    #[test]
    fn a_record_keeps_its_wire_shape() {
        let wire = r#"{"sealed":"VE9LX1NFQ1JFVDEyMw==","by":"ada","at":"2026-01-02T03:04:05Z"}"#;
        assert_eq!(record().encode(), wire);
        assert_eq!(decode(wire.as_bytes()).unwrap(), record());
        let newer = br#"{"key_id":"k2","sealed":"VE9LX1NFQ1JFVDEyMw==","by":"ada","at":"2026-01-02T03:04:05Z"}"#;
        assert_eq!(decode(newer).unwrap(), record(), "a field of a newer build is ignored");
    }

    #[test]
    fn every_byte_comes_back() {
        for bytes in [(0..=255).collect(), vec![0], vec![255; SEALED_BYTES_MAX]] {
            let sealed = SealedValue::new(bytes.clone()).unwrap();
            let record = SecretRecord { sealed, ..record() };
            assert_eq!(decode(&record.encode()).unwrap().sealed.bytes(), &bytes);
        }
    }

    #[test]
    fn what_is_printed_shows_no_value() {
        let printed = format!("{:?} {:#?}", record(), record());
        assert!(printed.contains("Sealed(13 bytes)") && printed.contains("ada"), "{printed}");
        for shown in [VALUE, "VE9LX1NFQ1JFVDEyMw==", "84, 79"] {
            assert!(!printed.contains(shown), "{printed}");
        }
    }

    #[test]
    fn an_error_shows_no_value_whatever_stands_in_the_records_place() {
        let at = r#""by":"a","at":"2026-01-02T03:04:05Z""#;
        for wire in [
            VALUE.to_owned(),
            format!("\"{VALUE}\""),
            "90071234567".to_owned(),
            format!("{{\"{VALUE}\":1}}"),
            format!("{{\"sealed\":90071234567,{at}}}"),
            format!("{{\"sealed\":\"{VALUE}\",{at}}}"),
            format!("{{\"sealed\":\"\",{at}}}"),
            format!("{{\"sealed\":null,{at}}}"),
            format!("{{\"sealed\":\"VE9L\",\"by\":\"a\",\"at\":\"{VALUE}\"}}"),
            r#"{"sealed":"VE9L","by":90071234567,"at":"2026-01-02T03:04:05Z"}"#.to_owned(),
            "{\"sealed\":\"VE9L\",\"by\":\"a\"}".to_owned(),
            String::new(),
            "{}".to_owned(),
        ] {
            let error = decode(wire.as_bytes()).unwrap_err();
            let shown = format!("{error} {error:?}");
            assert!(matches!(error, Cause::Undecodable(_)), "{wire}");
            assert!(!shown.contains(VALUE) && !shown.contains("90071234567"), "{shown}");
        }
    }

    #[test]
    fn a_sealed_value_is_neither_empty_nor_more_than_an_envelope() {
        for (bytes, given) in [(0, "0 bytes"), (SEALED_BYTES_MAX + 1, "131073 bytes")] {
            let error = SealedValue::new(vec![b'x'; bytes]).unwrap_err();
            assert_eq!((error.what, &*error.given), ("sealed value", given));
        }
    }

    #[test]
    fn a_name_is_what_a_reference_can_name() {
        for name in ["A", "_", "api_key", "API_KEY_2", "a1", &"A".repeat(1024)] {
            assert_eq!(SecretRecord::key_of(name).unwrap().as_str(), name);
        }
        let long = "A".repeat(1025);
        for name in ["", "1A", "A-B", "A.B", "A B", "é", "${A}", "A=TOK_SECRET123", "a:b", "*", "A\n", &long] {
            let error = SecretRecord::key_of(name).unwrap_err();
            assert_eq!((error.what, &*error.given), ("name", &*format!("{} bytes", name.len())));
            assert!(!error.to_string().contains("TOK_SECRET123"), "{error}");
        }
    }
}
