//! Decodes the bytes of a file: byte order marks, UTF-16, UTF-32 and line ends.
//!
//! No error quotes the text, which may be a secret. Tests: in this file.

use std::borrow::Cow;

const BOM: char = '\u{feff}';

/// Why bytes are no text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {cause}")]
#[non_exhaustive]
pub struct Unreadable {
    /// The line, from 1.
    pub line: usize,
    /// The character in that line, from 1.
    pub column: usize,
    /// The cause and the mend.
    pub cause: &'static str,
}

impl Unreadable {
    fn after(read: &str, cause: &'static str) -> Unreadable {
        let read = with_line_feeds(Cow::Borrowed(read.trim_start_matches(BOM)));
        let column = read.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
        Unreadable { line: read.matches('\n').count() + 1, column, cause }
    }
}

/// The text of a file, without a byte order mark, and with LF for each line end.
///
/// # Errors
/// The first place that is not UTF-8, UTF-16 or UTF-32, or holds a NUL.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, Unreadable> {
    let text = decode(bytes)?;
    if let Some(at) = text.find('\0') {
        let cause = "a NUL byte: this is no text, or UTF-16 without a byte order mark; save it as UTF-8";
        return Err(Unreadable::after(&text[..at], cause));
    }
    Ok(with_line_feeds(part(text, |text| text.trim_start_matches(BOM))))
}

/// One value, such as a secret: decoded as [`text`] does, and then [`trimmed`]. Line ends inside it stay.
///
/// # Errors
/// The first place that is not UTF-8, UTF-16 or UTF-32.
pub fn value(bytes: &[u8]) -> Result<Cow<'_, str>, Unreadable> {
    Ok(part(decode(bytes)?, trimmed))
}

/// As [`value`], but a text of several lines keeps its final line end.
///
/// # Errors
/// As [`value`].
pub fn secret(bytes: &[u8]) -> Result<Cow<'_, str>, Unreadable> {
    Ok(part(decode(bytes)?, trimmed_if_one_line))
}

/// As [`trimmed`], but a text of several lines keeps its final line end. An SSH key is invalid without it.
pub fn trimmed_if_one_line(text: &str) -> &str {
    if text.trim_ascii().contains('\n') { text.trim_start_matches(BOM) } else { trimmed(text) }
}

/// A value without a leading byte order mark, and without one final line end.
pub fn trimmed(text: &str) -> &str {
    let text = text.trim_start_matches(BOM);
    let text = text.strip_suffix('\n').unwrap_or(text);
    text.strip_suffix('\r').unwrap_or(text)
}

fn part(text: Cow<'_, str>, cut: impl Fn(&str) -> &str) -> Cow<'_, str> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(cut(text)),
        Cow::Owned(text) => Cow::Owned(cut(&text).to_owned()),
    }
}

fn with_line_feeds(text: Cow<'_, str>) -> Cow<'_, str> {
    if text.contains('\r') { Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n")) } else { text }
}

/// Without a byte order mark, the NULs of a first ASCII character tell the encoding, as in section 5.2 of YAML 1.2.
fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Unreadable> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [1..=0x7f, 0, 0, 0, ..] => utf32(bytes, u32::from_le_bytes),
        [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, 1..=0x7f, ..] => utf32(bytes, u32::from_be_bytes),
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        _ => std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
            let cause = "the text is not UTF-8; it may be Latin-1 or Windows-1252. Save it as UTF-8";
            Unreadable::after(&String::from_utf8_lossy(&bytes[..error.valid_up_to()]), cause)
        }),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Cow<'static, str>, Unreadable> {
    let (units, rest) = bytes.as_chunks();
    let letters = char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok);
    collect(letters, rest, "the text begins as UTF-16 and breaks off here; save it as UTF-8")
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Result<Cow<'static, str>, Unreadable> {
    let (units, rest) = bytes.as_chunks();
    let letters = units.iter().copied().map(unit).map(char::from_u32);
    collect(letters, rest, "the text begins as UTF-32 and breaks off here; save it as UTF-8")
}

fn collect(
    letters: impl Iterator<Item = Option<char>>,
    rest: &[u8],
    cause: &'static str,
) -> Result<Cow<'static, str>, Unreadable> {
    let mut text = String::new();
    for letter in letters {
        text.push(letter.ok_or_else(|| Unreadable::after(&text, cause))?);
    }
    if rest.is_empty() { Ok(Cow::Owned(text)) } else { Err(Unreadable::after(&text, cause)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encodings(text: &str) -> Vec<Vec<u8>> {
        let each = |text: &str| {
            [
                text.as_bytes().to_vec(),
                text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            ]
        };
        [each(text), each(&format!("{BOM}{text}"))].concat()
    }

    #[test]
    fn text_in_each_encoding_and_line_end_reads_alike() {
        for end in ["\n", "\r\n", "\r"] {
            for bytes in encodings(&format!("name: Müller 🦀{end}{end}b: 1{end}")) {
                assert_eq!(text(&bytes).unwrap(), "name: Müller 🦀\n\nb: 1\n", "{bytes:?}");
            }
        }
    }

    #[test]
    fn value_loses_one_final_line_end_only() {
        for (saved, want) in [("k\r\n", "k"), ("k\r", "k"), ("k\n\n", "k\n"), (" a\r\nb ", " a\r\nb "), ("\n", "")] {
            for bytes in encodings(saved) {
                assert_eq!(value(&bytes).unwrap(), want, "{bytes:?}");
            }
        }
    }

    #[test]
    fn unreadable_bytes_are_named_with_their_place() {
        for (bytes, place, cause) in [
            (&b"\xef\xbb\xbfa: 1\r\nb: M\xfcller"[..], (2, 5), "Latin-1"),
            (b"\xff\xfea\0\n\0b", (2, 1), "UTF-16"),
            (b"\xff\xfea\0\x00\xd8b\0", (1, 2), "UTF-16"),
            (b"a\0\0\0\xff\xff\xff\xff", (1, 2), "UTF-32"),
            (b"ab\0", (1, 3), "NUL"),
        ] {
            let error = text(bytes).unwrap_err();
            assert_eq!((error.line, error.column), place, "{bytes:?}");
            assert!(error.cause.contains(cause), "{error}");
        }
    }
}
