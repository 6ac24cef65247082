//! A chat-completions provider on a port of this machine. A [`Model`] chooses its replies.
//!
//! An answer counts when it is complete, so a call whose client leaves earlier costs no tokens.
//! Tests: `loadgen/tests/scenarios/company.rs`.

mod limit;

use std::future::pending;
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, RETRY_AFTER};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use self::limit::TokenBucket;

/// What the provider answers.
pub enum Reply {
    /// The model says this.
    Says(String),
    /// The model calls a tool.
    Calls(&'static str, Value),
    /// The model makes these `tool_calls`.
    CallsAll(Vec<Value>),
    /// Status 429, with this `Retry-After`.
    Limited(&'static str),
    /// This status and error message.
    Fails(u16, String),
    /// This status, these headers and this body.
    Raw(u16, Vec<(&'static str, &'static str)>, String),
    /// Nothing, for ever.
    Silent,
}

/// A request as the provider received it.
#[derive(Clone, Debug)]
pub struct Request {
    pub key: String,
    pub body: Value,
    pub headers: HeaderMap,
    /// The path and the query.
    pub uri: String,
    pub bytes: u64,
    pub arrived: Instant,
}

impl Request {
    /// The text of the last message.
    pub fn last(&self) -> &str {
        let messages = self.body["messages"].as_array().expect("messages");
        messages.last().and_then(|message| message["content"].as_str()).expect("a text")
    }
}

/// The ended calls by their outcome, and the tokens of all answers.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Count {
    pub answers: u64,
    pub tokens: u64,
    pub failed: u64,
    pub limited: u64,
    /// The client left before the answer.
    pub abandoned: u64,
}

/// How a call ended. An answer has its tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Answered(u64),
    Failed,
    Limited,
    Abandoned,
}

pub trait Model: Send + Sync + 'static {
    /// The reply, and its tokens if it is an answer. `count` has the calls that ended before.
    fn reply(&self, request: &Request, count: &Count) -> (Reply, u64);

    fn ended(&self, _request: &Request, _ending: Ending) {}
}

/// How fast a provider answers. By default, at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    /// The mean. Each call takes between half as long and one and a half times as long.
    pub latency: Duration,
    /// The limit for all keys together. A call then costs a token for every four bytes of its request, and 100 for its answer.
    pub tokens_per_minute: Option<NonZeroU64>,
}

/// A provider that runs until it is dropped.
pub struct Provider {
    pub url: String,
    shared: Arc<Shared>,
    _serving: Task<()>,
}

struct Shared {
    env: Env,
    pace: Pace,
    bucket: Mutex<TokenBucket>,
    model: Arc<dyn Model>,
    /// How many replies the model has chosen, and the ended calls.
    count: Mutex<(u64, Count)>,
}

impl Provider {
    /// With the port 0, the system chooses one.
    pub async fn start(env: Env, port: u16, pace: Pace, model: Arc<dyn Model>) -> io::Result<Provider> {
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        let url = format!("http://{}/v1", listener.local_addr()?);
        let shared = Arc::new(Shared { env, pace, bucket: Mutex::default(), model, count: Mutex::default() });
        let count = get(async |State(shared): State<Arc<Shared>>| Json(shared.count.lock().1));
        let router = Router::new()
            .route("/count", count)
            .route("/{*path}", post(complete).fallback(StatusCode::NOT_FOUND))
            .with_state(shared.clone());
        let serving = tasks::spawn(async move {
            let ended = axum::serve(listener, router).await;
            tracing::error!(target: "loadgen::provider", ?ended, "provider_ended");
        });
        Ok(Provider { url, shared, _serving: serving })
    }

    pub fn count(&self) -> Count {
        self.shared.count.lock().1
    }
}

