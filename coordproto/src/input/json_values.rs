//! Counts the values of a JSON text before a parser builds them. A parsed value takes up to 600 bytes, and its text two.
//!
//! Tests: in this file.

/// The most values in a text of a provider or a tool that the node parses.
pub const JSON_VALUES_MAX: usize = 250_000;

/// How many values a text has. An empty array or object counts twice. The text need not be valid.
pub fn json_values(text: &[u8]) -> usize {
    let mut count = 1;
    let mut in_string = false;
    let mut is_escaped = false;
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            b',' | b'[' | b'{' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Whether a text has more than [`JSON_VALUES_MAX`] values.
pub fn has_too_many_json_values(text: &[u8]) -> bool {
    text.len() >= JSON_VALUES_MAX && json_values(text) > JSON_VALUES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_counted_outside_of_strings() {
        let cases = [("7", 1), ("[1, 2]", 3), (r#"{"a": {"b": [0]}}"#, 4), (r#"["a,[{\",", "\\", 1]"#, 4), ("[]", 2)];
        for (text, count) in cases {
            assert_eq!(json_values(text.as_bytes()), count, "{text}");
        }
    }
}
