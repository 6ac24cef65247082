//! Reads the body of a message for a seat: JSON, a form, or the text itself.
//!
//! Uses [`coordproto::input`]. Tests: in this file, and `engine/node/tests/http/flags.rs`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use axum::http::HeaderMap;
use coordproto::input;
use serde::de::IgnoredAny;

use crate::api::messages::Message;
use crate::http::ApiError;
use crate::http::extract::{Warnings, bad_body, is_json, media_type};
use crate::inbox::intake::form;

/// The message of a request. A body that may be meant otherwise gets a warning.
pub(in crate::http) fn read(headers: &HeaderMap, body: &[u8]) -> Result<(Message, Warnings), ApiError> {
    let text = decode(body)?;
    let kind = media_type(headers);
    let mut warnings = Warnings::default();
    // curl names this type for `-d`, unless it is given another.
    let is_unnamed = kind == "application/x-www-form-urlencoded";
    if is_unnamed && let Some(message) = from_form(&text) {
        return Ok((message?, warnings));
    }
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
    if warnings.texts().is_empty()
        && let Some(why) = likely_mistake(&text, &kind, is_unnamed)
    {
        warnings.add(format!("the whole body is the text, and names no conversation: {why}"));
    }
    let fields = fields_of(&text);
    if ["id", "text"].iter().all(|field| fields.contains_key(*field)) {
        let lost = "the body's `id` has no effect, so a repeat is another message";
        warnings.add(format!("{lost}. Only a message with Content-Type: application/json has an id"));
    }
    Ok((Message { text: text.into_owned(), id: None, conversation: None }, warnings))
}

/// A form with only the fields of a message, and with a key. Programs pass on other forms, for the seat to read.
///
/// An invalid key is an error, because the message would enter the shared history.
fn from_form(body: &str) -> Option<Result<Message, ApiError>> {
    if body.split('&').nth(3).is_some() {
        return None;
    }
    let mut fields = form::fields(body)?;
    let text = fields.remove("text")?;
    let key = fields.remove("conversation")?;
    let id = fields.remove("id").filter(|id| !id.is_empty());
    if !fields.is_empty() {
        return None;
    }
    // Two keys or ids in another charset could become the same one.
    if id.iter().chain([&key]).any(|name| name.contains(char::REPLACEMENT_CHARACTER)) {
        return Some(Err(bad_body("the form's `conversation` or `id` is not UTF-8")));
    }
    Some(match key.parse() {
        Ok(key) => Ok(Message { text, id, conversation: Some(key) }),
        Err(error) => Err(bad_body(format!("{error}. In a form, write a plus sign as %2B"))),
    })
}

/// Why a body that resembles a message is read as plain text.
fn likely_mistake(body: &str, kind: &str, is_unnamed: bool) -> Option<String> {
    // The shell of Windows passes single quotes on.
    if body.trim_start().trim_start_matches('\'').starts_with('{') {
        return match serde_json::from_str::<BTreeMap<String, IgnoredAny>>(body) {
            Ok(fields) => (is_unnamed && fields.contains_key("conversation"))
                .then(|| "a message has only `text`, `conversation` and `id`".to_owned()),
            Err(error) => (body.contains("text") || body.contains("conversation"))
                .then(|| format!("it is not valid JSON: {error}")),
        };
    }
    let has = |name: &str| body.split('&').any(|field| field.starts_with(name));
    (has("conversation=") || (is_unnamed && has("text=")) || kind == "multipart/form-data").then(|| {
        "send JSON, or a URL-encoded form with only `text`, a valid `conversation` and an optional `id`".to_owned()
    })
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
        Ok(text) => Ok(Cow::Borrowed(text)),
        Err(_) => input::text(body).map_err(bad_body),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::header::CONTENT_TYPE;

    use super::*;

    const FORM: &str = "application/x-www-form-urlencoded";

    /// The text, the key, and whether there is a warning.
    fn sent(kind: &str, body: &str) -> (String, Option<String>, bool) {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, kind.parse().unwrap())]);
        let Ok((message, warnings)) = read(&headers, body.as_bytes()) else { panic!("{body} is refused") };
        (message.text, message.conversation.map(|key| key.to_string()), !warnings.texts().is_empty())
    }

    #[test]
    fn form_with_a_text_and_a_key_is_a_message() {
        for (body, text) in [
            ("text=M%C3%BCller+%26+Co&conversation=t1", "Müller & Co"),
            ("conversation=t1&id=m1&text=Is 1%2B1 = 2?", "Is 1+1 = 2?"),
            ("text=%2B1555&conversation=t1", "+1555"),
        ] {
            assert_eq!(sent(FORM, body), (text.to_owned(), Some("t1".to_owned()), false));
        }
    }

    #[test]
    fn form_with_an_invalid_key_is_refused() {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, FORM.parse().unwrap())]);
        for fields in ["conversation=", "conversation=+4930123", "conversation=M%FCller", "conversation=t1&id=%FC"] {
            assert!(read(&headers, format!("text=hi&{fields}").as_bytes()).is_err(), "{fields}");
        }
    }

    #[test]
    fn body_that_resembles_a_message_stays_the_text_with_a_warning() {
        let broken = r#"{"text": "a 5" disk", "conversation": "t1"}"#;
        for (kind, body, warns) in [
            (FORM, broken, true),
            ("text/plain", broken, true),
            (FORM, "'{text:hi,conversation:t1}'", true),
            (FORM, r#"{"text": "hi", "conversation": "t1", "user": 7}"#, true),
            (FORM, "text=hi", true),
            (FORM, "text=you & me&conversation=t1", true),
            (FORM, "text=a&text=b&conversation=t1", true),
            ("text/plain", "text=hi&conversation=t1", true),
            ("multipart/form-data; boundary=x", "--x", true),
            (FORM, "a conversation about a text", false),
            (FORM, r#"{"order": {"text": "hi"}}"#, false),
            ("text/plain", "text=hi", false),
        ] {
            assert_eq!(sent(kind, body), (body.to_owned(), None, warns), "{kind}");
        }
    }
}
