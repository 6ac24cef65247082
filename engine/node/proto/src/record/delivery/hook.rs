//! A webhook with all that its verification needs, whichever service sent it. Tests: in this file.

use coordproto::answer::BadArgument;
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, key_of};
use coordproto::slot::{INBOX, Slot};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The longest id of a sender that a delivery's id shows as it is.
const PLAIN_ID_BYTES_MAX: usize = 64;

/// A webhook as it was received. Its signature is not verified yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    /// The integration that it was posted to.
    pub integration: String,
    /// The id that this fleet gave it.
    pub id: String,
    /// The sender's id. A retry of the sender has the same one.
    pub sender_id: Option<String>,
    /// HMAC-SHA256 digests in hex, with spaces between them. One of them has to fit.
    pub signature: Option<String>,
    /// The body, byte for byte.
    pub body: String,
    /// When it was received.
    pub at: Timestamp,
    /// The sender's name of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// What the sender signed in front of the body, such as a time.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub signed_prefix: String,
    /// Whether the signing secret is the base64 form of the key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub base64_key: bool,
    /// For a sender that sends the secret itself: a digest of this webhook under that secret, in hex.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_proof: Option<String>,
    /// A body that is not UTF-8, in base64. `body` is empty then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// Whether its `Content-Type` names a URL-encoded form.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_form: bool,
    /// The name of the body's charset. A body that is valid UTF-8, and is meant as that, has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charset: Option<String>,
}

impl Hook {
    /// Gives the complete record its id. The id ends in the record's size, so that an index of keys also counts bytes.
    #[must_use]
    pub fn named(mut self, random: u64) -> Hook {
        // The longest possible id is counted, so the size is never too low.
        self.id = format!("hook-{random:016x}-0000k");
        self.id = format!("hook-{random:016x}-{}k", self.encode().len().div_ceil(1024));
        self
    }

    /// The size in bytes that [`Hook::named`] wrote into an id.
    pub fn bytes_of(id: &str) -> Option<u64> {
        let (_random, size) = id.strip_prefix("hook-")?.split_once('-')?;
        Some(u64::from(size.strip_suffix('k')?.parse::<u16>().ok()?) << 10)
    }

    /// The id of its delivery. Each retry of the sender has the same one, so the ledger knows it.
    pub fn delivery_id(&self) -> String {
        let Hook { integration, id, sender_id, .. } = self;
        let Some(sender_id) = sender_id else { return id.clone() };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if sender_id.len() <= PLAIN_ID_BYTES_MAX && sender_id.bytes().all(is_plain) {
            return format!("hook:{integration}:{sender_id}");
        }
        let digest: String = Sha256::digest(sender_id)[..16].iter().map(|byte| format!("{byte:02x}")).collect();
        format!("hook:{integration}:sha256.{digest}")
    }
}

impl KeyedRecord for Hook {
    const SLOT: &'static Slot = &INBOX;
    const IS_SEALED: bool = true;

    type Name<'a> = (&'a str, &'a str);

    fn name(&self) -> (&str, &str) {
        (&self.integration, &self.id)
    }

    fn key_of((integration, id): (&str, &str)) -> Result<Key, BadArgument> {
        key_of(&[("class", "hook"), ("integration", integration), ("id", id)])
    }

    fn filter() -> KeyFilter {
        KeyClass::parse("hook").expect("it is made of literal bytes").filter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hook(integration: &str, sender_id: Option<&str>) -> Hook {
        Hook {
            integration: integration.into(),
            id: "hook-1".into(),
            sender_id: sender_id.map(Into::into),
            signature: Some("sha256=00".into()),
            body: "x".repeat(3000),
            ..Hook::default()
        }
    }

    #[test]
    fn hook_keeps_its_wire_shape() {
        let plain = Hook { body: "x".into(), ..hook("shop", Some("d1")) };
        let wire = r#"{"integration":"shop","id":"hook-1","sender_id":"d1","signature":"sha256=00","body":"x","at":"1970-01-01T00:00:00Z"}"#;
        assert_eq!(plain.encode(), wire);
        assert_eq!(Hook::decode(&Key::parse("hook.shop.hook-1").unwrap(), wire.as_bytes()).as_ref(), Ok(&plain));
        let wide = Hook { event: Some("push".into()), base64_key: true, ..plain }.named(7);
        assert_eq!(Hook::decode(&wide.key().unwrap(), &wide.encode()), Ok(wide));
    }

    #[test]
    fn id_states_the_size_of_the_record() {
        let named = hook("shop", None).named(7);
        assert_eq!((&*named.id, Hook::bytes_of(&named.id)), ("hook-0000000000000007-4k", Some(4096)));
        assert!((3073..=4096).contains(&named.encode().len()));
        assert_eq!(Hook::bytes_of("hook-a7395839868ecdb5"), None);
    }

    #[test]
    fn delivery_id_follows_integration_and_sender_id() {
        assert_eq!(hook("shop", Some("evt_1")).delivery_id(), "hook:shop:evt_1");
        assert_eq!(hook("bank", Some("evt_1")).delivery_id(), "hook:bank:evt_1");
        assert_eq!(hook("shop", None).delivery_id(), "hook-1");
        let ids = ["a/b".to_owned(), "/".repeat(200), "a".repeat(200)];
        let ids = ids.map(|id| hook("shop", Some(&id)).delivery_id());
        assert!(ids.iter().all(|id| id.len() == "hook:shop:sha256.".len() + 32), "{ids:?}");
        assert!(ids[0] != ids[1] && ids[1] != ids[2], "{ids:?}");
    }
}
