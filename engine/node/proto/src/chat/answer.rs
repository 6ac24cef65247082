//! Reads a provider's reply, and writes the messages that go back in the next round.
//!
//! Uses [`super::failure`] for every reply without an answer. Tests: `chat/tests/answers.rs`.

use std::cell::LazyCell;

use jiff::Timestamp;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::failure::{self, Failure};
use super::{Answer, Call, Finish, Owner};

/// A model may reason and search out of sight. No round hides more tokens than this.
const HIDDEN_TOKENS_MAX: u64 = 2_000_000;

/// The most tool calls in one answer.
const CALLS_MAX: usize = 1000;

/// The fields of a message that the node writes itself, or that only a reply may have.
const NOT_RETURNED: [&str; 8] =
    ["annotations", "audio", "content", "function_call", "index", "refusal", "role", "tool_calls"];

/// Mistral accepts only ids of nine letters and digits.
const ID_LENGTH: usize = 9;

/// A reply that has an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The answer.
    pub answer: Answer,
    /// Whether the provider's count of tokens cannot be true. The answer then has an estimate.
    pub is_miscounted: bool,
    /// Whether the answer has an estimate, also because the provider sent no count.
    pub is_estimated: bool,
}

/// An estimate of the tokens in a text: about one for four bytes.
pub fn estimate(bytes: usize) -> u64 {
    bytes as u64 / 4
}

/// Reads the reply to a request of `sent` bytes. `header` looks up a header by its name in lower case.
///
/// # Errors
/// The reply has no answer. The failure says whose fault that is.
pub fn read<'a>(
    status: u16,
    header: impl Fn(&str) -> Option<&'a str>,
    body: &[u8],
    sent: usize,
    now: Timestamp,
) -> Result<Completion, Failure> {
    let text = coordproto::input::json_text(body);
    let reply: Value = serde_json::from_str(&text).unwrap_or_default();
    let usage = &reply["usage"];
    let bytes = sent + body.len();
    let counted = count(usage, bytes as u64 + HIDDEN_TOKENS_MAX);
    // A provider that does not count still costs.
    let tokens = counted.unwrap_or_else(|| estimate(bytes));
    if let Some(mut failure) = failure::find(status, &reply, &text, tokens) {
        failure.wait = failure::wait(header, &reply, now);
        return Err(failure);
    }
    let choice = &reply["choices"][0];
    let mut answer = Answer { tokens, finish: finish(choice), ..Answer::default() };
    let calls = choice["message"]["tool_calls"].as_array().map_or(0, Vec::len);
    if calls > CALLS_MAX && answer.finish == Finish::Complete {
        let words = format!("its answer has {calls} tool calls, and the limit is {CALLS_MAX}");
        return Err(Failure {
            owner: Owner::Request,
            words,
            wait: None,
            is_too_long: false,
            is_rate_limit: false,
            tokens,
        });
    }
    let of_body = LazyCell::new(|| Sha256::new().chain_update(body));
    answer.read_message(&choice["message"], |index| {
        let digest = Sha256::clone(&of_body).chain_update(format!(" {sent} {index}")).finalize();
        digest.iter().take(ID_LENGTH).map(|byte| char::from(b'a' + byte % 26)).collect()
    });
    Ok(Completion { answer, is_miscounted: counted.is_none() && !usage.is_null(), is_estimated: counted.is_none() })
}

/// The tokens that `usage` states, if they can be true.
fn count(usage: &Value, most: u64) -> Option<u64> {
    let number = |name: &str| {
        let number = usage[name].as_f64().or_else(|| usage[name].as_str()?.trim().parse().ok())?;
        (0.0..=most as f64).contains(&number).then(|| number.ceil() as u64)
    };
    let sum = |input, output| Some(number(input)? + number(output)?);
    let parts = sum("prompt_tokens", "completion_tokens").or_else(|| sum("input_tokens", "output_tokens"));
    // Gemini counts reasoning in the total only.
    number("total_tokens").max(parts).filter(|tokens| *tokens > 0)
}

fn finish(choice: &Value) -> Finish {
    let reason = choice["finish_reason"].as_str().unwrap_or_default().to_ascii_lowercase();
    // Gemini adds its own reason after a colon.
    match reason.split(':').next().unwrap_or_default() {
        "length" | "model_length" | "max_tokens" => Finish::Cut,
        "content_filter" | "safety" | "recitation" => Finish::Filtered,
        "refusal" => Finish::Refused,
        _ => Finish::Complete,
    }
}

