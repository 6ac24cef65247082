//! Decides whether a verified webhook is worth a turn.
//!
//! Uses the integration's `events` and `own_posts`. Tests: `inbox/tests/senders.rs`.

use coordproto::company::{Company, Scheme};
use coordproto::record::delivery::Posted;

use super::senders::Members;

/// Whether the seat gets a webhook with this text.
pub(crate) fn is_wanted(company: &Company, posted: &Posted, text: &str) -> bool {
    let (name, event) = (&posted.hook.integration, posted.event.as_deref());
    let scheme = company.integrations.get(name).map(|integration| integration.scheme);
    if scheme == Some(Scheme::Slack) && !company.takes_own_posts(name) && is_own_post(&Members::of(text)) {
        return false;
    }
    let Some(events) = company.events(name) else { return (scheme, event) != (Some(Scheme::Github), Some("ping")) };
    let Some(event) = event else { return false };
    let body = Members::of(text);
    let action = match scheme {
        Some(Scheme::Slack) => body.object("event").text("subtype"),
        Some(Scheme::Gitlab) => body.object("object_attributes").text("action"),
        _ => body.text("action"),
    };
    let with_action = action.map(|action| format!("{event}.{action}"));
    events.iter().any(|wanted| wanted == event || Some(wanted) == with_action.as_ref())
}

/// Whether Slack reports a message of the app itself, or a change of one. A reply to it would be reported too.
fn is_own_post(body: &Members<'_>) -> bool {
    let (app, event) = (body.text("api_app_id"), body.object("event"));
    let bot = body
        .first("authorizations")
        .filter(|granted| granted.is_true("is_bot"))
        .and_then(|granted| granted.text("user_id"));
    let is_own = |post: &Members<'_>| {
        post.text("app_id") == app
            || post.object("bot_profile").text("app_id") == app
            || (bot.is_some() && post.text("user") == bot)
    };
    let is_post = matches!(event.text("type").as_deref(), Some("message" | "app_mention"));
    is_post && app.is_some() && [event.object("message"), event.object("previous_message"), event].iter().any(is_own)
}
