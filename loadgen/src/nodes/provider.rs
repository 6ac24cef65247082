//! `loadgen provider`: a chat-completions provider with scripted answers, which counts the tokens of each.
//!
//! `loadgen company` runs the same provider inside. Uses [`testbed::provider`]. Tests: `loadgen/tests/scenarios/company.rs`.

use std::collections::HashMap;
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use engine::env::{Env, Instant};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use testbed::provider::{Count, Ending, Model, Pace, Provider, Reply, Request, tool_call};

use crate::nodes::tool::Work;
use crate::support::console::{fail, print};
use crate::support::duration::{self, count};
use crate::support::exit::Exit;
use crate::support::signals::Signals;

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
    /// Calls the first offered tool without arguments, and replies with its result. Each answer costs 1,000 tokens.
    #[arg(long, conflicts_with_all = ["failing", "limited", "tokens_per_minute"])]
    call_tool: bool,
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
    /// The provider's limit, above which a call gets status 429 with a true Retry-After; defaults to none. A call then costs a token for every four bytes, and 100 more.
    #[arg(long, value_name = "N", value_parser = count::<1, 1_000_000_000>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    tokens_per_minute: Option<usize>,
}

impl Answers {
    /// Every call gets an answer, after `latency` on average.
    pub(crate) fn after(latency: Duration) -> Answers {
        Answers { latency, failing: 0, limited: 0, tokens_per_minute: None }
    }

    /// Says so if the shares add up to more than all calls.
    pub(crate) fn warning(&self) -> Option<String> {
        let left = 100 - self.failing;
        (self.limited > left).then(|| format!("--limited counts as {left}: --failing takes the other calls"))
    }
}

/// The message of the short request with which a node tests a failure.
const TEST: &str = "Reply with OK.";

/// A call that has ended.
pub(crate) struct Call {
    /// The API key.
    pub(crate) key: String,
    pub(crate) model: String,
    /// The handle of the seat whose probe it is. `asked` is then that of the seat's failed call, if it has one.
    pub(crate) probe_of: Option<String>,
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
        let (key, model, probe_of, results, calls_tools, bytes, tokens) = Default::default();
        Call { key, model, probe_of, asked, results, calls_tools, bytes, from: at, to: at, tokens }
    }
}

/// The numbers of the messages in a turn's text.
pub(crate) fn numbers(asked: &str) -> impl Iterator<Item = usize> {
    asked.lines().filter_map(|line| line.strip_prefix('#')?.parse().ok())
}

struct LoadModel<F> {
    env: Env,
    answers: Answers,
    uses_tools: bool,
    /// What the last failed call has asked, by seat, until its next answer.
    failed: Mutex<HashMap<String, String>>,
    ended: F,
}

/// Starts a provider. With `uses_tools`, the first answer of a turn calls the tool of [`crate::nodes::tool`]. `ended` gets every call
/// when it ends.
pub(crate) async fn start(
    env: Env,
    port: u16,
    answers: Answers,
    uses_tools: bool,
    ended: impl Fn(Call) + Send + Sync + 'static,
) -> io::Result<Provider> {
    let model = LoadModel { env: env.clone(), answers, uses_tools, failed: Mutex::default(), ended };
    let tokens_per_minute = answers.tokens_per_minute.and_then(|limit| NonZeroU64::new(limit as u64));
    Provider::start(env, port, Pace { latency: answers.latency, tokens_per_minute }, Arc::new(model)).await
}

fn seat_of(request: &Request) -> String {
    let instructions = request.body["messages"][0]["content"].as_str().unwrap_or_default();
    let handle = instructions.split_once("Your handle is ").and_then(|(_, rest)| rest.split('.').next());
    handle.unwrap_or_default().to_owned()
}

fn tool_of(request: &Request) -> Option<&str> {
    request.body["tools"][0]["function"]["name"].as_str()
}

