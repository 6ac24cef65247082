//! Seals documents, secrets and conversations with the node's keys (XChaCha20-Poly1305).
//!
//! Large documents are compressed first, so that 4 MiB fit into a record. Without keys, text stays as it is: text never starts with
//! a zero byte, and an envelope does. `keeper` gives a keyring the keys that the node file does not list.
//!
//! Uses `envelope`. Tests: in this file, and `engine/node/tests/node/sealed.rs`.

pub mod backup;
mod clients;
mod envelope;
pub mod fleet;
pub mod keeper;
mod listed;
pub mod source;
mod stopped;
mod wraps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use miniz_oxide::deflate::compress_to_vec_zlib;
use miniz_oxide::inflate::decompress_to_vec_zlib_with_limit;
use parking_lot::RwLock;
use secrecy::{ExposeSecret, SecretString};
use tokio::sync::{Notify, watch};
use zeroize::Zeroizing;

use self::envelope::{COMPRESSED, ENVELOPE};
use self::listed::Listed;
use self::source::Source;

/// Shorter text is not compressed.
const COMPRESS_FROM: usize = 4096;
/// The largest text that an envelope may hold. It stops a record that expands without end.
const OPENED_MAX: usize = 16 << 20;
/// As `miniz_oxide` counts: the default of zlib.
const LEVEL: u8 = 6;

const KEY: usize = 32;

/// The bytes of a key.
type Material = Zeroizing<[u8; KEY]>;

/// The keys of a node, and the one that seals. Clones share the keys that the node learns from its fleet.
#[derive(Clone, Default)]
pub struct Keyring(Arc<Shared>);

#[derive(Default)]
struct Shared {
    listed: Listed,
    source: Source,
    state: RwLock<State>,
    /// Wakes the keeper.
    look: Notify,
    /// Signals each learnt key.
    learnt: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// The keys that are not listed.
    learnt: BTreeMap<String, Material>,
    /// The id of the key in the node's key file.
    own: Option<String>,
    /// The wrapping keys of the join credentials that this member admits. It opens nothing with them.
    admitted: Vec<(String, Material)>,
    mode: Mode,
    /// The fleet's record, as this node saw it last.
    record: Option<nodeproto::record::keys::FleetKeys>,
    /// The keys that conversations lacked since the keeper's last look.
    missed: BTreeSet<String>,
}

/// What the fleet's record of keys means for this node's writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// There is no record yet. Only a listed key seals, and only documents and secrets.
    #[default]
    NoRecord,
    /// This key seals everything.
    Seals(String),
    /// The node has no key that the fleet uses. It stores nothing in plain text.
    Blocked,
}

/// A key as the node file has it.
#[derive(Clone, Debug)]
pub struct Key {
    /// Its name, which every envelope carries.
    pub id: String,
    /// 32 bytes in base64.
    pub material: SecretString,
}

/// A key of the node file cannot be used. The text never has its material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("secrets.{field}: {rule}")]
pub struct KeyError {
    /// Where in `secrets` the mistake is.
    pub field: String,
    /// What holds there.
    pub rule: String,
}

/// An envelope cannot be opened, or text cannot be sealed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// This node lacks the key.
    #[error("it is sealed with the key {id:?}, which is not in this node's secrets.keys ({known})")]
    MissingKey {
        /// The key's id.
        id: String,
        /// The ids that this node has.
        known: String,
    },
    /// The key has another material, or the envelope was changed or moved from another record.
    #[error("it does not open with the key {id:?}: the key's material differs, or the record was changed")]
    NotAuthentic {
        /// The key's id.
        id: String,
    },
    /// The bytes are no envelope of this version.
    #[error("unknown envelope format; a newer version may have written it")]
    Format,
    /// The system has no random numbers.
    #[error("the system's random source failed: {0}")]
    Random(String),
    /// The fleet seals its records, and this node has no key that the fleet uses.
    #[error("this node lacks the fleet's key; `crewlet fleet` names it")]
    NoKey,
}

impl Keyring {
    /// Checks the keys. `active` names the one that seals. It may be absent if there is one key, or none.
    ///
    /// # Errors
    /// The first invalid key.
    pub fn new(keys: &[Key], active: Option<&str>) -> Result<Keyring, KeyError> {
        let wrong = |field: &str, rule: String| KeyError { field: field.to_owned(), rule };
        let mut ring = BTreeMap::new();
        for (index, Key { id, material: text }) in keys.iter().enumerate() {
            if !is_id(id) {
                return Err(wrong(&format!("keys[{index}].id"), "an id has 1 to 64 bytes".to_owned()));
            }
            let rule = || format!("{KEY} bytes in base64, as `crewlet secrets keygen` prints them");
            let bytes =
                material(text.expose_secret()).ok_or_else(|| wrong(&format!("keys[{index}].material"), rule()))?;
            if ring.insert(id.clone(), bytes).is_some() {
                return Err(wrong(&format!("keys[{index}].id"), format!("two keys have the id {id:?}")));
            }
        }
        let active = match (active, keys) {
            (Some(id), _) if ring.contains_key(id) => Some(id.to_owned()),
            (Some(id), _) => return Err(wrong("active_key_id", format!("no key has the id {id:?}"))),
            (None, []) => None,
            (None, [only]) => Some(only.id.clone()),
            (None, _) => return Err(wrong("active_key_id", "with several keys, name the one that seals".to_owned())),
        };
        Ok(Keyring::of(ring, active, Source::default()))
    }

