//! The records of the node's own database.
//!
//! Uses no other module. Tests: in `local`.

use std::fmt;

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;

/// A revision of the company's configuration.
#[derive(Clone, PartialEq, Eq)]
pub struct Revision {
    /// Its id, for example `cfg-…`.
    pub id: String,
    /// Who wrote it: the id of a token, or of a node.
    pub author: String,
    /// What the author is: `operator` or `node`.
    pub author_kind: String,
    /// What it came from, for example `api` or `import`.
    pub source: String,
    /// What it changes, in the author's words.
    pub summary: String,
    /// The revision that it replaced, if this node knows it.
    pub parent: Option<String>,
    /// When it was written.
    pub created_at: Timestamp,
    /// The document, as [`Keyring::seal`](crate::seal::Keyring::seal) returned it.
    pub body: Bytes,
}

/// Hides the body from logs: without a keyring it is plain text.
impl fmt::Debug for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Revision").field("id", &self.id).field("bytes", &self.body.len()).finish_non_exhaustive()
    }
}

/// A revision in a listing: without its body. The fields are those of [`Revision`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "see `Revision`")]
pub struct RevisionRow {
    pub id: String,
    pub author: String,
    pub author_kind: String,
    pub source: String,
    pub summary: String,
    pub parent: Option<String>,
    pub created_at: Timestamp,
}

/// The revision that this node serves, and starts with next time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Active {
    /// The revision's id.
    pub revision: String,
    /// When the fleet activated it.
    pub activated_at: Timestamp,
    /// The fleet's epoch of that activation. `None` until the fleet has taken the revision.
    pub epoch: Option<u64>,
}

/// An event that this node saw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// What a listing shows of it.
    pub row: EventRow,
    /// Its details.
    pub payload: Value,
}

impl Event {
    /// The most bytes that its JSON has.
    pub fn bytes(&self) -> usize {
        // The names of the fields, the time and `failed`.
        const REST: usize = 128;
        let EventRow { id, kind, source, summary, .. } = &self.row;
        serde_json::to_vec(&(id, kind, source, summary, &self.payload)).expect("it has a JSON form").len() + REST
    }
}

/// An event in a listing: without its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventRow {
    /// Its id. The second record of one id changes nothing.
    pub id: String,
    /// Its type, for example `config_revision_applied`.
    pub kind: String,
    /// The node that published it.
    pub source: String,
    /// When it was published.
    pub timestamp: Timestamp,
    /// Whether it reports a failure.
    pub failed: bool,
    /// One line for people.
    pub summary: String,
}

/// The event after each turn. One node keeps it, and only the newest [`TURNS_MAX`].
pub const TURN_ENDED: &str = "turn_ended";

/// The event for a delivery that gets no turn. One node keeps it, and only the newest `SKIPS_MAX`.
pub const TRIGGER_SKIPPED: &str = "turn_trigger_skipped";

/// How many of them a node remembers, and up to 100 more. A sender that repeats itself would otherwise fill the disk.
pub(super) const SKIPS_MAX: u32 = 10_000;

/// The types of the events that one node keeps. Every data node records the others.
pub const LOCAL_TYPES: &[&str] = &[TURN_ENDED, TRIGGER_SKIPPED];

/// The type of an audit event. A listing without a type leaves it out, because clients take the newest event for an apply's.
pub const OPERATOR_ACTION: &str = "operator_action";

/// How many turns a node remembers, and up to 100 more. A busy node would otherwise fill its disk.
pub const TURNS_MAX: u32 = 10_000;

/// Selects events. An absent field selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventQuery {
    /// Only events of this type. The audit events, `operator_action`, are listed only by their type.
    pub kind: Option<String>,
    /// Only events from this node.
    pub source: Option<String>,
    /// Only events that a listing shows after the one with this id: the last id of the page before.
    pub before: Option<String>,
    /// The length of a page, at most [`EventQuery::LIMIT_MAX`].
    pub limit: u32,
}

impl EventQuery {
    /// The longest page.
    pub const LIMIT_MAX: u32 = 400;
}

/// A schedule that this node fired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledRun {
    /// The id of the dispatch, which the fleet claims once.
    pub id: String,
    /// The name of the schedule.
    pub schedule: String,
    /// The seat that it woke.
    pub seat: String,
    /// The time that the schedule names.
    pub due_at: Timestamp,
    /// When this node fired it.
    pub fired_at: Timestamp,
}

/// A secret that was set while the node was stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapSecret {
    /// The name that `${NAME}` uses.
    pub name: String,
    /// Who set it.
    pub author: String,
    /// When it was set.
    pub updated_at: Timestamp,
    /// The value, sealed.
    pub sealed: Bytes,
}

impl From<EventRow> for nodeproto::api::events::Row {
    fn from(row: EventRow) -> Self {
        let EventRow { id, kind, source, timestamp, failed, summary } = row;
        Self { id, kind, source, timestamp, failed, summary }
    }
}
