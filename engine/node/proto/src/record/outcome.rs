//! How a delivery ended: its reply, its cost, and the tools that were called for it.
//!
//! An outcome is the delivery's record in the [`ledger`](coordproto::record::ledger), with more fields. Tests: in this file.

use std::fmt;

use coordproto::record::status::cut;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::conversation::ConversationKey;
use super::delivery::Delivery;

/// The longest reply that an outcome keeps. JSON can make it six times as long, which still fits a record.
pub const REPLY_BYTES_MAX: usize = 128 << 10;

/// The most calls that an outcome lists.
pub const CALLS_MAX: usize = 200;

/// The longest error, and the longest name of a tool, in an outcome.
const ERROR_BYTES_MAX: usize = 2000;
const NAME_BYTES_MAX: usize = 100;

/// The kind of a delivery's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = DeliveryEnd)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// The agent gave its whole reply.
    Done,
    /// The provider cut the reply off at its limit of tokens.
    Cut,
    /// The provider's content filter withheld the reply.
    Filtered,
    /// The model declined the request.
    Refused,
    /// The model still called tools in the last round.
    OutOfRounds,
    /// The node gave the delivery up. An operator can replay it.
    DeadLetter,
    /// An operator removed the delivery.
    Dropped,
    /// An operator erased its conversation, with the replies.
    Erased,
    /// An end that this build does not know.
    // Serde needs it last.
    #[serde(other)]
    Other,
}

impl End {
    /// The name in records, replies and metrics.
    pub fn name(self) -> &'static str {
        match self {
            End::Done => "done",
            End::Cut => "cut",
            End::Filtered => "filtered",
            End::Refused => "refused",
            End::OutOfRounds => "out_of_rounds",
            End::DeadLetter => "dead_letter",
            End::Dropped => "dropped",
            End::Erased => "erased",
            End::Other => "other",
        }
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// What is known of a tool call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CallResult {
    /// The tool answered.
    Ok,
    /// The tool answered with an error, or the call could not be sent.
    Error,
    /// The call began and has no result. It may have had its effect.
    #[serde(other)]
    Unknown,
}

/// A tool call of a turn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ToolCall {
    /// The id that the tool got in `_meta`.
    pub id: String,
    /// The tool's name, as the model wrote it.
    pub tool: String,
    /// What is known of the call.
    pub result: CallResult,
}

impl ToolCall {
    /// A call of `tool`.
    pub fn new(id: String, tool: &str, result: CallResult) -> ToolCall {
        ToolCall { id, tool: cut(tool, NAME_BYTES_MAX).into_owned(), result }
    }
}

