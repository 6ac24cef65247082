//! Raises the fault `webhook_loop` when a seat keeps answering webhooks that carry its own posts.
//!
//! It compares texts, because by their times a loop and a busy sender look alike. It sends no request. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use coordproto::fault::Kind;
use coordproto::record::delivery::Delivery;
use engine::env::Env;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;

use crate::observe::faults::Faults;

/// How many answers to its own posts in a row make a loop.
const LOOP_DEPTH: u32 = 5;

/// How long a post is remembered, and how long the fault outlasts the loop.
const LOOP_WINDOW: Duration = Duration::from_secs(5 * 60);

/// How many posts the node remembers.
const REMEMBERED_POSTS: usize = 4096;

/// How many characters of a post are compared. A tool may append a signature.
const COMPARED_CHARS: usize = 64;

/// How the names of fields with a post end. Other fields, such as ids and titles, return in ordinary webhooks too.
const POST_FIELDS: [&str; 6] = ["body", "text", "note", "comment", "message", "content"];

/// A text that an agent wrote, and gave to a tool.
struct Post {
    digest: u64,
    turn: u64,
    /// How many answers to own posts led to it.
    depth: u32,
    at: Timestamp,
}

/// The recent posts of this node's seats.
#[derive(Default)]
pub(crate) struct Loops {
    posts: Mutex<VecDeque<Post>>,
}

impl Loops {
    /// Notes a tool call of the turn with these deliveries, before the call is made.
    pub(crate) fn note_call(&self, env: &Env, faults: &Faults, seat: &str, deliveries: &[Delivery], arguments: &str) {
        let Some(integration) = self.looping(seat, deliveries, arguments, env.wall()) else { return };
        let detail = format!("the seat {seat} answers its own posts. Add their author to the integration's `ignore`");
        faults.raise_for(LOOP_WINDOW, Kind::WebhookLoop, integration, detail);
    }

    /// Remembers the posts of a call. Returns the integration whose loop the call continues.
    fn looping<'a>(&self, seat: &str, deliveries: &'a [Delivery], arguments: &str, now: Timestamp) -> Option<&'a str> {
        let webhooks = deliveries.iter().filter_map(|one| Some((one.from.strip_prefix("webhook:")?, one)));
        let turn = digest(&webhooks.clone().next()?.1.id);
        let written = Some(posts_in(seat, arguments)).filter(|written| !written.is_empty())?;
        let mut heard = BTreeMap::new();
        for (integration, Delivery { text, .. }) in webhooks {
            let found = posts_in(seat, super::history::words::split(text).1);
            heard.extend(found.into_iter().map(|digest| (digest, integration)));
        }
        let mut posts = self.posts.lock();
        posts.retain(|post| now.duration_since(post.at).unsigned_abs() < LOOP_WINDOW);
        let echoes = posts.iter().filter(|post| post.turn != turn);
        let echo = echoes.filter_map(|post| Some((post.depth + 1, *heard.get(&post.digest)?))).max();
        // A text that the agent only passes on is its sender's, who may repeat it.
        let is_own = |digest: &u64| !heard.contains_key(digest) || posts.iter().any(|post| post.digest == *digest);
        let own = Vec::from_iter(written.into_iter().filter(is_own));
        let depth = echo.map_or(0, |(depth, _)| depth);
        posts.extend(own.into_iter().map(|digest| Post { digest, turn, depth, at: now }));
        let excess = posts.len().saturating_sub(REMEMBERED_POSTS);
        posts.drain(..excess);
        echo.filter(|_| depth >= LOOP_DEPTH).map(|(_, integration)| integration)
    }
}

/// The digests of the posts in a JSON text.
fn posts_in(seat: &str, json: &str) -> BTreeSet<u64> {
    let whole: Value = serde_json::from_str(json).unwrap_or_default();
    let mut found = BTreeSet::new();
    let mut open = vec![("", &whole)];
    while let Some((name, value)) = open.pop() {
        match value {
            Value::Object(fields) => open.extend(fields.iter().map(|(name, value)| (name.as_str(), value))),
            Value::Array(items) => open.extend(items.iter().map(|item| (name, item))),
            Value::String(text) if POST_FIELDS.iter().any(|end| name.to_ascii_lowercase().ends_with(end)) => {
                let start: String = text.split_whitespace().flat_map(str::chars).take(COMPARED_CHARS).collect();
                found.extend((!start.is_empty()).then(|| digest(&(seat, start))));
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

    /// Runs a turn for each comment, which posts its reply twice.
    fn answer(env: &Env, turns: u32, comment_and_reply: impl Fn(u32) -> [String; 2]) -> (Loops, Faults) {
        let (loops, faults) = (Loops::default(), Faults::new(env.clone()));
        for turn in 0..turns {
            let [comment, reply] = comment_and_reply(turn);
            let text = format!("Event: issue_comment\n{}", json!({"repo": "shop", "comment": {"body": comment}}));
            let webhook = [Delivery { id: turn.to_string(), from: "webhook:code".into(), text, at: env.wall() }];
            for _ in 0..2 {
                loops.note_call(env, &faults, "ada", &webhook, &json!({"repo": "shop", "body": reply}).to_string());
            }
        }
        (loops, faults)
    }

    #[tokio::test(start_paused = true)]
    async fn seat_that_answers_its_own_posts_has_the_fault_until_it_stops() {
        let env = Env::seeded(1);
        let changing: fn(u32) -> [String; 2] = |turn| [turn, turn + 1].map(|number| format!("Reply {number}"));
        for texts in [changing, |turn| [if turn == 0 { "Help" } else { "Thanks" }, "Thanks"].map(String::from)] {
            assert_eq!(answer(&env, LOOP_DEPTH, texts).1.all(), []);
            let (_loops, faults) = answer(&env, LOOP_DEPTH + 1, texts);
            assert!(matches!(&faults.all()[..], [only] if only.kind == Kind::WebhookLoop && only.subject == "code"));
            env.sleep(LOOP_WINDOW + Duration::from_secs(1)).await;
            assert_eq!(faults.all(), []);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn busy_sender_raises_no_fault() {
        let ordinary: [fn(u32) -> [String; 2]; 4] = [
            |turn| [format!("Question {turn}"), "Thanks".into()],
            |_| ["The disk is full"; 2].map(String::from),
            |turn| [format!("> Reply {turn}\nWhy?"), format!("Reply {}", turn + 1)],
            // The agent answers each of its posts once.
            |turn| [format!("Post {turn}"), format!("Post {}", turn + 1 + turn % 2 * 1000)],
        ];
        for texts in ordinary {
            assert_eq!(answer(&Env::seeded(1), 100, texts).1.all(), []);
        }
    }
}
