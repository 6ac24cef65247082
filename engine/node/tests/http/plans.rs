//! What `plan`, `apply`, `diff` and `revisions` tell an operator.

use super::cli::{run, run_with};
use super::*;

const TEMPLATE_AS_SEAT: &str = "name: one\nroles:\n  x-base: &base\n    title: Sales\n  bob:\n    <<: *base\n    \
    schedules: {s: {cron: \"0 0 31 4 *\", message: m}}\n";

fn warns_of_template_and_cron(messages: &str) -> bool {
    messages.contains("warning: roles.x-base: an x- key is no note here: it is a seat")
        && messages.contains("at the top of the document")
        && messages.contains("warning: roles.bob.schedules.s.cron: never fires")
}

/// An anchor under an `x-` key below `roles`, and a schedule for the 31st of April.
#[tokio::test]
async fn plan_and_apply_print_warnings_also_for_unchanged_content() {
    let node = Served::start().await;
    for command in ["plan", "apply", "apply", "plan"] {
        let (exit, _, messages) = run(&node, &["config", command, "-"], TEMPLATE_AS_SEAT).await;
        assert!(exit == 0 && warns_of_template_and_cron(&messages), "{command}: {exit} {messages}");
        assert_eq!(messages.matches("never fires").count(), 1, "{messages}");
    }
}

#[tokio::test]
async fn apply_for_a_stopped_node_prints_warnings() {
    let dir = tempfile::tempdir().unwrap();
    Database::open(&dir.path().join("crewlet/node.db"), Env::system()).await.unwrap().close().await;
    // It refuses connections for as long as it lives.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let variables = [("CREWLET_API", &*url), ("XDG_DATA_HOME", dir.path().to_str().unwrap())];
    let (exit, _, messages) = run_with(&["config", "apply", "-"], &variables, TEMPLATE_AS_SEAT).await;
    assert!(exit == 0 && warns_of_template_and_cron(&messages), "{exit} {messages}");
}

/// Instructions of 1.6 MB that hardly compress.
#[tokio::test]
async fn plan_refuses_a_document_that_apply_refuses_as_too_large() {
    let node = Served::start().await;
    let noise: Vec<u8> = (0..150_000).flat_map(|_| node.env.random().to_le_bytes()).collect();
    let document =
        json!({"name": "one", "roles": {"ada": {"instructions": base64_simd::STANDARD.encode_to_string(noise)}}});
    let planned = answer(node.request(Method::POST, "/config/plan").json(&document)).await;
    assert_eq!((planned.0, &planned.1["error"]), (StatusCode::PAYLOAD_TOO_LARGE, &json!("too_large")));
    assert!(planned.1["detail"].as_str().unwrap().ends_with("the limit is 1044000"), "{}", planned.1);
    assert_eq!(node.put(&document).await, planned);
}

#[tokio::test]
async fn plan_warns_of_nodes_that_are_too_old_for_the_document() {
    let node = Served::start().await;
    node._presence.describe(json!({"company_version": 1})).await.unwrap();
    let (exit, _, messages) = run(&node, &["config", "plan", "-"], "name: one\nroles: {ada: {body: {seed: 1}}}").await;
    assert!(exit == 0 && messages.contains("warning: the document needs a newer build than that of n1"), "{messages}");
}

/// A provider's URL changes, and then a note with a secret in it.
#[tokio::test]
async fn plan_and_diff_show_a_changed_url_and_a_changed_note() {
    let node = Served::start().await;
    let document = |url: &str, note: &str| json!({"name": "one", "x-note": {"key": note}, "providers": {"main": {"base_url": url, "model": "m"}}});
    node.put(&document("http://a", "TOK_1")).await;
    let plan = async |document: Value| run(&node, &["config", "plan", "-"], &document.to_string()).await.1;
    assert_eq!(plan(document("http://a", "TOK_1")).await, "no seat, child or budget changes\n");
    assert_eq!(plan(document("http://b", "TOK_1")).await, "providers.main.base_url: \"http://a\" → \"http://b\"\n");
    assert_eq!(plan(document("http://a", "TOK_2")).await, "x-note: changed\n");
    let second = node.put(&document("http://a", "TOK_2")).await.1;
    let diff = run(&node, &["config", "diff", second["revision_id"].as_str().unwrap()], "").await.1;
    assert!(diff.contains("+  \"x-note\": \"<redacted, changed>\"") && !diff.contains("TOK"), "{diff}");
}

#[tokio::test]
async fn reply_carries_a_hundred_problems() {
    let node = Served::start().await;
    let roles: serde_json::Map<_, _> = (0..2_000).map(|seat| (format!("s{seat}"), json!({"provider": "x"}))).collect();
    let refused = node.put(&json!({"name": "one", "roles": roles})).await.1;
    assert_eq!(refused["problems"].as_array().unwrap().len(), 101);
    assert!(refused.to_string().len() < 20_000 && refused.to_string().contains("1900 more problems"), "{refused}");
}

#[tokio::test]
async fn listing_of_revisions_has_50_by_default_and_counts_all() {
    let node = Served::start().await;
    for n in 0..55 {
        assert_eq!(node.put(&company(&format!("c{n}"))).await.0, StatusCode::CREATED);
    }
    for (query, count) in [("", 50), ("?offset=50", 5), ("?limit=5000", 55), ("?limit=20&offset=40", 15)] {
        let page = node.get(&format!("/config/revisions{query}")).await.1;
        assert_eq!((page["revisions"].as_array().unwrap().len(), &page["total"]), (count, &json!(55)), "{query}");
    }
    let (_, output, messages) = run(&node, &["config", "revisions"], "").await;
    assert!(output.lines().count() == 21 && messages.contains("55 revisions. `--offset 20`"), "{messages}");
    let (_, output, messages) = run(&node, &["config", "revisions", "--offset", "40"], "").await;
    assert_eq!((output.lines().count(), &*messages), (16, ""));
}
