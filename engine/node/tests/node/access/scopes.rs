//! Every route with every scope.

use std::collections::BTreeSet;

use kit::provider::{Provider, Reply};
use kit::{Fleet, Node, run};
use reqwest::Method;
use serde_json::{Value, json};

use super::started;
use crate::CREWLET;

/// Who may use a route.
#[derive(Clone, Copy, PartialEq)]
enum Needs {
    Nothing,
    /// The scope `read`, unless the node allows anonymous reads.
    ReadOrAnonymous,
    Read,
    Send,
    SendOrRead,
    Coordinate,
    CoordinateOrRead,
    Backup,
    /// The scope `metrics` or `read`, unless the node allows anonymous reads. The test's requests name a proxy.
    Metrics,
    Operate,
}

/// Every route of the API. Add a new route here, and to `docs/operating/security.md` unless it needs `operate`.
const ROUTES: &[(Needs, &[&str])] = &[
    (Needs::Nothing, &["GET /dashboard"]),
    (Needs::Nothing, &["GET /health", "GET /ready", "POST /webhooks/{integration}"]),
    (Needs::Metrics, &["GET /metrics"]),
    (
        Needs::ReadOrAnonymous,
        &[
            "GET /budgets",
            "GET /events/stream",
            "GET /events/{id}",
            "GET /query/changes",
            "GET /query/events",
            "GET /query/fleet",
            "GET /query/nodes/{node}/posture",
            "GET /query/nodes/{node}/stop",
            "GET /query/scheduled-runs",
            "GET /query/seats/{handle}/placement",
        ],
    ),
    (
        Needs::Read,
        &[
            "GET /config",
            "GET /config/revisions",
            "GET /config/revisions/{id}",
            "GET /config/revisions/{id}/diff",
            "GET /config/rollout",
            "GET /config/rollout/active",
            "GET /config/schema",
            "GET /dead-letters",
            "GET /integrations",
            "GET /seats/{handle}/conversations",
            "GET /seats/{handle}/conversations/{key}",
            "GET /seats/{handle}/log",
            "GET /store",
        ],
    ),
    (Needs::Backup, &["GET /backup/{part}", "POST /backup-keys", "PUT /backup-record"]),
    (Needs::Coordinate, &["POST /leases/renew"]),
    (Needs::Operate, &["POST /leases/{name}/bar", "POST /leases/{name}/end"]),
    (Needs::Send, &["POST /seats/{handle}/messages"]),
    (Needs::Coordinate, &["POST /leases/{name}/acquire", "POST /leases/{name}/renew", "POST /leases/{name}/release"]),
    (Needs::Coordinate, &["POST /budgets/charge", "POST /budgets/reserve", "POST /budgets/settle"]),
    (Needs::CoordinateOrRead, &["GET /leases", "GET /leases/{name}", "GET /budgets/spent"]),
    (Needs::SendOrRead, &["GET /seats/{handle}/messages/{id}"]),
    (
        Needs::Operate,
        &[
            "PUT /restore/{run}",
            "PUT /restore/{run}/{part}/{offset}",
            "POST /restore/{run}/finish",
            "PUT /config",
            "PATCH /config",
            "POST /config/confirm",
            "GET /config/export",
            "POST /config/plan",
            "POST /config/reload",
            "POST /config/revisions/{id}/activate",
            "POST /config/revisions/{id}/revert",
            "POST /config/undo",
            "DELETE /conversations/{key}",
            "POST /dead-letters/{handle}/{id}/replay",
            "DELETE /keys/{id}",
            "POST /members/{member}/lead",
            "POST /members/{member}/retire",
            "POST /nodes/{node}/drain",
            "POST /rekey",
            "POST /integrations/{integration}/connect",
            "POST /integrations/{integration}/disconnect",
            "POST /seats/{handle}/drop",
            "POST /seats/{handle}/pause",
            "POST /seats/{handle}/resume",
            "POST /seats/{handle}/retry",
            "PUT /store/retention",
            "GET /secrets",
            "PUT /secrets/{name}",
            "DELETE /secrets/{name}",
            "DELETE /keys/{id}",
        ],
    ),
];

/// Each token is its own id, and names its scopes. `all` has no list.
const TOKENS: [&str; 8] = ["backup", "metrics", "read", "send", "read+send", "coordinate", "operate", "all"];

pub(super) fn scoped(dir: &std::path::Path, anonymous_read: bool) -> Fleet {
    let token = |name: &str| match name {
        "all" => json!({"id": name, "token": name}),
        _ => json!({"id": name, "token": name, "scopes": name.split('+').collect::<Vec<_>>()}),
    };
    let mut fleet = Fleet::in_memory(dir);
    fleet.files[0]["api"]["auth"] = json!({"tokens": TOKENS.map(token), "allow_anonymous_read": anonymous_read});
    fleet
}

