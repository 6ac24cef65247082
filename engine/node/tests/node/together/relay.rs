//! A real node, and a relay in front of it that loses, delays or replaces replies about leases.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, Uri};
use engine::env::Env;
use engine::tasks::{self, Task};
use kit::{Fleet, Node};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;

/// What the relay does with a request.
pub(crate) enum Step {
    Pass,
    /// Passes the request on. The reply is this much later, and says that `valid_ms` is the number.
    Late(Duration, u64),
    /// Passes the request on, and answers 503 in doubt.
    Doubt,
    /// Passes the request on, and never answers.
    Hang,
    /// Answers without the node.
    Answer(u16, Value),
}

pub(crate) fn unavailable(in_doubt: bool) -> Value {
    json!({"error": "unavailable", "detail": "the brokers are away", "in_doubt": in_doubt})
}

pub(crate) fn not_held() -> Step {
    Step::Answer(409, json!({"error": "not_held", "detail": "it has ended", "holder": null, "token": null}))
}

pub(crate) struct Relay {
    pub(crate) url: String,
    actions: Arc<Mutex<Vec<String>>>,
    _server: Task<()>,
}

impl Relay {
    /// `plan` gets the last segment of the path, and how many such requests came before.
    pub(crate) async fn start(node: &Node, plan: fn(&str, usize) -> Step) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, actions) = (format!("http://{}", listener.local_addr().unwrap()), Arc::<Mutex<Vec<_>>>::default());
        let (target, seen) = (node.url.clone(), actions.clone());
        let relay = move |uri: Uri, headers: HeaderMap, body: Bytes| {
            let action = uri.path().rsplit('/').next().unwrap().to_owned();
            let mut seen = seen.lock();
            let step = plan(&action, seen.iter().filter(|earlier| **earlier == action).count());
            seen.push(action);
            let request = client().post(format!("{target}{uri}")).headers(headers).body(body);
            async move {
                let (status, reply) = take(step, request).await;
                (StatusCode::from_u16(status).unwrap(), Json(reply))
            }
        };
        let server = axum::serve(listener, axum::Router::new().fallback(relay));
        Relay { url, actions, _server: tasks::spawn(async { server.await.unwrap() }) }
    }

    /// The requests so far.
    pub(crate) fn actions(&self) -> Vec<String> {
        self.actions.lock().clone()
    }
}

async fn take(step: Step, request: reqwest::RequestBuilder) -> (u16, Value) {
    if let Step::Answer(status, reply) = step {
        return (status, reply);
    }
    let response = request.send().await.unwrap();
    let (status, mut reply) = (response.status().as_u16(), response.json::<Value>().await.unwrap());
    match step {
        Step::Late(delay, valid_ms) => {
            Env::system().sleep(delay).await;
            (reply["waited_ms"], reply["valid_ms"]) = (json!(0), json!(valid_ms));
            (status, reply)
        }
        Step::Doubt => (503, unavailable(true)),
        Step::Hang => std::future::pending().await,
        Step::Pass | Step::Answer(..) => (status, reply),
    }
}

/// A client for loopback, which reads no certificates.
pub(crate) fn client() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(Duration::from_secs(30)).build().unwrap()
}

/// One node that runs alone.
pub(crate) async fn single() -> (Node, Fleet, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(dir.path(), 1);
    (fleet.start_all().await.remove(0), fleet, dir)
}

/// Posts to `/leases/{path}` until the answer is definite.
pub(crate) async fn post(node: &Node, path: &str, body: &Value) -> (u16, Value) {
    node.eventually(async || {
        let request = node.http.post(format!("{}/leases/{path}", node.url)).bearer_auth(&node.token).json(body);
        let response = request.send().await.map_err(|error| error.to_string())?;
        let (status, reply) = (response.status().as_u16(), response.json::<Value>().await.unwrap());
        if status == 503 { Err(reply.to_string()) } else { Ok((status, reply)) }
    })
    .await
}

/// The names of the held leases of the class `lock`.
pub(crate) async fn held(node: &Node) -> Vec<String> {
    let list = node.reply("/leases?class=lock").await;
    list["leases"].as_array().unwrap().iter().map(|lease| lease["name"].as_str().unwrap().to_owned()).collect()
}
