//! A real node with a scripted provider, and a client of its API.

use std::cell::RefCell;
use std::process::Stdio;
use std::time::Duration;

use engine::env::Env;
use kit::TOKEN;
use reqwest::header::HeaderMap;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::program;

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
    process: kit::Node,
    /// The `base_url` of the provider.
    pub(crate) provider: String,
    /// Every exchange so far, those of a wait too.
    pub(crate) seen: RefCell<Vec<Seen>>,
    _provider: Child,
    _home: TempDir,
}

impl Node {
    pub(crate) async fn start() -> Node {
        let (env, home) = (Env::system(), tempfile::tempdir().unwrap());
        let mut provider = Command::from(program("loadgen"));
        provider.args(["provider", "--port", "0", "--latency", "1ms"]).stdout(Stdio::piped()).kill_on_drop(true);
        let mut provider = provider.spawn().unwrap();
        let mut printed = BufReader::new(provider.stdout.as_mut().unwrap()).lines();
        let base_url = env.within(env.now() + SOON, printed.next_line()).await.unwrap().unwrap().unwrap();

        let mut fleet = kit::Fleet::in_memory(home.path());
        let keys = json!([{"id": "k1", "material": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}]);
        fleet.set(&json!({"node": {"labels": {"zone": "a"}}, "secrets": {"keys": keys}}));
        let mut command = Command::from(program("crewlet"));
        command.current_dir(&home).env("PATH", "/usr/bin:/bin");
        let process = kit::Node::launch(command, fleet.node(0).unwrap(), &[]);
        let node = Node { process, provider: base_url, seen: RefCell::default(), _provider: provider, _home: home };
        node.until("GET /query/fleet", |fleet| fleet["nodes"][0].is_object()).await;
        node
    }

    /// Sends a request such as `GET /health`. A text is sent as it is, `signed` with a signature, and null sends no body.
    async fn try_send(&self, line: &str, body: &Value) -> reqwest::Result<(u16, Value)> {
        let (method, path) = line.split_once(' ').unwrap();
        let request = self.process.http.request(method.parse().unwrap(), format!("{}{path}", self.process.url));
        let request = request.bearer_auth(TOKEN).timeout(SOON).header("x-summary", "a tour");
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
        let ask = async || match self.try_send(request, &Value::Null).await {
            Ok((200, reply)) if holds(&reply) => Ok(reply),
            other => Err(format!("{request}: {other:?}")),
        };
        self.process.wait(SOON).get(ask).await
    }
}
