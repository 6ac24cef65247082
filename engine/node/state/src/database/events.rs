//! The event log of the node.
//!
//! Uses `owner`. Tests: in `tests`.

use jiff::Timestamp;
use rusqlite::{OptionalExtension, Row, ToSql, Transaction};
use serde_json::Value;

use super::records::{OPERATOR_ACTION, SKIPS_MAX, TRIGGER_SKIPPED};
use super::{
    Database, DatabaseError, Event, EventQuery, EventRow, Fault, TURN_ENDED, TURNS_MAX, instant, nanos, unreadable,
};

pub(super) const ROW: &str = "id, kind, source, at, failed, summary";

/// How many rows one transaction of a sweep deletes, so that it holds up other calls for milliseconds.
const SWEEP_AT_ONCE: u32 = 500;

impl Database {
    /// Stores an event. A second event with its id changes nothing. A node without the role `data` hands it on instead.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn record_event(&self, event: &Event) -> Result<(), DatabaseError> {
        let event = event.clone();
        let arrivals = self.0.arrivals.clone();
        if let Some(recent) = self.0.recent.get() {
            return self.pass_on(recent.clone(), event).await;
        }
        self.write(move |db| {
            // A read that this wakes runs after this transaction, on the same thread.
            arrivals.send_replace(());
            log(db, &event).map(drop)
        })
        .await
    }

    /// A page of events without their payloads, the newest first.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn events(&self, query: &EventQuery) -> Result<Vec<EventRow>, DatabaseError> {
        let EventQuery { kind, source, before, limit } = query.clone();
        self.read(move |db| {
            let mut given = Vec::<(&str, &dyn ToSql)>::new();
            let limit = limit.min(EventQuery::LIMIT_MAX);
            let mut filters = audit_filter(kind.as_deref());
            for (name, value, sql) in [
                (":kind", &kind, " AND kind = :kind"),
                (":source", &source, " AND source = :source"),
                (":before", &before, " AND (at, id) < (SELECT at, id FROM events WHERE id = :before)"),
            ] {
                if let Some(value) = value {
                    given.push((name, value));
                    filters.push_str(sql);
                }
            }
            given.push((":limit", &limit));
            let mut select = db.prepare_cached(&format!(
                "SELECT {ROW} FROM events WHERE true{filters} ORDER BY at DESC, id DESC LIMIT :limit"
            ))?;
            let rows = select.query_map(&given[..], event_row)?;
            Ok(rows.collect::<Result<_, _>>()?)
        })
        .await
    }

    /// One event with its payload.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn event(&self, id: &str) -> Result<Option<Event>, DatabaseError> {
        let id = id.to_owned();
        self.read(move |db| {
            let mut select = db.prepare_cached(&format!("SELECT {ROW}, payload FROM events WHERE id = ?1"))?;
            Ok(select.query_row([id], full_event).optional()?)
        })
        .await
    }

    /// Deletes events and scheduled runs older than `before`, and gives their room back to the disk. Returns how many.
    ///
    /// # Errors
    /// See [`Fault`]. A later sweep deletes the rest.
    pub async fn sweep(&self, before: Timestamp) -> Result<u64, DatabaseError> {
        let mut swept = 0;
        let tables = ["events", "outbox", "unsettled", "keepers", "fetched"].map(|table| (table, "at"));
        for (table, time) in tables.into_iter().chain([("scheduled_runs", "fired_at")]) {
            let sql = format!(
                "DELETE FROM {table} WHERE id IN
                 (SELECT id FROM {table} WHERE {time} < ?1 ORDER BY {time} LIMIT {SWEEP_AT_ONCE})"
            );
            loop {
                let sql = sql.clone();
                let deleted = self.write(move |db| Ok(db.execute(&sql, [nanos(before)])?)).await?;
                if deleted == 0 {
                    break;
                }
                swept += deleted as u64;
                // A stream must learn of an ended cursor now. At its next event, the gap would swallow that event.
                self.0.arrivals.send_replace(());
            }
        }
        if swept > 0 {
            // Each step frees one page.
            let vacuum = |db: &Transaction<'_>| {
                let mut vacuum = db.prepare("PRAGMA incremental_vacuum")?;
                let mut steps = vacuum.query(())?;
                while steps.next()?.is_some() {}
                Ok(())
            };
            self.write(vacuum).await?;
        }
        Ok(swept)
    }
}

/// The condition that keeps audit events out of a listing without a type.
pub(super) fn audit_filter(kind: Option<&str>) -> String {
    if kind.is_some() { String::new() } else { format!(" AND kind <> '{OPERATOR_ACTION}'") }
}

/// Adds an event to the log. Returns whether it is new.
pub(super) fn log(db: &Transaction<'_>, event: &Event) -> Result<bool, Fault> {
    let is_new = insert(db, "events", None, event)?;
    if is_new && db.last_insert_rowid() % 100 == 0 {
        let mut delete = db.prepare_cached(
            "DELETE FROM events WHERE kind = ?1 AND (at, id) <=
             (SELECT at, id FROM events WHERE kind = ?1 ORDER BY at DESC, id DESC LIMIT 1 OFFSET ?2)",
        )?;
        // Each type is cut at every such row: types that alternate would never land on one.
        for bounded in [(TURN_ENDED, TURNS_MAX), (TRIGGER_SKIPPED, SKIPS_MAX)] {
            delete.execute(bounded)?;
        }
    }
    Ok(is_new)
}

/// Adds an event to a table, unless the table has it. Returns whether it is new.
pub(super) fn insert(db: &Transaction<'_>, table: &str, batch: Option<&str>, event: &Event) -> Result<bool, Fault> {
    let EventRow { id, kind, source, timestamp, failed, summary } = &event.row;
    let at = nanos(*timestamp);
    let payload = event.payload.to_string();
    let mut values: Vec<&dyn ToSql> = vec![id, kind, source, &at, failed, summary, &payload];
    let (column, value) = match &batch {
        Some(batch) => {
            values.push(batch);
            (", batch", ", ?")
        }
        None => ("", ""),
    };
    let mut insert = db.prepare_cached(&format!(
        "INSERT INTO {table} ({ROW}, payload{column}) VALUES (?, ?, ?, ?, ?, ?, ?{value}) ON CONFLICT DO NOTHING"
    ))?;
    Ok(insert.execute(&values[..])? > 0)
}

pub(super) fn full_event(row: &Row<'_>) -> rusqlite::Result<Event> {
    let payload: String = row.get("payload")?;
    let payload: Value = serde_json::from_str(&payload).map_err(unreadable)?;
    Ok(Event { row: event_row(row)?, payload })
}

pub(super) fn event_row(row: &Row<'_>) -> rusqlite::Result<EventRow> {
    Ok(EventRow {
        id: row.get("id")?,
        kind: row.get("kind")?,
        source: row.get("source")?,
        timestamp: instant(row, "at")?,
        failed: row.get("failed")?,
        summary: row.get("summary")?,
    })
}