    fn of(listed: BTreeMap<String, Material>, listed_active: Option<String>, source: Source) -> Keyring {
        Keyring(Arc::new(Shared { listed: Listed::new(listed, listed_active), source, ..Shared::default() }))
    }

    /// The ids of all keys, sorted.
    pub fn key_ids(&self) -> Vec<String> {
        self.all().into_keys().collect()
    }

    /// The id of the key that seals. `None` without keys, or without one that the fleet uses.
    pub fn active_id(&self) -> Option<String> {
        match &self.0.state.read().mode {
            Mode::Seals(id) => Some(id.clone()),
            Mode::NoRecord => self.0.listed.active(),
            Mode::Blocked => None,
        }
    }

    /// The id of the key that seals once every live node has it.
    pub fn wanted_id(&self) -> Option<String> {
        self.0.listed.active().or_else(|| self.active_id())
    }

    /// Seals text for one purpose, for example `config` or `secret:JIRA_TOKEN`. Only [`Keyring::open`] with the same purpose
    /// opens it, so a record cannot pass for another. Without keys, the text is at most compressed.
    ///
    /// # Errors
    /// When the system has no random numbers, or the node lacks the key of a fleet that has one.
    pub fn seal(&self, purpose: &str, plain: &[u8]) -> Result<Bytes, SealError> {
        let shorter = (plain.len() >= COMPRESS_FROM).then(|| Zeroizing::new(compress_to_vec_zlib(plain, LEVEL)));
        let shorter = shorter.filter(|shorter| shorter.len() < plain.len());
        let format = if shorter.is_some() { COMPRESSED } else { 0 };
        let payload = shorter.as_ref().map_or(plain, |shorter| &shorter[..]);
        match self.active_id().and_then(|id| Some((self.material(&id)?, id))) {
            Some((material, id)) => envelope::seal((&id, &material), format, purpose, payload),
            None if self.0.state.read().mode != Mode::NoRecord => Err(SealError::NoKey),
            None if format == 0 && plain.first() != Some(&ENVELOPE) => Ok(Bytes::copy_from_slice(plain)),
            None => Ok([&[ENVELOPE, format], payload].concat().into()),
        }
    }

    /// The same keys, of which this one seals. `None` without that key.
    pub fn sealing_with(&self, id: &str) -> Option<Keyring> {
        let keys = self.all();
        keys.contains_key(id).then(|| Keyring::of(keys, Some(id.to_owned()), Source::default()))
    }

    /// Seals the text of an envelope with the key that seals now. `None` if that key sealed it.
    ///
    /// # Errors
    /// As [`Keyring::open`] and [`Keyring::seal`].
    pub fn reseal(&self, purpose: &str, sealed: &[u8]) -> Result<Option<Bytes>, SealError> {
        if sealed_with(sealed) == self.active_id().as_deref() {
            return Ok(None);
        }
        self.seal(purpose, &self.open(purpose, sealed)?).map(Some)
    }

    /// Opens what [`Keyring::seal`] returned, on this node or another.
    ///
    /// # Errors
    /// A missing key, or an envelope that was changed.
    pub fn open(&self, purpose: &str, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let (format, payload) = match sealed {
            [ENVELOPE, format @ (0 | COMPRESSED), rest @ ..] => (*format, Zeroizing::new(rest.to_vec())),
            [ENVELOPE, ..] => envelope::open(purpose, sealed, |id| self.material(id).ok_or_else(|| self.lacks(id)))?,
            plain => return Ok(Zeroizing::new(plain.to_vec())),
        };
        if format & COMPRESSED == 0 {
            return Ok(payload);
        }
        decompress_to_vec_zlib_with_limit(&payload, OPENED_MAX).map(Zeroizing::new).map_err(|_| SealError::Format)
    }

    /// Makes the node read the fleet's record of keys soon.
    pub fn look_again(&self) {
        self.0.look.notify_one();
    }

    /// Signals each key that the node learns.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.learnt.subscribe()
    }

    fn material(&self, id: &str) -> Option<Material> {
        self.0.listed.get(id).or_else(|| self.0.state.read().learnt.get(id).cloned())
    }

    fn all(&self) -> BTreeMap<String, Material> {
        let mut all = self.0.state.read().learnt.clone();
        all.extend(self.0.listed.all());
        all
    }

    /// Adds a key. One that has this id stays.
    fn add(&self, id: String, material: Material) {
        if self.material(&id).is_none() {
            self.0.state.write().learnt.entry(id).or_insert(material);
            self.0.learnt.send_replace(());
        }
    }

    fn lacks(&self, id: &str) -> SealError {
        SealError::MissingKey { id: id.to_owned(), known: self.key_ids().join(", ") }
    }
}

