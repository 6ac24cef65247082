//! What senders really send: forms, checks of the URL, and the agent's own posts.

use super::webhooks::Door;
use super::*;

const FORM: (&str, &str) = ("content-type", "application/x-www-form-urlencoded; charset=utf-8");

#[tokio::test(start_paused = true)]
async fn form_is_verified_as_sent_and_decoded_and_another_body_stays() {
    let door = Door::new().await;
    let cases = [
        ("payload=%7B%22title%22%3A%22M%C3%BCller+%26+1%2B1%22%7D", Some(r#"{"title":"Müller & 1+1"}"#)),
        ("command=%2Fask&text=how+many", Some("command=/ask\ntext=how many")),
        (r#"{"sum":"1+1=2"}"#, None),
        ("1+1", None),
        ("phone=%2B1555&name=M%C3%BCller+Ltd", Some("phone=+1555\nname=Müller Ltd")),
        ("phone=%2B1+555&text=rooms+1+2", Some("phone=+1 555\ntext=rooms 1 2")),
        ("text=+5+apples", Some("text= 5 apples")),
        ("text=order+42", Some("text=order 42")),
        ("text=M%C3%BCller+%F0%9F", Some("text=Müller \u{fffd}")),
    ];
    for (sent, _) in cases {
        door.signed("a", &[FORM], sent.as_bytes()).await;
    }
    assert_eq!(door.handled().await, cases.map(|(sent, read)| read.unwrap_or(sent)));
    door.signed("a", &[("content-type", "text/plain")], b"sum=a+b").await;
    assert_eq!(door.handled().await, ["sum=a+b"]);
}

#[tokio::test(start_paused = true)]
async fn integration_takes_the_events_that_it_names_and_otherwise_all_but_ping() {
    let door = Door::new().await;
    let sent = [("ping", "a"), ("push", "b"), ("issues", "opened"), ("issues", "closed"), ("star", "c")];
    for (integration, taken) in [("a", &sent[1..]), ("few", &sent[..3])] {
        for (event, action) in sent {
            let body = format!("payload=%7B%22action%22%3A%22{action}%22%7D");
            door.signed(integration, &[FORM, ("x-github-event", event)], body.as_bytes()).await;
        }
        let taken = taken.iter().map(|(event, action)| format!("Event: {event}\n{}", json!({"action": action})));
        assert_eq!(door.handled().await, Vec::from_iter(taken));
    }
    assert_eq!(door.skipped().await[0]["reason"], "filtered");
}

#[tokio::test(start_paused = true)]
async fn post_of_the_slack_app_itself_starts_a_turn_only_with_own_posts() {
    let door = Door::new().await;
    for (event, turns) in [
        (json!({"type": "message", "user": "U1"}), 1),
        (json!({"type": "message", "subtype": "file_share", "user": "U9"}), 0),
        (json!({"type": "message", "bot_id": "B2", "app_id": "A2"}), 1),
        (json!({"type": "message", "bot_id": "B1", "app_id": "A1"}), 0),
        (json!({"type": "message", "subtype": "message_changed", "message": {"bot_profile": {"app_id": "A1"}}}), 0),
    ] {
        let body = json!({"api_app_id": "A1", "event": event, "authorizations": [{"user_id": "U9", "is_bot": true}]});
        door.slack("chat", &body).await;
        assert_eq!(door.handled().await.len(), turns, "{event}");
        door.slack("alerts", &body).await;
        assert_eq!(door.handled().await.len(), 1, "{event}");
    }
}

#[tokio::test(start_paused = true)]
async fn webhook_that_matches_an_ignore_rule_gets_no_turn_and_is_counted() {
    let door = Door::new().await;
    let (fleet, control) = (&door.fleet, door.control.clone());
    let _verifying = tasks::spawn(async move { verify_webhooks(&control).await });
    let kept = [r#"{"sender":{"login":"eve"}}"#, "user=8", "plain"];
    let ignored = [r#"{"sender":{"login":"ada[bot]"}}"#, "payload=%7B%22user%22%3A7%7D", "text=a+b&user=7"];
    for body in kept.iter().chain(&ignored) {
        door.signed("picky", &[FORM], body.as_bytes()).await;
    }
    fleet.until("three are skipped", async || door.skipped().await.len() == 3).await;
    let counted = crate::duties::ingress::dropped(&fleet.env, &fleet.fleet_store).await.unwrap().of("picky").unwrap();
    assert_eq!((counted.count, counted.filtered), (0, Some(3)));
    assert_eq!(counted.why_filtered.as_deref(), Some("it matches `ignore[1]`"));
    assert_eq!(door.handled().await, kept);
}

#[tokio::test(start_paused = true)]
async fn slack_mention_with_a_preview_is_one_turn_and_so_is_its_edit() {
    let door = Door::new().await;
    let post = |kind: &str, ts: &str| json!({"type": kind, "channel": "C1", "ts": ts, "text": "<@U9> see a.example"});
    let edited =
        |kind: &str| json!({"type": kind, "channel": "C1", "ts": "1.1", "text": "<@U9>", "edited": {"ts": "3"}});
    let changed = |to: serde_json::Value| {
        let from = post("message", "1.1");
        json!({"type": "message", "subtype": "message_changed", "channel": "C1", "message": to, "previous_message": from})
    };
    let mut id = 0;
    for (integration, events, turns) in [
        ("chat", vec![post("message", "1.1"), post("app_mention", "1.1"), changed(post("message", "1.1"))], 1),
        ("chat", vec![edited("app_mention"), changed(edited("message"))], 1),
        ("chat", vec![post("app_mention", "2.2")], 1),
        ("chat", vec![post("message", "2.2")], 0),
        // A filtered report does not count as the first.
        ("mentions", vec![post("message", "1.1"), post("app_mention", "1.1")], 1),
        ("mentions", vec![changed(post("message", "1.1"))], 1),
        ("mentions", vec![json!({"type": "message", "channel_type": "im"})], 1),
    ] {
        for event in &events {
            id += 1;
            door.slack(integration, &json!({"event_id": format!("Ev{id}"), "event": event})).await;
        }
        assert_eq!(door.handled().await.len(), turns, "{events:?}");
    }
}
