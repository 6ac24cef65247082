//! What the event log says about revisions: how each node's applies ended, and which revisions were undone.
//!
//! Uses `owner`. Tests: `engine/node/src/control/tests/fate.rs`.

use jiff::Timestamp;
use rusqlite::{Row, named_params};
use serde_json::Value;

use super::{Database, DatabaseError, nanos, unreadable};

/// The event after each apply.
pub const REVISION_APPLIED: &str = "config_revision_applied";

/// The event after an undo.
pub const REVISION_UNDONE: &str = "config_revision_undone";

/// How much of an error is read, in characters. Its event has all of it.
const ERROR_CHARS_MAX: u32 = 500;

/// One node's last attempt to apply a revision.
pub struct LoggedApply {
    pub revision: String,
    pub epoch: u64,
    /// Why it failed. `None` if it succeeded.
    pub error: Option<String>,
}

/// The last undo of a revision.
pub struct LoggedUndo {
    pub revision: String,
    /// The epoch at which the earlier revision became active again.
    pub epoch: u64,
    pub by: String,
}

impl Database {
    /// Each node's last apply of each of these revisions, among the events from `since` on.
    pub async fn last_applies(
        &self,
        revisions: &[String],
        since: Timestamp,
    ) -> Result<Vec<LoggedApply>, DatabaseError> {
        let revisions = Value::from(revisions).to_string();
        self.read(move |db| {
            // Beside `max`, SQLite takes the other columns from the row with the maximum.
            let mut select = db.prepare_cached(
                "SELECT payload ->> 'revision_id' AS revision, payload ->> 'epoch' AS epoch, max(at),
                        iif(failed, coalesce(substr(payload ->> 'error', 1, :chars), summary), NULL) AS error
                 FROM events
                 WHERE kind = :kind AND at >= :since AND revision IN (SELECT value FROM json_each(:revisions))
                 GROUP BY revision, source ORDER BY source",
            )?;
            let given = named_params! {
                ":kind": REVISION_APPLIED,
                ":since": nanos(since),
                ":revisions": revisions,
                ":chars": ERROR_CHARS_MAX,
            };
            let rows = select.query_map(given, |row| {
                Ok(LoggedApply { revision: row.get("revision")?, epoch: epoch(row)?, error: row.get("error")? })
            })?;
            Ok(rows.collect::<Result<_, _>>()?)
        })
        .await
    }

    /// The last undo of each revision, among the events from `since` on.
    pub async fn last_undos(&self, since: Timestamp) -> Result<Vec<LoggedUndo>, DatabaseError> {
        self.read(move |db| {
            // An event of an early release names no operator, so its node stands in.
            let mut select = db.prepare_cached(
                "SELECT payload ->> 'undone' AS revision, payload ->> 'epoch' AS epoch, max(at),
                        coalesce(payload ->> 'by', source) AS author
                 FROM events WHERE kind = ?1 AND at >= ?2 GROUP BY revision",
            )?;
            let rows = select.query_map((REVISION_UNDONE, nanos(since)), |row| {
                Ok(LoggedUndo { revision: row.get("revision")?, epoch: epoch(row)?, by: row.get("author")? })
            })?;
            Ok(rows.collect::<Result<_, _>>()?)
        })
        .await
    }
}

fn epoch(row: &Row<'_>) -> rusqlite::Result<u64> {
    u64::try_from(row.get::<_, i64>("epoch")?).map_err(unreadable)
}
