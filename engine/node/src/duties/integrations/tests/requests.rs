//! The requests to a sender on loopback.

use super::sender::Sender;
use super::*;
use crate::duties::integrations::hooks::{PAGES_MAX, REPLY_BYTES_MAX};

const HERE: &str = "https://a.example/webhooks/shop";

struct Rig {
    sender: Sender,
    hooks: Hooks,
}

impl Rig {
    async fn new() -> Rig {
        Rig { sender: Sender::start().await, hooks: Hooks::new(Env::system()) }
    }

    fn wanted(&self, secret: &str) -> Wanted {
        let mut document = company(&["shop"], "https://a.example/", secret);
        document["integrations"]["shop"]["register"] = json!({
            "url": format!("{}?key=url-word", self.sender.url),
            "headers": {"Authorization": "token header-word"},
            "body": {"type": "gitea"},
        });
        Wanted::of(&applied(1, &document), "shop").unwrap()
    }

    async fn connect(&self, secret: &str, current: Option<&str>) -> Result<String, Finding> {
        self.hooks.connect(&self.wanted(secret), &[HERE.to_owned(), "https://old.example/x".to_owned()], current).await
    }

    fn enter(&self, address: &str, events: &[&str]) {
        let mut hooks = self.sender.hooks();
        hooks.last_id += 1;
        let id = hooks.last_id;
        hooks.by_id.insert(id, json!({"events": events, "config": {"url": address, "secret": "theirs"}}));
    }

    fn answer(&self, start: &'static str, status: u16, headers: &[(&'static str, &str)], body: &str) {
        let headers = headers.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        self.sender.hooks().instead.insert(start, (status, headers, body.to_owned()));
    }

    fn requests(&self) -> Vec<String> {
        self.sender.take().into_iter().map(|(request, _)| request.replace("?key=url-word", "")).collect()
    }
}

#[tokio::test]
async fn first_connect_sends_the_documented_request_and_a_check_only_reads() {
    let rig = Rig::new().await;
    assert_eq!(rig.connect("s1", None).await.unwrap(), "1");
    let sent = ["GET", "POST"].map(|method| (format!("{method} /hooks?key=url-word"), "token header-word".to_owned()));
    assert_eq!(rig.sender.take(), sent);
    let config = json!({"url": HERE, "content_type": "json", "secret": "s1"});
    assert_eq!(rig.sender.hooks().by_id[&1], json!({"type": "gitea", "active": true, "config": config}));

    rig.enter(HERE, &[]);
    assert_eq!(rig.connect("s1", Some("1")).await.unwrap(), "1");
    assert_eq!(rig.requests(), ["GET /hooks", "DELETE /hooks/2"]);
    rig.sender.hooks().by_id.clear();
    assert_eq!(rig.connect("s1", Some("1")).await.unwrap(), "3", "a hook that was deleted by hand comes back");
}

#[tokio::test]
async fn replacement_comes_before_the_removal_keeps_the_events_and_spares_other_hooks() {
    let rig = Rig::new().await;
    rig.enter("https://other.example/webhooks/shop", &[]);
    rig.enter("https://OLD.example:443/x", &["issues"]);
    assert_eq!(rig.connect("s1", None).await.unwrap(), "3");
    assert_eq!(rig.requests(), ["GET /hooks", "POST /hooks", "DELETE /hooks/2"]);
    assert_eq!(rig.sender.hooks().by_id[&3]["events"], json!(["issues"]));

    rig.hooks.disconnect(&rig.wanted("s1"), &[HERE.to_owned()]).await.unwrap();
    assert_eq!(rig.sender.calls(), ["https://other.example/webhooks/shop theirs"]);
}

#[tokio::test]
async fn new_secret_arrives_whether_or_not_the_sender_allows_two_hooks() {
    for (unique, last, id) in [(false, "DELETE /hooks/1", "2"), (true, "PATCH /hooks/1", "1")] {
        let rig = Rig::new().await;
        rig.sender.hooks().unique = unique;
        rig.enter(HERE, &[]);
        assert_eq!(rig.connect("s2", None).await.unwrap(), id);
        assert_eq!(rig.requests(), ["GET /hooks", "POST /hooks", last]);
        assert_eq!(rig.sender.calls(), [format!("{HERE} s2")]);
    }
}

#[tokio::test]
async fn lost_replies_and_refused_removals_leave_at_most_two_hooks() {
    for refusal in [None, Some(403), Some(404)] {
        let rig = Rig::new().await;
        rig.enter(HERE, &[]);
        match refusal {
            Some(status) => rig.answer("DELETE", status, &[], ""),
            None => rig.sender.hooks().loses_replies = true,
        }
        for _ in 0..4 {
            assert_eq!(rig.connect("s1", None).await.unwrap_err().kind, "refused");
            assert_eq!(rig.sender.calls().len(), 2, "{refusal:?}");
        }
        rig.sender.hooks().instead.clear();
        rig.sender.hooks().loses_replies = false;
        rig.connect("s1", None).await.unwrap();
        assert_eq!(rig.sender.calls(), [format!("{HERE} s1")]);
    }
}

#[tokio::test]
async fn refused_hook_leaves_the_old_one_and_its_finding_quotes_no_secret() {
    let rig = Rig::new().await;
    rig.enter(HERE, &[]);
    rig.answer("POST", 422, &[], "url-word header-word signing-word");
    let detail = "the sender answered POST with 422; check register.body and public_url";
    assert_eq!(rig.connect("signing-word", None).await, Err(Finding::new("refused", detail)));
    assert_eq!(rig.requests(), ["GET /hooks", "POST /hooks"]);
}

