//! `loadgen provider`: a chat-completions provider with scripted answers, which counts the tokens of each.
//!
//! An answer counts when it is complete. A call whose client leaves earlier counts no tokens. `loadgen company` runs the same
//! provider inside. Tests: `loadgen/tests/scenarios/company.rs`.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, RETRY_AFTER};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use clap::Args;
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::console::{fail, print};
use crate::duration::{self, count};
use crate::exit::Exit;
use crate::signals::Signals;
use crate::tool::Work;

/// The tool calls of a turn. With two, a fault can come after one has finished and before the turn has.
const STEPS: usize = 2;

const EXAMPLES: &str = "\
It prints the address for `base_url` in a company document. GET /count has its counts, which it also prints at its end.

Examples:
  loadgen provider
  loadgen provider --latency 2s --failing 1 --limited 1";

/// Runs a chat-completions provider on this machine until SIGINT or SIGTERM, and counts the tokens of its answers.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ProviderArgs {
    /// The port on 127.0.0.1. With 0, the system chooses one.
    #[arg(long, value_name = "PORT", default_value_t = 8081)]
    port: u16,
    #[command(flatten)]
    answers: Answers,
}

// A doc comment would replace the help text of a scenario.
#[derive(Clone, Copy, Debug, Args, Serialize)]
pub(crate) struct Answers {
    /// The provider's mean time for an answer. Each takes between half as long and one and a half times as long.
    #[arg(long, value_name = "TIME", default_value = "500ms", value_parser = duration::parse)]
    #[serde(serialize_with = "duration::serialize")]
    latency: Duration,
    /// How many of 100 calls of the provider fail with status 500.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = count::<0, 100>)]
    failing: usize,
    /// How many of 100 calls get status 429. A node then spaces its requests.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = count::<0, 100>)]
    limited: usize,
}

impl Answers {
    /// Every call gets an answer, after `latency` on average.
    pub(crate) fn after(latency: Duration) -> Answers {
        Answers { latency, failing: 0, limited: 0 }
    }

    /// Says so if the shares add up to more than all calls.
    pub(crate) fn warning(&self) -> Option<String> {
        let left = 100 - self.failing;
        (self.limited > left).then(|| format!("--limited counts as {left}: --failing takes the other calls"))
    }
}

/// The ended calls by their outcome, and the tokens of all answers.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Count {
    answers: u64,
    tokens: u64,
    failed: u64,
    limited: u64,
    /// The client left before the answer.
    abandoned: u64,
}

/// The message of the short request with which a node tests a failure.
const TEST: &str = "Reply with OK.";

/// A call that has ended.
pub(crate) struct Call {
    /// The API key.
    pub(crate) key: String,
    pub(crate) model: String,
    /// Whether a node tests a failure with it. `asked` is then that of the failed call.
    pub(crate) is_test: bool,
    /// The user's last message.
    pub(crate) asked: String,
    /// The results of tools after that message.
    pub(crate) results: Vec<String>,
    /// Whether the answer calls tools.
    pub(crate) calls_tools: bool,
    /// The size of the request.
    pub(crate) bytes: u64,
    pub(crate) from: Instant,
    pub(crate) to: Instant,
    /// The tokens of the answer. `None` without one.
    pub(crate) tokens: Option<u64>,
}

#[cfg(test)]
impl Call {
    /// A call without an answer that takes no time.
    pub(crate) fn unanswered(asked: String, at: Instant) -> Call {
        let (key, model, is_test, results, calls_tools, bytes, tokens) = Default::default();
        Call { key, model, is_test, asked, results, calls_tools, bytes, from: at, to: at, tokens }
    }
}

/// The numbers of the messages in a turn's text.
pub(crate) fn numbers(asked: &str) -> impl Iterator<Item = usize> {
    asked.lines().filter_map(|line| line.strip_prefix('#')?.parse().ok())
}

struct Shared {
    env: Env,
    answers: Answers,
    uses_tools: bool,
    count: Mutex<Count>,
    /// What the last failed call has asked, by the hash of its instructions.
    failed: Mutex<HashMap<u64, String>>,
    ended: Box<dyn Fn(Call) + Send + Sync>,
}

/// A provider that runs until it is dropped.
pub(crate) struct Provider {
    pub(crate) url: String,
    shared: Arc<Shared>,
    _serving: Task<()>,
}

impl Provider {
    /// Starts a provider. With `uses_tools`, the first answer of a turn calls the tool of [`crate::tool`]. `ended` gets every
    /// call when it ends.
    ///
    /// # Errors
    /// When the port is in use.
    pub(crate) async fn start(
        env: Env,
        port: u16,
        answers: Answers,
        uses_tools: bool,
        ended: impl Fn(Call) + Send + Sync + 'static,
    ) -> io::Result<Provider> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let url = format!("http://{}/v1", listener.local_addr()?);
        let shared = Arc::new(Shared {
            env,
            answers,
            uses_tools,
            count: Mutex::default(),
            failed: Mutex::default(),
            ended: Box::new(ended),
        });
        let router = Router::new()
            .route("/v1/chat/completions", post(complete))
            .route("/count", get(async |State(shared): State<Arc<Shared>>| Json(*shared.count.lock())))
            .with_state(shared.clone());
        let serving = tasks::spawn(async move {
            let ended = axum::serve(listener, router).await;
            tracing::error!(?ended, "provider_ended");
        });
        Ok(Provider { url, shared, _serving: serving })
    }

    pub(crate) fn count(&self) -> Count {
        *self.shared.count.lock()
    }
}

