//! The messages of the stream, and their form as server-sent events.
//!
//! Uses the rows of [`crate::http::events`]. Tests: `engine/node/tests/node/live.rs`.

use axum::body::Bytes;
use crewlet_state::database::Cursor;
use serde::Serialize;

use crate::http::stream::replies::{Message, Name, View};

/// The bytes of whole messages. A view's value is a piece that all clients share.
pub(super) type Frame = Vec<Bytes>;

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
