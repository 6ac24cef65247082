//! Messages, their outcomes, conversations and dead letters.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::seats::Why;
use crate::record::conversation::ConversationKey;
use crate::record::delivery::DeadLetter;
use crate::record::history::{Exchange, PastCall};
use crate::record::outcome::{End, Outcome, ToolCall};

/// A message as JSON. A plain text is a message, too.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Message {
    pub text: String,
    /// A repeat with the same id is delivered once. Another text or conversation gets 422 `id_reused`. By default the node draws an id.
    pub id: Option<String>,
    /// The key of its conversation, at most 200 bytes. Messages without a key share their turns and one history.
    #[schema(value_type = Option<String>)]
    pub conversation: Option<ConversationKey>,
}

/// A message that was accepted.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Accepted {
    pub id: String,
    /// How the node read a body that may be meant otherwise, such as a JSON document that is no message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A delivery: its outcome, or why it has none yet.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct MessageState {
    pub seat: String,
    pub id: String,
    /// Null until it has ended.
    pub outcome: Option<OutcomeView>,
    /// Null after it has ended.
    pub waiting: Option<Why>,
    /// With `final`: the id of the delivery that has this outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub final_id: Option<String>,
}

/// How a delivery ended. All deliveries of one turn have the same outcome.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct OutcomeView {
    pub end: End,
    pub at: Timestamp,
    /// The agent's reply. Null if none is stored.
    pub reply: Option<String>,
    /// The length of the whole reply, if `reply` has only its beginning.
    pub reply_bytes: Option<u64>,
    /// Why it became a dead letter, or who dropped it.
    pub error: Option<String>,
    /// The tokens of the whole turn.
    pub tokens: Option<u64>,
    /// The provider's answers in the turn.
    pub rounds: Option<u64>,
    /// The tool calls of the turn.
    pub calls: Vec<ToolCall>,
    /// How many calls the list lacks.
    pub calls_left_out: u64,
    /// The MCP servers that did not run, so that the model lacked their tools.
    pub missing_servers: Vec<String>,
    /// The ids of the answers that the turn asked other seats for. Each comes as a delivery to this seat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub follows: Vec<String>,
    /// The conversation of the turn, if it had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub conversation: Option<String>,
    /// Present if the model lacked a part of the history or of the tools' results, because the request was too long.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prompt_shortened: bool,
}

/// Some conversations of a seat, by key.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Conversations {
    pub conversations: Vec<ConversationRow>,
    /// The `after` of the next page. Null on the last page.
    pub next: Option<String>,
}

/// A conversation in a list.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ConversationRow {
    pub conversation: String,
    /// How many exchanges its history has.
    pub exchanges: usize,
    /// When its last turn ended.
    pub last_at: Timestamp,
}

/// What a seat remembers of a conversation.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ConversationLog {
    pub seat: String,
    pub conversation: String,
    /// The oldest first. Long texts are shortened.
    pub exchanges: Vec<Exchange>,
    /// The tool calls of the exchanges. Only a token with the scope `operate` gets them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<PastCall>,
}

/// What a request erased.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Erased {
    /// The seats that had a history of the conversation.
    pub seats: Vec<String>,
    /// What `all=true` erased beside the histories. Absent without that parameter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub all: Option<ErasedWork>,
}

/// The waiting work and the replies that a request erased.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasedWork {
    /// How many waiting deliveries and dead letters it erased.
    pub deliveries: usize,
    /// How many outcomes it erased.
    pub outcomes: usize,
    /// How many records the node cannot open. They stay, and may belong to the conversation.
    pub unreadable: usize,
    /// Whether work is left. Repeat the request at the same node.
    pub more: bool,
}

/// What to drop.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Selection {
    /// These deliveries or dead letters.
    pub ids: Vec<String>,
    /// Every delivery that waits now.
    pub waiting: bool,
    /// Every dead letter of the seat.
    pub dead_letters: bool,
}

/// What a request dropped.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Dropped {
    /// How many it dropped.
    pub dropped: usize,
    /// The ids that neither wait nor are dead letters.
    pub absent: Vec<String>,
    /// The ids that may still be there. Send them again, in `ids`.
    pub left: Vec<String>,
    /// Why the store did not drop one of those.
    pub error: Option<String>,
}

/// Dead letters, by seat and id.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeadLetters {
    pub dead_letters: Vec<DeadLetter>,
    /// The `after` of the next page. Null on the last page.
    pub next: Option<String>,
}

impl From<Outcome> for OutcomeView {
    fn from(outcome: Outcome) -> OutcomeView {
        let Outcome {
            end,
            at,
            reply,
            reply_bytes,
            error,
            tokens,
            rounds,
            calls,
            calls_left_out,
            missing_servers,
            follows,
            prompt_shortened,
            ..
        } = outcome;
        let conversation = outcome.conversation.map(|key| key.to_string());
        OutcomeView {
            conversation,
            end,
            at,
            reply,
            reply_bytes,
            error,
            tokens,
            rounds,
            calls,
            calls_left_out,
            missing_servers,
            follows,
            prompt_shortened,
        }
    }
}
