//! Says whose fault it is that a reply has no answer. Providers agree on neither status nor body, so both count.
//!
//! Uses [`super::words`]. Tests: `chat/tests/failures.rs`.

use std::time::Duration;

use coordproto::record::cooldown;
use jiff::Timestamp;
use serde_json::Value;

use super::Owner;
use super::words::Said;

/// Why a reply has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Whose fault it is.
    pub owner: Owner,
    /// The provider's own words. They may be empty or long, and may repeat a secret.
    pub words: String,
    /// How long the provider asks to wait, at most a day.
    pub wait: Option<Duration>,
    /// Whether a shorter request may work.
    pub is_too_long: bool,
    /// Whether the key is sound, and only used too much at the moment.
    pub is_rate_limit: bool,
    /// What the provider may bill all the same.
    pub tokens: u64,
}

/// The request exceeds the model's context, or all tokens of a minute.
const TOO_LONG: &[&str] = &[
    "context_length_exceeded",
    "context length",
    "context limit",
    "context window",
    "exceed_context_size",
    "exceeds the available context",
    "exceeds the maximum number of tokens",
    "input is too long",
    "maximum model length",
    "maximum prompt length",
    "prompt is too long",
    "prompt tokens limit exceeded",
    "reduce the length of the messages",
    "request too large",
    "request_too_large",
];

/// The content of the request is the cause, also with status 403 or 500.
const OF_REQUEST: &[&str] = &[
    "content exists risk",
    "content management policy",
    "content_filter",
    "content_policy",
    "input was flagged",
    "invalid_prompt",
    "output limit was reached",
    "parse tool call",
    "parsing tool call",
    "prompt injection",
    "requires moderation",
];

/// The key is wrong or its balance is empty, also with status 400.
const OF_KEY: &[&str] = &[
    "api key expired",
    "api key not valid",
    "api usage limits",
    "api_key_invalid",
    "billing_hard_limit",
    "credit balance is too low",
    "incorrect api key",
    "insufficient balance",
    "insufficient_quota",
    "invalid_api_key",
    "organization has been disabled",
    "valid api key",
];

/// The provider has no capacity for anyone, also with status 429.
const OF_OUTAGE: &[&str] = &["capacity exceeded", "overloaded", "rate-limited upstream"];

/// The model, a tool's schema or the server's setup is the cause.
const OF_CONFIGURATION: &[&str] = &[
    "--jinja",
    "chat template",
    "does not support tools",
    "input_schema",
    "invalid model",
    "invalid schema for function",
    "invalid_model",
    "location is not supported",
    "model not exist",
    "model_not_found",
    "not a valid model",
    "only for api versions",
    "operationnotsupported",
    "supported api model names",
    "tool choice requires",
    "unsupported_country",
];

/// A refusal with these words is about a field that every request has.
const OF_PARAMETER: &[&str] = &[
    "function_declarations",
    "max_completion_tokens",
    "max_tokens",
    "reasoning_effort",
    "response_format",
    "temperature",
    "tool_choice",
    "top_p",
    "unknown name",
    "unknown parameter",
    "unrecognized request argument",
    "unsupported parameter",
    "unsupported value",
];

/// The reasons to finish with which a provider reports its own failure.
const BROKE_OFF: [&str; 4] = ["abort", "error", "function_call_filter", "insufficient_system_resource"];

