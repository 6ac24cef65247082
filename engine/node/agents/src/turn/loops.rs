//! Recognises the webhooks that only report a seat's own posts, so that the seat does not answer itself without end.
//!
//! It compares texts, because by their times a loop and a busy sender look alike. It sends no request. Tests: in this file,
//! and `turn/tests/loops.rs`.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use crewlet_state::observe::faults::Faults;
use jiff::Timestamp;
use nodeproto::fault::Kind;
use nodeproto::record::delivery::Delivery;
use parking_lot::Mutex;
use serde_json::Value;

use super::history::words;

/// How many of its own posts in a row come back to a seat before that is a loop.
const LOOP_DEPTH: u32 = 5;

/// How soon after a post its webhook arrives, and how long the fault outlasts a loop.
const LOOP_WINDOW: Duration = Duration::from_secs(5 * 60);

/// How many posts the node remembers.
const REMEMBERED_POSTS: usize = 4096;

/// How many texts of its turn's webhooks a post remembers.
const REMEMBERED_HEARD: usize = 256;

/// How many characters of a post are compared for a loop. A tool may append a signature.
const COMPARED_CHARS: usize = 64;

/// A person may write a shorter comment, such as "Thank you", with the same words as the agent.
const DISTINCTIVE_CHARS: usize = 32;

/// How the names of fields with a post end. Other fields, such as ids and titles, return in ordinary webhooks too.
const POST_FIELDS: [&str; 6] = ["body", "text", "note", "comment", "message", "content"];

/// Where GitHub, GitLab and Jira name the author of an event, and where they put a comment.
const AUTHORS: [&str; 3] = ["/sender/login", "/user/username", "/comment/author/accountId"];
const COMMENTS: [&str; 3] = ["/comment/body", "/review/body", "/object_attributes/note"];

/// Where they name the issue or the pull request of an event.
const ISSUES: [&str; 5] = ["/issue/number", "/pull_request/number", "/issue/iid", "/merge_request/iid", "/issue/key"];

/// The actions by which GitHub reports a text. Its other events only carry one, such as the body of a labelled issue.
const WRITING_ACTIONS: [&str; 4] = ["created", "edited", "opened", "submitted"];

/// Why a webhook needs no turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Echo {
    /// It reports a comment that the seat has just written, word for word.
    OwnComment,
    /// It carries a post of the seat and no new text, as did the webhooks that led to that post.
    Loop,
}

/// The digests of a text, without its white space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TextDigests {
    start: u64,
    /// Only a distinctive text has one.
    whole: Option<u64>,
}

/// A text that an agent wrote, and gave to a tool.
struct OwnPost {
    seat: u64,
    text: TextDigests,
    at: Timestamp,
    /// The starts of the texts in its turn's webhooks. The webhook that reports the post may repeat them.
    heard: Arc<BTreeSet<u64>>,
    /// The issues of its turn's webhooks.
    issues: Arc<BTreeSet<u64>>,
    /// The echo that its turn answered.
    cause: Option<PostReport>,
    /// The last webhook that has reported it. A service may do that twice, but the same text of another author is no report.
    report: Option<PostReport>,
}

/// A webhook that reports a post.
#[derive(Clone, Copy)]
struct PostReport {
    delivery: u64,
    author: Option<u64>,
    /// How many posts in a row have come back from this author, with this one.
    depth: u32,
}

/// The recent posts of this node's seats.
#[derive(Default)]
pub(crate) struct LoopDetector {
    posts: Mutex<VecDeque<OwnPost>>,
}

impl LoopDetector {
    /// Remembers the posts in a tool call of the turn with these deliveries, before the call is made.
    pub(crate) fn note_call(&self, seat: &str, deliveries: &[Delivery], arguments: &str, now: Timestamp) {
        let written = texts_in(&serde_json::from_str(arguments).unwrap_or_default());
        if written.is_empty() {
            return;
        }
        let webhooks = Vec::from_iter(deliveries.iter().filter(|webhook| webhook.from.starts_with("webhook:")));
        let bodies = Vec::from_iter(webhooks.iter().map(|webhook| body_of(webhook)));
        let issues = Arc::new(BTreeSet::from_iter(bodies.iter().filter_map(issue_of)));
        let heard = BTreeSet::from_iter(bodies.iter().flat_map(texts_in).map(|text| text.start));
        let remembered = Arc::new(BTreeSet::from_iter(heard.iter().copied().take(REMEMBERED_HEARD)));
        let ids = BTreeSet::from_iter(webhooks.iter().map(|webhook| digest(&webhook.id)));
        let seat = digest(&seat);

        let mut posts = self.posts.lock();
        let is_echoed =
            |post: &&OwnPost| post.seat == seat && post.report.is_some_and(|report| ids.contains(&report.delivery));
        let cause = posts.iter().filter(is_echoed).filter_map(|post| post.report).max_by_key(|report| report.depth);
        let echoed = BTreeSet::from_iter(posts.iter().filter(is_echoed).map(|post| post.text.start));
        for text in written {
            // A text that the agent only passes on is its sender's, who may repeat it.
            if !heard.contains(&text.start) || echoed.contains(&text.start) {
                let heard = remembered.clone();
                posts.push_back(OwnPost { seat, text, at: now, heard, issues: issues.clone(), cause, report: None });
            }
        }
        let excess = posts.len().saturating_sub(REMEMBERED_POSTS);
        posts.drain(..excess);
    }

