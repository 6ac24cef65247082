//! A webhook's way from intake to a turn: retries, bodies that are not UTF-8, and webhooks that wait.

use crewlet_agents::inbox::intake::body::BYTES_MAX;
use crewlet_agents::inbox::intake::{IntakeRefusal, WebhookAnswer, WebhookRequest};
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};

use super::*;

const LATIN1: (&str, &str) = ("content-type", "application/json; charset=ISO-8859-1");

/// A node whose integrations all have the secret `s` and the seat `ada`.
pub(super) struct Door {
    pub(super) fleet: Fleet,
    pub(super) control: Control,
    _dir: tempfile::TempDir,
}

impl Door {
    pub(super) async fn new() -> Door {
        let (fleet, dir) = (Fleet::new().await, tempfile::tempdir().unwrap());
        let control = control(&fleet, "n1", dir.path(), &Runtime::default()).await;
        let with = |scheme| json!({"seat": "ada", "signing_secret": "s", "scheme": scheme});
        let mut integrations =
            json!({"a": with("github"), "b": with("github"), "chat": with("slack"), "few": with("github")});
        integrations["code"] = json!({"seat": "ada", "signing_secret": "s", "conversation": "github_issue"});
        integrations["alerts"] = json!({"seat": "ada", "signing_secret": "s", "scheme": "slack", "own_posts": true});
        (integrations["picky"], integrations["mentions"]) = (with("github"), with("slack"));
        integrations["picky"]["ignore"] = json!(["/sender/login = ada[bot]", "/user = 7"]);
        integrations["picky"]["events"] = json!(["*"]);
        integrations["mentions"]["events"] = json!(["app_mention", "message.im", "message.message_changed"]);
        integrations["few"]["events"] = json!(["ping", "push", "issues.opened"]);
        for name in ["threads", "mentioned_threads"] {
            integrations[name] = with("slack");
            integrations[name]["follow_threads"] = true.into();
        }
        integrations["mentioned_threads"]["events"] = json!(["app_mention"]);
        integrations["threads"]["ignore"] = json!(["/event/user = U666"]);
        apply(&control, &json!({"name": "acme", "integrations": integrations, "roles": {"ada": {}}})).await;
        Door { fleet, control, _dir: dir }
    }

