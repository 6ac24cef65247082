//! Messages for seats and webhooks, over HTTP and the command line.

use hmac::{Hmac, KeyInit, Mac};
use jiff::Timestamp;
use nodeproto::record::delivery::{Delivery, RECORDS_MAX};
use nodeproto::record::outcome::Outcome;
use sha2::Sha256;

use super::cli::run;
use super::*;

impl Served {
    /// The deliveries that wait for a seat.
    async fn waiting(&self, seat: &str) -> Vec<Delivery> {
        let rows = self.store.inbox().waiting(seat, 100).await.unwrap();
        rows.into_iter().map(|row| row.record.delivery).collect()
    }
}

#[tokio::test]
async fn messages_and_webhooks_are_stored_for_their_seats() {
    let node = Served::start().await;
    let post = async |path: &str, body: &'static str| answer(node.request(Method::POST, path).body(body)).await;
    let (status, refused) = post("/webhooks/i", "{}").await;
    assert_eq!((status, &refused["error"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("unconfigured")));
    let activated = node.put(&full_company("s")).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;

    let (status, accepted) = post("/seats/ada/messages", "hello").await;
    assert_eq!(status, StatusCode::ACCEPTED);
    let message = json!({"text": "again", "id": "m1"});
    for _ in 0..2 {
        let sent = answer(node.request(Method::POST, "/seats/ada/messages").json(&message)).await;
        assert_eq!(sent, (StatusCode::ACCEPTED, json!({"id": "m1"})));
    }
    let found = node.waiting("ada").await;
    let found: Vec<[&str; 3]> = found.iter().map(|one| [&*one.id, &*one.from, &*one.text]).collect();
    let first = accepted["id"].as_str().unwrap();
    assert_eq!(found, [[first, "operator:ada", "hello"], ["m1", "operator:ada", "again"]]);
    assert_eq!(post("/seats/bob/messages", "hello").await.0, StatusCode::NOT_FOUND);
    let large = node.request(Method::POST, "/seats/ada/messages").body("x".repeat(2 << 20));
    assert_eq!(answer(large).await.0, StatusCode::PAYLOAD_TOO_LARGE);
    let stranger = node.http.post(format!("{}/seats/ada/messages", node.url)).body("hello");
    assert_eq!(answer(stranger).await.0, StatusCode::UNAUTHORIZED);

    node.api.drain();
    let (status, refused) = post("/seats/ada/messages", "hello").await;
    assert_eq!((status, &refused["error"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("draining")));
    let stranger = node.http.post(format!("{}/webhooks/i", node.url)).body("{\"n\": 1}\n");
    let signed = stranger.header("x-hub-signature-256", "sha256=00").header("x-github-delivery", "g1");
    assert_eq!(answer(signed).await.0, StatusCode::ACCEPTED, "a node that drains takes webhooks");
    assert_eq!(post("/webhooks/j", "{}").await.0, StatusCode::NOT_FOUND);
    for id in ["a\tb", &"x".repeat(201), ""] {
        let request = node.http.post(format!("{}/webhooks/i", node.url)).body("{}").header("x-delivery-id", id);
        let (status, refused) = answer(request).await;
        assert_eq!((status, &refused["error"]), (StatusCode::BAD_REQUEST, &json!("bad_header")), "{id:?}");
    }
    let hooks = node.store.inbox().hooks(0, 9).await.unwrap();
    let hook = &hooks[0].record;
    assert_eq!((hooks.len(), &*hook.integration, &*hook.body), (1, "i", "{\"n\": 1}\n"));
    assert_eq!((hook.signature.as_deref(), hook.sender_id.as_deref()), (Some("sha256=00"), Some("g1")));
}

#[tokio::test]
async fn dead_letter_is_listed_and_replayed() {
    let node = Served::start().await;
    let activated = node.put(&company("one")).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
    let (exit, id, messages) = run(&node, &["seats", "send", "ada", "hello"], "").await;
    assert!(exit == 0 && id.starts_with("msg-"), "{exit} {id} {messages}");
    let id = id.trim();
    let row = node.store.inbox().waiting("ada", 1).await.unwrap().remove(0);
    node.store.inbox().give_up(&row, &Outcome::dead_letter("it broke", Timestamp::UNIX_EPOCH), None).await.unwrap();

    let (exit, table, _) = run(&node, &["seats", "dead-letters"], "").await;
    assert!(exit == 0 && table.contains(id) && table.contains("it broke"), "{table}");
    let (_, listed, _) = run(&node, &["seats", "dead-letters", "--output", "json"], "").await;
    assert_eq!(serde_json::from_str::<Value>(&listed).unwrap()["dead_letters"][0]["text"], "hello");
    assert_eq!(run(&node, &["seats", "replay", "ada", id], "").await.0, 0);
    assert_eq!(node.waiting("ada").await[0].id, id);
    let (exit, _, messages) = run(&node, &["seats", "replay", "ada", id], "").await;
    assert!(exit == 1 && messages.contains("seats dead-letters"), "{exit} {messages}");

    // A sender repeated the id of the dead letter, and that delivery was worked.
    let row = node.store.inbox().waiting("ada", 1).await.unwrap().remove(0);
    node.store.inbox().give_up(&row, &Outcome::dead_letter("it broke", Timestamp::UNIX_EPOCH), None).await.unwrap();
    node.store.ledger().record("ada", id, "done", Timestamp::UNIX_EPOCH).await.unwrap();
    let (exit, _, messages) = run(&node, &["seats", "replay", "ada", id], "").await;
    assert!(exit != 0 && messages.contains("a later delivery with this id"), "{exit} {messages}");
    assert_eq!(node.store.inbox().dead_letters().await.unwrap().len(), 1);
}

#[tokio::test]
async fn field_that_a_node_does_not_know_is_refused_and_names_the_node() {
    let node = Served::start().await;
    let document = json!({"name": "acme", "roles": {"ada": {"concurrent_conversations": 32}}});
    node._presence.describe(json!({"company_version": 3})).await.unwrap();
    let (status, refused) = node.put(&document).await;
    assert_eq!((status, &refused["error"]), (StatusCode::CONFLICT, &json!("older_nodes")));
    assert!(refused["detail"].as_str().unwrap().ends_with("that of n1"), "{refused}");
    node._presence.describe(json!({"company_version": 4})).await.unwrap();
    assert_eq!(node.put(&document).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn seat_that_requires_a_conversation_refuses_a_message_without_a_key() {
    let node = with_integrations().await;
    let activated = node.put(&json!({"name": "acme", "roles": {"ada": {"require_conversation": true}}})).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
    let post = |query: &str, body: &'static str| {
        let request = node.request(Method::POST, &format!("/seats/ada/messages{query}"));
        answer(request.header("content-type", "application/x-www-form-urlencoded").body(body))
    };
    for (body, why) in [("hi", "require_conversation"), (r#"{"text": "5"", "conversation": "t1"}"#, "is no message")] {
        let (status, refused) = post("", body).await;
        assert!(status == 400 && refused["detail"].to_string().contains(why), "{refused}");
    }
    assert_eq!(node.waiting("ada").await, []);
    assert_eq!(post("", "text=hi&conversation=t1").await.0, 202);
    assert_eq!(post("?conversation=t1", "hi").await.0, 202);
}

#[tokio::test]
async fn message_with_the_id_of_another_one_or_of_a_webhook_is_refused() {
    let node = with_integrations().await;
    let post = |message: Value| answer(node.request(Method::POST, "/seats/ada/messages").json(&message));
    assert_eq!(post(json!({"id": "1", "text": "I live at 1 Elm Street."})).await.0, 202);
    let (status, refused) = post(json!({"id": "1", "text": "Where is my order?"})).await;
    assert_eq!((status.as_u16(), &refused["error"]), (422, &json!("id_reused")));
    assert_eq!(post(json!({"id": "hook:i:1", "text": "hi"})).await.0, 400);
    assert_eq!(post(json!({"id": "hook:other:1", "text": "hi"})).await.0, 202);
    assert_eq!(node.waiting("ada").await.len(), 2);
}

/// A node with the integrations `i` and `j` of GitHub and `chat` of Slack. All have the secret `s`. No node verifies.
async fn with_integrations() -> Served {
    let node = Served::start().await;
    let with = |scheme| json!({"seat": "ada", "signing_secret": "s", "scheme": scheme});
    let integrations = json!({"i": with("github"), "j": with("github"), "chat": with("slack")});
    let activated = node.put(&json!({"name": "acme", "integrations": integrations, "roles": {"ada": {}}})).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
    node
}

impl Served {
    /// A request of a sender, which has no token.
    fn webhook(&self, integration: &str) -> RequestBuilder {
        self.http.post(format!("{}/webhooks/{integration}", self.url))
    }
}

/// The HMAC-SHA256 under the secret `s`, in hex.
fn digest(signed: &str) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(b"s").unwrap().chain_update(signed);
    mac.finalize().into_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn assert_full(request: RequestBuilder, why: &str) {
    let response = request.send().await.unwrap();
    assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(response.headers()["retry-after"], "30");
    let refused: Value = response.json().await.unwrap();
    assert!(refused["error"] == "inbox_full" && refused["detail"].as_str().unwrap().contains(why), "{refused}");
}

#[tokio::test]
async fn webhook_without_a_signature_or_a_text_is_refused_by_its_cause_and_not_stored() {
    let node = with_integrations().await;
    let signed = || node.webhook("i").header("x-signature", "00");
    for (request, status, error, cause) in [
        (node.webhook("i").body("x".repeat(512 << 10)), 401, "bad_signature", "x-hub-signature-256"),
        (node.webhook("chat").header("x-signature", "00").body("{}"), 401, "bad_signature", "x-slack-signature"),
        (signed().header("content-encoding", "br").body(vec![0xfc]), 415, "unsupported_body", "br"),
        (signed().header("content-encoding", "gzip").body(vec![0x1f, 0x8b]), 400, "bad_body", "gzip"),
    ] {
        let (found, refused) = answer(request).await;
        assert_eq!((found.as_u16(), &refused["error"]), (status, &json!(error)));
        assert!(refused["detail"].as_str().unwrap().contains(cause), "{refused}");
    }
    assert_eq!(node.store.inbox().hooks(0, 9).await, Ok(vec![]));
    assert_eq!(answer(signed().body(vec![0xfc])).await.0, StatusCode::ACCEPTED, "a damaged character is replaced");
}

#[tokio::test]
async fn slack_challenge_comes_back_in_the_reply() {
    let node = with_integrations().await;
    let (time, body) = (node.env.wall().as_second(), r#"{"type":"url_verification","challenge":"c1"}"#);
    let request = node.webhook("chat").header("x-slack-request-timestamp", time).body(body);
    let request = request.header("x-slack-signature", format!("v0={}", digest(&format!("v0:{time}:{body}"))));
    assert_eq!(answer(request).await, (StatusCode::OK, json!("c1")));
    assert_eq!(node.store.inbox().hooks(0, 9).await, Ok(vec![]));
}

#[tokio::test]
async fn flood_of_forged_webhooks_is_bounded_and_shown_and_locks_out_no_other_sender() {
    let node = with_integrations().await;
    // Each byte takes six in the record, so a third of the largest body makes a record of 960 KiB.
    let forged = |integration| node.webhook(integration).header("x-signature", "00").body(vec![1; 160 << 10]);
    for _ in 0..69 {
        assert_eq!(answer(forged("i")).await.0, StatusCode::ACCEPTED);
    }
    assert_full(forged("i"), "bytes of unverified webhooks for the integration i").await;
    assert_eq!(answer(forged("j")).await.0, StatusCode::ACCEPTED);
    assert_eq!(run(&node, &["seats", "send", "ada", "hello"], "").await.0, 0);

    let (_, fleet, _) = run(&node, &["fleet"], "").await;
    assert!(fleet.contains("unverified webhooks for the integration i"), "{fleet}");
    assert_eq!(node.get("/health").await.1["inbox_full"][0]["integration"], "i");
    let metrics = node.get("/metrics").await.1;
    assert!(metrics.as_str().unwrap().contains(r#"crewlet_intake_refused_total{reason="full"}"#), "{metrics}");
}

#[tokio::test]
async fn full_inbox_refuses_senders_and_still_takes_what_was_accepted() {
    let node = with_integrations().await;
    let inbox = node.store.inbox();
    let delivery = |id: String| Delivery { id, from: String::new(), text: String::new(), at: Timestamp::UNIX_EPOCH };
    inbox.send("ada", None, &delivery("dead".to_owned())).await.unwrap();
    inbox
        .give_up(
            &inbox.waiting("ada", 1).await.unwrap()[0],
            &Outcome::dead_letter("it broke", Timestamp::UNIX_EPOCH),
            None,
        )
        .await
        .unwrap();
    for n in 3..RECORDS_MAX {
        inbox.send("bob", None, &delivery(n.to_string())).await.unwrap();
    }
    let webhook = || node.webhook("i").header("x-signature", digest("order")).body("order");
    let message = || node.request(Method::POST, "/seats/ada/messages").body("hello");
    assert_eq!(answer(webhook()).await.0, StatusCode::ACCEPTED);
    assert_eq!(answer(message()).await.0, StatusCode::ACCEPTED);
    assert_full(message(), "holds 200000 records").await;
    assert_full(webhook(), "holds 200000 records").await;

    assert_eq!(run(&node, &["seats", "replay", "ada", "dead"], "").await.0, 0);
    let control = node.control.clone();
    let _verifying = tasks::spawn(async move {
        let (parts, _runs) = crewlet::duties::Parts::of(&control);
        crewlet::duties::ingress::run(&parts).await;
    });
    let by = node.env.now() + Duration::from_secs(60);
    while node.waiting("ada").await.len() < 3 {
        assert!(node.env.now() < by, "the webhook is not delivered");
        node.env.sleep(Duration::from_millis(50)).await;
    }
    let texts: Vec<String> = node.waiting("ada").await.into_iter().map(|delivery| delivery.text).collect();
    assert_eq!(texts, ["hello", "", "order"]);
}