/// A call ends when it is dropped, also because its client has left.
struct Call<'a>(&'a Shared, &'a Request, Ending);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let Call(shared, request, ending) = *self;
        match (ending, &mut shared.count.lock().1) {
            // It was counted with its reply, so that each answer sees all earlier ones.
            (Ending::Answered(_), _) => {}
            (Ending::Failed, count) => count.failed += 1,
            (Ending::Limited, count) => count.limited += 1,
            (Ending::Abandoned, count) => count.abandoned += 1,
        }
        shared.model.ended(request, ending);
    }
}

async fn complete(
    State(shared): State<Arc<Shared>>,
    uri: Uri,
    headers: HeaderMap,
    Json(body): Json<Value>,
) -> Response {
    if !uri.path().ends_with("/chat/completions") {
        return StatusCode::NOT_FOUND.into_response();
    }
    let env = &shared.env;
    let latency = shared.pace.latency;
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let key = header(AUTHORIZATION).strip_prefix("Bearer ").unwrap_or_default().to_owned();
    let bytes = header(CONTENT_LENGTH).parse().unwrap_or_default();
    let request = Request { key, body, headers, uri: uri.to_string(), bytes, arrived: env.now() };
    let mut call = Call(&shared, &request, Ending::Abandoned);
    if let Some(refusal) = shared.refusal(&request) {
        call.2 = Ending::Limited;
        return refusal;
    }
    if !latency.is_zero() {
        env.sleep(latency / 2 + env.jitter(latency)).await;
    }
    let Some((ending, response)) = shared.respond(&request) else { return pending().await };
    call.2 = ending;
    response
}

fn cost(request: &Request) -> u64 {
    request.bytes / 4 + 100
}

impl Shared {
    fn refusal(&self, request: &Request) -> Option<Response> {
        let tokens = cost(request);
        let limit = self.pace.tokens_per_minute?;
        let wait = self.bucket.lock().take(tokens, limit, request.arrived).err()?;
        let what = if wait.is_some() { "Rate limit reached" } else { "Request too large" };
        let header = wait.map(|wait| [(RETRY_AFTER, wait.as_secs_f64().ceil().to_string())]);
        Some(with_status(429, (header, error(&format!("{what} on tokens per min: Limit {limit}, Requested {tokens}")))))
    }

    fn respond(&self, request: &Request) -> Option<(Ending, Response)> {
        let (replies, count) = &mut *self.count.lock();
        let (reply, tokens) = self.model.reply(request, count);
        let tokens = self.pace.tokens_per_minute.map_or(tokens, |_| cost(request));
        *replies += 1;
        let calling = |calls: Vec<Value>| json!({"role": "assistant", "content": null, "tool_calls": calls});
        let message = match reply {
            Reply::Says(text) => json!({"role": "assistant", "content": text}),
            Reply::Calls(tool, arguments) => calling(vec![tool_call(*replies, tool, &arguments)]),
            Reply::CallsAll(calls) => calling(calls),
            Reply::Limited(wait) => return Some((Ending::Limited, with_status(429, [(RETRY_AFTER, wait)]))),
            Reply::Fails(status, why) => return Some((Ending::Failed, with_status(status, error(&why)))),
            Reply::Raw(status, headers, body) => {
                return Some((Ending::Failed, with_status(status, (AppendHeaders(headers), body))));
            }
            Reply::Silent => return None,
        };
        count.answers += 1;
        count.tokens += tokens;
        let answer = json!({"choices": [{"message": message}], "usage": {"total_tokens": tokens}});
        Some((Ending::Answered(tokens), Json(answer).into_response()))
    }
}

fn with_status(status: u16, response: impl IntoResponse) -> Response {
    (StatusCode::from_u16(status).expect("a status has three digits"), response).into_response()
}

fn error(message: &str) -> Json<Value> {
    Json(json!({"error": {"message": message}}))
}

pub fn tool_call(number: u64, tool: &str, arguments: &Value) -> Value {
    let function = json!({"name": tool, "arguments": arguments.to_string()});
    json!({"id": format!("call-{number}"), "type": "function", "function": function})
}
