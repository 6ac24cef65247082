//! The chat-completions protocol as providers speak it: what an answer says, and whose fault a failure is.
//!
//! [`read`] is the one reader of replies. Tests: `chat/tests`.

mod answer;
mod failure;
mod limit;
#[cfg(test)]
mod tests;
mod words;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::answer::{Completion, estimate, read};
pub use self::failure::Failure;
pub use self::limit::LimitNotice;

/// Whose fault a failure is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The API key's. Another key may work.
    Key,
    /// This request's. It would fail again, and other requests work.
    Request,
    /// The configuration's. Every request fails until an operator corrects it.
    Configuration,
    /// The provider is away. The same request may work later.
    Outage,
}

/// Why the model stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Finish {
    /// It said all that it wanted to.
    #[default]
    Complete,
    /// It reached a limit of tokens, or stopped inside its `<think>` block.
    Cut,
    /// A content filter stopped it.
    Filtered,
    /// It declined the request.
    Refused,
}

/// What the model answered in one round. Journals store it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// What it said.
    pub text: String,
    /// The tools that it calls. An answer that is not [`Finish::Complete`] has none.
    pub calls: Vec<Call>,
    /// Why it stopped.
    pub finish: Finish,
    /// What the round cost.
    pub tokens: u64,
    /// The further fields of the message that its provider wants back, such as `reasoning_content`.
    pub returned: Map<String, Value>,
}

/// A tool call as the model asked for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The id that the message with its result names.
    pub id: String,
    /// The tool's name.
    pub name: String,
    /// The arguments as the model wrote them. They should be a JSON object.
    pub arguments: String,
    /// The further fields of the call that its provider wants back.
    pub returned: Map<String, Value>,
}
