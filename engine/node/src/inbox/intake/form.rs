//! Decodes a body that is a URL-encoded form, as GitHub sends by default. Its signature covers the encoded bytes.
//!
//! Uses `percent_encoding`. Tests: `inbox/tests/senders.rs`.

use percent_encoding::percent_decode_str;

/// The value of an only field `payload`, or else a line for each field. `None` for another text: curl calls every body a form.
pub(super) fn decoded(text: &str) -> Option<String> {
    if !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>{}".contains(&byte)) {
        return None;
    }
    let (mut lines, only) = (String::new(), text.strip_prefix("payload=").filter(|value| !value.contains('&')));
    let has_escapes = text.contains('%');
    for field in only.unwrap_or(text).split('&') {
        // Base64 can end in `=` too.
        if only.is_none() && field.split_once('=').is_none_or(|(name, _)| name.contains('+')) {
            return None;
        }
        let value = field.split_once('=').filter(|_| only.is_none()).map_or(field, |(_, value)| value);
        let plus = if has_literal_plus(value, has_escapes) { "+" } else { " " };
        lines += &percent_decode_str(&field.replace('+', plus)).decode_utf8().ok()?;
        lines.push('\n');
    }
    lines.pop();
    Some(lines)
}

/// Whether a value was sent without encoding, so that its plus signs are no spaces. `has_escapes` is about the whole body.
fn has_literal_plus(value: &str, has_escapes: bool) -> bool {
    let bytes = value.as_bytes();
    let is_signed_number = matches!(bytes, [b'+', b'0'..=b'9', ..]) && !value.contains('%');
    let is_sum = bytes.windows(3).any(|three| matches!(three, [b'0'..=b'9', b'+', b'0'..=b'9']));
    // Every encoder escapes these characters.
    let is_unescaped = value.contains(['@', ':', '/', '=', ',', ';']);
    is_signed_number || !has_escapes && (is_sum || is_unescaped || value.ends_with('+'))
}
