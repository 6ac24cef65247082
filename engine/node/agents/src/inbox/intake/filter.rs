//! Decides whether a verified webhook is worth a turn.
//!
//! Uses the integration's `events` and `ignore`. Tests: in this file, and `engine/node/src/tests/inbox/senders.rs`.

use nodeproto::company::{Company, Scheme};
use nodeproto::record::delivery::Hook;

use super::form;
use super::senders::{field, json_at};

/// Why the seat does not get a webhook with this text. `events` need not name a reply that `follow_threads` decides on.
pub fn why_filtered(company: &Company, hook: &Hook, text: &str, is_thread_reply: bool) -> Option<String> {
    let name = &hook.integration;
    let event = hook.event.as_deref();
    let integration = company.integrations.get(name)?;
    let scheme = integration.scheme;
    let is_named = |wanted: &[String], event| spellings(scheme, event, text).iter().any(|name| wanted.contains(name));
    let is_ping = (scheme, event) == (Scheme::Github, Some("ping"));
    let is_taken = match integration.events.as_deref() {
        Some(wanted) if event.is_some_and(|event| is_named(wanted, event)) => true,
        wanted => !is_ping && wanted.is_none_or(|wanted| wanted.iter().any(|name| name == "*")),
    };
    if !is_taken && !is_thread_reply {
        return Some(match event {
            Some(event) => format!("`events` does not take this {event}"),
            None => "it names no event".to_owned(),
        });
    }
    let is_form = hook.is_form && !text.trim_start().starts_with(['{', '[']);
    let form = if is_form { form::fields(&hook.body) } else { None };
    let rule = company.ignoring_rule(name, |pointer| match &form {
        Some(fields) => fields.get(&pointer[1..]).filter(|value| !value.is_empty()).cloned(),
        None => field(text, pointer),
    })?;
    Some(format!("it matches {rule}"))
}

/// What identifies a Slack mention, or one edit of it. Slack reports it as `message` and as `app_mention`, with two ids.
pub fn mention(company: &Company, hook: &Hook, text: &str) -> Option<String> {
    let is_slack = company.integrations.get(&hook.integration)?.scheme == Scheme::Slack;
    let kind = hook.event.as_deref().filter(|kind| is_slack && ["message", "app_mention"].contains(kind))?;
    let event = json_at(text, "/event")?;
    let (post, edit) = match json_at(event, "/message") {
        Some(changed) => (changed, field(changed, "/edited/ts")?),
        None => (event, field(event, "/edited/ts").unwrap_or_default()),
    };
    // Other messages have no second report, and cost no claim.
    if kind == "message" && !post.contains("<@") && !field(post, "/text")?.contains("<@") {
        return None;
    }
    Some(format!("{} {} {edit}", field(event, "/channel")?, field(post, "/ts")?))
}

/// The entries of `events` that take this webhook. Some senders name a subscription otherwise than its event.
fn spellings(scheme: Scheme, event: &str, body: &str) -> Vec<String> {
    let mut names = vec![event.to_owned()];
    let action_pointer = match scheme {
        Scheme::Slack => {
            if let Some(kind) = field(body, "/event/channel_type")
                && event == "message"
            {
                names.push(match &*kind {
                    "channel" | "group" => format!("message.{kind}s"),
                    _ => format!("message.{kind}"),
                });
            }
            "/event/subtype"
        }
        Scheme::Gitlab => {
            let kind = event.trim_end_matches(" Hook").to_ascii_lowercase().replace(' ', "_");
            names.extend([format!("{kind}_events"), format!("{kind}s_events"), kind]);
            if let Some(kind) = field(body, "/object_kind")
                && event == "Job Hook"
            {
                names.push(kind);
            }
            "/object_attributes/action"
        }
        Scheme::Shopify => {
            names.push(event.to_ascii_uppercase().replace('/', "_"));
            "/action"
        }
        _ => "/action",
    };
    if let Some(action) = field(body, action_pointer) {
        names.extend(Vec::from_iter(names.iter().map(|name| format!("{name}.{action}"))));
    }
    names
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn event_has_the_name_of_its_subscription_and_no_other() {
        let slack = |kind: &str| (Scheme::Slack, "message", json!({"event": {"channel_type": kind}}));
        let gitlab = |event| (Scheme::Gitlab, event, json!({"object_attributes": {"action": "open"}}));
        for ((scheme, event, body), own, other) in [
            (slack("im"), "message.im", "message.mpim"),
            (slack("channel"), "message.channels", "message.im"),
            (slack("group"), "message.groups", "message.channels"),
            (gitlab("Merge Request Hook"), "merge_request.open", "merge_request.close"),
            ((Scheme::Gitlab, "Job Hook", json!({"object_kind": "build"})), "build", "pipeline"),
            (gitlab("Issue Hook"), "issues_events", "note_events"),
            (gitlab("Tag Push Hook"), "tag_push_events", "push_events"),
            ((Scheme::Shopify, "orders/create", json!({})), "ORDERS_CREATE", "ORDERS_PAID"),
        ] {
            let names = spellings(scheme, event, &body.to_string());
            assert_eq!([event, own, other].map(|name| names.contains(&name.to_owned())), [true, true, false], "{own}");
        }
    }
}
