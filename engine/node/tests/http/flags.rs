//! Flags, query parameters and bodies as people write them. Each is understood, or named in a refusal or a warning.

use crewlet_state::database::{Event, EventRow};

use super::cli::{run, run_with};
use super::*;

/// A node that has applied a company with the seat `ada`.
pub(super) async fn configured() -> Served {
    let node = Served::start().await;
    let activated = node.put(&company("one")).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
    node
}

/// The status of a reply, its `detail`, and its warnings.
pub(super) async fn told(request: RequestBuilder) -> (u16, String, String) {
    let response = request.send().await.unwrap();
    let warnings = response.headers().get_all("warning").iter().map(|text| text.to_str().unwrap()).collect();
    let (status, body) = (response.status().as_u16(), response.text().await.unwrap());
    let body: Value = serde_json::from_str(&body).unwrap_or_default();
    (status, body["detail"].as_str().unwrap_or_default().to_owned(), warnings)
}

async fn texts(node: &Served) -> Vec<String> {
    let rows = node.store.inbox().waiting("ada", 100).await.unwrap();
    rows.into_iter().map(|row| row.record.delivery.text).collect()
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// `echo text | crewlet seats send ada -`, also from Windows, and the hyphen itself.
#[tokio::test]
async fn send_with_a_hyphen_reads_standard_input() {
    let node = configured().await;
    for input in ["text\n", "\u{feff}two\r\nlines\r\n", "-\n"] {
        let (exit, _, messages) = run(&node, &["seats", "send", "ada", "-"], input).await;
        assert_eq!(exit, 0, "{messages}");
    }
    let (large, below) = ("x".repeat(16 << 20), "x".repeat((4 << 20) - 1));
    for (input, why) in [("", "it is empty"), (&*large, "limit of 4 MiB")] {
        let (exit, _, messages) = run(&node, &["seats", "send", "ada", "-"], input).await;
        assert!(exit == 2 && messages.contains("standard input") && messages.contains(why), "{exit} {messages}");
    }
    let (exit, _, messages) = run(&node, &["seats", "send", "ada", "-"], &below).await;
    assert!(exit == 2 && !messages.contains("standard input"), "the node has its own limit: {messages}");
    assert_eq!(texts(&node).await, ["text", "two\nlines", "-"]);
}

/// `Content-Type: Application/JSON`, with parameters, as `+json`, after a BOM, and in UTF-16.
#[tokio::test]
async fn json_is_read_in_any_spelling_of_its_type_and_any_encoding() {
    let node = configured().await;
    let post = |path: &str, kind: &str, body: Vec<u8>| {
        told(node.request(Method::POST, &format!("/seats/ada/{path}")).header("content-type", kind).body(body))
    };
    let plain: fn(&str) -> Vec<u8> = |text| text.into();
    let forms = [
        ("Application/JSON", plain),
        ("application/json ; Charset=UTF-8", plain),
        ("application/vnd.acme+JSON", plain),
        ("application/json", |text| format!("\u{feff}{text}").into()),
        ("application/json; charset=utf-16", utf16),
    ];
    for (kind, encode) in forms {
        assert_eq!(post("messages", kind, encode(r#"{"text": "Grüße"}"#)).await, (202, String::new(), String::new()));
        assert_eq!(post("pause", kind, encode(r#"{"why": "Grüße"}"#)).await.0, 200, "{kind}");
        assert_eq!(node.get("/query/fleet").await.1["paused"][0]["why"], "Grüße");
        assert_eq!(post("resume", kind, Vec::new()).await.0, 204);
        assert_eq!(post("drop", kind, encode(r#"{"dead_letters": true}"#)).await.0, 200, "{kind}");
    }
    assert_eq!(texts(&node).await, ["Grüße"; 5]);

    for (path, body, name) in
        [("messages", r#"{"txet": ""}"#, "txet"), ("pause", r#"{"why": "", "stop": true}"#, "stop")]
    {
        let (status, detail, _) = post(path, "Application/JSON", body.into()).await;
        assert!((400..500).contains(&status) && detail.contains(&format!("unknown field `{name}`")), "{detail}");
    }
    let (status, detail, _) = post("pause", "text/plain", "{}".into()).await;
    assert!(status == 415 && detail.contains("application/json"), "{detail}");
}

#[tokio::test]
async fn message_that_is_no_json_keeps_its_text() {
    let node = configured().await;
    let post = |kind: &str, body: Vec<u8>| {
        told(node.request(Method::POST, "/seats/ada/messages").header("content-type", kind).body(body))
    };
    assert_eq!(post("text/plain", "\u{feff}a\r\nb\n".into()).await.2, "");
    assert_eq!(post("text/plain", utf16("ü")).await.2, "");
    let (event, message) = (r#"{"specversion":"1.0"}"#, r#"{"text":"hi"}"#);
    assert!(post("application/cloudevents+json", event.into()).await.2.contains("the whole body is the text"));
    assert!(post("application/x-www-form-urlencoded", message.into()).await.2.is_empty());
    let (status, detail, _) = post("text/plain", b"M\xfcller".into()).await;
    assert!(status == 400 && detail.contains("column 2"), "{detail}");
    assert_eq!(texts(&node).await, ["a\r\nb\n", "ü", event, "hi"]);
}

/// `--confirm-within 500ms` would be stored as no time at all.
#[tokio::test]
async fn confirm_within_is_whole_seconds_or_refused() {
    let node = configured().await;
    let apply = async |time| {
        run(&node, &["config", "apply", "-", "--confirm-within", time], "name: two\nroles: {ada: {}}\n").await
    };
    let (exit, _, messages) = apply("500ms").await;
    assert!(exit == 2 && messages.contains("--confirm-within") && messages.contains("write 1s"), "{messages}");
    let put = |time: &str, name| {
        let request = node.request(Method::PUT, &format!("/config?confirm_within={time}"));
        told(request.header("x-summary", "a test").json(&company(name)))
    };
    let (status, detail, _) = put("1500ms", "two").await;
    assert!(status == 400 && detail.contains("confirm_within") && detail.contains("whole seconds"), "{detail}");
    assert_eq!(node.get("/config").await.1["name"], "one");

    assert!(apply("1d").await.2.contains("undone in 86400 s"));
    let (exit, output, messages) = apply("1h").await;
    assert!(exit == 0 && !messages.contains("undone") && (output + &messages).contains("starts no time"), "{messages}");
    for (time, name) in [("600", "three"), ("10m", "four")] {
        assert_eq!(put(time, name).await.0, 201);
        assert!(run(&node, &["config", "confirm"], "").await.1.starts_with("confirmed"), "{time}");
    }
}

/// `changes --since 1d` and `1w`.
#[tokio::test]
async fn since_reads_days_and_weeks() {
    let node = configured().await;
    assert_eq!(run(&node, &["seats", "pause", "ada", "--why", "a rest"], "").await.0, 0);
    let by = node.env.now() + Duration::from_secs(60);
    while !node.get("/query/changes?since=1d").await.1.to_string().contains("a rest") {
        assert!(node.env.now() < by, "the pause is not in the journal");
        node.env.sleep(Duration::from_millis(50)).await;
    }
    for since in ["1d", "1w", "1h30m", "2 hours", "PT1H", "01:00:00"] {
        let (exit, output, messages) = run(&node, &["changes", "--since", since], "").await;
        assert!(exit == 0 && output.contains("a rest") && messages.is_empty(), "{since}: {output}{messages}");
    }
    assert_eq!(node.get("/query/changes?since=1ns").await.1["changes"], json!([]));
    assert!(run(&node, &["changes", "--since", "30d"], "").await.2.contains("a week at most"));
    let (exit, _, messages) = run(&node, &["changes", "--since", "30"], "").await;
    assert!(exit == 2 && messages.contains("the unit is missing"), "{messages}");
}

/// Wrong values that would have no effect: a misspelled parameter or filter, and a count above its limit.
#[tokio::test]
async fn parameter_without_an_effect_is_named() {
    let node = configured().await;
    for (path, status, part) in [
        ("/query/events?limt=5", 400, "no parameter `limt`"),
        ("/query/events?limit=many", 400, "limit: write a whole number"),
        ("/query/changes?since=yesterday", 400, "since: "),
        ("/query/events?limit=1k", 200, "1000 counts as 400"),
        ("/query/events?type=turn_end", 200, "no event type `turn_end`. The types are config_revision_applied"),
        ("/query/events?source=n9", 200, "no event of a node `n9`"),
        ("/seats/ada/log?limit=0", 200, "0 counts as 1"),
        ("/query/fleet?margn=true", 400, "no parameter `margn`. It reads: margin"),
        ("/config?revision=1", 400, "no parameter `revision`"),
    ] {
        let told = told(node.request(Method::GET, path)).await;
        assert!(told.0 == status && (told.1.contains(part) || told.2.contains(part)), "{path}: {told:?}");
    }
    for path in [
        "/query/events?type=turn_ended&limit=400",
        "/query/fleet?margin=false",
        "/seats/ada/log?limit=100",
        "/health?from=probe",
    ] {
        assert_eq!(told(node.request(Method::GET, path)).await, (200, String::new(), String::new()), "{path}");
    }
    let (exit, _, messages) = run(&node, &["events", "--type", "turn_end"], "").await;
    assert!(exit == 0 && messages.starts_with("crewlet: warning: this node knows no event type"), "{messages}");
}

#[tokio::test]
async fn parameter_that_a_route_lacks_changes_nothing() {
    let node = configured().await;
    node.put(&company("two")).await;
    for query in ["dry_run=true", "confirm_within=60", "dryrun=true", "to=1"] {
        let (status, detail, _) = told(node.request(Method::POST, &format!("/config/undo?{query}"))).await;
        assert!(status == 400 && detail.contains("has no parameter"), "{status} {detail}");
    }
    assert_eq!(node.get("/config").await.1["name"], "two");
}

#[tokio::test]
async fn flag_that_another_makes_void_is_named() {
    let node = configured().await;
    for (line, warning) in [
        ("config reload --wait-within 1m", "--wait-within has no effect without --wait"),
        ("config apply - --node-file other.toml", "--node-file has no effect"),
        (&*format!("backup --verify absent --api {}", node.url), "--api has no effect with --verify"),
    ] {
        let (_, _, messages) = run(&node, &line.split(' ').collect::<Vec<_>>(), "name: two\nroles: {ada: {}}\n").await;
        assert!(messages.contains(warning), "{line}: {messages}");
    }
    let (exit, _, messages) = run(&node, &["config", "reload", "--wait", "--wait-within", "1m"], "").await;
    assert!(exit == 0 && !messages.contains("warning"), "{messages}");
}

#[tokio::test]
async fn events_above_one_page_are_all_listed() {
    let node = Served::start().await;
    let event = |number: u32| {
        let (id, kind, source) = (format!("e{number:03}"), "test".to_owned(), "n1".to_owned());
        let row = EventRow { id, kind, source, timestamp: node.env.wall(), failed: false, summary: String::new() };
        Event { row, payload: json!({}) }
    };
    for event in (0..450).map(event) {
        node.control.deps().local.record_event(&event).await.unwrap();
    }
    for (limit, listed) in [("1k", 450), ("401", 401), ("400", 400)] {
        let (_, output, messages) = run(&node, &["events", "--limit", limit, "--output", "json"], "").await;
        let events = serde_json::from_str::<Value>(&output).unwrap()["events"].take();
        let ids: Vec<&str> = events.as_array().unwrap().iter().map(|event| event["id"].as_str().unwrap()).collect();
        assert!(ids.is_sorted_by(|newer, older| newer > older), "{ids:?}");
        assert_eq!((ids.len(), &*messages), (listed, ""));
    }
    assert_eq!(run(&node, &["events", "--limit", "1k"], "").await.1.lines().count(), 451);
}

/// With such a time, a script says "without an end".
#[tokio::test]
async fn wait_above_a_hundred_years_is_accepted() {
    let node = configured().await;
    for line in ["changes --since 999999h", "config reload --wait --wait-within 9999999999s"] {
        let (exit, _, messages) = run(&node, &line.split(' ').collect::<Vec<_>>(), "").await;
        assert_eq!(exit, 0, "{line}: {messages}");
    }
}

/// An umlaut, a backslash and a quote in a filter; a very long filter.
#[tokio::test]
async fn warning_is_a_short_quoted_string_that_keeps_its_text() {
    let node = configured().await;
    let warnings = async |path: &str| told(node.request(Method::GET, path)).await.2;
    let source = "k%C3%B6ln%5C%22%2541";
    let header = format!("299 - \"this node has no event of a node `{source}`\"");
    assert_eq!(warnings(&format!("/query/events?source={source}")).await, header);
    let (_, _, messages) = run(&node, &["events", "--source", "köln\\\"%41\u{7}"], "").await;
    assert_eq!(messages, "crewlet: warning: this node has no event of a node `köln\\\"%41\\u{7}`\n");
    let long = warnings(&format!("/query/events?type={}", "%C3%A4".repeat(1000))).await;
    assert!(long.len() < 410 && long.matches("%C3").count() == long.matches("%A4").count(), "{long}");
}

/// A line end, a backslash and a right-to-left override in a changed field.
#[tokio::test]
async fn plan_escapes_a_changed_text_once() {
    let node = configured().await;
    let document = json!({"name": "one", "roles": {"ada": {"instructions": "a\nb C:\\new \u{202e}"}}});
    let (_, output, messages) = run(&node, &["config", "plan", "-"], &document.to_string()).await;
    assert!(output.contains(r#"roles.ada.instructions: added: "a\nb C:\\new \u{202e}""#), "{output}{messages}");
}

/// `RUST_LOG=job=debug crewlet lock … -- job`. Cron mails every line of standard error.
#[tokio::test]
async fn lock_does_not_warn_of_the_log_filter_of_its_command() {
    let variables = [("RUST_LOG", "job=debug")];
    // The empty token ends the command before it connects.
    let lock = ["lock", "job", "--url", "nats://127.0.0.1:1", "--token-file", "/dev/null", "--", "true"];
    let (exit, _, messages) = run_with(&lock, &variables, "").await;
    assert!(exit == 2 && messages.contains("the file is empty") && !messages.contains("RUST_LOG"), "{messages}");
}
