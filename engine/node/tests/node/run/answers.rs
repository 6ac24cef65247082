//! What an operator sees of a turn: its reply, each other end, the reason of a wait, and a drain's time.

use kit::provider::{Provider, Reply};
use serde_json::json;

use super::*;

const TOKEN: &str = "a-token-of-the-tests-0123456789";
const SOON: Duration = Duration::from_secs(60);

/// Starts a node without a broker, which allows anonymous reads. `node` is that section of its file.
async fn start_alone(home: &Path, node: Value, document: &Value) -> Node {
    let port = free_port();
    let auth = json!({"tokens": [{"id": "ada", "token": TOKEN}], "allow_anonymous_read": true});
    let file = json!({"node": node, "stream": {"type": "memory"}, "api": {"port": port, "auth": auth}});
    let path = home.join("node.yaml");
    fs::write(&path, file.to_string()).unwrap();
    let node = Node::start(home, &[path.to_str().unwrap()], port, Some(TOKEN), &[]);
    node.until("it started", SOON, |health| health["waiting_for"].is_null()).await;
    node.apply(document).await;
    node
}

fn company(provider: &Provider, model: &str, roles: Value) -> Value {
    let providers = json!({"p": {"base_url": provider.url, "model": model, "api_keys": ["a-key"]}});
    json!({"name": "Acme", "providers": providers, "roles": roles})
}

