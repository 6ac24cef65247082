//! The schedules that this node fired.
//!
//! Uses `owner`. Tests: in `tests`.

use nodeproto::runs::Question;
use rusqlite::{Row, params};

use super::{Database, DatabaseError, EventQuery, ScheduledRun, instant, nanos};

impl Database {
    /// Records that this node fired a schedule. A second record of its id changes nothing.
    ///
    /// # Errors
    /// See [`Fault`](super::Fault).
    pub async fn record_run(&self, run: &ScheduledRun) -> Result<(), DatabaseError> {
        let ScheduledRun { id, schedule, seat, due_at, fired_at } = run.clone();
        self.write(move |db| {
            db.execute(
                "INSERT INTO scheduled_runs (id, schedule, seat, due_at, fired_at) VALUES (?1, ?2, ?3, ?4, ?5)
                 ON CONFLICT (id) DO NOTHING",
                params![id, schedule, seat, nanos(due_at), nanos(fired_at)],
            )?;
            Ok(())
        })
        .await
    }

    /// The newest records, at most [`EventQuery::LIMIT_MAX`].
    ///
    /// # Errors
    /// See [`Fault`](super::Fault).
    pub async fn runs(&self, limit: u32) -> Result<Vec<ScheduledRun>, DatabaseError> {
        let all = Question { limit, ..Question::default() };
        self.select_runs(all).await
    }

    /// As [`Database::runs`], for those that a question selects.
    pub async fn select_runs(&self, question: Question) -> Result<Vec<ScheduledRun>, DatabaseError> {
        let Question { seat, schedule, before, limit, .. } = question;
        self.read(move |db| {
            let mut select = db.prepare_cached(
                "SELECT id, schedule, seat, due_at, fired_at FROM scheduled_runs
                 WHERE fired_at < ?1 AND (?2 IS NULL OR seat = ?2) AND (?3 IS NULL OR schedule = ?3)
                 ORDER BY fired_at DESC, id DESC LIMIT ?4",
            )?;
            let read = |row: &Row<'_>| {
                Ok(ScheduledRun {
                    id: row.get("id")?,
                    schedule: row.get("schedule")?,
                    seat: row.get("seat")?,
                    due_at: instant(row, "due_at")?,
                    fired_at: instant(row, "fired_at")?,
                })
            };
            let before = before.map_or(i64::MAX, nanos);
            let limit = limit.min(EventQuery::LIMIT_MAX);
            let rows = select.query_map(params![before, seat, schedule, limit], read)?;
            Ok(rows.collect::<Result<_, _>>()?)
        })
        .await
    }
}
