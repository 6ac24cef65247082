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
    for field in only.unwrap_or(text).split('&') {
        // Base64 can end in `=` too.
        if only.is_none() && field.split_once('=').is_none_or(|(name, _)| name.contains('+')) {
            return None;
        }
        lines += &percent_decode_str(&field.replace('+', " ")).decode_utf8().ok()?;
        lines.push('\n');
    }
    lines.pop();
    Some(lines)
}
