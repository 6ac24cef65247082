//! What senders really send: forms, checks of the URL, and the agent's own posts.

use super::webhooks::{Door, digest};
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
        ("phone=+1555", None),
        ("mail=ada+shop@example.com", Some("mail=ada shop@example.com\nAs sent: mail=ada+shop@example.com")),
        ("at=2026-01-01T10:00+01:00", Some("at=2026-01-01T10:00 01:00\nAs sent: at=2026-01-01T10:00+01:00")),
        ("language=C++", Some("language=C  \nAs sent: language=C++")),
        ("sum=1+1", Some("sum=1 1\nAs sent: sum=1+1")),
        ("phone=+1555&name=M%C3%BCller+Ltd", Some("phone=+1555\nname=Müller Ltd")),
        ("phone=%2B1+555&text=rooms+1+2", Some("phone=+1 555\ntext=rooms 1 2")),
        ("text=+5+apples", Some("text= 5 apples")),
        ("text=order+42", Some("text=order 42")),
        ("ab+cdw==", None),
        ("name=M%FCller", None),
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
    let time = door.fleet.env.wall().as_second().to_string();
    for (event, turns) in [
        (json!({"type": "message", "user": "U1"}), 1),
        (json!({"type": "message", "subtype": "file_share", "user": "U9"}), 0),
        (json!({"type": "message", "bot_id": "B2", "app_id": "A2"}), 1),
        (json!({"type": "message", "bot_id": "B1", "app_id": "A1"}), 0),
        (json!({"type": "message", "subtype": "message_changed", "message": {"bot_profile": {"app_id": "A1"}}}), 0),
    ] {
        let body = json!({"api_app_id": "A1", "event": event, "authorizations": [{"user_id": "U9", "is_bot": true}]})
            .to_string();
        let signature = format!("v0={}", digest(format!("v0:{time}:{body}").as_bytes()));
        let headers = [("x-slack-signature", &*signature), ("x-slack-request-timestamp", &time)];
        door.post("chat", &headers, body.as_bytes()).await.unwrap();
        assert_eq!(door.handled().await.len(), turns, "{event}");
        door.post("alerts", &headers, body.as_bytes()).await.unwrap();
        assert_eq!(door.handled().await.len(), 1, "{event}");
    }
}
