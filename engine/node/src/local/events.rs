//! The event log of the node.
//!
//! Uses `owner`. Tests: in `tests`.

use jiff::Timestamp;
use rusqlite::{OptionalExtension, Row, ToSql, Transaction, named_params};
use serde_json::Value;

use super::{Event, EventQuery, EventRow, Local, LocalError, TURN_ENDED, TURNS_MAX, instant, nanos, unreadable};

pub(super) const ROW: &str = "id, kind, source, at, failed, summary";

/// How many rows one transaction of a sweep deletes, so that it holds up other calls for milliseconds.
const SWEEP_AT_ONCE: u32 = 500;

impl Local {
    /// Stores an event. A second event with its id changes nothing.
    ///
    /// # Errors
    /// See [`Fault`](super::Fault).
    pub async fn record_event(&self, event: &Event) -> Result<(), LocalError> {
        let (Event { row, payload }, arrivals) = (event.clone(), self.0.arrivals.clone());
        self.write(move |db| {
            // A read that this wakes runs after this transaction, on the same thread.
            arrivals.send_replace(());
            let mut insert = db.prepare_cached(
                "INSERT INTO events (id, kind, source, at, failed, summary, payload)
                 VALUES (:id, :kind, :source, :at, :failed, :summary, :payload)
                 ON CONFLICT (id) DO NOTHING",
            )?;
            insert.execute(named_params! {
                ":id": row.id,
                ":kind": row.kind,
                ":source": row.source,
                ":at": nanos(row.timestamp),
                ":failed": row.failed,
                ":summary": row.summary,
                ":payload": payload.to_string(),
            })?;
            if row.kind == TURN_ENDED && db.last_insert_rowid() % 100 == 0 {
                let mut delete = db.prepare_cached(
                    "DELETE FROM events WHERE kind = ?1 AND (at, id) <=
                     (SELECT at, id FROM events WHERE kind = ?1 ORDER BY at DESC, id DESC LIMIT 1 OFFSET ?2)",
                )?;
                delete.execute((TURN_ENDED, TURNS_MAX))?;
            }
            Ok(())
        })
        .await
    }

    /// A page of events without their payloads, the newest first.
    ///
    /// # Errors
    /// See [`Fault`](super::Fault).
    pub async fn events(&self, query: &EventQuery) -> Result<Vec<EventRow>, LocalError> {
        let EventQuery { kind, source, before, without_turns, limit } = query.clone();
        self.read(move |db| {
            let (mut given, limit) = (Vec::<(&str, &dyn ToSql)>::new(), limit.min(EventQuery::LIMIT_MAX));
            let mut filters = String::new();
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
            if without_turns {
                given.push((":turns", &TURN_ENDED));
                filters.push_str(" AND kind <> :turns");
            }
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
    /// See [`Fault`](super::Fault).
    pub async fn event(&self, id: &str) -> Result<Option<Event>, LocalError> {
        let id = id.to_owned();
        self.read(move |db| {
            let mut select = db.prepare_cached(&format!("SELECT {ROW}, payload FROM events WHERE id = ?1"))?;
            let read = |row: &Row<'_>| {
                let payload: String = row.get("payload")?;
                let payload: Value = serde_json::from_str(&payload).map_err(unreadable)?;
                Ok(Event { row: event_row(row)?, payload })
            };
            Ok(select.query_row([id], read).optional()?)
        })
        .await
    }

    /// Deletes events and scheduled runs older than `before`, and gives their room back to the disk. Returns how many.
    ///
    /// # Errors
    /// See [`Fault`](super::Fault). A later sweep deletes the rest.
    pub async fn sweep(&self, before: Timestamp) -> Result<u64, LocalError> {
        let mut swept = 0;
        for (table, time) in [("events", "at"), ("scheduled_runs", "fired_at")] {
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
