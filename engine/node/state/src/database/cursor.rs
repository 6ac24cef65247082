//! Reads the events in the order in which this node stored them, from a cursor on.
//!
//! A cursor names an opening of the file and a row's number. `docs/internals/node.md` says what
//! that proves. Uses `events` and the table `openings`. Tests: `cursor/tests.rs`.

#[cfg(test)]
mod tests;

use std::fmt;

use rusqlite::{Connection, Transaction};
use tokio::sync::watch;

use super::events::{ROW, event_row};
use super::{Database, DatabaseError, EventQuery, EventRow, Fault};

/// How many openings of the file a cursor outlives.
const OPENINGS_MAX: u32 = 100;

/// A place in one node's event log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub(super) opening: i64,
    /// The number of the last row before the place.
    pub(super) row: i64,
}

impl Cursor {
    /// Reads what `to_string` wrote.
    pub fn parse(text: &str) -> Option<Cursor> {
        let (opening, row) = text.split_once('-')?;
        let opening = u64::from_str_radix(opening, 16).ok()?.cast_signed();
        Some(Cursor { opening, row: row.parse().ok().filter(|row| *row >= 0)? })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.opening, self.row)
    }
}

/// Why events after a cursor may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Gap {
    #[error(
        "this node's log does not know the cursor: it is from another node, or the log was replaced or has expired"
    )]
    Unknown,
    #[error("this node's log went back to a state before the cursor")]
    Restored,
    #[error("this node has deleted events after the cursor")]
    Deleted,
    #[error("this node keeps no event log, and no longer has all events after the cursor")]
    NoLog,
}

/// The next events after a cursor.
#[derive(Debug)]
pub struct Page {
    pub gap: Option<Gap>,
    /// The place before the first event. After a cursor that is not valid, it is the end of the log.
    pub start: Cursor,
    /// Each with the place after it.
    pub events: Vec<(Cursor, EventRow)>,
    pub has_more: bool,
}

/// Records that the file was opened. The caller has stored no event since.
pub(super) fn note_opening(connection: &mut Connection) -> Result<(), Fault> {
    let db = connection.transaction()?;
    // SQLite draws the id, because a seeded `Env` would repeat it.
    db.execute("INSERT INTO openings (id, head) SELECT random(), coalesce(max(rowid), 0) FROM events", ())?;
    db.execute("DELETE FROM openings WHERE rowid <= (SELECT max(rowid) FROM openings) - ?1", [OPENINGS_MAX + 1])?;
    Ok(db.commit()?)
}

impl Database {
    /// Changes after each new event, after a sweep, and when a fault begins or ends.
    pub fn arrivals(&self) -> watch::Receiver<()> {
        self.0.arrivals.subscribe()
    }

    /// A page of the events after a cursor. Without one, the page is empty and starts at the end of the log.
    pub async fn events_after(&self, cursor: Option<Cursor>) -> Result<Page, DatabaseError> {
        if let Some(recent) = self.0.recent.get().cloned() {
            // On the database's thread, it follows the write of the event that woke its caller.
            return self.read(move |_| Ok(recent.lock().page(cursor))).await;
        }
        self.read(move |db| page(db, cursor)).await
    }
}

pub(super) fn page(db: &Transaction<'_>, cursor: Option<Cursor>) -> Result<Page, Fault> {
    let mut select = db.prepare_cached(
        "SELECT id, (SELECT coalesce(max(rowid), 0) FROM events) FROM openings ORDER BY rowid DESC LIMIT 1",
    )?;
    let end = select.query_row((), |row| Ok(Cursor { opening: row.get(0)?, row: row.get(1)? }))?;
    let at_end = |gap| Ok(Page { gap, start: end, events: Vec::new(), has_more: false });
    let Some(cursor) = cursor else { return at_end(None) };

    let mut select = db.prepare_cached(
        "SELECT head FROM openings WHERE rowid >= (SELECT rowid FROM openings WHERE id = ?1) ORDER BY rowid",
    )?;
    let heads: Vec<i64> = select.query_map([cursor.opening], |row| row.get(0))?.collect::<Result<_, _>>()?;
    let Some((_own, later)) = heads.split_first() else { return at_end(Some(Gap::Unknown)) };
    if later.iter().chain([&end.row]).any(|head| *head < cursor.row) {
        return at_end(Some(Gap::Restored));
    }

    let mut select =
        db.prepare_cached(&format!("SELECT rowid, {ROW} FROM events WHERE rowid > ?1 ORDER BY rowid LIMIT ?2"))?;
    let rows = select.query_map((cursor.row, EventQuery::LIMIT_MAX), |row| {
        Ok((Cursor { row: row.get(0)?, ..end }, event_row(row)?))
    })?;
    let events: Vec<(Cursor, EventRow)> = rows.collect::<Result<_, _>>()?;
    let last = events.last().map_or(cursor.row, |(after, _)| after.row);
    // Rows get consecutive numbers, so a missing number is a deleted event.
    let gap = (usize::try_from(last - cursor.row) != Ok(events.len())).then_some(Gap::Deleted);
    Ok(Page { gap, start: Cursor { row: cursor.row, ..end }, events, has_more: last < end.row })
}
