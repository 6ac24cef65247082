//! Makes the text of another program's JSON readable. JavaScript and Python can cut a string in the middle of an emoji.
//!
//! Tests: in this file.

use std::borrow::Cow;

/// The length of an escape such as `\ud83d`.
const ESCAPE_LEN: usize = 6;

/// A JSON text with the replacement character for each byte that is not UTF-8, and for each half of a surrogate pair.
pub fn json_text(bytes: &[u8]) -> Cow<'_, str> {
    let mut text = String::from_utf8_lossy(bytes);
    let mut at = 0;
    while let Some(before) = text.as_bytes().get(at..).and_then(|rest| rest.iter().position(|byte| *byte == b'\\')) {
        at += before;
        match (utf16_unit(&text, at), utf16_unit(&text, at + ESCAPE_LEN)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => at += 2 * ESCAPE_LEN,
            (Some(0xd800..0xe000), _) => text.to_mut().replace_range(at..at + ESCAPE_LEN, r"\ufffd"),
            _ => at += 2,
        }
    }
    text
}

/// The UTF-16 unit of an escape at this place.
fn utf16_unit(text: &str, at: usize) -> Option<u16> {
    u16::from_str_radix(text.get(at..at + ESCAPE_LEN)?.strip_prefix(r"\u")?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_character_is_replaced_and_all_else_stays() {
        for (sent, read) in [
            (&br#""a\ud83d""#[..], "a\u{fffd}"),
            (br#""\ude00\uD83D\ud83d\ude00\ud83d\n""#, "\u{fffd}\u{fffd}\u{1f600}\u{fffd}\n"),
            (br#""\\ud83d \u00e9""#, r"\ud83d é"),
            (b"\"a\xf0\x9f\"", "a\u{fffd}"),
        ] {
            assert_eq!(serde_json::from_str::<String>(&json_text(sent)).unwrap(), read);
        }
        assert_eq!(json_text(r"\é\ud8é\".as_bytes()), r"\é\ud8é\");
    }
}
