//! Reads the body of a message for a seat: JSON, or the text itself.
//!
//! Uses [`coordproto::input`]. Tests: `engine/node/tests/http/flags.rs`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use axum::http::HeaderMap;
use coordproto::input;
use serde::de::IgnoredAny;

use crate::api::messages::Message;
use crate::http::ApiError;
use crate::http::extract::{Warnings, bad_body, is_json, media_type};

/// The message of a request. A body that may be meant otherwise gets a warning.
pub(in crate::http) fn read(headers: &HeaderMap, body: &[u8]) -> Result<(Message, Warnings), ApiError> {
    let (text, kind, mut warnings) = (decode(body)?, media_type(headers), Warnings::default());
    // curl names this type for `-d`, unless it is given another.
    let is_unnamed = kind == "application/x-www-form-urlencoded";
    if is_json(headers) || is_unnamed {
        match serde_json::from_str::<Message>(&text) {
            Ok(Message { conversation: None, .. }) if is_unnamed => {
                warnings.add("the whole body is the text. Send Content-Type: application/json for JSON".to_owned());
            }
            Ok(message) => return Ok((message, warnings)),
            Err(error) if names_conversation(&text) => return Err(bad_body(error)),
            Err(_) if is_unnamed => {}
            Err(error) if kind.starts_with("application/json") => return Err(bad_body(error)),
            // Programs pass on documents such as CloudEvents, for the seat to read.
            Err(error) => warnings.add(format!("the whole body is the text, because it is no message: {error}")),
        }
    } else if names_conversation(&text) {
        warnings.add(
            "the whole body is the text, so it names no conversation. Send Content-Type: application/json".to_owned(),
        );
    }
    let fields = fields_of(&text);
    if ["id", "text"].iter().all(|field| fields.contains_key(*field)) {
        let lost = "the body's `id` has no effect, so a repeat is another message";
        warnings.add(format!("{lost}. Only a message with Content-Type: application/json has an id"));
    }
    Ok((Message { text: text.into_owned(), id: None, conversation: None }, warnings))
}

/// Whether a body has the fields of a message with a key. As a plain text, it would enter the shared history.
fn names_conversation(body: &str) -> bool {
    let mut fields = fields_of(body);
    fields.remove("id");
    fields.into_keys().eq(["conversation", "text"])
}

fn fields_of(body: &str) -> BTreeMap<String, IgnoredAny> {
    serde_json::from_str(body).unwrap_or_default()
}

/// UTF-8 loses only its BOM, because the line ends of a message are data.
fn decode(body: &[u8]) -> Result<Cow<'_, str>, ApiError> {
    match std::str::from_utf8(body).map(|text| text.strip_prefix('\u{feff}').unwrap_or(text)) {
        // UTF-16 without a BOM can be valid UTF-8.
        Ok(text) if text.contains('\0') => Ok(input::text(body).unwrap_or(Cow::Borrowed(text))),
        Ok(text) => Ok(Cow::Borrowed(text)),
        Err(_) => input::text(body).map_err(bad_body),
    }
}