#[tokio::test]
async fn refused_hook_has_the_senders_reason_without_a_secret() {
    let rig = Rig::new().await;
    let mut wanted = rig.wanted("opensesame");
    wanted.url.set_path("/orgs/acme/hooks");
    wanted.body.clear();
    rig.answer("GET", 200, &[], "[]");
    let missing = json!({"message": "Validation Failed", "errors": [{"field": "name", "code": "missing_field"}]});
    let echo = json!({"errors": ["bad url-word header-word 'opensesame' openses... b3BlbnNlc2FtZQ== \u{1b}[m é"]});
    for (reply, reason) in [
        (missing, "Validation Failed: name: missing_field".to_owned()),
        (echo, format!("bad{}", " ***".repeat(7))),
        (json!({"message": "no ".repeat(999)}), ["no"; 40].join(" ")),
    ] {
        rig.answer("POST", 422, &[], &reply.to_string());
        let advice = "a GitHub organisation needs `name: web` in register.body";
        let finding = rig.hooks.connect(&wanted, &[], None).await.unwrap_err();
        assert_eq!(finding.detail, format!("the sender answered POST with 422 ({reason}); {advice}"));
    }
}

#[tokio::test]
async fn rate_limit_is_told_apart_from_wrong_credentials() {
    let rig = Rig::new().await;
    for (status, header, body, kind) in [
        (429, ("x", ""), "", "rate_limited"),
        (403, ("retry-after", "60"), "", "rate_limited"),
        (403, ("x-ratelimit-remaining", "0"), "", "rate_limited"),
        (403, ("x-ratelimit-remaining", "9"), "over a secondary rate limit", "rate_limited"),
        (403, ("x-ratelimit-remaining", "9"), "", "refused"),
    ] {
        rig.answer("GET", status, &[header], body);
        assert_eq!(rig.connect("s1", None).await.unwrap_err().kind, kind, "{status} {header:?} {body}");
    }
}

#[tokio::test]
async fn list_of_another_form_confirms_no_disconnect_and_gets_no_hook() {
    let rig = Rig::new().await;
    rig.answer("GET", 200, &[], &json!([{"id": 1, "url": HERE}]).to_string());
    assert_eq!(rig.hooks.disconnect(&rig.wanted("s1"), &[HERE.to_owned()]).await.unwrap_err().kind, "bad_reply");
    assert_eq!(rig.connect("s1", None).await.unwrap_err().kind, "bad_reply");
    assert_eq!(rig.requests(), ["GET /hooks"; 2]);
}

#[tokio::test]
async fn list_follows_its_pages() {
    let rig = Rig::new().await;
    let page = json!([{"id": 7, "config": {"url": HERE}}]).to_string();
    rig.answer(
        "GET /hooks?key",
        200,
        &[("link", "</hooks?page=9>; rel=\"last\", </hooks?page=2>; rel=\"next\"")],
        "[]",
    );
    rig.answer("GET /hooks?page=2", 200, &[("link", "<?page=3>; rel=next")], &page);
    rig.answer("GET /hooks?page=3", 200, &[], &page);
    assert_eq!(rig.connect("s1", Some("7")).await.unwrap(), "7");
    assert_eq!(rig.requests(), ["GET /hooks", "GET /hooks?page=2", "GET /hooks?page=3"]);
}

#[tokio::test]
async fn list_that_is_not_complete_is_a_finding_and_no_secret_is_sent() {
    let (rig, other) = (Rig::new().await, Sender::start().await);
    let (elsewhere, large) =
        (format!("<{}>; rel=\"next\"", other.url), format!("[{}]", " ".repeat(REPLY_BYTES_MAX - 1)));
    let dots = json!([{"id": "..", "config": {"url": HERE}}]).to_string();
    let long = dots.replace("..", &"a".repeat(129));
    for (status, header, body, requests, says) in [
        (200, ("x", ""), &*long, 1, "no id"),
        (307, ("location", &*other.url), "", 1, "follows no redirect"),
        (401, ("x", ""), "", 1, "register.headers"),
        (200, ("x", ""), "<html>", 1, "not a JSON array"),
        (200, ("x", ""), &*dots, 1, "no id"),
        (200, ("x", ""), &*large, 1, "above 1048576 bytes"),
        (200, ("x-total-count", "3"), r#"[{"config": {}}]"#, 1, "X-Total-Count"),
        (200, ("link", &*elsewhere), "[]", 1, "another host"),
        (200, ("link", "</hooks>; rel=\"next\""), "[]", PAGES_MAX, "more than 20 pages"),
    ] {
        rig.answer("GET", status, &[header], body);
        let finding = rig.connect("s1", None).await.unwrap_err();
        assert!(finding.detail.contains(says), "{finding:?}");
        assert_eq!(rig.requests(), vec!["GET /hooks"; requests]);
    }
    assert_eq!(other.take(), []);
}

#[tokio::test(start_paused = true)]
async fn silent_sender_is_a_finding_after_ten_seconds() {
    // It accepts connections in the kernel, and reads nothing.
    let (silent, env) = (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), Env::seeded(1));
    let mut document = company(&["shop"], "https://a.example", "s1");
    document["integrations"]["shop"]["register"]["url"] = json!(format!("http://{}/", silent.local_addr().unwrap()));
    let wanted = Wanted::of(&applied(1, &document), "shop").unwrap();
    let failed = Hooks::new(env).disconnect(&wanted, &[]).await;
    assert_eq!(failed, Err(Finding::new("unreachable", "GET: no reply within 10 s")));
}
