//! Keys, classes and resource names.
//!
//! A key is a path of segments joined by `.`. The bytes `A-Z a-z 0-9 _ -` stay, and every other byte becomes `=` and two
//! upper-case hex digits. So names round-trip byte for byte, and contain no separator or wildcard.
//!
//! Decoding accepts only what encoding produces, because a second spelling would be a second record of one resource. Tests: in
//! this file.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::sync::Arc;

use crate::answer::BadArgument;

/// The longest key, once escaped. The broker closes a connection whose control line exceeds 4,096 bytes. That line can hold the
/// subject, the reply subject and a filter.
pub const KEY_BYTES_MAX: usize = 1024;

/// An escape without its digits. Encoding never produces it.
const BARRIER: &str = "=";

/// The first segments of a [`KeyPrefix`]. Encoding never produces them.
const GROUP: &str = "=group";
const BUDGET: &str = "=budget";

/// The longest name of a group or a budget, in bytes. Once escaped, it fits the control line beside the longest key.
const PREFIX_NAME_BYTES_MAX: usize = 256;

/// The key of a record inside its bucket: escaped segments joined by `.`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Box<str>);

impl Key {
    /// Builds a key from the segments of a name.
    ///
    /// # Errors
    /// No segment, an empty segment, or more than [`KEY_BYTES_MAX`] bytes once escaped.
    pub fn from_segments<'a>(
        what: &'static str,
        name: &str,
        segments: impl Iterator<Item = &'a str>,
    ) -> Result<Key, BadArgument> {
        // The key is as long as the name when nothing needs an escape.
        let mut key = String::with_capacity(name.len());
        let mut offset = 0;
        for segment in segments {
            if segment.is_empty() {
                return Err(BadArgument::new(what, shortened(name), format!("an empty segment at byte {offset}")));
            }
            if offset > 0 {
                key.push('.');
            }
            escape_into(segment, &mut key);
            offset += segment.len() + 1;
        }
        if key.is_empty() {
            return Err(BadArgument::new(what, name, "no segment"));
        }
        if key.len() > KEY_BYTES_MAX {
            let rule = format!("{} bytes once escaped, at most {KEY_BYTES_MAX}", key.len());
            return Err(BadArgument::new(what, shortened(name), rule));
        }
        Ok(Key(key.into()))
    }

    /// Reads a key as the store returns it.
    ///
    /// # Errors
    /// Text that encoding does not produce, with the position of the first wrong byte.
    pub fn parse(raw: &str) -> Result<Key, BadArgument> {
        let mut offset = 0;
        for segment in raw.as_bytes().split(|byte| *byte == b'.') {
            let segment = &raw[offset..offset + segment.len()];
            let is_reserved = || offset == 0 && is_prefix_kind(segment);
            if !is_plain(segment) && !is_reserved() {
                decode_escapes(segment)
                    .map_err(|(at, rule)| BadArgument::new("key", raw, format!("{rule} at byte {}", offset + at)))?;
            }
            offset += segment.len() + 1;
        }
        Ok(Key(raw.into()))
    }

    /// The key of a barrier. No name escapes to it, so it collides with no record, and listings skip it.
    pub fn barrier() -> Key {
        Key(BARRIER.into())
    }

    /// The key as it is stored.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the key lies below a [`KeyPrefix`], and so belongs to a group or a budget.
    pub fn has_prefix(&self) -> bool {
        self.0.split('.').next().is_some_and(is_prefix_kind)
    }

    /// The names of the segments, unescaped.
    pub fn segments(&self) -> impl Iterator<Item = String> + '_ {
        self.names().map(Cow::into_owned)
    }

    fn names(&self) -> impl Iterator<Item = Cow<'_, str>> {
        // Only the first segment of a prefix is not what encoding produces.
        self.0.split('.').map(|segment| unescape(segment).unwrap_or(Cow::Borrowed(segment)))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// The part of a fleet's bucket that belongs to one group of shards or one budget, such as `=group.orders`.
///
/// No name produces such a key, and the prefix does not count towards a name's length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPrefix(Box<str>);

impl KeyPrefix {
    /// The prefix of a group of shards.
    ///
    /// # Errors
    /// A name that is empty or too long.
    pub fn group(name: &str) -> Result<KeyPrefix, BadArgument> {
        KeyPrefix::new(GROUP, name)
    }

    /// The prefix of a budget.
    ///
    /// # Errors
    /// As [`KeyPrefix::group`].
    pub fn budget(name: &str) -> Result<KeyPrefix, BadArgument> {
        KeyPrefix::new(BUDGET, name)
    }

