//! The views: what they hold, who may read them, and that clients share them.

use kit::provider::{Provider, Reply};

use super::*;

pub(crate) const ALL: &str = "views=health,fleet,budgets,rollout,changes,dead_letters&seat=ada";
pub(crate) const NAMES: [&str; 8] =
    ["health", "fleet", "budgets", "rollout", "changes", "dead_letters", "seat", "seat_log"];

fn keys(value: &Value) -> Vec<&String> {
    value.as_object().unwrap().keys().collect()
}

#[tokio::test]
async fn views_are_the_replies_of_their_routes_and_unchanged_ones_are_left_out() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("pong".into())).await);
    let node = started(&Fleet::in_memory(dir.path())).await;
    let revision = apply(&node, &company(&provider)).await;
    let mut stream = Stream::open(&node, ALL).await;
    let views = stream.views(&NAMES, |_| true).await;
    for (name, path) in [
        ("budgets", "/budgets"),
        ("rollout", "/config/rollout/active"),
        ("dead_letters", "/dead-letters?limit=100"),
        ("seat_log", "/seats/ada/log"),
    ] {
        assert_eq!(views[name]["value"], get(&node, path).await, "{name}");
    }
    // These change by themselves.
    for (name, path) in [
        ("health", "/health"),
        ("fleet", "/query/fleet?margin=true"),
        ("changes", "/query/changes?since=1d"),
        ("seat", "/query/seats/ada/placement"),
    ] {
        assert_eq!(keys(&views[name]["value"]), keys(&get(&node, path).await), "{name}");
    }
    assert_eq!(views["rollout"]["value"]["revision"], revision);
    assert!(views["dead_letters"]["every_ms"].as_u64() >= Some(10_000));

    let again = stream.view("rollout", |_| true).await;
    assert_eq!(keys(&again), ["age_ms", "every_ms", "name", "read_at"]);
    assert_ne!(again["read_at"], views["rollout"]["read_at"]);
    send(&node, "ping").await;
    stream.view("seat_log", |view| view["value"]["exchanges"].to_string().contains("pong")).await;

    let mut late = Stream::open(&node, "views=fleet&seat=bob").await;
    let views = late.views(&["fleet", "seat"], |_| true).await;
    assert_eq!(views["fleet"]["value"]["margin"], json!({"members": 1, "may_fail": 0, "reasons": []}));
    let inventory = &views["fleet"]["value"]["inventory"];
    assert_eq!(inventory["company"], get(&node, "/config").await["name"]);
    assert_eq!(inventory["backup"], json!({"age_seconds": null}));
    assert_eq!(inventory["nodes"]["n1"]["api_address"].as_str(), node.url.strip_prefix("http://"));
    let (status, mut refusal) = node.get("/query/seats/bob/placement").await.unwrap();
    refusal["status"] = status.into();
    assert_eq!((status, &views["seat"]["error"]), (404, &refusal));
}

#[tokio::test]
async fn views_hide_from_an_anonymous_reader_what_their_routes_hide() {
    let refuse = |_: &_| Reply::Fails(401, "the key is hush".into());
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(refuse).await);
    let mut fleet = Fleet::in_memory(dir.path());
    fleet.files[0]["api"]["auth"] = json!({
        "tokens": [{"id": "operator", "token": TOKEN}, {"id": "sender", "token": "sends", "scopes": ["send"]}],
        "allow_anonymous_read": true,
    });
    let node = started(&fleet).await;
    apply(&node, &company(&provider)).await;
    send(&node, "ping").await;
    let mut operator = Stream::open(&node, ALL).await;
    operator.views(&["fleet", "seat"], |view| view["value"].to_string().contains("hush")).await;

    let open = || request(&node, Method::GET, &format!("/events/stream?{ALL}"));
    for (request, status, error) in
        [(open(), 401, "missing_token"), (open().bearer_auth("sends"), 403, "missing_scope")]
    {
        let views = Stream::of(&node, request).await.views(&NAMES, |_| true).await;
        assert!(!views.to_string().contains("hush") && !views.to_string().contains("ping"), "{views}");
        assert!(views["fleet"]["value"].to_string().contains("shown only with a token"), "{views}");
        assert!(views["fleet"]["value"]["inventory"].is_null(), "{views}");
        for name in NAMES {
            let view = &views[name];
            if ["rollout", "dead_letters", "seat_log"].contains(&name) {
                let refusal = json!([view["error"]["status"], view["error"]["error"], view["every_ms"], view["value"]]);
                assert_eq!(refusal, json!([status, error, null, null]), "{name}");
            } else {
                assert!(!view["value"].is_null(), "{view}");
            }
        }
    }
}