    pub(super) async fn post(
        &self,
        integration: &str,
        headers: &[(&'static str, &str)],
        body: &[u8],
    ) -> Result<WebhookAnswer, IntakeRefusal> {
        let header = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        let headers: HeaderMap = headers.iter().map(header).collect();
        let applied = self.control.deps().runtime.current().unwrap();
        let request = WebhookRequest { integration, headers: &headers, body };
        intake::webhook(&self.fleet.env, &self.fleet.fleet_store, &applied, request).await
    }

    /// Posts as GitHub does.
    pub(super) async fn signed(&self, integration: &str, headers: &[(&'static str, &str)], body: &[u8]) {
        let digest = digest(body);
        let headers = [headers, &[("x-signature", &*digest)]].concat();
        assert_eq!(self.post(integration, &headers, body).await, Ok(WebhookAnswer::Stored));
    }

    /// Posts as Slack does.
    pub(super) async fn slack(&self, integration: &str, body: &serde_json::Value) {
        let body = body.to_string();
        let time = self.fleet.env.wall().as_second().to_string();
        let signature = format!("v0={}", digest(format!("v0:{time}:{body}").as_bytes()));
        let headers = [("x-slack-signature", &*signature), ("x-slack-request-timestamp", &time)];
        self.post(integration, &headers, body.as_bytes()).await.unwrap();
    }

    /// Verifies and works all that waits. Returns the texts that the seat got.
    pub(super) async fn handled(&self) -> Vec<String> {
        let (fleet, control) = (&self.fleet, self.control.clone());
        let _verifying = tasks::spawn(async move { verify_webhooks(&control).await });
        let hooks = async || fleet.fleet_store.inbox().hooks(0, 99).await.unwrap();
        fleet.until("they are verified", async || hooks().await.is_empty()).await;
        let seat = Seat::new("ada", 1, []);
        let working = fleet.work(&seat, done);
        fleet.until("they are worked", async || fleet.is_empty().await).await;
        seat.end(End::Voluntary);
        working.join().await;
        std::mem::take(&mut *fleet.turns.lock()).concat()
    }

    pub(super) async fn skipped(&self) -> Vec<serde_json::Value> {
        skipped(&self.control.deps().local).await
    }

    fn wait(&self, minutes: u64) {
        self.fleet.env.set_forward(Duration::from_secs(60 * minutes));
    }
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut gzip = Vec::new();
    let mut encoder = flate2::bufread::GzEncoder::new(plain, flate2::Compression::fast());
    std::io::Read::read_to_end(&mut encoder, &mut gzip).unwrap();
    gzip
}

pub(super) fn digest(signed: &[u8]) -> String {
    signature::hex(&signature::mac(b"s", &[signed]))
}

#[tokio::test(start_paused = true)]
async fn retry_days_later_runs_no_second_turn() {
    let (door, long) = (Door::new().await, "/".repeat(200));
    for id in ["1", &long] {
        door.signed("a", &[("x-github-delivery", id), ("x-github-event", "push")], b"first").await;
    }
    assert_eq!(door.handled().await, ["Event: push\nfirst"; 2]);
    door.wait(3 * 24 * 60);
    for id in ["1", &long] {
        door.signed("a", &[("x-github-delivery", id)], b"again").await;
    }
    door.signed("b", &[("x-github-delivery", "1")], b"of another sender").await;
    assert_eq!(door.handled().await, ["of another sender"]);
}

#[tokio::test(start_paused = true)]
async fn retry_leaves_an_event_and_a_forged_webhook_does_not() {
    let (door, id) = (Door::new().await, ("x-github-delivery", "1"));
    let (fleet, control) = (&door.fleet, door.control.clone());
    let _verifying = tasks::spawn(async move { verify_webhooks(&control).await });
    let events = async || door.skipped().await;
    assert_eq!(door.post("a", &[id, ("x-signature", "00")], b"forged").await, Ok(WebhookAnswer::Stored));
    door.signed("a", &[id], b"first").await;
    door.signed("a", &[id], b"again").await;
    fleet.until("the retry is skipped", async || !events().await.is_empty()).await;
    // The claim has ended, and the first delivery still waits.
    fleet.env.sleep(Duration::from_secs(31 * 60)).await;
    door.signed("a", &[id], b"much later").await;
    fleet.until("the late retry is skipped", async || events().await.len() > 1).await;
    let event = |reason| json!({"seat": "ada", "delivery": "hook:a:1", "from": "webhook:a", "reason": reason});
    assert_eq!(events().await, [event("repeated"), event("waiting")]);
}

#[tokio::test(start_paused = true)]
async fn forged_webhook_does_not_take_the_id_of_a_real_one() {
    let door = Door::new().await;
    let forged = door.post("a", &[("x-github-delivery", "1"), ("x-signature", "00")], b"forged").await;
    assert_eq!(forged, Ok(WebhookAnswer::Stored));
    door.signed("a", &[("x-github-delivery", "1")], b"real").await;
    assert_eq!(door.handled().await, ["real"]);
}

#[tokio::test(start_paused = true)]
async fn same_body_without_an_id_runs_once_in_five_minutes() {
    let door = Door::new().await;
    door.signed("a", &[], b"ping").await;
    assert_eq!(door.handled().await, ["ping"]);
    door.wait(4);
    door.signed("a", &[], b"ping").await;
    door.signed("a", &[], b"pong").await;
    assert_eq!(door.handled().await, ["pong"]);
    // The time of intake counts, also when they are verified together.
    for minutes in [2, 1, 60] {
        door.wait(minutes);
        door.signed("a", &[], b"ping").await;
    }
    assert_eq!(door.handled().await, ["ping"; 2]);
}

#[tokio::test(start_paused = true)]
async fn body_that_returns_after_another_one_is_no_retry() {
    let bodies = ["firing", "firing", "resolved", "firing", "firing"];
    for together in 1..=bodies.len() {
        let (door, mut handled) = (Door::new().await, Vec::new());
        for some in bodies.chunks(together) {
            for body in some {
                door.signed("a", &[], body.as_bytes()).await;
            }
            handled.extend(door.handled().await);
        }
        assert_eq!(handled, ["firing", "resolved", "firing"], "{together} together");
    }
}

#[tokio::test(start_paused = true)]
async fn body_that_came_while_the_claims_were_away_is_delivered_and_becomes_the_newest() {
    let door = Door::new().await;
    let (fleet, control) = (&door.fleet, door.control.clone());
    door.signed("a", &[], b"firing").await;
    assert_eq!(door.handled().await, ["firing"]);
    fleet.store.choose(|call| if call.bucket.ends_with("claims") { Fault::DropRequest } else { Fault::None });
    let verifying = tasks::spawn(async move { verify_webhooks(&control).await });
    door.signed("a", &[], b"resolved").await;
    fleet.until("it is delivered", async || !fleet.is_empty().await).await;
    drop(verifying);
    fleet.store.choose(|_| Fault::None);
    door.signed("a", &[], b"firing").await;
    assert_eq!(door.handled().await, ["resolved", "firing"]);
}

#[tokio::test(start_paused = true)]
async fn same_body_verified_after_a_much_later_one_still_runs() {
    let door = Door::new().await;
    door.signed("a", &[], b"ping").await;
    let early = door.fleet.fleet_store.inbox().hooks(0, 1).await.unwrap().remove(0);
    door.fleet.fleet_store.inbox().remove(&early).await.unwrap();
    door.wait(10);
    door.signed("a", &[], b"ping").await;
    receive(&door.fleet.fleet_store, &early.record).await;
    assert_eq!(door.handled().await, ["ping"; 2]);
}

#[tokio::test(start_paused = true)]
async fn latin1_and_gzip_bodies_reach_the_seat_as_text() {
    let door = Door::new().await;
    door.signed("a", &[LATIN1], b"{\"n\":\"M\xfcller\"}").await;
    door.signed("a", &[("content-encoding", "gzip")], &gzip(b"signed as sent")).await;
    for (signed, sent) in [("signed before", "signed before"), ("signed before", "forged")] {
        let headers = [("content-encoding", "gzip"), ("x-signature", &digest(signed.as_bytes()))];
        assert_eq!(door.post("a", &headers, &gzip(sent.as_bytes())).await, Ok(WebhookAnswer::Stored));
    }
    assert_eq!(door.handled().await, [r#"{"n":"Müller"}"#, "signed as sent", "signed before"]);
}

#[tokio::test(start_paused = true)]
async fn utf8_body_with_a_cut_emoji_loses_only_that_character() {
    let door = Door::new().await;
    let body =
        ["{\"text\":\"Grüße 🎉 ".as_bytes(), &"😀".as_bytes()[..2], "\",\"name\":\"Müller\"}".as_bytes()].concat();
    door.signed("a", &[("content-type", "application/json")], &body).await;
    door.signed("b", &[("content-type", "application/json; charset=utf-8")], &body).await;
    assert_eq!(door.handled().await, ["{\"text\":\"Grüße 🎉 \u{fffd}\",\"name\":\"Müller\"}"; 2]);
}

#[tokio::test(start_paused = true)]
async fn named_charset_reaches_the_node_that_verifies() {
    let door = Door::new().await;
    door.signed("a", &[("content-type", "text/plain; charset=Shift_JIS")], b"\x93\xfa\x96\x7b").await;
    door.signed("a", &[("content-type", "text/plain; charset=windows-1251")], &gzip(b"\xc4\xe0")).await;
    assert_eq!(door.handled().await, ["日本", "Да"]);
}

#[tokio::test(start_paused = true)]
async fn body_whose_text_would_not_fit_an_inbox_is_refused_at_intake() {
    let (door, body) = (Door::new().await, vec![0xfc; BYTES_MAX]);
    let refused = door.post("a", &[LATIN1, ("x-signature", &digest(&body))], &body).await;
    assert!(matches!(refused, Err(IntakeRefusal::Store(Error::BadArgument(bad))) if bad.what == "value"));
    door.signed("a", &[LATIN1], &body[..400 << 10]).await;
    assert_eq!(door.handled().await[0].len(), 800 << 10);
}

#[tokio::test(start_paused = true)]
async fn slack_challenge_is_answered_at_once_and_an_event_may_wait() {
    let door = Door::new().await;
    let time = door.fleet.env.wall().as_second().to_string();
    let post = async |signed: &str, sent: &str| {
        let digest = format!("v0={}", digest(format!("v0:{time}:{signed}").as_bytes()));
        door.post("chat", &[("x-slack-signature", &digest), ("x-slack-request-timestamp", &time)], sent.as_bytes())
            .await
    };
    let challenge = r#"{"type":"url_verification","challenge":"c1"}"#;
    assert_eq!(post(challenge, challenge).await, Ok(WebhookAnswer::Challenge("c1".to_owned())));
    assert!(matches!(post("another body", challenge).await, Err(IntakeRefusal::Signature(_))));
    let event = r#"{"event_id":"Ev1","event":{"type":"message"},"challenge":"c2"}"#;
    assert_eq!(post(event, event).await, Ok(WebhookAnswer::Stored));
    door.wait(60);
    assert_eq!(door.handled().await, [format!("Event: message\n{event}")]);
}
