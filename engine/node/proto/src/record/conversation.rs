//! The key of a conversation, and the wrapper of a record that belongs to one.
//!
//! `docs/internals/delivery.md` has the reasons. Tests: in this file.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause};
use coordproto::record::keyed::json;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

/// The longest key of a conversation, in bytes.
pub const KEY_BYTES_MAX: usize = 200;

const WRAPPER: &[u8] = br#"{"in_conversation":"#;

/// Names one conversation in the whole company, such as a customer's ticket.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct ConversationKey(String);

impl ConversationKey {
    /// The key of a webhook's conversation: the integration's name and these values, or their digest if they make no key.
    pub fn derived(integration: &str, values: &[String]) -> ConversationKey {
        let escape = |value: &String| value.replace('%', "%25").replace(':', "%3A");
        let key = values.iter().fold(integration.to_owned(), |key, value| key + ":" + &escape(value));
        key.parse().unwrap_or_else(|_| ConversationKey(crate::record::hex(&Sha256::digest(&key))))
    }

    /// The key as a text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ConversationKey {
    type Err = BadArgument;

    fn from_str(key: &str) -> Result<ConversationKey, BadArgument> {
        let rule = if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            format!("a key has 1 to {KEY_BYTES_MAX} bytes")
        } else if key.contains(char::is_control) || key.trim() != key {
            "a key has no control character, and no space at either end".to_owned()
        } else if matches!(key, "." | "..") {
            "no URL can name this key".to_owned()
        } else {
            return Ok(ConversationKey(key.to_owned()));
        };
        Err(BadArgument::new("conversation", key, rule))
    }
}

impl TryFrom<String> for ConversationKey {
    type Error = BadArgument;

    fn try_from(key: String) -> Result<ConversationKey, BadArgument> {
        key.parse()
    }
}

impl fmt::Display for ConversationKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Puts a record into its conversation, if it has one. An older release would ignore a new field, and cannot read this form.
pub fn wrap(conversation: Option<&ConversationKey>, record: Bytes) -> Bytes {
    let Some(key) = conversation else { return record };
    [WRAPPER, &coordproto::record::encode(key), br#","record":"#, &record, b"}"].concat().into()
}

/// The conversation of a value, and the record in it.
///
/// # Errors
/// A wrapper that does not decode.
pub fn split(value: &[u8]) -> Result<(Option<ConversationKey>, &[u8]), Cause> {
    #[derive(Deserialize)]
    struct Wrapped<'a> {
        in_conversation: ConversationKey,
        #[serde(borrow)]
        record: &'a RawValue,
    }
    if !value.starts_with(WRAPPER) {
        return Ok((None, value));
    }
    let Wrapped { in_conversation, record } = json(value)?;
    Ok((Some(in_conversation), record.get().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::super::delivery::Waiting;
    use super::*;

    #[test]
    fn wrapper_keeps_its_wire_shape_and_the_released_decoder_refuses_it() {
        let record = r#"{"seat":"ada","id":"m1","from":"operator:a","text":"hi","at":"2026-01-02T03:04:05Z"}"#;
        let key: ConversationKey = "order \"7\"".parse().unwrap();
        let wrapped = wrap(Some(&key), record.into());
        assert_eq!(wrapped, format!(r#"{{"in_conversation":"order \"7\"","record":{record}}}"#));
        assert_eq!(split(&wrapped), Ok((Some(key), record.as_bytes())));
        assert_eq!(split(&wrap(None, record.into())), Ok((None, record.as_bytes())));
        assert!(json::<Waiting>(&wrapped).is_err() && split(&wrapped[..40]).is_err());
    }

    #[test]
    fn key_that_breaks_a_rule_is_refused_by_name() {
        for key in ["", " a", "a\r", "a\0b", ".", "..", &"ü".repeat(KEY_BYTES_MAX / 2 + 1)] {
            assert_eq!(key.parse::<ConversationKey>().unwrap_err().what, "conversation", "{key:?}");
        }
        for key in ["*", "a.>", "acme/shop#7", &"ü".repeat(KEY_BYTES_MAX / 2)] {
            assert_eq!(key.parse::<ConversationKey>().unwrap().as_str(), key);
        }
    }

    #[test]
    fn different_values_derive_different_valid_keys() {
        let long = "x".repeat(500);
        let values = [["a:b", "c"], ["a", "b:c"], ["a%3Ab", "c"], [&long, "1"], [&long, "2"], ["a", "b\n"]];
        let keys = values.map(|values| ConversationKey::derived("shop", &values.map(str::to_owned)));
        assert_eq!(keys[0].as_str(), "shop:a%3Ab:c");
        assert!(keys.iter().all(|key| key.as_str().parse().as_ref() == Ok(key)));
        assert_eq!(std::collections::BTreeSet::from(keys).len(), values.len());
    }
}