/// The id of the key that sealed an envelope. `None` if no key did.
pub fn sealed_with(sealed: &[u8]) -> Option<&str> {
    envelope::sealed_with(sealed)
}

fn is_id(id: &str) -> bool {
    (1..=64).contains(&id.len())
}

/// The bytes of a key in base64.
fn material(text: &str) -> Option<Material> {
    let bytes = Zeroizing::new(base64_simd::STANDARD.decode_to_vec(text.trim()).ok()?);
    bytes[..].try_into().ok().map(Material::new)
}

/// A new key with a random id.
///
/// # Errors
/// When the system has no random numbers.
pub fn generate() -> Result<Key, SealError> {
    let mut bytes = Zeroizing::new([0; KEY]);
    let mut id = [0; 4];
    for part in [&mut bytes[..], &mut id[..]] {
        getrandom::fill(part).map_err(|error| SealError::Random(error.to_string()))?;
    }
    let material = base64_simd::STANDARD.encode_to_string(&bytes[..]);
    Ok(Key { id: format!("key-{:08x}", u32::from_be_bytes(id)), material: material.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(ids: &[&str]) -> Keyring {
        let keys: Vec<Key> = ids
            .iter()
            .map(|id| {
                let material = base64_simd::STANDARD.encode_to_string([id.as_bytes()[0]; KEY]);
                Key { id: (*id).to_owned(), material: material.into() }
            })
            .collect();
        Keyring::new(&keys, ids.last().copied()).unwrap()
    }

    #[test]
    fn sealed_text_opens_for_its_purpose_only() {
        let (old, new) = (ring(&["a"]), ring(&["a", "b"]));
        for plain in [&b""[..], b"{}", b"\0", &b"{\"name\": \"acme\"}".repeat(1000)] {
            for keys in [&old, &new] {
                let sealed = keys.seal("config", plain).unwrap();
                assert_eq!(sealed_with(&sealed), keys.active_id().as_deref());
                assert_eq!(*new.open("config", &sealed).unwrap(), plain);
                let elsewhere = new.open("secret:A", &sealed).unwrap_err();
                assert_eq!(elsewhere, SealError::NotAuthentic { id: keys.active_id().unwrap() });
                assert!(plain.len() < 5 || !sealed.windows(4).any(|part| part == b"acme"));
            }
        }
        let missing = old.open("config", &new.seal("config", b"x").unwrap()).unwrap_err();
        assert_eq!(missing, SealError::MissingKey { id: "b".to_owned(), known: "a".to_owned() });
        assert_ne!(old.seal("config", b"x").unwrap(), old.seal("config", b"x").unwrap(), "a nonce is used once");
    }

    #[test]
    fn changed_envelope_is_refused() {
        let keys = ring(&["a"]);
        let sealed = keys.seal("config", b"{}").unwrap();
        for at in 1..sealed.len() {
            let mut changed = sealed.to_vec();
            changed[at] ^= 4;
            assert!(keys.open("config", &changed).is_err(), "byte {at}");
            assert!(keys.open("config", &sealed[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn text_without_keys_stays_as_it_is_unless_it_is_large() {
        let none = Keyring::default();
        assert_eq!(&none.seal("config", b"{}").unwrap()[..], b"{}");
        let document = b"{\"name\": \"acme\"}".repeat(4 << 16);
        let stored = none.seal("config", &document).unwrap();
        assert!(document.len() == 4 << 20 && stored.len() < 1 << 20, "{}", stored.len());
        assert_eq!((*none.open("config", &stored).unwrap()).len(), document.len());
        assert_eq!(sealed_with(&stored), None);
        // A node that gets a keyring later still reads it.
        assert_eq!(*ring(&["a"]).open("config", &stored).unwrap(), document);
    }

    #[test]
    fn record_that_expands_without_end_is_refused() {
        let none = Keyring::default();
        let bomb = none.seal("config", &vec![b' '; OPENED_MAX + 1]).unwrap();
        assert!(bomb.len() < 100_000);
        assert_eq!(none.open("config", &bomb), Err(SealError::Format));
    }

    #[test]
    fn invalid_key_is_named_without_its_material() {
        let key = |id: &str, material: &str| Key { id: id.to_owned(), material: material.into() };
        let good = generate().unwrap();
        let cases = [
            (vec![key("a", "aHVzaA==")], None, "secrets.keys[0].material: 32 bytes in base64"),
            (vec![good.clone(), key("a", "hush")], None, "secrets.keys[1].material: 32 bytes"),
            (vec![key("", "hush")], None, "secrets.keys[0].id: an id has"),
            (vec![good.clone(), good.clone()], None, "secrets.keys[1].id: two keys"),
            (vec![good.clone()], Some("b"), "secrets.active_key_id: no key has the id \"b\""),
            (vec![good, generate().unwrap()], None, "secrets.active_key_id: with several keys"),
        ];
        for (keys, active, told) in cases {
            let error = Keyring::new(&keys, active).map(drop).unwrap_err().to_string();
            assert!(error.starts_with(told) && !error.contains("hush"), "{error}");
            assert!(!format!("{keys:?}").contains("hush"));
        }
    }
}
