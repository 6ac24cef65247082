//! What a proxy of the environment gets from the command line and from a node.

use std::sync::Arc;

use engine::tasks::{self, Task};
use kit::provider::{Provider, Reply};
use kit::{Authority, TOKEN, run, until};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::{Fleet, started};
use crate::CREWLET;

/// Keeps the head of each request, and answers 502. It forwards nothing.
struct Recorder {
    url: String,
    heard: Arc<Mutex<String>>,
    _task: Task<()>,
}

impl Recorder {
    async fn start() -> Recorder {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, heard) = (format!("http://{}", listener.local_addr().unwrap()), Arc::<Mutex<String>>::default());
        let record = heard.clone();
        let task = tasks::spawn(async move {
            loop {
                let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
                while matches!(stream.read_line(&mut head).await, Ok(3..)) {}
                record.lock().push_str(&head);
                let _closed = stream.write_all(b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n").await;
            }
        });
        Recorder { url, heard, _task: task }
    }

    fn heard(&self) -> String {
        self.heard.lock().clone()
    }

    /// The variables that name it as the proxy for everything.
    fn as_proxy(&self) -> Vec<(&str, &str)> {
        let names = ["HTTP_PROXY", "http_proxy", "HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"];
        names.map(|name| (name, &*self.url)).into_iter().chain([("NO_PROXY", ""), ("no_proxy", "")]).collect()
    }
}

/// `HTTP_PROXY` and its relatives are set, and a command asks a node on loopback, with and without TLS.
#[tokio::test]
async fn command_reaches_loopback_without_the_proxy() {
    let proxy = Recorder::start().await;
    let variables = [proxy.as_proxy(), vec![("CREWLET_API_TOKEN", TOKEN)]].concat();
    for scheme in ["http", "https"] {
        let dir = tempfile::tempdir().unwrap();
        let (mut fleet, authority) = (Fleet::in_memory(dir.path()), Authority::new(dir.path(), "ca"));
        if scheme == "https" {
            let (certificate, key) = authority.issue("api");
            fleet.files[0]["api"]["tls"] = json!({"certificate": certificate, "key": key});
        }
        let node = started(&fleet, &[]).await;
        let url = node.url.replace("http", scheme);
        let args = ["fleet", "--api", &url, "--api-ca", authority.file.to_str().unwrap()];
        let (exit, told) = run(CREWLET, &args, &variables, "").await;
        assert_eq!((exit, &*proxy.heard()), (0, ""), "{told}");
        // The certificate does not have this name, so only a direct connection can complain about it.
        let url = url.replace("127.0.0.1", "localhost");
        let (exit, told) = run(CREWLET, &["fleet", "--api", &url], &variables, "").await;
        assert!(exit == 0 || told.contains("its certificate"), "{told}");
        assert_eq!(proxy.heard(), "");
    }
}

/// The address is another machine's, behind a proxy with a password. The proxy refuses the tunnel, so the name is never used.
#[tokio::test]
async fn command_asks_the_proxy_for_a_tunnel_without_the_token() {
    let proxy = Recorder::start().await;
    let with_login = proxy.url.replace("//", "//ann:pass@");
    let variables = [("HTTPS_PROXY", &*with_login), ("CREWLET_API_TOKEN", TOKEN)];
    let (exit, told) = run(CREWLET, &["fleet", "--api", "https://node.invalid:8443"], &variables, "").await;
    let heard = proxy.heard();
    assert!(exit == 4 && heard.starts_with("CONNECT node.invalid:8443 "), "{exit} {told} {heard}");
    assert!(heard.contains("Basic YW5uOnBhc3M=") && !heard.contains(TOKEN), "{heard}");
}

/// A node with `HTTP_PROXY` has a provider and an MCP server on loopback, each with a credential.
#[tokio::test]
async fn node_sends_no_credential_to_the_proxy() {
    let (proxy, tools) = (Recorder::start().await, Recorder::start().await);
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("pong".into())).await);
    let node = started(&Fleet::in_memory(dir.path()), &proxy.as_proxy()).await;
    let company = json!({
        "name": "Acme",
        "providers": {"p": {"base_url": provider.url, "model": "m", "api_keys": ["a-key"]}},
        "mcp_servers": {"wiki": {"url": tools.url, "headers": {"Authorization": "Bearer wiki-key"}}},
        "roles": {"ada": {"tools": []}},
    });
    node.run(&["config", "apply", "-"], &company.to_string()).await;
    until(|| tools.heard().contains("wiki-key") || !proxy.heard().is_empty(), || node.read("log")).await;
    node.run(&["seats", "send", "ada", "ping"], "").await;
    until(|| !provider.keys().is_empty() || !proxy.heard().is_empty(), || node.read("log")).await;
    assert_eq!(proxy.heard(), "");
}

/// The provider has another machine's name. The proxy answers in its place, so the name is never resolved.
#[tokio::test]
async fn remote_provider_without_tls_is_reached_through_the_proxy() {
    for variable in ["HTTP_PROXY", "ALL_PROXY"] {
        let (dir, proxy) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("pong".into())).await);
        let unset = ["HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy"].map(|name| (name, ""));
        let variables = [&unset[..], &[(variable, proxy.url.trim_end_matches("/v1"))]].concat();
        let node = started(&Fleet::in_memory(dir.path()), &variables).await;
        let provider = json!({"base_url": "http://models.invalid/v1", "model": "m"});
        let company = json!({"name": "Acme", "providers": {"p": provider}, "roles": {"ada": {}}});
        assert_eq!(node.config(&["apply", "-", "--wait"], &company.to_string()).await.0, 0);
        let (exit, told) = node.crewlet(&["seats", "send", "ada", "ping", "--wait"], "").await;
        assert!(exit == 0 && told.contains("pong"), "{variable}: {told}");
        assert_eq!(proxy.requests()[0].uri, "http://models.invalid/v1/chat/completions");
    }
}
