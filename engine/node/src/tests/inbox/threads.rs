//! A Slack integration with `follow_threads`.

use serde_json::Value;

use super::webhooks::Door;
use super::*;

/// A message in the channel C1, with its `ts` and the `thread_ts` of a reply. The app's user is U9.
fn post(user: &str, times: &[&str], text: &str) -> Value {
    let mut event = json!({"type": "message", "channel": "C1", "channel_type": "channel", "user": user, "text": text});
    for (name, time) in ["ts", "thread_ts"].into_iter().zip(times) {
        event[name] = (*time).into();
    }
    event
}

fn with(mut event: Value, name: &str, value: &str) -> Value {
    event[name] = value.into();
    event
}

impl Door {
    async fn report(&self, integration: &str, event: &Value) {
        let id = format!("Ev{}", self.fleet.env.random());
        let app = json!([{"user_id": "U9", "is_bot": true}]);
        self.slack(integration, &json!({"event_id": id, "event": event, "authorizations": app})).await;
    }

    /// The texts of the events that have reached the seat.
    async fn texts(&self) -> Vec<String> {
        let text = |delivery: String| {
            let body: Value = serde_json::from_str(delivery.split_once('\n').unwrap().1).unwrap();
            body["event"]["text"].as_str().unwrap_or("an edit").to_owned()
        };
        self.handled().await.into_iter().map(text).collect()
    }
}

fn busy_channel() -> Vec<Value> {
    let mention = post("U1", &["3", "1"], "<@U9> help");
    vec![
        post("U1", &["1"], "lunch?"),
        post("U2", &["2", "1"], "before the mention"),
        mention.clone(),
        with(mention, "type", "app_mention"),
        post("U2", &["4", "1"], "after the mention"),
        with(post("U2", &["5", "1"], "in another channel"), "channel", "C2"),
        post("U9", &["6"], "a post of the app"),
        post("U2", &["7", "6"], "below that post"),
        post("U2", &["8"], "<@U3> is not the app"),
        post("U3", &["9", "8"], "in the thread of others"),
    ]
}

#[tokio::test(start_paused = true)]
async fn seat_gets_mentions_and_the_later_replies_in_its_own_threads() {
    for integration in ["threads", "mentioned_threads"] {
        for is_one_batch in [true, false] {
            let door = Door::new().await;
            let mut texts = Vec::new();
            for event in busy_channel() {
                door.report(integration, &event).await;
                if !is_one_batch {
                    texts.extend(door.texts().await);
                }
            }
            texts.extend(door.texts().await);
            assert_eq!(texts, ["<@U9> help", "after the mention", "below that post"], "{integration}, {is_one_batch}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn events_and_ignore_still_apply_and_a_direct_message_needs_no_thread() {
    let door = Door::new().await;
    let edit = |thread: &str| {
        let edited = post("U1", &["9", thread], "changed");
        json!({"type": "message", "subtype": "message_changed", "channel": "C1", "ts": "10", "message": edited})
    };
    let direct = with(post("U1", &["5"], "direct"), "channel_type", "im");
    for (integration, event, is_taken) in [
        ("threads", post("U666", &["1"], "<@U9> from an ignored user"), false),
        ("threads", post("U1", &["2", "1"], "below it"), false),
        ("threads", post("U1", &["3"], "<@U9|ada> hello"), true),
        ("threads", post("U666", &["4", "3"], "an ignored reply"), false),
        ("threads", edit("3"), true),
        ("threads", edit("1"), false),
        ("threads", with(edit("3"), "subtype", "message_replied"), false),
        ("threads", with(post("U1", &["11"], "set the topic: ask <@U9>"), "subtype", "channel_topic"), false),
        ("mentioned_threads", edit("3"), false),
        ("threads", direct.clone(), true),
        ("mentioned_threads", direct, false),
        ("chat", post("U1", &["2", "1"], "without the setting"), true),
    ] {
        door.report(integration, &event).await;
        assert_eq!(door.texts().await.len(), usize::from(is_taken), "{integration}: {event}");
    }
}

#[tokio::test(start_paused = true)]
async fn reply_waits_while_its_thread_is_unknown() {
    let door = Door::new().await;
    door.report("threads", &post("U1", &["1"], "<@U9> hello")).await;
    assert_eq!(door.texts().await.len(), 1);
    let env = door.fleet.env.clone();
    let answers_from = env.now() + Duration::from_secs(25);
    door.fleet.store.choose(move |call| match call.bucket.ends_with("follows") && env.now() < answers_from {
        true => Fault::DropRequest,
        false => Fault::None,
    });
    door.report("threads", &post("U1", &["2", "1"], "a reply")).await;
    assert_eq!(door.texts().await, ["a reply"]);
    assert!(door.fleet.env.now() >= answers_from);
}
