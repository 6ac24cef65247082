//! Reads that are open while a reload takes their rights.

use std::fs;

use kit::provider::{Provider, Reply};
use kit::text;

use super::*;

const LEAKED: &str = "a token that has leaked";
const NARROWED: &str = "a token that loses a scope";

/// A token is removed, another one loses the scope `read`, and anonymous reads end. The operator's stream goes on.
#[tokio::test]
async fn reload_ends_the_streams_and_waiting_reads_whose_rights_it_takes() {
    let dir = tempfile::tempdir().unwrap();
    let provider = Provider::start(|_| Reply::Says("a private reply".into())).await;
    let mut file = Fleet::in_memory(dir.path()).files.remove(0);
    let operator = json!({"id": "operator", "token": TOKEN});
    let narrowed = |scope: &str| json!({"id": "narrowed", "token": NARROWED, "scopes": [scope]});
    let tokens = json!([operator, {"id": "leaked", "token": LEAKED}, narrowed("read")]);
    file["api"]["auth"] = json!({"tokens": tokens, "allow_anonymous_read": true});
    let path = dir.path().join("node.yaml");
    fs::write(&path, file.to_string()).unwrap();
    let port = u16::try_from(file["api"]["port"].as_u64().unwrap()).unwrap();
    let node = Node::start(dir.path(), &[text(&path), "--reload-on-sighup"], port, Some(TOKEN), &[]);
    node.logged("node_started", 1).await;
    apply(&node, &company(&provider)).await;

    let post = async |path: &str, body: Value| {
        let (status, reply) = answer(request(&node, Method::POST, path).bearer_auth(TOKEN).json(&body)).await;
        assert!(status < 300, "{path}: {reply}");
    };
    post("/seats/ada/pause", json!({"why": "the reply must follow the reload"})).await;
    post("/seats/ada/messages", json!({"id": "m1", "text": "hello"})).await;
    let waiting = answer(request(&node, Method::GET, "/seats/ada/messages/m1?wait=20").bearer_auth(LEAKED));
    let revoke = async {
        let stream = || request(&node, Method::GET, "/events/stream?seat=ada");
        let mut revoked = Vec::new();
        for request in [stream().bearer_auth(LEAKED), stream().bearer_auth(NARROWED), stream()] {
            revoked.push(Stream::of(&node, request).await);
        }
        let mut kept = Stream::open(&node, "seat=ada").await;

        file["api"]["auth"] = json!({"tokens": [operator, narrowed("send")]});
        fs::write(&path, file.to_string()).unwrap();
        node.signal(Signal::HUP);
        node.logged("tokens_and_keys_reloaded", 1).await;
        post("/seats/ada/resume", json!({})).await;
        kept.view("seat_log", |view| view.to_string().contains("a private reply")).await;
        for mut stream in revoked {
            loop {
                let (kind, data) = stream.next().await;
                assert!(!data.to_string().contains("a private reply"), "{data}");
                if kind == "end" {
                    assert!(data["why"].as_str().unwrap().contains("revoked"), "{data}");
                    break;
                }
            }
        }
        assert_eq!(answer(stream()).await.0, 401);
    };
    let ((status, reply), ()) = tokio::join!(waiting, revoke);
    assert_eq!((status, &reply["error"]), (401, &json!("invalid_token")));
    assert!(!node.read("log").contains("settings_need_a_restart"));
}
