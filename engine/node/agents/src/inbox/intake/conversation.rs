//! Derives the conversation of a verified webhook from its body.
//!
//! Uses the integration's `conversation`, or else its scheme. Tests: in this file, and
//! `engine/node/src/tests/inbox/conversations.rs`.

use nodeproto::company::{Company, KeySource, Scheme};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::Hook;

use super::form;
use super::senders::json_at;

/// The JSON pointers that may have the channel of a Slack event. A direct message has a channel too.
const SLACK_CHANNEL: &[&str] = &[
    "/event/channel",
    "/event/item/channel",
    "/event/assistant_thread/channel_id",
    "/channel/id",
    "/event/channel_id",
    "/event/channel/id",
];

/// For each part of a key, the JSON pointers that may have it. The first message of a thread has only `ts`.
const SLACK_THREAD: [&[&str]; 2] = [
    SLACK_CHANNEL,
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
const STRIPE_CUSTOMER: &[&str] = &["/data/object/customer", "/data/object/id", "/related_object/id"];
const SHOPIFY_CUSTOMER: &[&str] = &["/customer/id", "/customer_id", "/id"];

/// The key of a webhook with this text. `None` stands for the seat's shared history.
pub fn of(company: &Company, hook: &Hook, text: &str) -> Option<ConversationKey> {
    let name = &hook.integration;
    let integration = company.integrations.get(name)?;
    let values = match (&integration.conversation, integration.scheme) {
        (Some(KeySource::Shared), _) => return None,
        (Some(source), _) => values(source, text),
        (None, Scheme::Slack) => slack_values(hook, text),
        // This scheme is the default, so a sender of the operator's own has it too.
        (None, Scheme::Github) if first_value(text, &["/sender/login", "/repository/full_name"]).is_none() => {
            return None;
        }
        (None, Scheme::Github) => github_values(hook, text),
        (None, Scheme::Gitlab) => gitlab_values(hook, text),
        (None, Scheme::Jira) => jira_values(text),
        // The object may be the customer itself, or a guest's payment or order.
        (None, Scheme::Stripe) => first_value(text, STRIPE_CUSTOMER).map(|customer| vec![customer]),
        (None, Scheme::Shopify) => first_value(text, SHOPIFY_CUSTOMER).map(|customer| vec![customer]),
        (None, _) => return None,
    };
    Some(values.map_or_else(|| own_conversation(hook), |values| ConversationKey::derived(name, &values)))
}

/// The key of a webhook that should name a conversation and does not, so that it shares nothing.
fn own_conversation(hook: &Hook) -> ConversationKey {
    let name = &hook.integration;
    let id = hook.delivery_id();
    tracing::info!(integration = name, id, "webhook_without_conversation");
    ConversationKey::derived(&format!("{name}/alone"), &Vec::from_iter(id.rsplit(':').next().map(str::to_owned)))
}

fn values(source: &KeySource, body: &str) -> Option<Vec<String>> {
    match source {
        KeySource::Shared => None,
        KeySource::SlackThread => SLACK_THREAD.iter().map(|pointers| first_value(body, pointers)).collect(),
        KeySource::GithubIssue => GITHUB_ISSUE.iter().map(|pointers| first_value(body, pointers)).collect(),
        KeySource::Pointers(pointers) => pointers.iter().map(|pointer| value_at(body, pointer)).collect(),
    }
}

/// The channel of an event, or else its user. A slash command is a form, and the others in its channel do not see it.
fn slack_values(hook: &Hook, body: &str) -> Option<Vec<String>> {
    if let Some(value) = first_value(body, SLACK_CHANNEL).or_else(|| first_value(body, &["/event/user", "/user/id"])) {
        return Some(vec![value]);
    }
    if !hook.is_form {
        return None;
    }
    let mut fields = form::fields(&hook.body)?;
    Some(vec![fields.remove("channel_id")?, fields.remove("user_id")?])
}

/// The issue, or else the repository and the kind of event. Security alerts must not reach the reply to a public comment.
fn github_values(hook: &Hook, body: &str) -> Option<Vec<String>> {
    if let Some(issue) = values(&KeySource::GithubIssue, body) {
        return Some(issue);
    }
    let mut values = vec![first_value(body, GITHUB_ISSUE[0])?];
    values.extend(hook.event.clone());
    // Each advisory has its own reporter.
    values.extend(value_at(body, "/repository_advisory/ghsa_id"));
    Some(values)
}

/// The issue. An internal or restricted comment is hidden from some of its readers.
fn jira_values(body: &str) -> Option<Vec<String>> {
    let mut values = vec![value_at(body, "/issue/key")?];
    if json_at(body, "/comment/jsdPublic") == Some("false") || value_at(body, "/comment/visibility/value").is_some() {
        values.push("internal".to_owned());
    }
    Some(values)
}

/// The project, and the issue or merge request. GitLab numbers those two kinds apart.
fn gitlab_values(hook: &Hook, body: &str) -> Option<Vec<String>> {
    let mut values = vec![value_at(body, "/project/path_with_namespace")?];
    let own_kind = value_at(body, "/object_kind").map(|kind| kind.replace("work_item", "issue"));
    for kind in ["issue", "merge_request"] {
        let is_own = own_kind.as_deref() == Some(kind);
        let object = if is_own { "object_attributes" } else { kind };
        if let Some(number) = value_at(body, &format!("/{object}/iid")) {
            values.extend([kind.to_owned(), number]);
        }
    }
    // An internal note is hidden from some readers of its issue.
    if hook.event.as_deref().is_some_and(|event| event.starts_with("Confidential")) {
        values.push("confidential".to_owned());
    }
    Some(values)
}

fn first_value(body: &str, pointers: &[&str]) -> Option<String> {
    pointers.iter().find_map(|pointer| value_at(body, pointer))
}

/// The text or number at a JSON pointer. A number keeps its digits, because rounding would join two ids. So
/// would a text with a damaged character.
fn value_at(body: &str, pointer: &str) -> Option<String> {
    let value = json_at(body, pointer)?;
    if value.starts_with(|first: char| first.is_ascii_digit() || first == '-') {
        return Some(value.to_owned());
    }
    let text: String = serde_json::from_str(value).ok()?;
    (!text.trim().is_empty() && !text.contains(char::REPLACEMENT_CHARACTER)).then_some(text)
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

    #[test]
    fn event_of_a_known_service_has_the_key_of_its_channel_issue_or_customer() {
        let repository = json!({"full_name": "a/b"});
        let project = json!({"path_with_namespace": "a/b"});
        let advisory = json!({"repository": repository, "repository_advisory": {"ghsa_id": "GHSA-1"}});
        let jira = |comment| json!({"issue": {"key": "HELP-7"}, "comment": comment});
        let seven = json!({"iid": 7, "number": 7});
        let gitlab = |kind: &str, object: &str| json!({"project": project, "object_kind": kind, object: seven});
        for (scheme, event, body, key) in [
            ("slack", "", json!({"event": {"channel": "D1", "user": "U1", "ts": "1.1"}}), Some("i:D1")),
            ("slack", "", json!({"event": {"item": {"channel": "C1"}, "user": "U1"}}), Some("i:C1")),
            ("slack", "", json!({"type": "view_submission", "user": {"id": "U1"}}), Some("i:U1")),
            ("slack", "", json!({}), Some("i/alone:hook-1")),
            ("github", "", json!({"repository": repository, "issue": seven}), Some("i:a/b:7")),
            ("github", "push", json!({"repository": repository}), Some("i:a/b:push")),
            ("github", "report", advisory, Some("i:a/b:report:GHSA-1")),
            ("github", "sponsorship", json!({"sender": {"login": "eve"}}), Some("i/alone:hook-1")),
            ("github", "", json!({"text": "The build failed."}), None),
            ("gitlab", "", gitlab("issue", "object_attributes"), Some("i:a/b:issue:7")),
            ("gitlab", "", gitlab("note", "issue"), Some("i:a/b:issue:7")),
            ("gitlab", "Confidential Note Hook", gitlab("note", "issue"), Some("i:a/b:issue:7:confidential")),
            ("gitlab", "", gitlab("note", "merge_request"), Some("i:a/b:merge_request:7")),
            ("gitlab", "", gitlab("pipeline", "object_attributes"), Some("i:a/b")),
            ("gitlab", "System Hook", json!({"email": "eve@example.com"}), Some("i/alone:hook-1")),
            ("jira", "", jira(json!({"jsdPublic": true})), Some("i:HELP-7")),
            ("jira", "", jira(json!({"jsdPublic": false})), Some("i:HELP-7:internal")),
            ("jira", "", jira(json!({"visibility": {"value": "Administrators"}})), Some("i:HELP-7:internal")),
            ("jira", "", json!({"comment": {"body": "hi"}}), Some("i/alone:hook-1")),
            ("stripe", "", json!({"related_object": {"id": "acct_1"}}), Some("i:acct_1")),
            ("shopify", "", json!({"customer_id": 65}), Some("i:65")),
            ("shopify", "", json!({"customerId": "gid://shopify/Customer/65"}), Some("i/alone:hook-1")),
            ("stripe", "", json!({"data": {"object": {"id": "ch_1", "customer": "cus_1"}}}), Some("i:cus_1")),
            ("stripe", "", json!({"data": {"object": {"id": "ch_1", "customer": null}}}), Some("i:ch_1")),
            ("shopify", "", json!({"id": 1, "customer": {"id": 2}}), Some("i:2")),
            ("standard_webhooks", "", json!({"id": 1}), None),
        ] {
            let event = Some(event.to_owned());
            let hook = Hook { integration: "i".into(), id: "hook-1".into(), event, ..Hook::default() };
            let integration = json!({"seat": "ada", "signing_secret": "s", "scheme": scheme});
            let mut document = json!({"name": "acme", "roles": {"ada": {}}, "integrations": {"i": integration}});
            let found = of(&Company::adopt(&document).unwrap(), &hook, &body.to_string());
            assert_eq!(found.as_ref().map(ConversationKey::as_str), key, "{scheme}: {body}");
            document["integrations"]["i"]["conversation"] = "shared".into();
            assert_eq!(of(&Company::adopt(&document).unwrap(), &hook, &body.to_string()), None);
        }
    }

    #[test]
    fn slash_command_belongs_to_its_user_in_its_channel() {
        let hook = Hook { is_form: true, body: "channel_id=C1&user_id=U1&text=hi".into(), ..Hook::default() };
        assert_eq!(slack_values(&hook, "channel_id=C1\nuser_id=U1\ntext=hi").unwrap(), ["C1", "U1"]);
    }

    /// `Müller` and `Möller` in Latin-1 both read as this.
    #[test]
    fn text_with_a_damaged_character_names_no_conversation() {
        assert_eq!(value_at("{\"customer\": \"M\u{fffd}ller\"}", "/customer"), None);
    }

    #[test]
    fn pointer_reads_only_a_text_or_a_whole_number() {
        let body = r#" {"a/b": [{"id": 123456789012345678901234}], "n": null, "e": " ", "t": true, "s": "\u00fc"}"#;
        assert_eq!(
            ["/a~1b/0/id", "/s"].map(|pointer| value_at(body, pointer).unwrap()),
            ["123456789012345678901234", "ü"]
        );
        for pointer in ["/a~1b", "/a~1b/0", "/a~1b/1", "/n", "/e", "/t", "/s/x", "/absent"] {
            assert_eq!(value_at(body, pointer), None, "{pointer}");
        }
    }
}
