//! The audit event of every route.

use kit::Node;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::scopes::{ask, scoped};
use super::started;

const LIST: &str = "GET /query/events?type=operator_action";

async fn read(node: &Node, route: &str) -> Value {
    serde_json::from_str(&ask(node, route, Some("read")).await.1).unwrap()
}

/// Waits for this many audit events, and returns their payloads, the oldest first.
async fn actions(node: &Node, count: usize) -> Vec<Value> {
    let listed = async || {
        let rows = read(node, LIST).await["events"].as_array().unwrap().clone();
        if rows.len() >= count { Ok(rows) } else { Err(format!("{rows:?}")) }
    };
    let mut payloads = Vec::new();
    for row in node.eventually(listed).await.iter().rev() {
        payloads.push(read(node, &format!("GET /events/{}", row["id"].as_str().unwrap())).await["payload"].take());
    }
    payloads
}

#[tokio::test]
async fn audit_records_every_route_of_an_operator_and_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&scoped(dir.path(), false), &[]).await;
    let (description, mut expected) = (read(&node, "GET /openapi.json").await, Vec::new());
    for (route, methods) in description["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let method = method.to_uppercase();
            let request = format!("{method} {route}");
            let (status, _) = ask(&node, &request, Some("operate")).await;
            let scopes = operation["security"].to_string();
            let is_for_clients = ["read", "send", "coordinate"].iter().any(|scope| scopes.contains(scope));
            let only_looks = ["POST /config/plan", "GET /secrets"].contains(&&*request);
            if scopes.contains("operate") && !is_for_clients && !only_looks {
                let path = if route == "/conversations/{key}" { route.clone() } else { route.replace(['{', '}'], "") };
                expected
                    .push(json!({"by": "operate", "method": method, "route": route, "path": path, "status": status}));
            }
        }
    }
    assert!(expected.len() > 25, "{expected:?}");
    assert_eq!(actions(&node, expected.len()).await, expected);
    node.logged("operator_action", expected.len()).await;
}

#[tokio::test]
async fn audit_folds_pages_and_refusals_and_is_read_only_by_type_with_a_token() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&scoped(dir.path(), true), &[]).await;
    for (request, token) in [
        ("PUT /config?dry_run=true", "all"),
        ("POST /rekey", "wrong"),
        ("POST /rekey", "read"),
        ("POST /rekey", "read"),
        ("GET /backup/secrets", "all"),
        ("GET /backup/config", "all"),
        ("GET /secrets?reveal=true", "all"),
        ("GET /secrets?reveal=%74rue", "all"),
    ] {
        ask(&node, request, Some(token)).await;
    }
    let found: Vec<_> = actions(&node, 4).await.iter().map(|it| json!([it["by"], it["path"], it["status"]])).collect();
    let reveal = json!(["all", "/secrets", 200]);
    assert_eq!(json!(found), json!([["read", "/rekey", 403], ["all", "/backup/secrets", 200], reveal, reveal]));

    assert_eq!(read(&node, "GET /query/events").await["events"], json!([]));
    let one = format!("GET /events/{}", read(&node, LIST).await["events"][0]["id"].as_str().unwrap());
    for request in [LIST, &one, "GET /events/stream?type=operator_action"] {
        assert_eq!(ask(&node, request, None).await.0, 403, "{request}");
    }
}

#[tokio::test]
async fn audit_streams_the_action_of_a_client_that_hung_up() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&scoped(dir.path(), false), &[]).await;
    let follow = node.http.get(format!("{}/events/stream?type=operator_action", node.url));
    let mut stream = follow.bearer_auth("read").timeout(kit::SOON).send().await.unwrap();
    let mut sends = async |words: &str| {
        let mut text = String::new();
        while !text.contains(words) {
            text += &String::from_utf8_lossy(&stream.chunk().await.unwrap().unwrap());
        }
    };
    sends("cursor").await;
    let address = node.url.trim_start_matches("http://");
    let mut client = tokio::net::TcpStream::connect(address).await.unwrap();
    let head = "Authorization: Bearer all\r\nExpect: 100-continue\r\nContent-Length: 9";
    client.write_all(format!("PUT /secrets/A HTTP/1.1\r\nHost: {address}\r\n{head}\r\n\r\n").as_bytes()).await.unwrap();
    client.read_u8().await.unwrap();
    drop(client);
    sends("all sent PUT /secrets/A").await;
}