    fn new(kind: &'static str, name: &str) -> Result<KeyPrefix, BadArgument> {
        if !(1..=PREFIX_NAME_BYTES_MAX).contains(&name.len()) {
            let rule = format!("a name has 1 to {PREFIX_NAME_BYTES_MAX} bytes");
            return Err(BadArgument::new(&kind["=".len()..], shortened(name), rule));
        }
        Ok(KeyPrefix(format!("{kind}.{}.", escaped(name)).into()))
    }

    /// The same key below this prefix.
    pub fn key(&self, key: &Key) -> Key {
        Key([&*self.0, key.as_str()].concat().into())
    }

    /// The same filter below this prefix.
    pub fn filter(&self, filter: &KeyFilter) -> KeyFilter {
        KeyFilter([&*self.0, filter.as_str()].concat().into())
    }

    /// The resource of the same name below this prefix.
    pub fn resource(&self, resource: Resource) -> Resource {
        Resource { key: self.key(&resource.key), name: resource.name }
    }

    /// The resource of a record below this prefix.
    ///
    /// # Errors
    /// A key elsewhere, or one that no resource's name produces.
    pub fn resource_at(&self, key: &Key) -> Result<Resource, BadArgument> {
        let elsewhere = || BadArgument::new("key", key.as_str(), format!("not below {}", self.0));
        let rest = key.0.strip_prefix(&*self.0).ok_or_else(elsewhere)?;
        let name = Resource::from_key(&Key(rest.into()))?.name;
        Ok(Resource { name, key: key.clone() })
    }
}

fn is_prefix_kind(segment: &str) -> bool {
    matches!(segment, GROUP | BUDGET)
}

/// The first segment of a name, which selects one kind of record: `seat`, `node`, `worker`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyClass(Box<str>);

impl KeyClass {
    /// The class of the seats' leases.
    pub fn seat() -> KeyClass {
        KeyClass("seat".into())
    }

    /// The class of the nodes' presence leases.
    pub fn node() -> KeyClass {
        KeyClass("node".into())
    }

    /// Checks that a class can address keys.
    ///
    /// # Errors
    /// An empty class, one that needs an escape, or one too long for a key. No class matches all classes.
    pub fn parse(class: &str) -> Result<KeyClass, BadArgument> {
        KeyClass::check(class)?;
        Ok(KeyClass(class.into()))
    }

    fn check(class: &str) -> Result<(), BadArgument> {
        if class.is_empty() {
            return Err(BadArgument::new(
                "class",
                class,
                "a class cannot be empty; there is no listing of all classes",
            ));
        }
        let bytes_max = KEY_BYTES_MAX - ".x".len();
        if class.len() > bytes_max {
            let rule = format!("{} bytes, at most {bytes_max}", class.len());
            return Err(BadArgument::new("class", shortened(class), rule));
        }
        match class.bytes().position(|b| !is_literal(b)) {
            None => Ok(()),
            Some(at) => Err(BadArgument::new(
                "class",
                shortened(class),
                format!("a class is made of A-Z a-z 0-9 _ -; another byte stands at byte {at}"),
            )),
        }
    }

    /// The class's name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The filter that selects the class's keys.
    pub fn filter(&self) -> KeyFilter {
        KeyFilter(format!("{}.>", self.0).into())
    }
}

impl fmt::Display for KeyClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Selects the keys of a bucket for a listing or a watch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyFilter(Box<str>);

impl KeyFilter {
    /// Every key of a bucket, for a bucket with one kind of record.
    pub fn every() -> KeyFilter {
        KeyFilter(">".into())
    }

    /// The keys that have one segment.
    pub fn one_segment() -> KeyFilter {
        KeyFilter("*".into())
    }

    /// Only this key.
    pub fn only(key: &Key) -> KeyFilter {
        KeyFilter(key.as_str().into())
    }

    /// The keys that have all segments of this one, and more.
    pub fn below(key: &Key) -> KeyFilter {
        KeyFilter(format!("{}.>", key.as_str()).into())
    }

    /// The keys of a class with any one segment between the class and `last`.
    pub fn around(class: &str, last: &Key) -> KeyFilter {
        KeyFilter(format!("{class}.*.{last}").into())
    }

    /// The filter as a subject below the bucket's prefix: `seat.>`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the filter selects `key`.
    #[inline]
    pub fn selects(&self, key: &str) -> bool {
        match self.0.strip_suffix('>') {
            Some(prefix) => key.len() > prefix.len() && key.starts_with(prefix),
            None => *self.0 == *key || self.selects_around(key),
        }
    }