    /// Notes which post a webhook reports, and says whether it needs no turn. A second call gives the same answer.
    pub(super) fn judge(&self, seat: &str, webhook: &Delivery) -> Option<Echo> {
        let seat = digest(&seat);
        let delivery = digest(&webhook.id);
        let is_recent =
            |post: &OwnPost| post.seat == seat && webhook.at.duration_since(post.at).unsigned_abs() < LOOP_WINDOW;
        if !self.posts.lock().iter().any(is_recent) {
            return None;
        }
        let body = body_of(webhook);
        let text_at = |pointers: [&str; 3]| pointers.iter().find_map(|pointer| body.pointer(pointer)?.as_str());
        let author = text_at(AUTHORS).map(|author| digest(&author));
        if author.is_some() && body["action"].as_str().is_some_and(|action| !WRITING_ACTIONS.contains(&action)) {
            return None;
        }
        let is_same_sender =
            |report: PostReport| report.delivery == delivery || (author.is_some() && report.author == author);
        let may_be_reported = |post: &OwnPost| is_recent(post) && post.report.is_none_or(is_same_sender);
        let comment =
            text_at(COMMENTS).filter(|_| author.is_some()).and_then(TextDigests::of).and_then(|text| text.whole);
        let carried = BTreeSet::from_iter(texts_in(&body).into_iter().map(|text| text.start));

        let mut posts = self.posts.lock();
        let own = BTreeSet::from_iter(posts.iter().filter(|post| post.seat == seat).map(|post| post.text.start));
        let is_comment = |post: &OwnPost| comment.is_some() && post.text.whole == comment;
        // A customer's message may come with the earlier posts of its thread.
        let has_no_new_text = |post: &OwnPost| {
            carried.contains(&post.text.start)
                && carried.iter().all(|start| own.contains(start) || post.heard.contains(start))
        };
        let reported =
            posts.iter_mut().filter(|post| may_be_reported(post) && (is_comment(post) || has_no_new_text(post)));
        let post = reported
            .max_by_key(|post| (post.report.is_some_and(|report| report.delivery == delivery), is_comment(post)))?;
        let depth = 1 + post.cause.filter(|cause| cause.author == author).map_or(0, |cause| cause.depth);
        post.report = Some(PostReport { delivery, author, depth });
        // On another issue than the agent's, a person may have written the same.
        let is_elsewhere =
            issue_of(&body).is_some_and(|issue| !post.issues.is_empty() && !post.issues.contains(&issue));
        if is_comment(post) && !is_elsewhere {
            Some(Echo::OwnComment)
        } else {
            (depth >= LOOP_DEPTH).then_some(Echo::Loop)
        }
    }

    /// Forgets the post that a webhook reports. The webhook then counts as an ordinary one.
    pub(crate) fn forget_echo(&self, seat: &str, webhook: &Delivery) {
        let seat = digest(&seat);
        let delivery = digest(&webhook.id);
        self.posts
            .lock()
            .retain(|post| post.seat != seat || post.report.is_none_or(|report| report.delivery != delivery));
    }
}

/// Raises the fault `webhook_loop` for an integration.
pub(super) fn raise_fault(faults: &Faults, seat: &str, integration: &str) {
    let detail = format!("the seat {seat} has answered its own posts. Add their author to the integration's `ignore`");
    faults.raise_for(LOOP_WINDOW, Kind::WebhookLoop, integration, detail);
}

impl TextDigests {
    /// `None` for an empty text.
    fn of(text: &str) -> Option<TextDigests> {
        let letters = String::from_iter(text.split_whitespace());
        let start = String::from_iter(letters.chars().take(COMPARED_CHARS));
        let whole = (start.chars().count() >= DISTINCTIVE_CHARS).then(|| digest(&letters));
        (!start.is_empty()).then(|| TextDigests { start: digest(&start), whole })
    }
}

/// Null for a body that is not JSON.
fn body_of(webhook: &Delivery) -> Value {
    serde_json::from_str(words::split(&webhook.text).1).unwrap_or_default()
}

fn issue_of(body: &Value) -> Option<u64> {
    ISSUES.iter().find_map(|pointer| body.pointer(pointer)).map(|issue| digest(&issue.to_string()))
}

/// The texts in the fields that may have a post.
fn texts_in(whole: &Value) -> BTreeSet<TextDigests> {
    let mut found = BTreeSet::new();
    let mut open = vec![("", whole)];
    while let Some((name, value)) = open.pop() {
        match value {
            Value::Object(fields) => open.extend(fields.iter().map(|(name, value)| (name.as_str(), value))),
            Value::Array(items) => open.extend(items.iter().map(|item| (name, item))),
            Value::String(text) if POST_FIELDS.iter().any(|end| name.to_ascii_lowercase().ends_with(end)) => {
                found.extend(TextDigests::of(text));
            }
            _ => {}
        }
    }
    found
}

fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The webhook of a turn, and the reply that the agent posts.
    type Script = fn(u32) -> (Value, String);

    fn comment(author: &str, text: &str) -> Value {
        json!({"action": "created", "sender": {"login": author}, "issue": {"body": "Help"}, "comment": {"body": text}})
    }

    fn long(turn: u32) -> String {
        format!("Reply {turn}: the build fails because the disk of its runner is full, so please free some space.")
    }

    /// The first of a hundred webhooks that gets no turn.
    fn first_echo(script: Script) -> Option<(u32, Echo)> {
        let loops = LoopDetector::default();
        let at = Timestamp::UNIX_EPOCH;
        (0..100).find_map(|turn| {
            let (body, reply) = script(turn);
            let text = format!("Event: issue_comment\n{body}");
            let webhook = Delivery { id: turn.to_string(), from: "webhook:code".into(), text, at };
            assert_eq!(loops.judge("bob", &webhook), None);
            let echo = loops.judge("ada", &webhook);
            assert_eq!(loops.judge("ada", &webhook), echo);
            loops.note_call("ada", &[webhook], &json!({"repo": "shop", "body": reply}).to_string(), at);
            Some((turn, echo?))
        })
    }

    #[test]
    fn distinctive_comment_of_the_agent_gets_no_turn() {
        let senders: [Script; 3] = [
            |turn| (comment("bot", &long(turn)), long(turn + 1)),
            |turn| (json!({"user": {"username": "bot"}, "object_attributes": {"note": long(turn)}}), long(turn + 1)),
            |turn| (json!({"comment": {"author": {"accountId": "7"}, "body": long(turn)}}), long(turn + 1)),
        ];
        for script in senders {
            assert_eq!(first_echo(script), Some((1, Echo::OwnComment)));
        }
    }

    /// GitHub reports a review as `submitted`, and then as `edited`.
    #[test]
    fn comment_is_the_agents_own_in_each_of_its_reports_and_only_on_its_issue() {
        let loops = LoopDetector::default();
        let at = Timestamp::UNIX_EPOCH;
        let webhook = |id: &str, author: &str, issue: u32, text: &str| {
            let body =
                json!({"sender": {"login": author}, "pull_request": {"number": issue}, "review": {"body": text}});
            Delivery { id: id.to_owned(), from: "webhook:code".into(), text: format!("Event: review\n{body}"), at }
        };
        for turn in [1, 2] {
            loops.note_call(
                "ada",
                &[webhook("asked", "eve", 11, "Why?")],
                &json!({"body": long(turn)}).to_string(),
                at,
            );
        }
        for id in ["submitted", "edited"] {
            assert_eq!(loops.judge("ada", &webhook(id, "bot", 11, &long(1))), Some(Echo::OwnComment), "{id}");
        }
        assert_eq!(loops.judge("ada", &webhook("elsewhere", "carol", 12, &long(2))), None);
    }

    #[test]
    fn other_posts_that_keep_coming_back_are_a_loop() {
        let loops: [Script; 4] = [
            |turn| (comment("bot", &format!("Reply {turn}")), format!("Reply {}", turn + 1)),
            |turn| (comment("bot", if turn == 0 { "Help" } else { "Thanks" }), "Thanks".into()),
            |turn| (comment("bot", &format!("{} -- sent by a tool", long(turn))), long(turn + 1)),
            |turn| (json!({"text": long(turn)}), long(turn + 1)),
        ];
        for script in loops {
            assert_eq!(first_echo(script), Some((LOOP_DEPTH, Echo::Loop)));
        }
    }

    #[test]
    fn busy_sender_gets_every_turn() {
        let ordinary: [Script; 8] = [
            |turn| (comment("eve", &format!("Question {turn}")), "Thanks".into()),
            |_| (comment("monitor", &long(0)), long(0)),
            |turn| (comment("eve", &format!("> {}\nWhy?", long(turn))), long(turn + 1)),
            // The agent answers each of its posts once.
            |turn| (comment("bot", &format!("Post {turn}")), format!("Post {}", turn + 1 + turn % 2 * 1000)),
            // Many people write what the agent writes.
            |turn| (comment(&format!("user{turn}"), if turn == 0 { "Help" } else { "Thanks" }), "Thanks".into()),
            // A help desk sends the last reply with each message.
            |turn| (json!({"text": format!("Question {turn}"), "last_message": long(turn)}), long(turn + 1)),
            // The agent rewrites a description after each push.
            |turn| {
                let push = json!({"action": "synchronize", "sender": {"login": "eve"}, "pull": {"body": long(turn)}});
                (push, long(turn + 1))
            },
            // A job's result comes with its order, and the agent then only reports it.
            |turn| (json!({"message": long(turn), "result": turn}), long(turn + 1 + turn % 2 * 1000)),
        ];
        for (nth, script) in ordinary.into_iter().enumerate() {
            assert_eq!(first_echo(script), None, "{nth}");
        }
    }
}