/// The failure in a reply, without its wait. `tokens` is what the reply costs if the model worked on it.
pub(super) fn find(status: u16, reply: &Value, text: &str, tokens: u64) -> Option<Failure> {
    let is_page = text.trim_start().starts_with('<');
    if !(200..300).contains(&status) {
        return Some(judge(status, Said::of(reply, text), is_page));
    }
    // The status is sent before the model works, so a later error stands in the body.
    let choice = &reply["choices"][0];
    let reason = choice["finish_reason"].as_str();
    let has_answer = choice["message"].is_object() || reason.is_some();
    let top = reply.get(0).unwrap_or(reply);
    let is_error = top["message"].is_string() || ["error", "errors", "detail"].iter().any(|at| !top[at].is_null());
    let said = Said::of(if choice["error"].is_null() { reply } else { choice }, "");
    let plain = |owner, words: &str, tokens| Failure { tokens, ..Failure::new(owner, words.to_owned()) };
    if !choice["error"].is_null() || (!has_answer && is_error) {
        let has_worked = has_answer || !reply["usage"].is_null();
        let failure = judge(said.status.unwrap_or(502), said, false);
        Some(Failure { tokens: if has_worked { tokens } else { 0 }, ..failure })
    } else if let Some(reason) = reason.filter(|reason| BROKE_OFF.iter().any(|known| reason.starts_with(known))) {
        Some(plain(Owner::Outage, &format!("its answer broke off: {reason}"), tokens))
    } else if has_answer {
        None
    } else if is_page {
        Some(plain(Owner::Configuration, "its answer is a web page; check base_url", 0))
    } else {
        Some(plain(Owner::Outage, "its answer is no chat completion", tokens))
    }
}

impl Failure {
    fn new(owner: Owner, words: String) -> Failure {
        Failure { owner, words, wait: None, is_too_long: false, is_rate_limit: false, tokens: 0 }
    }
}

fn judge(status: u16, said: Said, is_page: bool) -> Failure {
    let all = format!("{} {}", said.codes, said.words).to_ascii_lowercase();
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| all.contains(phrase));
    // Azure asks for a day's wait when one request exceeds the tokens of a minute.
    let never_fits = says(&["token rate limit"]) && says(&["after 86400 seconds"]);
    let is_too_long = status != 401 && (status == 413 || never_fits || says(TOO_LONG));
    let owner = match status {
        // A role's header or body is the cause, and the key serves other roles.
        401 if says(&["mismatched_project", "mismatched_organization"]) => Owner::Configuration,
        402 if says(&["or fewer max_tokens"]) => Owner::Configuration,
        401 | 402 if !is_too_long => Owner::Key,
        _ if is_too_long || says(OF_REQUEST) => Owner::Request,
        _ if says(OF_KEY) => Owner::Key,
        _ if says(OF_OUTAGE) => Owner::Outage,
        429 => Owner::Key,
        _ if says(OF_CONFIGURATION) => Owner::Configuration,
        400 | 422 => match said.field.as_deref() {
            // The first message has the instructions, which every request repeats.
            Some("messages[0].role") => Owner::Configuration,
            Some(field) if ["messages", "prompt", "input"].iter().any(|of| field.starts_with(of)) => Owner::Request,
            Some(_) => Owner::Configuration,
            None if says(OF_PARAMETER) => Owner::Configuration,
            None => Owner::Request,
        },
        // A page comes from a proxy or a firewall, which has not looked at the key.
        403 if !is_page => Owner::Key,
        501 | 505 => Owner::Configuration,
        408 | 409 | 423..=425 | 498.. => Owner::Outage,
        _ => Owner::Configuration,
    };
    let is_rate_limit = owner == Owner::Key && status == 429 && !says(OF_KEY);
    Failure { is_too_long, is_rate_limit, ..Failure::new(owner, said.words) }
}

/// The wait that a reply asks for. OpenAI's and Azure's own header is the most exact one. Gemini states it in the body.
pub(super) fn wait<'a>(header: impl Fn(&str) -> Option<&'a str>, reply: &Value, now: Timestamp) -> Option<Duration> {
    let number = |text: &str| text.trim().parse::<f64>().ok().filter(|number| number.is_finite());
    let date = |text: &str| Some(now.duration_until(cooldown::date(text.trim())?).as_secs_f64());
    let in_body = || {
        let details = reply.get(0).unwrap_or(reply)["error"]["details"].as_array()?;
        details.iter().find_map(|detail| number(detail["retryDelay"].as_str()?.strip_suffix('s')?))
    };
    let exact = header("retry-after-ms").and_then(number).map(|milliseconds| milliseconds / 1000.0);
    let standard = || header("retry-after").and_then(|text| number(text).or_else(|| date(text)));
    let seconds = exact.or_else(standard).or_else(in_body)?;
    Some(Duration::from_secs_f64(seconds.clamp(0.0, cooldown::CAP.as_secs_f64())))
}
