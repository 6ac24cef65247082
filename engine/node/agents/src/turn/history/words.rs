//! What a history keeps of a known sender's event: who wrote what, and where. The rest of its JSON would fill the history.
//!
//! Uses the integration's scheme. Tests: in this file, and `turn/tests/memory.rs`.

use nodeproto::company::{Company, Scheme};
use nodeproto::record::delivery::Delivery;
use serde_json::Value;

/// JSON pointers into a sender's events.
struct EventFields {
    /// Other senders may sign in the same way, and lack this field.
    required: &'static str,
    /// What a later turn needs to reply in the same place.
    context: &'static [&'static str],
    /// The first of these that an event has is what its author wrote.
    words: &'static [&'static str],
}

const SLACK: EventFields = EventFields {
    required: "/event/type",
    context: &[
        "/event/subtype",
        "/event/channel",
        "/event/thread_ts",
        "/event/ts",
        "/event/user",
        "/event/bot_id",
        "/event/message/ts",
        "/event/message/thread_ts",
        "/event/message/user",
        "/event/files/0/id",
        "/event/files/0/name",
        "/event/attachments/0/fallback",
    ],
    words: &["/event/text", "/event/message/text"],
};

const GITHUB: EventFields = EventFields {
    required: "/repository/full_name",
    context: &[
        "/action",
        "/sender/login",
        "/issue/number",
        "/issue/title",
        "/pull_request/number",
        "/pull_request/title",
        "/pull_request/merged",
        "/discussion/number",
        "/discussion/title",
        "/label/name",
        "/assignee/login",
        "/requested_reviewer/login",
        "/review/state",
        "/comment/id",
        "/comment/in_reply_to_id",
        "/comment/path",
        "/comment/line",
    ],
    words: &["/comment/body", "/review/body", "/issue/body", "/pull_request/body", "/discussion/body"],
};

const GITLAB: EventFields = EventFields {
    required: "/object_kind",
    context: &[
        "/project/path_with_namespace",
        "/user/username",
        "/issue/title",
        "/merge_request/title",
        "/object_attributes/action",
        "/object_attributes/url",
        "/object_attributes/iid",
        "/object_attributes/discussion_id",
        "/object_attributes/title",
    ],
    words: &["/object_attributes/note", "/object_attributes/description"],
};

const JIRA: EventFields = EventFields {
    required: "/webhookEvent",
    context: &[
        "/issue/key",
        "/issue/fields/summary",
        "/issue/fields/status/name",
        "/user/displayName",
        "/changelog/items",
        "/comment/author/displayName",
    ],
    words: &["/comment/body", "/issue/fields/description"],
};

/// The words of a webhook, with one field on each line. `None` for any other delivery, and for an event without words.
pub(in crate::turn) fn of(company: &Company, delivery: &Delivery) -> Option<String> {
    let scheme = company.integrations.get(delivery.from.strip_prefix("webhook:")?)?.scheme;
    let (event, body) = split(&delivery.text);
    Some(format!("{event}{}", read(scheme, body)?))
}

/// The line that names a webhook's event, if its text has one, and its body.
pub(in crate::turn) fn split(text: &str) -> (&str, &str) {
    match text.find('\n') {
        Some(line_end) if text.starts_with("Event: ") => text.split_at(line_end + 1),
        Some(_) | None => ("", text),
    }
}

fn read(scheme: Scheme, body: &str) -> Option<String> {
    let EventFields { required, context, words } = match scheme {
        Scheme::Slack => SLACK,
        Scheme::Github => GITHUB,
        Scheme::Gitlab => GITLAB,
        Scheme::Jira => JIRA,
        _ => return None,
    };
    let event: Value = serde_json::from_str(body).ok()?;
    // Each value stays JSON, so that an author's text cannot pass for another field.
    let line = |pointer: &&str| {
        let value = event.pointer(pointer).filter(|value| !value.is_null() && value.as_str() != Some(""))?;
        Some(format!("{}: {value}", pointer[1..].replace('/', ".")))
    };
    let mut lines = vec![line(&required)?];
    lines.extend(context.iter().filter_map(line));
    lines.push(words.iter().find_map(line)?);
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn event_of_each_sender_keeps_only_its_words() {
        let (new, old) = (json!({"body": "Hi"}), json!({"body": "noise"}));
        for (scheme, event) in [
            (Scheme::Slack, json!({"token": "noise", "event": {"type": "message", "text": "Hi"}})),
            (Scheme::Github, json!({"repository": {"full_name": "a/b"}, "issue": old, "comment": new})),
            (Scheme::Gitlab, json!({"object_kind": "note", "issue": old, "object_attributes": {"note": "Hi"}})),
            (Scheme::Jira, json!({"webhookEvent": "comment_created", "issue": old, "comment": new})),
        ] {
            let words = read(scheme, &event.to_string()).unwrap();
            assert!(words.ends_with(r#": "Hi""#) && !words.contains("noise"), "{words}");
        }
    }

    #[test]
    fn event_of_another_shape_stays_as_it_is() {
        for body in ["Hi", r#"{"comment": {"body": "Hi"}}"#, r#"{"repository": {"full_name": "a/b"}, "ref": "main"}"#] {
            assert_eq!(read(Scheme::Github, body), None, "{body}");
        }
    }
}