impl<F> LoadModel<F> {
    fn call(&self, request: &Request) -> Call {
        let Request { ref key, ref body, bytes, arrived: from, .. } = *request;
        let messages = body["messages"].as_array().map_or(&[][..], Vec::as_slice);
        let turn =
            &messages[messages.iter().rposition(|message| message["role"] == "user").unwrap_or(messages.len())..];
        let text = |message: &Value| message["content"].as_str().unwrap_or_default().to_owned();
        let asked = turn.first().map(text).unwrap_or_default();
        let probe_of = (asked == TEST).then(|| seat_of(request));
        let asked = probe_of.as_ref().and_then(|seat| self.failed.lock().get(seat).cloned()).unwrap_or(asked);
        let results: Vec<String> = turn.iter().filter(|message| message["role"] == "tool").map(text).collect();
        let calls_tools = tool_of(request).is_some() && self.uses_tools && results.is_empty() && probe_of.is_none();
        let key = key.clone();
        let model = body["model"].as_str().unwrap_or_default().to_owned();
        Call { key, model, probe_of, asked, results, calls_tools, bytes, from, to: self.env.now(), tokens: None }
    }
}

impl<F: Fn(Call) + Send + Sync + 'static> Model for LoadModel<F> {
    fn reply(&self, request: &Request, count: &Count) -> (Reply, u64) {
        let call = self.call(request);
        let drawn = self.env.below(100) as usize;
        let work = |step| json!(Work { messages: numbers(&call.asked).collect(), step });
        let reply = match tool_of(request).filter(|_| call.calls_tools) {
            _ if drawn < self.answers.failing => Reply::Fails(500, "a failure of the script".to_owned()),
            _ if drawn < self.answers.failing + self.answers.limited => Reply::Limited("1"),
            Some(tool) => Reply::CallsAll((0..STEPS).map(|step| tool_call(step as u64, tool, &work(step))).collect()),
            None => Reply::Says(format!("answer {}", count.answers + 1)),
        };
        (reply, 100 + self.env.below(10_000))
    }

    fn ended(&self, request: &Request, ending: Ending) {
        let mut call = self.call(request);
        match ending {
            Ending::Answered(tokens) => {
                call.tokens = Some(tokens);
                if call.probe_of.is_none() && !call.calls_tools {
                    self.failed.lock().remove(&seat_of(request));
                }
            }
            _ => drop(self.failed.lock().insert(seat_of(request), call.asked.clone())),
        }
        (self.ended)(call);
    }
}

/// The model of `--call-tool`. Its answers and their costs are predictable, so that the tutorial can show them.
struct ToolCaller;

impl Model for ToolCaller {
    fn reply(&self, request: &Request, count: &Count) -> (Reply, u64) {
        let last = request.body["messages"].as_array().and_then(|messages| messages.last());
        let reply = match (last.filter(|message| message["role"] == "tool"), tool_of(request)) {
            (Some(result), _) => Reply::Says(result["content"].as_str().unwrap_or_default().to_owned()),
            (None, Some(tool)) => Reply::CallsAll(vec![tool_call(count.answers, tool, &json!({}))]),
            (None, None) => Reply::Says("I have no tool.".to_owned()),
        };
        (reply, 1000)
    }
}

/// Runs the command.
pub(crate) async fn command(args: ProviderArgs, mut signals: Signals) -> Result<Exit, Exit> {
    let started = if args.call_tool {
        let pace = Pace { latency: args.answers.latency, tokens_per_minute: None };
        Provider::start(Env::system(), args.port, pace, Arc::new(ToolCaller)).await
    } else {
        start(Env::system(), args.port, args.answers, false, |_| {}).await
    };
    args.answers.warning().into_iter().for_each(crate::support::console::warn);
    let provider = started.map_err(|error| fail(Exit::Failed, format_args!("--port {}: {error}", args.port)))?;
    print(&format!("{}\n", provider.url))?;
    signals.first().await;
    print(&format!("{}\n", json!(provider.count())))?;
    Ok(Exit::Ok)
}
