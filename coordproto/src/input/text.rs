//! Decodes the bytes of a file: UTF-8, or UTF-16 with a byte order mark.
//!
//! Uses [`encoding_rs`]. No error quotes the text, which may be a secret. Tests: in this file.

use std::borrow::Cow;

const BOM: char = '\u{feff}';

/// Why bytes are no text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {cause}")]
#[non_exhaustive]
pub struct UnreadableText {
    /// The line, from 1.
    pub line: usize,
    /// The character in that line, from 1.
    pub column: usize,
    /// The cause and the fix.
    pub cause: &'static str,
}

/// The text of a file, without a byte order mark, and with LF for each CRLF.
///
/// # Errors
/// The first place that is neither UTF-8 nor UTF-16 with a byte order mark, or holds a NUL.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, UnreadableText> {
    let text = decode(bytes)?;
    Ok(if text.contains("\r\n") { text.replace("\r\n", "\n").into() } else { text })
}

/// One value, such as a token: decoded as [`text`] does, and then [`trimmed`]. Newlines inside it stay as they are.
///
/// # Errors
/// As [`text`].
pub fn value(bytes: &[u8]) -> Result<Cow<'_, str>, UnreadableText> {
    Ok(trim_with(decode(bytes)?, trimmed))
}

/// As [`value`], but a text of several lines keeps its final newline.
///
/// # Errors
/// As [`text`].
pub fn secret(bytes: &[u8]) -> Result<Cow<'_, str>, UnreadableText> {
    Ok(trim_with(decode(bytes)?, trimmed_if_one_line))
}

/// As [`trimmed`], but a text of several lines keeps its final newline. An SSH key is invalid without it.
pub fn trimmed_if_one_line(text: &str) -> &str {
    if text.trim_ascii().contains('\n') { text.trim_start_matches(BOM) } else { trimmed(text) }
}

/// A value without a leading byte order mark, and without one final newline.
pub fn trimmed(text: &str) -> &str {
    let text = text.trim_start_matches(BOM);
    let text = text.strip_suffix('\n').unwrap_or(text);
    text.strip_suffix('\r').unwrap_or(text)
}

fn trim_with(text: Cow<'_, str>, trim: impl Fn(&str) -> &str) -> Cow<'_, str> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(trim(text)),
        Cow::Owned(text) => Cow::Owned(trim(&text).to_owned()),
    }
}

/// UTF-32, and UTF-16 without a mark, can decode without an error. Their NULs give them away.
fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, UnreadableText> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let is_flaw = |letter| letter == '\0' || (is_malformed && letter == char::REPLACEMENT_CHARACTER);
    let Some(at) = text.find(is_flaw) else { return Ok(text) };
    let before = &text[..at];
    Err(UnreadableText {
        line: before.matches('\n').count() + 1,
        column: before.chars().rev().take_while(|letter| *letter != '\n').count() + 1,
        cause: if text[at..].starts_with('\0') {
            "a NUL byte: this is no text, UTF-32, or UTF-16 without a byte order mark; save it as UTF-8"
        } else {
            "the text is not UTF-8; it may be Latin-1 or Windows-1252. Save it as UTF-8"
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encodings(text: &str) -> [Vec<u8>; 4] {
        let marked = format!("{BOM}{text}");
        [
            text.into(),
            marked.clone().into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ]
    }

    #[test]
    fn text_in_each_encoding_and_line_end_reads_alike() {
        for end in ["\n", "\r\n"] {
            for bytes in encodings(&format!("name: Müller 🦀\u{fffd}{end}{end}b: 1{end}")) {
                assert_eq!(text(&bytes).unwrap(), "name: Müller 🦀\u{fffd}\n\nb: 1\n", "{bytes:?}");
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
            (b"\xff\xfea\0\n\0b", (2, 1), "Save it as UTF-8"),
            (b"\xff\xfea\0\x00\xd8b\0", (1, 2), "Save it as UTF-8"),
            (b"a\0b\0", (1, 2), "UTF-16 without a byte order mark"),
            (b"\xff\xfe\0\0a\0\0\0", (1, 1), "UTF-32"),
        ] {
            let error = text(bytes).unwrap_err();
            assert_eq!((error.line, error.column), place, "{bytes:?}");
            assert!(error.cause.contains(cause), "{error}");
            assert_eq!(secret(bytes), Err(error));
        }
    }
}
