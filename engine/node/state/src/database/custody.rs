//! Events on their way to a keeper: the outbox of their node, and the batches that a data node has not settled.
//!
//! A batch enters the log only after its claim, so a cursor never shows an event that the node deletes again.
//! Uses `events`. Tests: `crewlet_cluster::custody::tests`.

use jiff::Timestamp;
use rusqlite::{OptionalExtension, ToSql, Transaction};
use tokio::sync::watch;

use super::events::{ROW, event_row, full_event, insert, log};
use super::{Database, DatabaseError, Event, EventQuery, EventRow, Fault, LOCAL_TYPES, nanos};

/// The most events that wait for a data node.
pub const OUTBOX_MAX: u32 = 20_000;

/// Every table with events.
const TABLES: [&str; 3] = ["events", "unsettled", "outbox"];

/// Events that travel together.
pub struct Batch {
    pub id: String,
    pub events: Vec<Event>,
    /// Whether other events wait behind it.
    pub has_more: bool,
}

/// Adds an event to the outbox. Returns how many events made room for it: the oldest of [`LOCAL_TYPES`], then others.
pub(super) fn enqueue(db: &Transaction<'_>, event: &Event) -> Result<u64, Fault> {
    insert(db, "outbox", None, event)?;
    let count: u32 = db.query_row("SELECT count(*) FROM outbox", (), |row| row.get(0))?;
    let mut excess = count.saturating_sub(OUTBOX_MAX) as usize;
    let dropped = excess as u64;
    for is_local_only in [true, false] {
        if excess > 0 {
            // One order for these types, or a flood of one would keep every event of another out.
            let kinds = if is_local_only { format!("kind IN ('{}')", LOCAL_TYPES.join("', '")) } else { "true".into() };
            // A batch with an id stays as it is, because a data node may have it.
            let mut delete = db.prepare_cached(&format!(
                "DELETE FROM outbox WHERE rowid IN
                 (SELECT rowid FROM outbox WHERE batch IS NULL AND {kinds} ORDER BY rowid LIMIT ?1)"
            ))?;
            excess -= delete.execute([i64::try_from(excess).unwrap_or(i64::MAX)])?;
        }
    }
    Ok(dropped - excess as u64)
}

impl Database {
    /// Changes after each event that enters the outbox. The value counts the events that this process has dropped from it.
    pub fn outbox(&self) -> watch::Receiver<u64> {
        self.0.outbox.subscribe()
    }

    /// The batch that waits for its keeper, or else a new one with this id. Only a single event exceeds `bytes_max`.
    pub async fn next_batch(&self, id: String, bytes_max: usize) -> Result<Option<Batch>, DatabaseError> {
        // A write would end a fault of the disk without having stored anything.
        if !self.read(|db| exists(db, "SELECT 1 FROM outbox")).await? {
            return Ok(None);
        }
        self.write(move |db| {
            let mut batch = match texts(db, "SELECT batch FROM outbox WHERE batch IS NOT NULL LIMIT 1")?.pop() {
                Some(id) => Batch { events: of_batch(db, "outbox", &id)?, id, has_more: false },
                None => form(db, id.clone(), bytes_max)?,
            };
            // The broker's limit has shrunk. Two nodes may then keep an event, which is better than none.
            if batch.events.len() > 1 && batch.events.iter().map(Event::bytes).sum::<usize>() > bytes_max {
                db.execute("UPDATE outbox SET batch = NULL WHERE batch IS NOT NULL", ())?;
                batch = form(db, id, bytes_max)?;
            }
            batch.has_more = exists(db, "SELECT 1 FROM outbox WHERE batch IS NULL")?;
            Ok(Some(batch).filter(|batch| !batch.events.is_empty()))
        })
        .await
    }

    /// Deletes a batch from the outbox, and remembers its keeper.
    pub async fn handed_over(&self, batch: String, keeper: String, at: Timestamp) -> Result<(), DatabaseError> {
        self.write(move |db| {
            db.execute("DELETE FROM outbox WHERE batch = ?1", [batch])?;
            db.execute("INSERT OR REPLACE INTO keepers (id, at) VALUES (?1, ?2)", (keeper, nanos(at)))?;
            Ok(())
        })
        .await
    }

    /// The nodes that keep events of this node.
    pub async fn keepers(&self) -> Result<Vec<String>, DatabaseError> {
        self.read(|db| texts(db, "SELECT id FROM keepers ORDER BY id")).await
    }

    /// Writes a batch beside the log. A repeat changes nothing.
    pub async fn write_batch(&self, batch: String, events: Vec<Event>) -> Result<(), DatabaseError> {
        self.write(move |db| events.iter().try_for_each(|event| insert(db, "unsettled", Some(&batch), event).map(drop)))
            .await
    }

    /// The batches whose keeper this node does not know.
    pub async fn unsettled(&self) -> Result<Vec<String>, DatabaseError> {
        self.read(|db| texts(db, "SELECT DISTINCT batch FROM unsettled")).await
    }