/// Runs `crewlet seats`. Returns the exit code, the output and the messages.
async fn command(node: &Node, args: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
    command.arg("seats").args(args).env_clear().env("CREWLET_API", &node.url).env("CREWLET_API_TOKEN", &node.token);
    let ended = node.env.within(node.env.now() + SOON, command.kill_on_drop(true).output()).await;
    let output = ended.unwrap_or_else(|_| panic!("{args:?} does not end\n{}", node.read("log"))).unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

async fn send(node: &Node, seat: &str, text: &str) -> String {
    let (exit, id, messages) = command(node, &["send", seat, text]).await;
    assert_eq!(exit, 0, "{messages}");
    id.trim().to_owned()
}

/// Repeats a command until its output has all parts.
async fn until_shown(node: &Node, args: &[&str], parts: &[&str]) -> String {
    node.until_told(args, "", |_, shown| parts.iter().all(|part| shown.contains(part))).await
}

async fn read_anonymously(node: &Node, path: &str) -> String {
    node.http.get(format!("{}{path}", node.url)).send().await.unwrap().text().await.unwrap()
}

fn choice(message: Value, finish: &str) -> Reply {
    Reply::Raw(200, Vec::new(), json!({"choices": [{"message": message, "finish_reason": finish}]}).to_string())
}

#[tokio::test]
async fn send_with_wait_prints_the_reply_and_has_a_status_for_each_end() {
    const REPLY: &str = "two\r\nlines \u{1b}]0;title\u{7} \u{9b}2J";
    let provider = Provider::start(|request| match request.last() {
        text if text.contains("case-cut") => choice(json!({"content": "the first half"}), "length"),
        text if text.contains("case-filtered") => choice(json!({"content": null}), "content_filter"),
        text if text.contains("case-refused") => choice(json!({"content": null, "refusal": "I decline"}), "stop"),
        text if text.contains("case-bad") => Reply::Fails(400, "this input is invalid".to_owned()),
        text if text.contains("case-long") => Reply::Says("x".repeat(200 << 10)),
        text if text.contains("case-plain") => Reply::Says(REPLY.to_owned()),
        _ => Reply::Calls("any", json!({})),
    })
    .await;
    let home = tempfile::tempdir().unwrap();
    let node = start_alone(home.path(), json!({}), &company(&provider, "m", json!({"ada": {"max_rounds": 1}}))).await;
    for (text, status, reply, told) in [
        ("case-plain", 0, "two\nlines \\u{1b}]0;title\\u{7} \\u{9b}2J\n", ""),
        ("case-cut", 20, "the first half\n", "cut the reply off"),
        ("case-filtered", 21, "", "content filter"),
        ("case-refused", 22, "I decline\n", "declined"),
        ("case-calls", 23, "", "max_rounds"),
        ("case-bad", 24, "", "this input is invalid"),
        ("case-long", 0, &format!("{}\n", "x".repeat(128 << 10)), "had 204800 bytes"),
    ] {
        let (exit, output, messages) = command(&node, &["send", "ada", text, "--wait"]).await;
        assert!(exit == status && output == reply && messages.contains(told), "{text}: {exit} {output:.99} {messages}");
    }

    let (_, output, _) = command(&node, &["send", "ada", "case-plain", "--wait", "--output", "json"]).await;
    assert!(!output.trim_end().contains(char::is_control), "{output:?}");
    let message: Value = serde_json::from_str(&output).unwrap();
    let (id, outcome) = (message["id"].as_str().unwrap(), &message["outcome"]);
    assert!(outcome["reply"] == REPLY && outcome["tokens"].as_u64() > Some(100) && outcome["rounds"] == 1, "{message}");
    assert_eq!(command(&node, &["show", "ada", id, "--output", "json"]).await.1, output);
    let log =
        until_shown(&node, &["seats", "log", "ada"], &["> case-plain", "< two\n< lines", "No delivery waits"]).await;
    assert!(log.contains("Dead letters: 1") && !log.contains('\u{1b}'), "{log}");

    // The turn's event leads to the reply, and does not show it.
    until_shown(&node, &["events", "--type", "turn_ended"], &["evt-"]).await;
    let events = node.get("/query/events?type=turn_ended").await.unwrap().1;
    let mut shown = events.to_string();
    for event in events["events"].as_array().unwrap() {
        shown += &read_anonymously(&node, &format!("/events/{}", event["id"].as_str().unwrap())).await;
    }
    assert!(shown.contains("\"deliveries\":[\"msg-"), "{shown}");
    assert!(!shown.contains("the first half") && !shown.contains("this input is invalid"), "{shown}");
}

#[tokio::test]
async fn anonymous_reader_sees_no_conversation_key_in_the_id_of_a_delivery() {
    const KEY: &str = "grace@example.com";
    let (home, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".to_owned())).await);
    // The turn of bob keeps running, because its provider never answers.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut document = company(&provider, "m", json!({"ada": {"provider": "p"}, "bob": {"provider": "silent"}}));
    document["providers"]["silent"] =
        json!({"base_url": format!("http://{}", silent.local_addr().unwrap()), "model": "m"});
    let node = start_alone(home.path(), json!({}), &document).await;
    let message = json!({"id": format!("{KEY}:m1"), "conversation": KEY, "text": "hello"});
    for seat in ["ada", "bob", "bob"] {
        let request = node.http.post(format!("{}/seats/{seat}/messages", node.url)).bearer_auth(TOKEN);
        assert_eq!(request.json(&message).send().await.unwrap().status(), 202);
    }
    let mut paths = vec!["/query/seats/bob/placement".to_owned()];
    for kind in ["turn_ended", "turn_trigger_skipped"] {
        let listed = node.shows(&format!("/query/events?type={kind}"), |it| it["events"][0].is_object()).await;
        paths.push(format!("/events/{}", listed["events"][0]["id"].as_str().unwrap()));
    }
    for path in paths {
        node.shows(&path, |with_token| with_token.to_string().contains(KEY)).await;
        let shown = read_anonymously(&node, &path).await;
        assert!(shown.contains("<redacted>") && !shown.contains(KEY), "{path}: {shown}");
    }
    for path in ["/query/events", "/query/fleet", "/query/changes", "/health", "/metrics"] {
        assert!(!read_anonymously(&node, path).await.contains(KEY), "{path}");
    }
}

#[tokio::test]
async fn unknown_model_holds_the_messages_and_every_node_shows_the_providers_words() {
    const WORDS: &str = "The model `typo` does not exist";
    let fleet = engine::embedded().lease_ttl(Duration::from_secs(15)).await.unwrap();
    let provider = Provider::start(|request| match request.body["model"] == "typo" {
        true => Reply::Fails(404, WORDS.to_owned()),
        false => Reply::Says("at last".to_owned()),
    })
    .await;
    let home = tempfile::tempdir().unwrap();
    let nodes = seats::start_two_nodes(&fleet.embedded_url().unwrap(), home.path()).await;
    let ([holder, other], on_n1) = (&nodes[..], json!({"placement": {"node": "n1"}})) else { panic!("two nodes") };
    let roles = json!({"alpha": on_n1, "beta": on_n1});
    other.apply(&company(&provider, "typo", roles.clone())).await;
    let (id, _) = (send(other, "alpha", "one").await, send(other, "beta", "two").await);

    until_shown(other, &["fleet"], &["2 seats (alpha, beta) wait on n1", "(configuration)", WORDS]).await;
    until_shown(other, &["explain", "seat", "alpha"], &["(configuration)", WORDS]).await;
    until_shown(other, &["seats", "show", "alpha", &id], &["has not ended", WORDS]).await;
    until_shown(other, &["seats", "log", "alpha"], &[&id, WORDS]).await;
    let (status, health) = holder.get("/health").await.unwrap();
    assert_eq!((status, &health["status"]), (200, &json!("seats_blocked")));
    assert_eq!((&health["seats_waiting"], holder.ready().await.0), (&json!({"configuration": 2}), 200));
    let metrics = read_anonymously(holder, "/metrics").await;
    assert!(metrics.contains("crewlet_seats_waiting{reason=\"configuration\"} 2"), "{metrics}");

    other.apply(&company(&provider, "right", roles)).await;
    let (exit, output, messages) = command(other, &["show", "alpha", &id, "--wait"]).await;
    assert_eq!((exit, &*output), (0, "at last\n"), "{messages}");
    holder
        .until("no seat waits", SOON, |health| health["status"] == "ok" && health["seats_waiting"] == json!({}))
        .await;
    until_shown(other, &["fleet", "--output", "json"], &["\"waits\":[]"]).await;
    let log = holder.read("log");
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains(WORDS)).collect();
    assert!(warnings.len() == 1 && warnings[0].contains("seats_blocked"), "{warnings:#?}");
}

#[tokio::test]
async fn reader_without_a_token_sees_the_reason_of_a_wait_and_not_the_providers_words() {
    let provider = Provider::start(|_| Reply::Fails(404, "private words".to_owned())).await;
    let home = tempfile::tempdir().unwrap();
    let node = start_alone(home.path(), json!({}), &company(&provider, "m", json!({"ada": {}}))).await;
    send(&node, "ada", "hello").await;
    until_shown(&node, &["fleet"], &["The seat ada waits", "private words"]).await;
    for path in ["/health", "/metrics", "/query/fleet", "/query/seats/ada/placement"] {
        let shown = read_anonymously(&node, path).await;
        assert!(shown.contains("\"configuration\"") && !shown.contains("private words"), "{path}: {shown}");
    }
}

#[tokio::test]
async fn message_says_that_it_runs_or_waits_behind_a_turn_or_for_a_full_node() {
    let provider = Provider::start(|_| Reply::Silent).await;
    let (home, document) = (tempfile::tempdir().unwrap(), company(&provider, "m", json!({"ada": {}, "bob": {}})));
    let node = start_alone(home.path(), json!({"max_concurrent": 1}), &document).await;
    let first = send(&node, "ada", "first").await;
    until_shown(&node, &["explain", "seat", "ada"], &[&format!("Its turn works {first}")]).await;
    let (second, third) = (send(&node, "ada", "second").await, send(&node, "bob", "third").await);
    for (seat, id, reason) in [("ada", first, "running"), ("ada", second, "behind"), ("bob", third, "held_back")] {
        until_shown(&node, &["seats", "show", seat, &id, "--output", "json"], &[&format!("\"{reason}\"")]).await;
    }
}

#[tokio::test]
async fn drain_gives_a_running_turn_the_time_of_the_node_file() {
    let provider = Provider::start(|_| Reply::Silent).await;
    let (homes, document) =
        ([(); 2].map(|()| tempfile::tempdir().unwrap()), company(&provider, "m", json!({"ada": {}})));
    let (patient, mut hasty) = tokio::join!(
        start_alone(homes[0].path(), json!({"drain_seconds": 3600}), &document),
        start_alone(homes[1].path(), json!({"drain_seconds": 1}), &document),
    );
    for node in [&patient, &hasty] {
        send(node, "ada", "hello").await;
        node.until("its turn runs", SOON, |health| health["in_flight"] == 1).await;
    }
    // With the same time for both, the node that stops first would end its turn first.
    patient.signal(Signal::INT);
    patient.until("it drains", SOON, |health| health["unproven_seconds"].as_f64() > Some(0.5)).await;
    hasty.stop().await;
    let health = patient.get("/health").await.unwrap().1;
    assert_eq!((&health["status"], &health["in_flight"]), (&json!("shutting_down"), &json!(1)));
}
