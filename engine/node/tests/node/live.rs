//! The stream of events and views, `crewlet events --follow`, and the files of the page, on real nodes.
#![cfg(target_os = "linux")]

mod cluster;
mod events;
mod follow;
mod page;
mod revoked;
mod views;

use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use kit::{Fleet, Node, TOKEN};
use reqwest::{Client, Method, RequestBuilder};
use rustix::process::Signal;
use serde_json::{Value, json};
use sse_stream::{Sse, SseStream};

/// How long a condition may take on a busy machine.
const SOON: Duration = Duration::from_secs(90);

async fn started(fleet: &Fleet) -> Node {
    let node = fleet.start(0, &[]);
    node.until("it has started", SOON, |health| health["waiting_for"].is_null()).await;
    node
}

/// A request without a token, and without a limit on its time.
fn request(node: &Node, method: Method, path: &str) -> RequestBuilder {
    let http = Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    http.request(method, format!("{}{path}", node.url))
}

async fn answer(request: RequestBuilder) -> (u16, Value) {
    let response = request.timeout(SOON).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap_or_default())
}

/// Activates a company, and waits for the event of its apply. Returns its revision.
async fn apply(node: &Node, company: &Value) -> String {
    node.apply(company).await;
    let revision = get(node, "/config/rollout/active").await["revision"].as_str().unwrap().to_owned();
    node.shows("/query/events?type=config_revision_applied", |page| page.to_string().contains(&revision)).await;
    revision
}

async fn get(node: &Node, path: &str) -> Value {
    let (status, reply) = answer(request(node, Method::GET, path).bearer_auth(TOKEN)).await;
    assert_eq!(status, 200, "{path}: {reply}");
    reply
}

async fn send(node: &Node, text: &str) {
    let message = request(node, Method::POST, "/seats/ada/messages").bearer_auth(TOKEN).json(&json!({"text": text}));
    assert_eq!(answer(message).await.0, 202);
}

/// A company whose seat `ada` asks this provider.
fn company(provider: &kit::provider::Provider) -> Value {
    let providers = json!({"p": {"base_url": provider.url, "model": "m", "api_keys": ["a-key"]}});
    json!({"name": "Acme", "providers": providers, "roles": {"ada": {}}})
}

/// A client of the stream. The parser is that of the crate `sse-stream`.
struct Stream {
    env: engine::env::Env,
    messages: BoxStream<'static, Result<Sse, sse_stream::Error>>,
    /// The last `id`.
    cursor: String,
}

impl Stream {
    async fn open(node: &Node, query: &str) -> Stream {
        Stream::resume(node, query, "").await
    }

    async fn resume(node: &Node, query: &str, cursor: &str) -> Stream {
        let request = request(node, Method::GET, &format!("/events/stream?{query}")).bearer_auth(TOKEN);
        Stream::of(node, request.header("last-event-id", cursor)).await
    }

    async fn of(node: &Node, request: RequestBuilder) -> Stream {
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 200);
        let messages = SseStream::from_bytes_stream(response.bytes_stream()).boxed();
        Stream { env: node.env.clone(), messages, cursor: String::new() }
    }

    /// The type and the data of the next message.
    async fn next(&mut self) -> (String, Value) {
        let next = self.env.within(self.env.now() + SOON, self.messages.next()).await;
        let Sse { event, data, id, .. } = next.expect("a message in time").expect("the stream goes on").unwrap();
        if let Some(id) = id {
            self.cursor = id;
        }
        (event.unwrap(), serde_json::from_str(&data.unwrap()).unwrap())
    }

    /// The next message, which must have this type.
    async fn expect(&mut self, kind: &str) -> Value {
        let (found, data) = self.next().await;
        assert_eq!(found, kind, "{data}");
        data
    }

    /// Skips to a message of this type that meets the condition.
    async fn until(&mut self, kind: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let by = self.env.now() + SOON;
        loop {
            match self.next().await {
                (found, data) if found == kind && holds(&data) => return data,
                last => assert!(self.env.now() < by, "no such {kind} in time; the last message is {last:?}"),
            }
        }
    }

    async fn view(&mut self, name: &str, holds: impl Fn(&Value) -> bool) -> Value {
        self.until("view", |view| view["name"] == name && holds(view)).await
    }

    /// Reads until each of these views has met the condition. Returns these messages, by name.
    async fn views(&mut self, names: &[&str], holds: impl Fn(&Value) -> bool) -> Value {
        let mut found = json!({});
        while names.iter().any(|name| found[name].is_null()) {
            let is_due = |view: &Value| names.iter().any(|name| view["name"] == *name && found[name].is_null());
            let view = self.until("view", |view| is_due(view) && holds(view)).await;
            let name = view["name"].as_str().unwrap().to_owned();
            found[name] = view;
        }
        found
    }
}