    /// Moves a written batch into the log, or deletes it. Returns the events that are new in the log.
    pub async fn settle(&self, batch: String, keeps: bool) -> Result<Vec<Event>, DatabaseError> {
        let arrivals = self.0.arrivals.clone();
        self.write(move |db| {
            let mut new = Vec::new();
            if keeps {
                arrivals.send_replace(());
                for event in of_batch(db, "unsettled", &batch)? {
                    if log(db, &event)? {
                        new.push(event);
                    }
                }
            }
            db.execute("DELETE FROM unsettled WHERE batch = ?1", [batch])?;
            Ok(new)
        })
        .await
    }

    /// The newest events that the node has in any table, before a time and an id. It ignores `query.before`.
    pub async fn held_events(
        &self,
        query: &EventQuery,
        before: Option<(Timestamp, String)>,
    ) -> Result<Vec<EventRow>, DatabaseError> {
        let EventQuery { kind, source, limit, .. } = query.clone();
        let (at, id) = before.map(|(at, id)| (nanos(at), id)).unzip();
        let limit = limit.min(EventQuery::LIMIT_MAX);
        self.read(move |db| {
            let mut given: Vec<(&str, &dyn ToSql)> = vec![(":limit", &limit)];
            let mut filters = super::events::audit_filter(kind.as_deref());
            for (name, value, sql) in [
                (":kind", &kind, " AND kind = :kind"),
                (":source", &source, " AND source = :source"),
                (":id", &id, " AND (at, id) < (:at, :id)"),
            ] {
                if let Some(value) = value {
                    given.push((name, value));
                    filters.push_str(sql);
                }
            }
            if let Some(at) = &at {
                given.push((":at", at));
            }
            let mut rows = Vec::new();
            for table in TABLES {
                let mut select = db.prepare_cached(&format!(
                    "SELECT DISTINCT {ROW} FROM {table} WHERE true{filters} ORDER BY at DESC, id DESC LIMIT :limit"
                ))?;
                for row in select.query_map(&given[..], event_row)? {
                    rows.push(row?);
                }
            }
            Ok(newest(rows, limit))
        })
        .await
    }

    /// One event with its payload, from any table.
    pub async fn held_event(&self, id: String) -> Result<Option<Event>, DatabaseError> {
        self.read(move |db| {
            for table in TABLES {
                let mut select = db.prepare_cached(&format!("SELECT {ROW}, payload FROM {table} WHERE id = ?1"))?;
                if let Some(event) = select.query_row([&id], full_event).optional()? {
                    return Ok(Some(event));
                }
            }
            Ok(None)
        })
        .await
    }
}

/// The newest rows, each id once.
pub fn newest(mut rows: Vec<EventRow>, limit: u32) -> Vec<EventRow> {
    rows.sort_unstable_by(|a, b| (b.timestamp, &b.id).cmp(&(a.timestamp, &a.id)));
    rows.dedup_by(|a, b| a.id == b.id);
    rows.truncate(limit as usize);
    rows
}

/// Gives the oldest events of the outbox a batch's id.
fn form(db: &Transaction<'_>, id: String, bytes_max: usize) -> Result<Batch, Fault> {
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut last = 0_i64;
    let mut select = db.prepare_cached(&format!("SELECT rowid, {ROW}, payload FROM outbox ORDER BY rowid"))?;
    for row in select.query_map((), |row| Ok((row.get(0)?, full_event(row)?)))? {
        let (number, event) = row?;
        bytes += event.bytes();
        if bytes > bytes_max && !events.is_empty() {
            break;
        }
        events.push(event);
        last = number;
    }
    db.execute("UPDATE outbox SET batch = ?1 WHERE rowid <= ?2", (&id, last))?;
    Ok(Batch { id, events, has_more: false })
}

fn of_batch(db: &Transaction<'_>, table: &str, batch: &str) -> Result<Vec<Event>, Fault> {
    let mut select =
        db.prepare_cached(&format!("SELECT {ROW}, payload FROM {table} WHERE batch = ?1 ORDER BY rowid"))?;
    let events = select.query_map([batch], full_event)?;
    Ok(events.collect::<Result<_, _>>()?)
}

fn texts(db: &Transaction<'_>, sql: &str) -> Result<Vec<String>, Fault> {
    let mut select = db.prepare_cached(sql)?;
    let texts = select.query_map((), |row| row.get(0))?;
    Ok(texts.collect::<Result<_, _>>()?)
}

fn exists(db: &Transaction<'_>, sql: &str) -> Result<bool, Fault> {
    Ok(db.prepare_cached(sql)?.exists(())?)
}

#[cfg(any(test, feature = "simulation"))]
impl Database {
    /// Fills the outbox in one transaction.
    pub async fn fill_outbox(&self, events: Vec<Event>) {
        let fill =
            self.write(move |db| events.iter().try_for_each(|event| insert(db, "outbox", None, event).map(drop)));
        fill.await.expect("the database works");
        self.0.outbox.send_modify(|_| {});
    }
}
