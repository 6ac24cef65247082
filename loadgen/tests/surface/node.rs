//! A real node with a scripted provider, and a client of its API.

use std::cell::RefCell;
use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use engine::env::Env;
use reqwest::Client;
use reqwest::header::HeaderMap;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::program;

const TOKEN: &str = "the token of an operator";
/// How long a condition may take on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// A request such as `GET /health` with its body, and the reply.
pub(crate) struct Seen {
    pub(crate) request: String,
    pub(crate) body: Value,
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) reply: Value,
}

pub(crate) struct Node {
    env: Env,
    url: String,
    http: Client,
    /// The `base_url` of the provider.
    pub(crate) provider: String,
    /// Every exchange so far, those of a wait too.
    pub(crate) seen: RefCell<Vec<Seen>>,
    _processes: [Child; 2],
    home: TempDir,
}

impl Node {
    pub(crate) async fn start() -> Node {
        let (env, home) = (Env::system(), tempfile::tempdir().unwrap());
        let mut provider = Command::from(program("loadgen"));
        provider.args(["provider", "--port", "0", "--latency", "1ms"]).stdout(Stdio::piped()).kill_on_drop(true);
        let mut provider = provider.spawn().unwrap();
        let mut printed = BufReader::new(provider.stdout.as_mut().unwrap()).lines();
        let base_url = env.within(env.now() + SOON, printed.next_line()).await.unwrap().unwrap().unwrap();

        // The system gives these ports to no connection by itself.
        let mut ports = (0..100).map(|_| 10_000 + u16::try_from(env.below(20_000)).unwrap());
        let port = ports.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap();
        let settings = json!({
            "node": {"id": "n1", "labels": {"zone": "a"}},
            "stream": {"type": "memory"},
            "secrets": {"keys": [{"id": "k1", "material": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}]},
            "api": {"port": port, "auth": {"tokens": [{"id": "operator", "token": TOKEN}]}},
        });
        fs::write(home.path().join("node.yaml"), settings.to_string()).unwrap();
        let mut node = Command::from(program("crewlet"));
        node.args(["run", "node.yaml"]).current_dir(&home).env("HOME", home.path()).env("PATH", "/usr/bin:/bin");
        node.stdout(Stdio::null()).stderr(File::create(home.path().join("log")).unwrap()).kill_on_drop(true);

        let _installed = rustls::crypto::ring::default_provider().install_default();
        let http = Client::builder().no_proxy().timeout(SOON).build().unwrap();
        let (url, _processes) = (format!("http://127.0.0.1:{port}"), [provider, node.spawn().unwrap()]);
        let node = Node { env, url, http, provider: base_url, seen: RefCell::default(), _processes, home };
        node.until("GET /query/fleet", |fleet| fleet["nodes"][0].is_object()).await;
        node
    }

    /// Sends a request such as `GET /health`. A text is sent as it is, `signed` with a signature, and null sends no body.
    async fn try_send(&self, line: &str, body: &Value) -> reqwest::Result<(u16, Value)> {
        let (method, path) = line.split_once(' ').unwrap();
        let request = self.http.request(method.parse().unwrap(), format!("{}{path}", self.url));
        let request = request.bearer_auth(TOKEN).header("x-summary", "a tour");
        let request = match body {
            Value::Null => request,
            Value::String(text) if text == "signed" => request.header("x-signature", "00").body(text.clone()),
            Value::String(text) => request.body(text.clone()),
            document => request.json(document),
        };
        let response = request.send().await?;
        let (status, headers, text) = (response.status().as_u16(), response.headers().clone(), response.text().await?);
        let reply: Value = serde_json::from_str(&text).unwrap_or(Value::String(text));
        let seen = Seen { request: line.to_owned(), body: body.clone(), status, headers, reply: reply.clone() };
        self.seen.borrow_mut().push(seen);
        Ok((status, reply))
    }

    /// The reply to a request, which must have this status.
    pub(crate) async fn send(&self, request: &str, body: &Value, status: u16) -> Value {
        let (found, reply) = self.try_send(request, body).await.unwrap();
        assert_eq!(found, status, "{request}: {reply}");
        reply
    }

    /// Repeats a request until its reply has status 200 and meets the condition.
    pub(crate) async fn until(&self, request: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let by = self.env.now() + SOON;
        loop {
            match self.try_send(request, &Value::Null).await {
                Ok((200, reply)) if holds(&reply) => return reply,
                other if self.env.now() >= by => {
                    panic!("{request}: {other:?}\n{}", fs::read_to_string(self.home.path().join("log")).unwrap())
                }
                _ => self.env.sleep(Duration::from_millis(50)).await,
            }
        }
    }
}
