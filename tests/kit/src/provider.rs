//! A scripted chat-completions provider on a port of this machine. It counts the tokens of its answers.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::State;
use axum::http::header::{AUTHORIZATION, RETRY_AFTER};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use engine::tasks::{self, Task};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// What the provider answers.
pub enum Reply {
    /// The model says this.
    Says(String),
    /// The model calls a tool.
    Calls(&'static str, Value),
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
}

impl Request {
    /// The text of the last message.
    pub fn last(&self) -> &str {
        let messages = self.body["messages"].as_array().expect("messages");
        messages.last().and_then(|message| message["content"].as_str()).expect("a text")
    }
}

type Answer = dyn FnMut(&Request) -> Reply + Send;

struct Script {
    answer: Mutex<Box<Answer>>,
    requests: Mutex<Vec<Request>>,
    tokens: AtomicU64,
}

/// A provider that runs.
pub struct Provider {
    pub url: String,
    script: Arc<Script>,
    _serving: Task<()>,
}

impl Provider {
    /// Starts a provider that answers each request with `answer`.
    pub async fn start(answer: impl FnMut(&Request) -> Reply + Send + 'static) -> Provider {
        let script = Script { answer: Mutex::new(Box::new(answer)), requests: Mutex::default(), tokens: 0.into() };
        let (script, listener) = (Arc::new(script), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let url = format!("http://{}/v1", listener.local_addr().unwrap());
        let router = Router::new().route("/{*path}", post(complete)).with_state(script.clone());
        let serving = tasks::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Provider { url, script, _serving: serving }
    }

    /// Every request so far.
    pub fn requests(&self) -> Vec<Request> {
        self.script.requests.lock().clone()
    }

    /// The API keys of the requests so far.
    pub fn keys(&self) -> Vec<String> {
        self.requests().into_iter().map(|request| request.key).collect()
    }

    /// The tokens of its answers.
    pub fn tokens(&self) -> u64 {
        self.script.tokens.load(Ordering::Relaxed)
    }
}

async fn complete(
    State(script): State<Arc<Script>>,
    uri: Uri,
    headers: HeaderMap,
    Json(body): Json<Value>,
) -> Response {
    let key = headers.get(AUTHORIZATION).and_then(|value| value.to_str().unwrap().strip_prefix("Bearer "));
    if !uri.path().ends_with("/chat/completions") {
        return StatusCode::NOT_FOUND.into_response();
    }
    let request = Request { key: key.unwrap_or_default().to_owned(), body, headers, uri: uri.to_string() };
    let reply = (*script.answer.lock())(&request);
    let nth = {
        let mut requests = script.requests.lock();
        requests.push(request);
        requests.len() as u64
    };
    let message = match reply {
        Reply::Says(text) => json!({"role": "assistant", "content": text}),
        Reply::Calls(tool, arguments) => {
            let function = json!({"name": tool, "arguments": arguments.to_string()});
            let call = json!({"id": format!("call-{nth}"), "type": "function", "function": function});
            json!({"role": "assistant", "content": null, "tool_calls": [call]})
        }
        Reply::Limited(wait) => return (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, wait)]).into_response(),
        Reply::Fails(status, message) => {
            return (StatusCode::from_u16(status).unwrap(), Json(json!({"error": {"message": message}})))
                .into_response();
        }
        Reply::Raw(status, headers, body) => {
            return (StatusCode::from_u16(status).unwrap(), AppendHeaders(headers), body).into_response();
        }
        Reply::Silent => pending::<Value>().await,
    };
    // Sums differ for each set of answers, so a lost or a repeated charge shows.
    let tokens = 100 + nth * nth;
    script.tokens.fetch_add(tokens, Ordering::Relaxed);
    Json(json!({"choices": [{"message": message}], "usage": {"total_tokens": tokens}})).into_response()
}
