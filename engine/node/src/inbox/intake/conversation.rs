//! Derives the conversation of a verified webhook from its body.
//!
//! Uses the integration's `conversation`. Tests: in this file, and `inbox/tests/conversations.rs`.

use coordproto::company::{Company, KeySource};
use coordproto::record::conversation::ConversationKey;
use coordproto::record::delivery::Hook;

use super::senders::json_at;

/// For each part of a key, the places that may have it. The first message of a thread has only `ts`.
const SLACK_THREAD: [&[&str]; 2] = [
    &["/event/channel", "/event/item/channel", "/event/assistant_thread/channel_id", "/channel/id"],
    &[
        "/event/thread_ts",
        "/event/message/thread_ts",
        "/event/message/ts",
        "/event/previous_message/thread_ts",
        "/event/deleted_ts",
        "/event/assistant_thread/thread_ts",
        "/event/item/ts",
        "/event/ts",
        "/container/thread_ts",
        "/message/thread_ts",
        "/message/ts",
    ],
];
const GITHUB_ISSUE: [&[&str]; 2] =
    [&["/repository/full_name"], &["/issue/number", "/pull_request/number", "/discussion/number"]];

/// The key of a webhook with this text. One that names no conversation gets its own, so that it shares nothing.
pub(crate) fn of(company: &Company, hook: &Hook, text: &str) -> Option<ConversationKey> {
    let name = &hook.integration;
    Some(match values(company.integrations.get(name)?.conversation.as_ref()?, text) {
        Some(values) => ConversationKey::derived(name, &values),
        None => {
            let id = hook.delivery_id();
            tracing::info!(integration = name, id, "webhook_without_conversation");
            ConversationKey::derived(
                &format!("{name}/alone"),
                &Vec::from_iter(id.rsplit(':').next().map(str::to_owned)),
            )
        }
    })
}

fn values(source: &KeySource, body: &str) -> Option<Vec<String>> {
    let first = |places: &&[&str]| places.iter().find_map(|pointer| at(body, pointer));
    match source {
        KeySource::SlackThread => SLACK_THREAD.iter().map(first).collect(),
        KeySource::GithubIssue => GITHUB_ISSUE.iter().map(first).collect(),
        KeySource::Pointers(pointers) => pointers.iter().map(|pointer| at(body, pointer)).collect(),
        _ => unreachable!("this build knows every source"),
    }
}

/// The text or number at a JSON pointer. A number keeps its digits, because rounding would join two ids. So
/// would a text with a damaged character.
fn at(body: &str, pointer: &str) -> Option<String> {
    let value = json_at(body, pointer)?;
    match value.starts_with(|first: char| first.is_ascii_digit() || first == '-') {
        true => Some(value.to_owned()),
        false => {
            let text: String = serde_json::from_str(value).ok()?;
            (!text.trim().is_empty() && !text.contains(char::REPLACEMENT_CHARACTER)).then_some(text)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn events_of_one_thread_or_issue_have_the_same_values() {
        for event in [
            json!({"channel": "C1", "ts": "1.1"}),
            json!({"channel": "C1", "ts": "2.2", "thread_ts": "1.1"}),
            json!({"channel": "C1", "ts": "3.3", "message": {"ts": "1.1"}}),
            json!({"channel": "C1", "ts": "3.3", "message": {"ts": "2.2", "thread_ts": "1.1"}}),
            json!({"channel": "C1", "ts": "3.3", "deleted_ts": "2.2", "previous_message": {"thread_ts": "1.1"}}),
            json!({"item": {"channel": "C1", "ts": "1.1"}}),
            json!({"assistant_thread": {"channel_id": "C1", "thread_ts": "1.1"}}),
        ] {
            assert_eq!(
                values(&KeySource::SlackThread, &json!({"event": event}).to_string()).unwrap(),
                ["C1", "1.1"],
                "{event}"
            );
        }
        for kind in ["issue", "pull_request", "discussion"] {
            let body = json!({"repository": {"full_name": "acme/shop"}, kind: {"number": 7}});
            assert_eq!(values(&KeySource::GithubIssue, &format!("{body:#}")).unwrap(), ["acme/shop", "7"]);
        }
    }

    /// `Müller` and `Möller` in Latin-1 both read as this.
    #[test]
    fn text_with_a_damaged_character_names_no_conversation() {
        assert_eq!(at("{\"customer\": \"M\u{fffd}ller\"}", "/customer"), None);
    }

    #[test]
    fn pointer_reads_only_a_text_or_a_whole_number() {
        let body = r#" {"a/b": [{"id": 123456789012345678901234}], "n": null, "e": " ", "t": true, "s": "\u00fc"}"#;
        assert_eq!(["/a~1b/0/id", "/s"].map(|pointer| at(body, pointer).unwrap()), ["123456789012345678901234", "ü"]);
        for pointer in ["/a~1b", "/a~1b/0", "/a~1b/1", "/n", "/e", "/t", "/s/x", "/absent"] {
            assert_eq!(at(body, pointer), None, "{pointer}");
        }
    }
}
