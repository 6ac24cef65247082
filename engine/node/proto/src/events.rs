//! Events between nodes: their form, what one node asks another about them, and the replies.
//!
//! `docs/internals/node.md` has the protocol. Tests: in this file.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// An event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its id, which is unique in the fleet.
    pub id: String,
    /// Its type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The node that recorded it first.
    pub source: String,
    /// When that node recorded it.
    pub timestamp: Timestamp,
    /// Whether it reports a failure.
    pub failed: bool,
    /// One line for people.
    pub summary: String,
    /// Its details. They are `null` in a listing.
    pub payload: Value,
}

impl Event {
    /// An event with these fields.
    pub fn new(
        id: String,
        kind: String,
        source: String,
        timestamp: Timestamp,
        failed: bool,
        summary: String,
        payload: Value,
    ) -> Event {
        Event { id, kind, source, timestamp, failed, summary, payload }
    }
}

/// What one node asks another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// Write this batch, and claim it. The reply is [`Reply::Kept`].
    Take {
        /// The batch's id. A repeat has the same one.
        batch: String,
        /// Its events, the oldest first.
        events: Vec<Event>,
    },
    /// List events, the newest first. The reply is [`Reply::Events`].
    List {
        /// Only events of this type.
        kind: Option<String>,
        /// Only events of this node.
        source: Option<String>,
        /// Only events before this time and id.
        before: Option<(Timestamp, String)>,
        /// The most events.
        limit: u32,
    },
    /// Find one event. The reply is [`Reply::Events`], with that event or empty.
    Get {
        /// The event's id.
        id: String,
    },
    /// Send the next events that every data node records. The reply is [`Reply::Page`].
    Missed {
        /// The cursor of the page before. Without a valid one, the page starts at the oldest event.
        cursor: Option<String>,
    },
}

/// The reply to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The batch is on this node's disk, and the claim names it.
    Kept(String),
    /// The selected events.
    Events {
        /// Those that the node has.
        events: Vec<Event>,
        /// Whether the node keeps a log, and has fetched the events that it missed.
        is_complete: bool,
    },
    /// A part of a node's log, in the order in which the node stored it.
    Page {
        /// Its events. A page with more behind it may have none.
        events: Vec<Event>,
        /// The place after them.
        cursor: String,
        /// Whether the log goes on.
        has_more: bool,
        /// Whether the node has fetched the events that it missed itself.
        is_complete: bool,
    },
    /// The node has no answer, for this reason.
    Unknown(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_keeps_its_wire_shape() {
        let event = r#"{"id":"e","type":"t","source":"n1","timestamp":"1970-01-01T00:00:00Z","failed":true,"summary":"s","payload":1}"#;
        let wire = format!(r#"{{"take":{{"batch":"b","events":[{event}]}}}}"#);
        let event = Event::new("e".into(), "t".into(), "n1".into(), Timestamp::UNIX_EPOCH, true, "s".into(), 1.into());
        let question = Question::Take { batch: "b".into(), events: vec![event] };
        assert_eq!(serde_json::to_string(&question).unwrap(), wire);
        assert_eq!(serde_json::from_str::<Question>(&wire).unwrap(), question);
        assert_eq!(serde_json::to_string(&Reply::Kept("n2".into())).unwrap(), r#"{"kept":"n2"}"#);
    }
}