    /// The rare filter with a `*`. It is a function of its own, so that the usual forms stay small enough to inline.
    #[cold]
    #[inline(never)]
    fn selects_around(&self, key: &str) -> bool {
        let between = self.0.split_once('*').and_then(|(first, last)| key.strip_prefix(first)?.strip_suffix(last));
        between.is_some_and(|between| !between.contains('.'))
    }
}

impl fmt::Display for KeyFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name of a leased resource: `seat:{handle}`, `node:{id}`, `worker:{duty}`. The part before the first `:` is its class.
///
/// Each `:` begins a segment of the key. A segment cannot be empty, so a name such as `lock:2001:db8::1` is not split after its
/// class, and its further colons are escaped. No split name has such an escape, so the two forms never meet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource {
    name: Arc<str>,
    key: Key,
}

impl Resource {
    /// Reads a resource's name.
    ///
    /// # Errors
    /// No class, a class that cannot address keys, nothing after the class, or a name too long.
    pub fn parse(name: &str) -> Result<Resource, BadArgument> {
        let key = Resource::key_of(name)?;
        Ok(Resource { name: name.into(), key })
    }

    fn key_of(name: &str) -> Result<Key, BadArgument> {
        let rule = "a resource is named class:name";
        let Some((class, rest)) = name.split_once(':') else {
            return Err(BadArgument::new("resource", shortened(name), rule));
        };
        if let Err(error) = KeyClass::check(class) {
            return Err(BadArgument::new("resource", shortened(name), format!("{rule}, and {}", error.rule)));
        }
        // The second form is never shorter, so only an empty part leads to it.
        Key::from_segments("resource", name, name.split(':'))
            .or_else(|_| Key::from_segments("resource", name, [class, rest].into_iter()))
    }

    /// The resource of the record at `key`.
    ///
    /// # Errors
    /// A key that no resource's name produces.
    pub fn from_key(key: &Key) -> Result<Resource, BadArgument> {
        // Another writer may store a longer key, and `Key::parse` reads it.
        if key.0.len() > KEY_BYTES_MAX {
            let rule = format!("{} bytes, at most {KEY_BYTES_MAX}", key.0.len());
            return Err(BadArgument::new("key", shortened(&key.0), rule));
        }
        // A name is never longer than its key. On the stack it costs no allocation.
        let mut bytes = [0_u8; KEY_BYTES_MAX];
        let mut len = 0;
        for segment in key.names() {
            let separator = if len > 0 { ":" } else { "" };
            for part in [separator, &segment] {
                bytes[len..len + part.len()].copy_from_slice(part.as_bytes());
                len += part.len();
            }
        }
        let name = std::str::from_utf8(&bytes[..len]).expect("its parts are text");
        // A key without an escape has no second spelling, and its first segment is a valid class.
        let is_plain = key.0.contains('.') && !key.0.contains('=');
        if !is_plain && Resource::key_of(name)? != *key {
            return Err(BadArgument::new("key", key.as_str(), "not the key of the resource that it names"));
        }
        Ok(Resource { name: name.into(), key: key.clone() })
    }

    /// The whole name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The whole name, as a shared reference.
    pub fn shared_name(&self) -> Arc<str> {
        self.name.clone()
    }

    /// The part before the first `:`.
    pub fn class(&self) -> &str {
        self.name.split(':').next().unwrap_or_default()
    }

    /// The key of its records.
    pub fn key(&self) -> &Key {
        &self.key
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

fn is_literal(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-'
}

/// A name as one segment of a key or a subject.
pub fn escaped(name: &str) -> String {
    let mut segment = String::with_capacity(name.len());
    escape_into(name, &mut segment);
    segment
}

fn escape_into(segment: &str, out: &mut String) {
    const HEX: &[u8; 16] = b"0123456789ABCDEF";
    for byte in segment.bytes() {
        if is_literal(byte) {
            out.push(char::from(byte));
        } else {
            out.push('=');
            out.push(char::from(HEX[usize::from(byte >> 4)]));
            out.push(char::from(HEX[usize::from(byte & 15)]));
        }
    }
}

fn unescape(segment: &str) -> Result<Cow<'_, str>, (usize, &'static str)> {
    if is_plain(segment) { Ok(Cow::Borrowed(segment)) } else { decode_escapes(segment).map(Cow::Owned) }
}

/// Whether a segment has no escapes. Nearly all have none, and this check copies nothing.
fn is_plain(segment: &str) -> bool {
    !segment.is_empty() && segment.bytes().all(is_literal)
}

/// A segment with its escapes decoded. The error has the position of the first wrong byte, and the rule that it breaks.
fn decode_escapes(segment: &str) -> Result<String, (usize, &'static str)> {
    if segment.is_empty() {
        return Err((0, "an empty segment"));
    }
    let raw = segment.as_bytes();
    let mut bytes = Vec::with_capacity(raw.len());
    let mut at = 0;
    while at < raw.len() {
        if is_literal(raw[at]) {
            bytes.push(raw[at]);
            at += 1;
        } else if raw[at] == b'=' {
            let digits = raw.get(at + 1..at + 3).ok_or((at, "a truncated escape"))?;
            let byte = match (hex_digit(digits[0]), hex_digit(digits[1])) {
                (Some(high), Some(low)) => high << 4 | low,
                _ => return Err((at, "an escape is = and two upper-case hex digits; another stands")),
            };
            if is_literal(byte) {
                return Err((at, "an escape of a byte that needs none"));
            }
            bytes.push(byte);
            at += 3;
        } else {
            return Err((at, "a byte outside A-Z a-z 0-9 _ - ="));
        }
    }
    String::from_utf8(bytes).map_err(|error| (error.utf8_error().valid_up_to(), "not UTF-8 once unescaped, counted"))
}

fn hex_digit(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'A'..=b'F' => Some(digit - b'A' + 10),
        _ => None,
    }
}

