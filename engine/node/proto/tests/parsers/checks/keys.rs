//! Keys and resource names, against an encoder and a decoder that are written another way.

use coordproto::key::{KEY_BYTES_MAX, Key, KeyClass, KeyFilter, Resource};
use coordproto::record::cooldown::Credential;

/// Reads the bytes as a name and as a stored key. A text is also tried repeated, up to just past the longest key.
pub(crate) fn check(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    for text in [&*text, &text.repeat(KEY_BYTES_MAX / text.len().max(1) + 1)] {
        as_name(text);
        as_key(text);
        if let Ok(credential) = Credential::new(text, b"secret") {
            assert_eq!(Credential::from_key(credential.key()), Some(credential), "a key of two parts");
        }
    }
}

fn is_plain(byte: u8) -> bool {
    matches!(byte, b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-')
}

fn encoded<'a>(segments: impl Iterator<Item = &'a str>) -> String {
    let one = |byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("={byte:02X}") };
    segments.map(|segment| segment.bytes().map(one).collect::<String>()).collect::<Vec<_>>().join(".")
}

/// Undoes every escape, also one that the encoder does not write.
fn decoded(segment: &str) -> Option<String> {
    let mut pieces = segment.split('=');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok().filter(|name| !name.is_empty())
}

fn as_name(name: &str) {
    let segments = if name.split(':').any(str::is_empty) { 2 } else { usize::MAX };
    let want = encoded(name.splitn(segments, ':'));
    let has_class = name.split_once(':').is_some_and(|(class, _)| class.bytes().all(is_plain));
    let is_sound = has_class && !name.splitn(2, ':').any(str::is_empty) && want.len() <= KEY_BYTES_MAX;
    let resource = Resource::parse(name);
    assert_eq!(resource.is_ok(), is_sound, "{resource:?}");
    let Ok(resource) = resource else { return };
    assert_eq!(resource.key().as_str(), want);
    assert_eq!(Resource::from_key(&Key::parse(&want).unwrap()).unwrap(), resource);
    assert!(KeyClass::parse(resource.class()).unwrap().filter().selects(&want));
    assert_eq!(KeyClass::seat().filter().selects(&want), resource.class() == "seat");
}

fn as_key(raw: &str) {
    let names: Option<Vec<String>> = raw.split('.').map(decoded).collect();
    let names = names.filter(|names| encoded(names.iter().map(String::as_str)) == raw);
    let key = Key::parse(raw).ok();
    assert_eq!(key.as_ref().map(|key| key.segments().collect()), names, "a name has one spelling");
    let Some((key, names)) = key.zip(names) else { return };
    assert!(KeyFilter::only(&key).selects(raw) && !KeyFilter::below(&key).selects(raw));
    if let Some(read) = Credential::from_key(&key)
        && let Ok(written) = Credential::new(read.entry(), b"secret")
    {
        assert_eq!(written.key().as_str().strip_suffix(written.hint()), raw.strip_suffix(read.hint()));
    }
    let named = Resource::parse(&names.join(":")).ok().filter(|resource| *resource.key() == key);
    assert_eq!(Resource::from_key(&key).ok(), named);
}
