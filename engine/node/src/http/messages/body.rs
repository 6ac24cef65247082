//! Reads the body of a message for a seat: JSON, a form, or the text itself.
//!
//! Uses [`coordproto::input`]. Tests: in this file, and `engine/node/tests/http/flags.rs`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use axum::http::HeaderMap;
use coordproto::input;
use crewlet_agents::inbox::intake::form;
use nodeproto::api::messages::Message;
use serde::de::IgnoredAny;

use super::misplaced_key;
use crate::http::ApiError;
use crate::http::extract::{Warnings, bad_body, is_json, media_type};

/// The message of a request. `has_key` says whether the query names its conversation.
///
/// A body that is no message becomes the text, unless that would lose its conversation or its id.
pub(in crate::http) fn read(headers: &HeaderMap, body: &[u8], has_key: bool) -> Result<(Message, Warnings), ApiError> {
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
            // Serde also reads an array as the fields in their order.
            Ok(_) if is_unnamed && !text.trim_start().starts_with('{') => {}
            Ok(message) => return Ok((message, warnings)),
            Err(error) if kind.starts_with("application/json") || has_message_fields(&text) => {
                return Err(bad_body(error));
            }
            Err(_) if is_unnamed => {}
            // Programs pass on documents such as CloudEvents, for the seat to read.
            Err(error) => warnings.add(format!("the whole body is the text, because it is no message: {error}")),
        }
    } else if has_message_fields(&text) {
        // It is not read as a message: a plain text may come from a customer, who must not choose a key or an id.
        let why = "it has the fields of a message, but its Content-Type is not JSON";
        return Err(bad_body(why).hint("send Content-Type: application/json"));
    }
    if !has_key {
        misplaced_key::check_body(&kind, &text)?;
    }
    Ok((Message { text: text.into_owned(), id: None, conversation: None }, warnings))
}

/// A form with only the fields of a message. Programs pass on other forms, for the seat to read.
///
/// An invalid key is an error, because the message would enter the shared history.
fn from_form(body: &str) -> Option<Result<Message, ApiError>> {
    if body.split('&').nth(3).is_some() || !body.split('&').all(|field| field.contains('=')) {
        return None;
    }
    let mut fields = form::fields(body)?;
    let text = fields.remove("text")?;
    let key = fields.remove("conversation");
    let id = fields.remove("id").filter(|id| !id.is_empty());
    if !fields.is_empty() {
        return None;
    }
    // Two keys or ids in another charset could become the same one.
    if id.iter().chain(&key).any(|name| name.contains(char::REPLACEMENT_CHARACTER)) {
        return Some(Err(bad_body("the form's `conversation` or `id` is not UTF-8")));
    }
    Some(match key.map(|key| key.parse()).transpose() {
        Ok(conversation) => Ok(Message { text, id, conversation }),
        Err(error) => Err(bad_body(format!("{error}. In a form, write a plus sign as %2B"))),
    })
}

/// Whether a body is a JSON object with only the fields of a message, and with an id or a key.
fn has_message_fields(body: &str) -> bool {
    let mut fields: BTreeMap<String, IgnoredAny> = serde_json::from_str(body).unwrap_or_default();
    let has_text = fields.remove("text").is_some();
    has_text && !fields.is_empty() && fields.keys().all(|name| name == "id" || name == "conversation")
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
        let Ok((message, warnings)) = read(&headers, body.as_bytes(), false) else { panic!("{body} is refused") };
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
            assert!(read(&headers, format!("text=hi&{fields}").as_bytes(), false).is_err(), "{fields}");
        }
    }

    #[test]
    fn body_that_would_lose_its_key_is_refused_unless_the_query_has_one() {
        let broken = r#"{"text": "a 5" disk", "conversation": "t1"}"#;
        for (kind, body) in [
            (FORM, broken),
            ("text/plain", broken),
            (FORM, "'{text:hi,conversation:t1}'"),
            (FORM, r#"{"text": "hi", "conversation": "t1", "user": 7}"#),
            (FORM, "text=you & me&conversation=t1"),
            (FORM, "text=a&text=b&conversation=t1"),
            (FORM, "message%5Btext%5D=hi&message%5Bconversation%5D=t1"),
            (FORM, "text=hi&conversation_id=t1"),
            ("text/plain", "text=hi&conversation=t1"),
            ("text/plain", r#"{"Text": "hi", "Conversation": "t1"}"#),
            ("text/plain", r#"[{"message": {"text": "hi", "conversationId" : 7}}]"#),
            ("text/plain", r#""{\"text\":\"hi\",\"conversation\":\"t1\"}""#),
            ("", "{'text': 'hi', 'conversation': 't1'}"),
            ("application/vnd.acme+json", r#"{"body": "hi", "conversation": "t1"}"#),
            ("application/yaml", "text: hi\nconversation: t1\n"),
            ("text/xml", "<message><text>hi</text><conversation>t1</conversation></message>"),
            (
                "multipart/form-data; boundary=x",
                "--x\r\nContent-Disposition: form-data; name=\"conversation\"\r\n\r\nt1",
            ),
        ] {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, kind.parse().unwrap())]);
            assert!(read(&headers, body.as_bytes(), false).is_err(), "{kind}: {body}");
            assert_eq!(read(&headers, body.as_bytes(), true).unwrap().0.text, body);
        }
    }

    #[test]
    fn body_that_names_no_key_stays_the_text() {
        for (kind, body) in [
            (FORM, "a conversation about a text"),
            (FORM, "text"),
            (FORM, "See https://x.test/a?b=1&conversation=5 please"),
            (FORM, r#"["a", "b", "c"]"#),
            (FORM, r#"{"order": {"text": "hi"}}"#),
            ("text/plain", "text=hi"),
            ("text/plain", "Conversation: we spoke on Monday"),
            ("text/plain", r#"{"id": 7, "text": "About our conversation: thanks", "type": "conversation"}"#),
        ] {
            assert_eq!(sent(kind, body), (body.to_owned(), None, false), "{kind}");
        }
    }
}