/// The length of the `<think>` block with which a text begins. Some templates open it in the prompt, and a cut leaves it open.
fn reasoning_bytes(text: &str) -> usize {
    let rest = match text.trim_start().strip_prefix("<think>") {
        Some(open) => Some(open.split_once("</think>").map_or("", |(_, rest)| rest)),
        None => {
            text.split_once("\n</think>\n\n").filter(|(before, _)| !before.contains("<think>")).map(|(_, rest)| rest)
        }
    };
    rest.map_or(0, |rest| text.len() - rest.trim_start().len())
}

/// The fields with a value, without those in `known`.
fn further(object: &Value, known: &[&str]) -> Map<String, Value> {
    let fields = object.as_object().into_iter().flatten();
    let further = fields.filter(|(name, value)| !value.is_null() && !known.contains(&name.as_str()));
    further.map(|(name, value)| (name.clone(), value.clone())).collect()
}

impl Answer {
    fn read_message(&mut self, message: &Value, new_id: impl Fn(usize) -> String) {
        let content = &message["content"];
        let parts = content.as_array().map_or_else(|| std::slice::from_ref(content), Vec::as_slice);
        let is_text = |part: &&Value| matches!(part["type"].as_str(), None | Some("text" | "output_text"));
        self.text =
            parts.iter().filter(is_text).filter_map(|part| part.as_str().or_else(|| part["text"].as_str())).collect();
        let reasoning = reasoning_bytes(&self.text);
        let is_unclosed = reasoning > 0 && !self.text.contains("</think>");
        self.text.drain(..reasoning);
        let refusal: String = parts.iter().chain([message]).filter_map(|part| part["refusal"].as_str()).collect();
        if !refusal.is_empty() {
            self.text = if self.text.is_empty() { refusal } else { format!("{}\n\n{refusal}", self.text) };
            self.finish = Finish::Refused;
        }
        if self.finish != Finish::Complete {
            return;
        }
        for (index, call) in message["tool_calls"].as_array().into_iter().flatten().enumerate() {
            let is_usable = |id: &&str| !id.trim().is_empty() && self.calls.iter().all(|earlier| earlier.id != *id);
            let id = call["id"].as_str().filter(is_usable).map_or_else(|| new_id(index), str::to_owned);
            let arguments = match &call["function"]["arguments"] {
                Value::String(text) => text.clone(),
                Value::Null => String::new(),
                object => object.to_string(),
            };
            let name = call["function"]["name"].as_str().unwrap_or_default().to_owned();
            self.calls.push(Call {
                id,
                name,
                arguments,
                returned: further(call, &["function", "id", "index", "type"]),
            });
        }
        if !self.calls.is_empty() {
            self.returned = further(message, &NOT_RETURNED);
            // Reasoning that is a part of the content goes back too.
            if reasoning > 0 || !parts.iter().all(|part| is_text(&part)) {
                self.returned.insert("content".to_owned(), content.clone());
            }
        } else if is_unclosed {
            // Some servers report `stop` for a model that never got to its reply.
            self.finish = Finish::Cut;
        }
    }

    /// The assistant message that goes back in later rounds. It is never empty, because providers refuse that.
    ///
    /// The `returned` fields go only to the provider that sent them. Another one may refuse them as unknown.
    pub fn message(&self, is_same_provider: bool) -> Value {
        let content = match (self.text.trim().is_empty(), self.calls.is_empty()) {
            (false, _) => Some(self.text.as_str()),
            (true, true) => Some("(no reply)"),
            (true, false) => None,
        };
        let mut message = json!({"role": "assistant", "content": content});
        if !self.calls.is_empty() {
            message["tool_calls"] = self.calls.iter().map(|call| call.written(is_same_provider)).collect();
        }
        with_returned(message, &self.returned, is_same_provider)
    }
}

impl Call {
    /// The tool message with this call's result.
    pub fn result(&self, text: &str) -> Value {
        let content = if text.trim().is_empty() { "(no output)" } else { text };
        json!({"role": "tool", "tool_call_id": self.id, "content": content})
    }

    /// Providers check the calls in a request, also those that their own model got wrong.
    fn written(&self, is_same_provider: bool) -> Value {
        let arguments = match serde_json::from_str(&self.arguments) {
            Ok(Value::Object(_)) => self.arguments.as_str(),
            _ => "{}",
        };
        let name = self.name.replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-', "_");
        let function = json!({"name": if name.is_empty() { "unnamed" } else { &name }, "arguments": arguments});
        with_returned(
            json!({"id": self.id, "type": "function", "function": function}),
            &self.returned,
            is_same_provider,
        )
    }
}

fn with_returned(mut object: Value, returned: &Map<String, Value>, is_same_provider: bool) -> Value {
    for (name, value) in returned.iter().filter(|_| is_same_provider) {
        object[name] = value.clone();
    }
    object
}
