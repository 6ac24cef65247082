//! Makes any text safe to print: a terminal shows it, and obeys none of it.
//!
//! Both programs call these functions where they write to standard output, standard error and the log. Escaping twice changes
//! nothing. Tests: in this file.

use std::borrow::Cow;
use std::fmt::Write as _;

use serde::de::DeserializeOwned;
use serde_json::Value;

/// The most characters of a table's cell. Every id is shorter, so that a reader can copy it.
pub const CELL_CHARS_MAX: usize = 1000;

/// Whether the character moves the cursor, begins a command, or reorders the text after it.
fn is_obeyed(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The text on one line. Control characters and bidirectional overrides are spelled out, as `\n` or `\u{1b}`.
pub fn line(text: &str) -> Cow<'_, str> {
    replace(text, &[], |letter, shown| shown.extend(letter.escape_default()))
}

/// As [`line()`], but line ends and tabs stay. CRLF becomes LF.
pub fn lines(text: &str) -> Cow<'_, str> {
    if text.contains("\r\n") {
        return text.split("\r\n").map(lines).collect::<Vec<_>>().join("\n").into();
    }
    replace(text, &['\n', '\t'], |letter, shown| shown.extend(letter.escape_default()))
}

/// As [`lines`], for one message. Every line after the first is indented, so that none passes for another message.
pub fn message(text: &str) -> String {
    let mut shown = String::new();
    for (number, line) in lines(text).lines().enumerate() {
        if number > 0 {
            shown += if line.starts_with("  ") { "\n" } else { "\n  " };
        }
        shown += line;
    }
    shown
}

/// As [`line()`], and cut after [`CELL_CHARS_MAX`] characters.
pub fn cell(text: &str) -> Cow<'_, str> {
    let shown = line(text);
    match shown.char_indices().nth(CELL_CHARS_MAX) {
        None => shown,
        Some((end, _)) => format!("{}… ({} more characters)", &shown[..end], shown[end..].chars().count()).into(),
    }
}

/// A JSON text with the same data. JSON escapes only the characters below the space, and a terminal obeys others too.
pub fn json(text: &str) -> Cow<'_, str> {
    replace(text, &['\n'], |letter, shown| {
        let _infallible = write!(shown, "\\u{:04x}", u32::from(letter));
    })
}

/// Reads `value` with every text and key on one [`line()`]. No field can then add a line to a description.
///
/// `None` means that the original serves: no text needs an escape, or `T` refuses the escaped ones.
pub fn fields<T: DeserializeOwned>(value: &Value) -> Option<T> {
    needs_escape(value).then(|| serde_json::from_value(escaped(value)).ok()).flatten()
}

fn needs_escape(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains(is_obeyed),
        Value::Array(items) => items.iter().any(needs_escape),
        Value::Object(entries) => entries.iter().any(|(key, entry)| key.contains(is_obeyed) || needs_escape(entry)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

fn escaped(value: &Value) -> Value {
    match value {
        Value::String(text) => line(text).into(),
        Value::Array(items) => items.iter().map(escaped).collect(),
        Value::Object(entries) => entries.iter().map(|(key, entry)| (line(key), escaped(entry))).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

fn replace<'a>(text: &'a str, kept: &[char], spell: impl Fn(char, &mut String)) -> Cow<'a, str> {
    let is_replaced = |letter: char| is_obeyed(letter) && !kept.contains(&letter);
    if !text.contains(is_replaced) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_replaced(letter) { spell(letter, &mut shown) } else { shown.push(letter) }
    }
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    /// ESC, BEL, CR, LF, a tab, DEL, the one-byte CSI, a right-to-left override, an isolate and a line separator.
    const HOSTILE: &str = "a\u{1b}[2J\u{7}\rb\nc\t\u{7f}\u{9b}\u{202e}\u{2066}\u{2028}";

    #[test]
    fn line_spells_out_what_a_terminal_obeys() {
        let shown = r"a\u{1b}[2J\u{7}\rb\nc\t\u{7f}\u{9b}\u{202e}\u{2066}\u{2028}";
        assert_eq!(line(HOSTILE), shown);
        assert_eq!(line(shown), shown);
        let ordinary = "Müller 日本 שלום\u{200f} 👩\u{200d}💻 C:\\new \"x\"";
        assert_eq!(line(ordinary), ordinary);
    }

    #[test]
    fn lines_keep_line_ends_and_tabs_only() {
        assert_eq!(lines("a\r\nb\n\tc\rd\r\r\n\u{1b}"), "a\nb\n\tc\\rd\\r\n\\u{1b}");
        assert_eq!(message("failed:\n  one\ncrewlet: done\u{7}\n"), "failed:\n  one\n  crewlet: done\\u{7}");
    }

    #[test]
    fn cell_is_cut_past_its_limit() {
        let full = "é".repeat(CELL_CHARS_MAX);
        assert_eq!(cell(&full), full);
        assert_eq!(cell(&"é".repeat(70_000)), format!("{full}… (69000 more characters)"));
    }

    #[test]
    fn json_keeps_its_data() {
        let value = json!({HOSTILE: [HOSTILE, "\\"]});
        for text in [value.to_string(), format!("{value:#}")] {
            let shown = json(&text);
            assert_eq!(lines(&shown), shown);
            assert_eq!(serde_json::from_str::<Value>(&shown).unwrap(), value);
        }
    }

    #[test]
    fn fields_escapes_texts_and_keys_at_any_depth() {
        type Labels = BTreeMap<String, Vec<String>>;
        assert_eq!(fields::<Labels>(&json!({"a": ["b"]})), None);
        assert_eq!(json!(fields::<Labels>(&json!({"a": ["b\n"]}))), json!({"a": ["b\\n"]}));
        assert_eq!(json!(fields::<Labels>(&json!({"a\r": []}))), json!({"a\\r": []}));
    }
}