/// A call that runs. It ends when it is dropped, also because its client has left.
struct Running {
    shared: Arc<Shared>,
    call: Option<Call>,
    counted: bool,
}

impl Running {
    /// Counts the outcome. Returns the number of this answer.
    fn count(&mut self, outcome: impl FnOnce(&mut Count)) -> u64 {
        let mut count = self.shared.count.lock();
        outcome(&mut count);
        self.counted = true;
        count.answers
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.counted {
            self.count(|count| count.abandoned += 1);
        }
        if let Some(call) = self.call.take() {
            (self.shared.ended)(Call { to: self.shared.env.now(), ..call });
        }
    }
}

async fn complete(State(shared): State<Arc<Shared>>, headers: HeaderMap, Json(body): Json<Value>) -> Response {
    let Answers { latency, failing, limited } = shared.answers;
    let (env, now) = (shared.env.clone(), shared.env.now());
    let key = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let bytes = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or_default();
    let messages = body["messages"].as_array().map_or(&[][..], Vec::as_slice);
    let turn = messages.iter().rposition(|message| message["role"] == "user").map_or(&[][..], |user| &messages[user..]);
    let text = |message: &Value| message["content"].as_str().unwrap_or_default().to_owned();
    let (key, asked) = (key.unwrap_or_default().to_owned(), turn.first().map(text).unwrap_or_default());
    let seat = || BuildHasherDefault::<DefaultHasher>::default().hash_one(messages.first());
    let tested = (asked == TEST).then(|| shared.failed.lock().get(&seat()).cloned()).flatten();
    let (is_test, asked) = (tested.is_some(), tested.unwrap_or(asked));
    let results: Vec<String> = turn.iter().filter(|message| message["role"] == "tool").map(text).collect();
    let tool =
        body["tools"][0]["function"]["name"].as_str().filter(|_| shared.uses_tools && results.is_empty() && !is_test);
    let calls = tool.map(|tool| tool_calls(tool, &asked));
    let (model, calls_tools) = (body["model"].as_str().unwrap_or_default().to_owned(), calls.is_some());
    let call = Call { key, model, is_test, asked, results, calls_tools, bytes, from: now, to: now, tokens: None };
    let mut running = Running { shared, call: Some(call), counted: false };
    env.sleep(latency / 2 + env.jitter(latency)).await;
    let drawn = env.below(100) as usize;
    if let Some(call) = running.call.as_ref().filter(|_| drawn < failing + limited) {
        running.shared.failed.lock().insert(seat(), call.asked.clone());
    }
    if drawn < failing {
        running.count(|count| count.failed += 1);
        let error = json!({"error": {"message": "a failure of the script"}});
        return (StatusCode::INTERNAL_SERVER_ERROR, Json(error)).into_response();
    }
    if drawn < failing + limited {
        running.count(|count| count.limited += 1);
        return (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, "1")]).into_response();
    }
    let tokens = 100 + env.below(10_000);
    let answer = running.count(|count| (count.answers, count.tokens) = (count.answers + 1, count.tokens + tokens));
    if let Some(call) = &mut running.call {
        call.tokens = Some(tokens);
    }
    let message = match calls {
        Some(calls) => json!({"role": "assistant", "content": null, "tool_calls": calls}),
        None => json!({"role": "assistant", "content": format!("answer {answer}")}),
    };
    Json(json!({"choices": [{"message": message}], "usage": {"total_tokens": tokens}})).into_response()
}

fn tool_calls(tool: &str, asked: &str) -> Vec<Value> {
    let call = |step| {
        let arguments = json!(Work { messages: numbers(asked).collect(), step }).to_string();
        json!({"id": format!("call-{step}"), "type": "function", "function": {"name": tool, "arguments": arguments}})
    };
    (0..STEPS).map(call).collect()
}

/// Runs the command.
pub(crate) async fn command(args: ProviderArgs, mut signals: Signals) -> Result<Exit, Exit> {
    let started = Provider::start(Env::system(), args.port, args.answers, false, |_| {}).await;
    args.answers.warning().into_iter().for_each(crate::console::warn);
    let provider = started.map_err(|error| fail(Exit::Failed, format_args!("--port {}: {error}", args.port)))?;
    print(&format!("{}\n", provider.url))?;
    signals.first().await;
    print(&format!("{}\n", json!(provider.count())))?;
    Ok(Exit::Ok)
}
