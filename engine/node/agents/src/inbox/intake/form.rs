//! Decodes a body that is a URL-encoded form, as GitHub sends by default. Its signature covers the encoded bytes.
//!
//! Uses `form_urlencoded`. Tests: `engine/node/src/tests/inbox/senders.rs`.

use std::collections::BTreeMap;

/// The fields of a form by name. `None` if a name is repeated.
pub fn fields(text: &str) -> Option<BTreeMap<String, String>> {
    let mut fields = BTreeMap::new();
    for (name, value) in form_urlencoded::parse(text.as_bytes()).into_owned() {
        if fields.insert(name, value).is_some() {
            return None;
        }
    }
    Some(fields)
}

/// The value of an only field `payload`, or else a line for each field. `None` for another text: curl calls every body a form.
pub(super) fn decoded(text: &str) -> Option<String> {
    let is_encoded = text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>{}".contains(&byte));
    // Base64 has `=` only at its end.
    let has_fields = text.trim_end_matches('=').contains('=') && text.split('&').all(|field| field.contains('='));
    if !is_encoded || !has_fields {
        return None;
    }
    let fields = Vec::from_iter(form_urlencoded::parse(text.as_bytes()));
    if let [(name, value)] = &fields[..]
        && name == "payload"
    {
        return Some(value.to_string());
    }
    let lines = Vec::from_iter(fields.iter().map(|(name, value)| format!("{name}={value}")));
    Some(lines.join("\n"))
}
