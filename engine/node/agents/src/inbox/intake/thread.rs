//! Reads what a Slack event in a channel means for an integration with `follow_threads`.
//!
//! Uses the event's body. Tests: `engine/node/src/tests/inbox/threads.rs`.

use nodeproto::company::{Company, is_own_slack_post};
use nodeproto::record::delivery::Hook;

use super::senders::field;

/// The subtypes of a `message` that was just posted. The others report changes, deletions, joins and the like.
const NEW_POSTS: [&str; 4] = ["bot_message", "file_share", "me_message", "thread_broadcast"];

/// The subtypes that report a change of a post.
const CHANGES: [&str; 2] = ["message_changed", "message_deleted"];

/// The kinds of conversation in which every message is for the app.
const DIRECT: [&str; 2] = ["im", "app_home"];

/// An event in a channel, and its thread.
pub struct ThreadEvent {
    pub channel: String,
    /// The `ts` of the thread's first message.
    pub thread: String,
    pub kind: ThreadEventKind,
    /// Whether it is a new post below the thread's first message.
    pub is_new_reply: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ThreadEventKind {
    /// It mentions the app.
    Mention,
    /// The app itself has posted it.
    OwnPost,
    /// It begins a thread without either, or is no post at all.
    Unrelated,
    /// It is for the seat only if that follows the thread.
    Other,
}

/// `None` for an event to which `follow_threads` does not apply, such as a direct message or a reaction.
pub fn of(company: &Company, hook: &Hook, body: &str) -> Option<ThreadEvent> {
    let integration = company.integrations.get(&hook.integration)?;
    let event = hook.event.as_deref().filter(|_| integration.follow_threads)?;
    let at = |pointer: &str| field(body, pointer);
    let is_direct = || at("/event/channel_type").is_some_and(|kind| DIRECT.contains(&kind.as_str()));
    if !["message", "app_mention"].contains(&event) || is_direct() {
        return None;
    }
    // An edit has the post under `message`, and a deletion under `previous_message`.
    let pointers = ["/event/message", "/event/previous_message", "/event"];
    let post = pointers.into_iter().find(|pointer| at(&format!("{pointer}/ts")).is_some())?;
    let own_time = at(&format!("{post}/ts"))?;
    let thread = at(&format!("{post}/thread_ts")).unwrap_or_else(|| own_time.clone());
    let subtype = at("/event/subtype");
    let is_new = subtype.as_deref().is_none_or(|subtype| NEW_POSTS.contains(&subtype));
    let is_change = subtype.as_deref().is_some_and(|subtype| CHANGES.contains(&subtype));
    let text = at(&format!("{post}/text")).unwrap_or_default();
    let app = at("/authorizations/0/user_id").filter(|_| at("/authorizations/0/is_bot").as_deref() == Some("true"));
    let names_app = app.is_some_and(|app| text.contains(&format!("<@{app}>")) || text.contains(&format!("<@{app}|")));
    let kind = if event == "message" && !is_new && !is_change {
        ThreadEventKind::Unrelated
    } else if is_new && is_own_slack_post(at) {
        ThreadEventKind::OwnPost
    } else if event == "app_mention" || names_app {
        ThreadEventKind::Mention
    } else if is_new && thread == own_time {
        ThreadEventKind::Unrelated
    } else {
        ThreadEventKind::Other
    };
    Some(ThreadEvent { channel: at("/event/channel")?, is_new_reply: is_new && thread != own_time, thread, kind })
}
