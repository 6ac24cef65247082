//! Refuses a message that names a conversation where the node reads none. It would enter the seat's shared history.
//!
//! Uses only the names of fields, so it also finds one in broken JSON. Tests: `body.rs`, and
//! `engine/node/tests/http/mistakes.rs`.

use axum::http::{HeaderMap, StatusCode};

use crate::http::ApiError;

/// The names of a key, in lower case and without separators.
const KEY_NAMES: [&str; 3] = ["conversation", "conversationid", "conversationkey"];

/// Checks a body of this media type that is about to become a message's text.
pub(super) fn check_body(kind: &str, body: &str) -> Result<(), ApiError> {
    // The shell of Windows passes single quotes on, and a program may encode its JSON twice.
    let is_object = body.trim_start_matches(|c: char| c.is_whitespace() || "'\"[".contains(c)).starts_with('{');
    let has_key = if is_object || kind.ends_with("yaml") {
        body.rsplit(':').skip(1).any(|before| {
            let before = before.trim_end_matches(['"', '\'', '\\', ' ']);
            before.rsplit(['{', ',', '"', '\'', '\n']).next().is_some_and(is_key_name)
        })
    } else if kind.starts_with("multipart/") {
        body.split(" name=").skip(1).any(|after| after.split([';', '\r', '\n']).next().is_some_and(is_key_name))
    } else if kind.ends_with("xml") {
        body.split('<').skip(1).any(|after| after.split(['>', ' ']).next().is_some_and(is_key_name))
    } else {
        form_has_key(body)
    };
    if has_key { Err(refusal("the body is no message, but has a field")) } else { Ok(()) }
}

/// Checks the headers of a message without a key.
pub(in crate::http) fn check_headers(headers: &HeaderMap) -> Result<(), ApiError> {
    if headers.keys().any(|name| is_key_name(name.as_str().trim_start_matches("x-"))) {
        return Err(refusal("the request has a header"));
    }
    Ok(())
}

fn form_has_key(form: &str) -> bool {
    // A sentence may quote a URL with such a parameter.
    if form.split_once('=').is_some_and(|(first_name, _)| first_name.trim().contains([' ', '/'])) {
        return false;
    }
    let fields = form.split('&').filter(|field| field.contains('='));
    let mut decoded = fields.flat_map(|field| form_urlencoded::parse(field.as_bytes()));
    // Some frameworks nest fields, as in `message[conversation]`.
    decoded.any(|(name, _)| name.rsplit('[').next().is_some_and(is_key_name))
}

fn is_key_name(name: &str) -> bool {
    let letters = name.chars().filter(|letter| letter.is_alphanumeric()).map(|letter| letter.to_ascii_lowercase());
    KEY_NAMES.iter().any(|key_name| letters.clone().eq(key_name.chars()))
}

fn refusal(place: &str) -> ApiError {
    let hint = "send JSON with `text` and `conversation` as Content-Type: application/json, or add ?conversation=KEY";
    let why = format!("{place} that names a conversation. The node does not read it, so nothing was sent");
    ApiError::new(StatusCode::BAD_REQUEST, "bad_request").detail(why).hint(hint)
}