/// The start of an overlong input, for an error message.
pub fn shortened(name: &str) -> String {
    const SHOWN: usize = 64;
    match name.char_indices().nth(SHOWN) {
        None => name.to_owned(),
        Some((at, _)) => format!("{}… ({} bytes)", &name[..at], name.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn names_become_keys() {
        for (name, key) in [
            ("seat:alpha", "seat.alpha"),
            ("seat:a:b", "seat.a.b"),
            ("seat:A.B", "seat.A=2EB"),
            ("seat:team.lead", "seat.team=2Elead"),
            ("seat:a b", "seat.a=20b"),
            ("seat:*", "seat.=2A"),
            ("seat:>", "seat.=3E"),
            ("seat:a=b", "seat.a=3Db"),
            ("seat:é", "seat.=C3=A9"),
            ("seat:\u{0}", "seat.=00"),
            ("seat:..", "seat.=2E=2E"),
            ("seat::", "seat.=3A"),
            ("seat::a", "seat.=3Aa"),
            ("seat:a:", "seat.a=3A"),
            ("seat:a:b::c", "seat.a=3Ab=3A=3Ac"),
        ] {
            let resource = Resource::parse(name).unwrap();
            assert_eq!(resource.key().as_str(), key);
            assert_eq!(resource.class(), "seat");
            assert_eq!(Resource::from_key(&Key::parse(key).unwrap()).unwrap(), resource);
        }
    }

    #[test]
    fn names_that_no_listing_could_return_are_refused() {
        for (name, rule) in [
            ("", "class:name"),
            ("seat", "class:name"),
            ("seat:", "an empty segment at byte 5"),
            (":a", "a class cannot be empty"),
            ("se at:a", "another byte stands at byte 2"),
            ("sé:a", "another byte stands at byte 1"),
        ] {
            let error = Resource::parse(name).unwrap_err();
            assert!(error.rule.contains(rule), "{name:?}: {error}");
        }
    }

    #[test]
    fn the_bound_counts_escaped_bytes() {
        let bytes_max = KEY_BYTES_MAX - "seat.".len();
        assert!(Resource::parse(&format!("seat:{}", "a".repeat(bytes_max))).is_ok());
        let error = Resource::parse(&format!("seat:{}", "a".repeat(bytes_max + 1))).unwrap_err();
        assert_eq!(&*error.rule, "1025 bytes once escaped, at most 1024");
        assert!(error.to_string().len() < 200, "an error shows the beginning of an overlong name: {error}");
        assert!(Resource::parse(&format!("seat:{}", "é".repeat(bytes_max / 6 + 1))).is_err());
    }

    #[test]
    fn decoding_refuses_what_encoding_does_not_produce() {
        for (raw, rule) in [
            ("", "an empty segment at byte 0"),
            ("seat..a", "an empty segment at byte 5"),
            ("seat.", "an empty segment at byte 5"),
            ("seat.a b", "a byte outside A-Z a-z 0-9 _ - = at byte 6"),
            ("seat.=2", "a truncated escape at byte 5"),
            ("seat.=2e", "two upper-case hex digits; another stands at byte 5"),
            ("seat.=G0", "two upper-case hex digits; another stands at byte 5"),
            ("seat.=41", "an escape of a byte that needs none at byte 5"),
            ("seat.=FF", "not UTF-8"),
            ("seat.*", "a byte outside"),
        ] {
            let error = Key::parse(raw).unwrap_err();
            assert!(error.rule.contains(rule), "{raw:?}: {error}");
        }
    }

    #[test]
    fn prefix_keeps_a_name_of_any_length_apart_from_the_fleet() {
        let prefix = KeyPrefix::group("orders").unwrap();
        for name in ["seat:a".to_owned(), format!("seat:{}", "a".repeat(KEY_BYTES_MAX - "seat.".len()))] {
            let shard = prefix.resource(Resource::parse(&name).unwrap());
            let key = Key::parse(shard.key().as_str()).unwrap();
            assert!(key.has_prefix() && key.as_str().starts_with("=group.orders.seat.a"));
            assert_eq!(prefix.resource_at(&key).unwrap().name(), name);
            assert!(Resource::from_key(&key).is_err() && KeyPrefix::group("order").unwrap().resource_at(&key).is_err());
            assert!(prefix.filter(&KeyClass::seat().filter()).selects(key.as_str()));
            assert!(
                !KeyClass::seat().filter().selects(key.as_str()) && !KeyFilter::one_segment().selects(key.as_str())
            );
        }
        assert!(Key::parse("seat.=group").is_err());
        let org = Key::parse("org").unwrap();
        assert_eq!(KeyPrefix::budget("a.b *").unwrap().key(&org).as_str(), "=budget.a=2Eb=20=2A.org");
        for name in ["", &"a".repeat(PREFIX_NAME_BYTES_MAX + 1)] {
            assert_eq!(KeyPrefix::budget(name).unwrap_err().what, "budget");
        }
    }

    #[test]
    fn a_key_that_hides_a_separator_names_no_resource() {
        let key = Key::parse("seat.a=3Ab").unwrap();
        assert!(Resource::from_key(&key).is_err());
    }

    #[test]
    fn overlong_key_names_no_resource() {
        let key = |length: usize| Key::parse(&format!("seat.{}", "a".repeat(length - "seat.".len()))).unwrap();
        assert_eq!(Resource::from_key(&key(KEY_BYTES_MAX)).unwrap().name().len(), KEY_BYTES_MAX);
        assert_eq!(&*Resource::from_key(&key(KEY_BYTES_MAX + 1)).unwrap_err().rule, "1025 bytes, at most 1024");
    }

    #[test]
    fn a_class_selects_its_own_keys_only() {
        let filter = KeyClass::seat().filter();
        assert!(filter.selects("seat.a"));
        assert!(filter.selects("seat.a.b"));
        assert!(!filter.selects("seat"));
        assert!(!filter.selects("seat."));
        assert!(!filter.selects("seats.a"));
        let only = KeyFilter::only(&Key::parse("seat.a").unwrap());
        assert!(only.selects("seat.a") && !only.selects("seat.a.b") && !only.selects("seat"));
        assert!(KeyClass::parse("").is_err());
        assert!(KeyClass::parse("*").is_err());
        assert!(KeyClass::parse(">").is_err());
        assert!(KeyClass::parse("a.b").is_err());
        let bytes_max = KEY_BYTES_MAX - 2;
        assert!(Resource::parse(&format!("{}:x", "a".repeat(bytes_max))).is_ok());
        assert!(KeyClass::parse(&"a".repeat(bytes_max)).is_ok(), "every resource's class is one");
        assert!(KeyClass::parse(&"a".repeat(bytes_max + 1)).is_err());
    }

    proptest! {
        #[test]
        fn every_name_survives_the_trip(handle in "(.|:){1,80}") {
            let name = format!("seat:{handle}");
            let resource = Resource::parse(&name).unwrap();
            prop_assert!(resource.key().as_str().bytes().all(|b| is_literal(b) || b == b'=' || b == b'.'));
            let again = Resource::from_key(&Key::parse(resource.key().as_str()).unwrap()).unwrap();
            prop_assert_eq!(again.name(), name);
        }

        #[test]
        fn two_names_two_keys(a in "[a:.]{1,4}|.{1,20}", b in "[a:.]{1,4}|.{1,20}") {
            let key = |h: &str| Resource::parse(&format!("seat:{h}")).unwrap().key().clone();
            prop_assert_eq!(a == b, key(&a) == key(&b));
        }

        #[test]
        fn what_decodes_encodes_to_itself(raw in "[A-Za-z0-9_=.A-F0-9-]{1,40}") {
            if let Ok(key) = Key::parse(&raw) {
                let segments: Vec<_> = key.segments().collect();
                let again = Key::from_segments("key", &raw, segments.iter().map(String::as_str)).unwrap();
                prop_assert_eq!(again.as_str(), raw);
            }
        }
    }
}
