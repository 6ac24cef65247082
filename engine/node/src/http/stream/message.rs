//! The messages of the stream, and their form as server-sent events.
//!
//! Uses the rows of [`crate::http::events`]. Tests: `engine/node/tests/node/live.rs`.

use axum::body::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::readings::Refusal;
use crate::http::description::ViewValue;
use crate::http::events::Row;
use crate::local::Cursor;

/// The bytes of whole messages. A view's value is a piece that all clients share.
pub(super) type Frame = Vec<Bytes>;

/// A message of the stream: its field `event`, and the JSON in its field `data`.
#[derive(Serialize, ToSchema)]
#[serde(tag = "event", content = "data", rename_all = "snake_case")]
#[schema(as = StreamMessage)]
pub(in crate::http) enum Message {
    /// An event. Its `id` is the cursor after it.
    Event(Row),
    /// Its `id` is the place that the stream has reached.
    Cursor(Empty),
    /// The node cannot prove that it has sent every event. The stream continues at its `id`.
    Gap(Why),
    /// The node cannot read its events now. A `cursor` follows when it can.
    Waiting(Why),
    /// A reading of a view.
    View(Box<View>),
    /// The node stops.
    End(Why),
}

/// The data of a message that has only its `id` to tell.
#[derive(Serialize, ToSchema)]
#[schema(as = StreamCursor)]
pub(in crate::http) struct Empty {}

/// The cause of a message.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = StreamCause)]
pub(crate) struct Why {
    /// For people.
    pub(crate) why: String,
}

/// The name of a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = StreamViewName)]
pub(in crate::http) enum Name {
    Health,
    Fleet,
    Budgets,
    Rollout,
    Changes,
    DeadLetters,
    Seat,
    SeatLog,
}

impl Name {
    pub(super) fn is_of_a_seat(self) -> bool {
        matches!(self, Name::Seat | Name::SeatLog)
    }

    /// Whether the view's route refuses an anonymous reader.
    pub(super) fn needs_token(self) -> bool {
        match self {
            Name::Rollout | Name::DeadLetters | Name::SeatLog => true,
            Name::Health | Name::Fleet | Name::Budgets | Name::Changes | Name::Seat => false,
        }
    }
}

/// A reading of a view. Without `value` and `error`, it found the value that the stream sent last.
#[derive(Serialize, ToSchema)]
#[schema(as = StreamView)]
pub(in crate::http) struct View {
    pub(super) name: Name,
    /// When the reading began.
    pub(super) read_at: Timestamp,
    /// Its age when the node sent it.
    pub(super) age_ms: u64,
    /// Its age when the next one is due. Null for a view that the client may not read.
    pub(super) every_ms: Option<u64>,
    /// The refusal of the view's route.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) error: Option<Refusal>,
    /// The reply of the view's route.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ViewValue>, nullable = false)]
    pub(super) value: Option<Value>,
}

impl View {
    /// The message with this JSON text as its `value`, which is not copied.
    pub(super) fn frame_with(&self, value: Bytes) -> Frame {
        let fields = json(self);
        let head = format!("event: view\ndata: {},\"value\":", fields.strip_suffix('}').expect("it is an object"));
        vec![head.into(), value, Bytes::from_static(b"}\n\n")]
    }
}

impl Message {
    /// Compact JSON has no line end, so one `data` line holds it.
    pub(super) fn frame(&self, id: Option<Cursor>) -> Frame {
        let (event, data) = match self {
            Message::Event(row) => ("event", json(row)),
            Message::Cursor(empty) => ("cursor", json(empty)),
            Message::Gap(why) => ("gap", json(why)),
            Message::Waiting(why) => ("waiting", json(why)),
            Message::View(view) => ("view", json(view)),
            Message::End(why) => ("end", json(why)),
        };
        let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
        vec![format!("event: {event}\n{id}data: {data}\n\n").into()]
    }
}

/// A line that clients skip.
pub(super) fn comment() -> Frame {
    vec![Bytes::from_static(b":\n\n")]
}

fn json(data: &impl Serialize) -> String {
    serde_json::to_string(data).expect("it has a JSON form")
}
