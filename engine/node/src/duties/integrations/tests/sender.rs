//! A sender's list of hooks on a port of this machine. Like Gitea, it ignores a secret in `PATCH` unless it is `unique`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{AppendHeaders, IntoResponse, Response};
use engine::tasks::{self, Task};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// A status, headers and a body.
pub(crate) type Raw = (u16, Vec<(&'static str, String)>, String);

#[derive(Default)]
pub(crate) struct Hooks {
    pub(crate) by_id: BTreeMap<u64, Value>,
    pub(crate) last_id: u64,
    /// Each request's method and target, and its header `Authorization`.
    pub(crate) requests: Vec<(String, String)>,
    /// Refuses a second hook for one address, as GitHub does.
    pub(crate) unique: bool,
    /// The reply to a request that begins with this text. It changes nothing.
    pub(crate) instead: BTreeMap<&'static str, Raw>,
    /// Stores each new hook, and then answers 502.
    pub(crate) loses_replies: bool,
}

pub(crate) struct Sender {
    pub(crate) url: String,
    hooks: Arc<Mutex<Hooks>>,
    _serving: Task<()>,
}

impl Sender {
    pub(crate) async fn start() -> Sender {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, hooks) = (format!("http://{}/hooks", listener.local_addr().unwrap()), Arc::default());
        let router = Router::new().fallback(answer).with_state(Arc::clone(&hooks));
        Sender { url, hooks, _serving: tasks::spawn(async move { axum::serve(listener, router).await.unwrap() }) }
    }

    pub(crate) fn hooks(&self) -> MutexGuard<'_, Hooks> {
        self.hooks.lock()
    }

    /// The address and the secret of each hook.
    pub(crate) fn calls(&self) -> Vec<String> {
        let text = |hook: &Value, field: &str| hook["config"][field].as_str().unwrap_or_default().to_owned();
        self.hooks().by_id.values().map(|hook| format!("{} {}", text(hook, "url"), text(hook, "secret"))).collect()
    }

    /// The requests since the last call.
    pub(crate) fn take(&self) -> Vec<(String, String)> {
        std::mem::take(&mut self.hooks().requests)
    }
}

async fn answer(
    State(hooks): State<Arc<Mutex<Hooks>>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let token = headers.get("authorization").map_or("", |token| token.to_str().unwrap());
    let mut hooks = hooks.lock();
    let request = format!("{method} {uri}");
    hooks.requests.push((request.clone(), token.to_owned()));
    let instead =
        hooks.instead.iter().rev().find(|(start, _)| request.starts_with(**start)).map(|(_, raw)| raw.clone());
    let (status, headers, body) = instead.unwrap_or_else(|| {
        let id = uri.path().strip_prefix("/hooks/").map(|id| id.parse().unwrap());
        let (status, body) = hooks.work(method.as_str(), id, serde_json::from_slice(&body).unwrap_or_default());
        (status, Vec::new(), body)
    });
    (StatusCode::from_u16(status).unwrap(), AppendHeaders(headers), body).into_response()
}

impl Hooks {
    fn work(&mut self, method: &str, id: Option<u64>, body: Value) -> (u16, String) {
        match (method, id) {
            ("GET", None) => {
                let shown = |(id, hook): (&u64, &Value)| json!({"id": id, "events": hook["events"], "config": {"url": hook["config"]["url"]}});
                (200, self.by_id.iter().map(shown).collect::<Value>().to_string())
            }
            ("POST", None) => {
                if self.unique && self.by_id.values().any(|hook| hook["config"]["url"] == body["config"]["url"]) {
                    return (
                        422,
                        json!({"errors": [{"message": "Hook already exists on this repository"}]}).to_string(),
                    );
                }
                self.last_id += 1;
                self.by_id.insert(self.last_id, body);
                if self.loses_replies { (502, String::new()) } else { (201, json!({"id": self.last_id}).to_string()) }
            }
            ("PATCH", Some(id)) => {
                if self.unique {
                    self.by_id.insert(id, body);
                }
                (200, json!({"id": id}).to_string())
            }
            ("DELETE", Some(id)) if self.by_id.remove(&id).is_some() => (204, String::new()),
            _ => (404, String::new()),
        }
    }
}