/// The status and the body. Each parameter of the path names something that does not exist.
pub(super) async fn ask(node: &Node, route: &str, token: Option<&str>) -> (u16, String) {
    let (method, path) = route.split_once(' ').unwrap();
    let url = format!("{}{}", node.url, path.replace(['{', '}'], ""));
    let request = node.http.request(Method::from_bytes(method.as_bytes()).unwrap(), url).timeout(kit::SOON);
    let request = request.header("x-forwarded-for", "192.0.2.1");
    let response = token.into_iter().fold(request, |request, token| request.bearer_auth(token)).send().await.unwrap();
    // A stream has no end.
    if route == "GET /events/stream" && response.status().is_success() {
        return (200, String::new());
    }
    (response.status().as_u16(), response.text().await.unwrap())
}

#[tokio::test]
async fn every_route_admits_exactly_its_scopes() {
    for anonymous_read in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let node = started(&scoped(dir.path(), anonymous_read), &[]).await;
        let document: Value = serde_json::from_str(&ask(&node, "GET /openapi.json", None).await.1).unwrap();
        let mut described = BTreeSet::new();
        for (path, methods) in document["paths"].as_object().unwrap() {
            described
                .extend(methods.as_object().unwrap().keys().map(|method| format!("{} {path}", method.to_uppercase())));
        }
        let known: BTreeSet<_> =
            ROUTES.iter().flat_map(|(_, routes)| *routes).map(|route| (*route).to_owned()).collect();
        let differing: Vec<_> = described.symmetric_difference(&known).collect();
        assert!(differing.is_empty(), "the table in this file and the API differ in {differing:?}");

        for (needs, route) in ROUTES.iter().flat_map(|(needs, routes)| routes.iter().map(|route| (*needs, *route))) {
            let scopes: &[&str] = match needs {
                Needs::Nothing => &[],
                Needs::ReadOrAnonymous | Needs::Metrics if anonymous_read => &[],
                Needs::ReadOrAnonymous | Needs::Read => &["read"],
                Needs::Send => &["send"],
                Needs::SendOrRead => &["send", "read"],
                Needs::Coordinate => &["coordinate"],
                Needs::CoordinateOrRead => &["coordinate", "read"],
                Needs::Metrics => &["metrics", "read"],
                Needs::Backup => &["backup"],
                Needs::Operate => &["operate"],
            };
            let (method, path) = route.split_once(' ').unwrap();
            let security = document["paths"][path][method.to_lowercase()]["security"].as_array().unwrap();
            let mut named: BTreeSet<_> = security.iter().filter_map(|one| one["token"][0].as_str()).collect();
            if security.contains(&json!({})) {
                named.clear();
            }
            let admitted = scopes.iter().flat_map(|scope| [*scope, "operate"]).collect();
            assert_eq!(named, admitted, "/openapi.json names other scopes for {route}");

            let (status, body) = ask(&node, route, None).await;
            assert_eq!(status == 401, !scopes.is_empty(), "{route} without a token: {status} {body}");
            for token in TOKENS {
                let (status, body) = ask(&node, route, Some(token)).await;
                let has_all = matches!(token, "operate" | "all");
                if scopes.is_empty() || has_all || scopes.iter().any(|scope| token.contains(scope)) {
                    assert!(status != 401 && status != 403, "{route} with {token}: {status} {body}");
                } else {
                    let is_named = body.contains("missing_scope") && body.contains(&format!("`{}`", scopes[0]));
                    assert!(status == 403 && is_named, "{route} with {token}: {status} {body}");
                }
            }
        }
    }
}

#[tokio::test]
async fn refusal_before_the_body_says_that_the_connection_ends() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&scoped(dir.path(), false), &[]).await;
    for (token, status, closes) in [("wrong", 401, true), ("read", 403, true), ("operate", 422, false)] {
        let request = node.http.post(format!("{}/config/plan", node.url)).bearer_auth(token);
        let response = request.json(&json!({"name": [7]})).send().await.unwrap();
        let says_close = response.headers().get("connection").is_some_and(|value| value == "close");
        assert_eq!((response.status().as_u16(), says_close), (status, closes));
    }
}

