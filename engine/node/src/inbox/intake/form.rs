//! Decodes a body that is a URL-encoded form, as GitHub sends by default. Its signature covers the encoded bytes.
//!
//! Uses `percent_encoding`. Tests: `inbox/tests/senders.rs`.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

/// The fields of a form by name. `None` for another text, and if a name is repeated.
pub(crate) fn fields(text: &str) -> Option<BTreeMap<String, String>> {
    let decode = |part: &str| {
        // `curl -d` encodes nothing, and an encoder leaves no space.
        if part.contains(' ') || is_signed_number(part) {
            return Some(part.to_owned());
        }
        Some(percent_decode_str(&part.replace('+', " ")).decode_utf8().ok()?.into_owned())
    };
    text.split('&').try_fold(BTreeMap::new(), |mut fields, field| {
        let (name, value) = field.split_once('=')?;
        fields.insert(decode(name)?, decode(value)?).is_none().then_some(fields)
    })
}

/// The value of an only field `payload`, or else a line for each field. `None` for another text: curl calls every body a form.
pub(super) fn decoded(text: &str) -> Option<String> {
    if !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>{}".contains(&byte)) {
        return None;
    }
    let mut lines = String::new();
    let only = text.strip_prefix("payload=").filter(|value| !value.contains('&'));
    let mut is_ambiguous = false;
    for field in only.unwrap_or(text).split('&') {
        // Base64 can end in `=` too.
        if only.is_none() && field.split_once('=').is_none_or(|(name, _)| name.contains('+')) {
            return None;
        }
        let value = field.split_once('=').filter(|_| only.is_none()).map_or("", |(_, value)| value);
        let plus = if is_signed_number(value) { "+" } else { " " };
        lines += &percent_decode_str(&field.replace('+', plus)).decode_utf8().ok()?;
        lines.push('\n');
        is_ambiguous |= may_have_literal_plus(value);
    }
    lines.pop();
    // An escape shows that the sender encodes.
    if is_ambiguous && !text.contains('%') {
        lines += &format!("\nAs sent: {text}");
    }
    Some(lines)
}

fn is_signed_number(value: &str) -> bool {
    let is_of_a_number = |byte: &u8| byte.is_ascii_digit() || b"-.()".contains(byte);
    matches!(value.as_bytes(), [b'+', b'0'..=b'9', rest @ ..] if rest.iter().all(is_of_a_number))
}

/// Whether a plus sign may be no space, as in `1+1`, `C++` or `ada+shop@example.com`.
fn may_have_literal_plus(value: &str) -> bool {
    let is_sum = value.as_bytes().windows(3).any(|three| matches!(three, [b'0'..=b'9', b'+', b'0'..=b'9']));
    // An encoder would have escaped these characters.
    let is_unescaped = value.contains('+') && value.contains(['@', ':', '/', '=', ',', ';']);
    is_sum || is_unescaped || value.ends_with('+')
}