#[tokio::test]
async fn views_of_a_node_that_has_not_connected_are_errors_and_health_keeps_coming() {
    let dir = tempfile::tempdir().unwrap();
    // Its two peers never start.
    let mut node = Fleet::new(dir.path(), 3).start(0, &[]);
    node.until("it listens", SOON, |_| true).await;
    assert!(Stream::open(&node, "").await.expect("waiting").await["why"].as_str().unwrap().contains("waits for"));
    let mut stream = Stream::open(&node, ALL).await;
    let views = stream.views(&NAMES, |_| true).await;
    assert!(views["health"]["value"]["waiting_for"].is_string(), "{views}");
    for name in &NAMES[1..] {
        assert_eq!(json!([views[name]["error"]["status"], views[name]["error"]["error"]]), json!([503, "starting"]));
    }
    stream.view("health", |view| view["read_at"] != views["health"]["read_at"]).await;
    node.stop().await;
    stream.until("end", |_| true).await;
    assert!(!node.read("log").contains("http_requests_cut_off"));
}

#[tokio::test]
async fn active_rollout_names_its_trial_and_undo_and_confirm_expect_their_revision() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&Fleet::in_memory(dir.path())).await;
    let (status, refusal) = node.get("/config/rollout/active").await.unwrap();
    assert_eq!((status, &refusal["error"]), (404, &json!("unconfigured")));
    let description = get(&node, "/openapi.json").await;
    for path in ["/config/undo", "/config/confirm"] {
        let request = request(&node, Method::POST, path).bearer_auth(TOKEN).header("if-match", "\"cfg-1\"");
        assert_eq!(answer(request).await.0, 404, "{path}");
        assert!(description["paths"][path]["post"]["responses"]["404"].is_object(), "{path}");
    }
    let first = apply(&node, &json!({"name": "First"})).await;
    let patch = request(&node, Method::PATCH, "/config?confirm_within=600").bearer_auth(TOKEN).header("x-summary", "s");
    let second = answer(patch.json(&json!({"name": "Second"}))).await.1;
    let active = get(&node, "/config/rollout/active").await;
    assert_eq!([&active["revision"], &active["epoch"]], [&second["revision_id"], &second["epoch"]]);
    assert!((1..=600).contains(&active["confirm_seconds_left"].as_u64().unwrap()), "{active}");

    let post = async |path: &str, revision: &str| {
        let request = request(&node, Method::POST, path).bearer_auth(TOKEN);
        answer(request.header("if-match", format!("\"{revision}\""))).await
    };
    for path in ["/config/undo", "/config/confirm"] {
        let (status, refusal) = post(path, &first).await;
        assert_eq!((status, &refusal["current_revision_id"]), (409, &second["revision_id"]), "{path}");
    }
    let second = second["revision_id"].as_str().unwrap();
    assert_eq!(post("/config/confirm", second).await, (200, json!({"confirmed": true})));
    assert_eq!(get(&node, "/config/rollout/active").await["confirm_seconds_left"], Value::Null);
    assert_eq!(post("/config/undo", second).await.1["revision_id"], first);
}