#[tokio::test]
async fn send_token_gets_its_reply_and_cannot_change_the_company() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("pong".into())).await);
    let node = started(&scoped(dir.path(), false), &[]).await;
    let providers = json!({"p": {"base_url": provider.url, "model": "m", "api_keys": ["a-key"]}});
    let company = json!({"name": "Acme", "providers": providers, "roles": {"ada": {}}}).to_string();
    let with = async |token: &str, args: &[&str]| {
        run(CREWLET, args, &[("CREWLET_API", &node.url), ("CREWLET_API_TOKEN", token)], &company).await
    };
    let (exit, told) = with("send", &["config", "apply", "-"]).await;
    assert!(exit == 3 && told.contains("lacks the scope `operate`") && told.contains("api.auth.tokens"), "{told}");
    let (exit, told) = with("operate", &["config", "apply", "-", "--wait"]).await;
    assert_eq!(exit, 0, "{told}");
    let (exit, told) = with("send", &["seats", "send", "ada", "ping", "--wait"]).await;
    assert!(exit == 0 && told.contains("pong"), "{exit} {told}");
    let (exit, told) = with("read", &["seats", "send", "ada", "ping"]).await;
    assert!(exit == 3 && told.contains("lacks the scope `send`"), "{exit} {told}");
}

#[tokio::test]
async fn command_sends_a_token_with_letters_beyond_ascii() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = scoped(dir.path(), false);
    fleet.files[0]["api"]["auth"]["tokens"] = json!([{"id": "a", "token": "grüße"}]);
    let node = started(&fleet, &[]).await;
    let variables = [("CREWLET_API", &*node.url), ("CREWLET_API_TOKEN", "grüße")];
    let (exit, told) = run(CREWLET, &["config", "apply", "-"], &variables, "name: Acme\nroles: {ada: {}}\n").await;
    assert_eq!(exit, 0, "{told}");
}

#[tokio::test]
async fn scopes_that_are_empty_unknown_or_ambiguous_are_mistakes() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::in_memory(dir.path());
    for (scopes, token, words) in [
        (json!([]), "other", "tokens[1].scopes: at least one"),
        (json!(null), "other", "tokens[1].scopes"),
        (json!(["admin"]), "other", "tokens[1].scopes[0]"),
        (json!(["read"]), "hush", "which has other scopes"),
    ] {
        let tokens = json!([{"id": "a", "token": "hush"}, {"id": "b", "token": token, "scopes": scopes}]);
        fleet.files[0]["api"]["auth"]["tokens"] = tokens;
        let told = fleet.start(0, &[]).fails_with(2).await;
        assert!(told.contains(words) && !told.contains("hush"), "{told}");
    }
}

#[tokio::test]
async fn token_with_seats_passes_only_where_the_path_names_one_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = scoped(dir.path(), false);
    // The further seats have the names that `ask` sends for other parameters.
    fleet.files[0]["api"]["auth"]["tokens"].as_array_mut().unwrap().extend([
        json!({"id": "desk", "token": "desk", "seats": ["ada", "id", "key", "name", "node"]}),
        json!({"id": "shop", "token": "shop", "seats": ["ada"], "scopes": ["send"]}),
    ]);
    let node = started(&fleet, &[]).await;
    for (needs, route) in ROUTES.iter().flat_map(|(needs, routes)| routes.iter().map(|route| (*needs, *route))) {
        for (seat, is_own) in [("ada", true), ("%61da", true), ("adam", false), ("ada%2F..%2Fbob", false)] {
            let (status, body) = ask(&node, &route.replace("{handle}", seat), Some("desk")).await;
            if needs == Needs::Nothing || (is_own && route.contains("{handle}")) {
                assert!(status != 401 && status != 403, "{route} of {seat}: {status} {body}");
            } else {
                assert!(status == 403 && body.contains("limited to its `seats`"), "{route} of {seat}: {status} {body}");
            }
        }
    }
    for route in ["GET /seats/ada/log", "GET /seats/bob/messages/m1"] {
        assert_eq!(ask(&node, route, Some("shop")).await.0, 403, "{route}");
    }
}

#[tokio::test]
async fn seats_that_are_empty_misspelled_or_ambiguous_are_mistakes() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::in_memory(dir.path());
    for (seats, token, words) in [
        (json!([]), "other", "tokens[1].seats: at least one"),
        (json!(null), "other", "tokens[1].seats"),
        (json!(["*"]), "other", "tokens[1].seats[0]"),
        (json!(["ada"]), "hush", "which has other scopes or seats"),
    ] {
        let tokens = json!([{"id": "a", "token": "hush"}, {"id": "b", "token": token, "seats": seats}]);
        fleet.files[0]["api"]["auth"]["tokens"] = tokens;
        let told = fleet.start(0, &[]).fails_with(2).await;
        assert!(told.contains(words), "{told}");
    }
}
