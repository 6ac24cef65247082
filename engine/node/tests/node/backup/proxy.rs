//! A restore through a reverse proxy.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, Uri};
use engine::tasks::{self, Task};

use super::*;

/// A proxy that refuses a body above `limit`, and loses the reply to the first large one.
async fn proxy(node: &Node, limit: usize) -> (String, Task<()>) {
    let (http, url, has_lost) = (node.http.clone(), node.url.clone(), Arc::new(AtomicBool::new(false)));
    let forward = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| async move {
        let size = body.len();
        if size > limit {
            return (StatusCode::PAYLOAD_TOO_LARGE, Bytes::from("<html>"));
        }
        let request = http.request(method, format!("{url}{uri}")).headers(headers).body(body);
        let reply = request.timeout(ROUTED).send().await.unwrap();
        if size > 100_000 && !has_lost.swap(true, Ordering::Relaxed) {
            return (StatusCode::BAD_GATEWAY, Bytes::from("<html>"));
        }
        (reply.status(), reply.bytes().await.unwrap())
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, router) = (listener.local_addr().unwrap(), axum::Router::new().fallback(forward));
    (format!("http://{address}"), tasks::spawn(async move { axum::serve(listener, router).await.unwrap() }))
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_passes_a_proxy_of_one_mebibyte_and_names_the_status_of_a_refusal() {
    let dir = tempfile::tempdir().unwrap();
    let (source, backup) = (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
    for number in 0..40 {
        let (status, body) = send(&source.node, Method::PUT, &format!("/secrets/S{number}"), vec![b'x'; 64_000]).await;
        assert!(status < 300, "{body}");
    }
    source.node.must(&["backup", text(&backup)], "").await;
    let target = External::start(&dir.path().join("target")).await;
    let (narrow, _serving) = proxy(&target.node, 100).await;
    refused(&target.node, &["restore", text(&backup), "--api", &narrow], 2, "answered 413").await;
    let (usual, _serving) = proxy(&target.node, 1 << 20).await;
    target.node.must(&["restore", text(&backup), "--api", &usual], "").await;
    assert_eq!(until(&target.node, "/secrets", |all| all["secrets"].as_array().map(Vec::len)).await, 40);
}