/// How a delivery ended. All deliveries of one turn have the same outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The kind of end.
    #[serde(rename = "detail")]
    pub end: End,
    /// When it ended, on the clock of the node that wrote this.
    pub at: Timestamp,
    /// The agent's reply. `None` without a reply, or if release 0.1.0 ran the turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<String>,
    /// The length of the whole reply in bytes, if `reply` has only its beginning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply_bytes: Option<u64>,
    /// Why it became a dead letter, or who dropped it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The tokens of the whole turn. `None` if they were not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokens: Option<u64>,
    /// The answers of the provider in the turn. `None` if they were not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rounds: Option<u64>,
    /// The tool calls in their order, at most [`CALLS_MAX`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<ToolCall>,
    /// How many calls the list lacks. Unknown calls are the last to be left out.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub calls_left_out: u64,
    /// The MCP servers whose tools the model was not offered, because they did not run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_servers: Vec<String>,
    /// The ids of the answers that the turn asked for. Each comes as a delivery to the same seat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub follows: Vec<String>,
    /// The conversation of the turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation: Option<ConversationKey>,
    /// Whether a request of the turn lacked a part of the history or of the tools' results, because it was too long.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prompt_shortened: bool,
    /// The [`Delivery::text_digest`] of its delivery. An erasure removes it, and releases up to 0.5.0 stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text_digest: Option<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Outcome {
    /// An outcome without details.
    pub fn new(end: End, at: Timestamp) -> Outcome {
        Outcome {
            end,
            at,
            reply: None,
            reply_bytes: None,
            error: None,
            tokens: None,
            rounds: None,
            calls: Vec::new(),
            calls_left_out: 0,
            missing_servers: Vec::new(),
            follows: Vec::new(),
            conversation: None,
            prompt_shortened: false,
            text_digest: None,
        }
    }

    /// This outcome as that of one delivery, so that a repeat of the delivery differs from another use of its id.
    #[must_use]
    pub fn of_delivery(self, conversation: Option<&ConversationKey>, delivery: &Delivery) -> Outcome {
        Outcome { conversation: conversation.cloned(), text_digest: Some(delivery.text_digest()), ..self }
    }

    /// The outcome of a delivery that was given up with this error.
    pub fn dead_letter(error: &str, at: Timestamp) -> Outcome {
        let mut outcome = Outcome::new(End::DeadLetter, at);
        outcome.set_error(error);
        outcome
    }

    /// What an erasure leaves of a delivery, so that its id still prevents a repetition.
    pub fn erased(conversation: &ConversationKey, at: Timestamp) -> Outcome {
        Outcome { conversation: Some(conversation.clone()), ..Outcome::new(End::Erased, at) }
    }

    /// Sets the reply, up to [`REPLY_BYTES_MAX`].
    pub fn set_reply(&mut self, reply: String) {
        self.reply = Some(reply);
        self.reply_bytes = None;
        self.shorten_reply(REPLY_BYTES_MAX);
    }

    /// Keeps at most `bytes` of the reply.
    pub fn shorten_reply(&mut self, bytes: usize) {
        if let Some(reply) = self.reply.as_mut().filter(|reply| reply.len() > bytes) {
            self.reply_bytes.get_or_insert(reply.len() as u64);
            reply.truncate(reply.floor_char_boundary(bytes));
            reply.shrink_to_fit();
        }
    }

    /// Sets the error, shortened.
    pub fn set_error(&mut self, error: &str) {
        self.error = Some(cut(error, ERROR_BYTES_MAX).into_owned());
    }

    /// Adds a call. A full list drops its last call with a known result.
    pub fn add_call(&mut self, call: ToolCall) {
        self.calls.push(call);
        if self.calls.len() > CALLS_MAX {
            let known = self.calls.iter().rposition(|call| call.result != CallResult::Unknown);
            self.calls.remove(known.unwrap_or(CALLS_MAX));
            self.calls_left_out += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use coordproto::record::encode;
    use coordproto::record::ledger::LedgerRecord;

    use super::*;

    fn done() -> Outcome {
        Outcome::new(End::Done, "2026-01-02T03:04:05Z".parse().unwrap())
    }

    #[test]
    fn outcome_and_ledger_record_read_each_other() {
        let mut outcome = Outcome { tokens: Some(7), rounds: Some(2), ..done() };
        outcome.set_reply("sent".to_owned());
        outcome.add_call(ToolCall::new("a-0".to_owned(), "mail__send", CallResult::Unknown));
        let wire = r#"{"detail":"done","at":"2026-01-02T03:04:05Z","reply":"sent","tokens":7,"rounds":2,"calls":[{"id":"a-0","tool":"mail__send","result":"unknown"}]}"#;
        assert_eq!(encode(&outcome), wire);
        let record = LedgerRecord::decode(wire.as_bytes()).unwrap();
        assert_eq!(serde_json::from_slice::<Outcome>(&record.encode()).unwrap(), done());
        let other = LedgerRecord { detail: "replied".to_owned(), ..record };
        assert_eq!(serde_json::from_slice::<Outcome>(&other.encode()).unwrap().end, End::Other);
    }

    #[test]
    fn outcome_of_a_huge_turn_fits_a_record_and_keeps_its_unknown_call() {
        let (mut outcome, text) = (done(), "\u{1}".repeat(1 << 20));
        outcome.set_reply(text.clone());
        outcome.set_error(&text);
        for nth in 0..1000 {
            let result = if nth == 900 { CallResult::Unknown } else { CallResult::Ok };
            outcome.add_call(ToolCall::new(format!("{:016x}-{nth}", 0), &text[..500], result));
        }
        assert_eq!((outcome.reply.as_ref().unwrap().len(), outcome.reply_bytes), (REPLY_BYTES_MAX, Some(1 << 20)));
        assert_eq!((outcome.calls.len(), outcome.calls_left_out), (CALLS_MAX, 800));
        assert_eq!(outcome.calls[CALLS_MAX - 1].result, CallResult::Unknown);
        assert!(encode(&outcome).len() < 1_000_000);
    }
}
