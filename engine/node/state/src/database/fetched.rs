//! Copies one node's log into another: the pages that a node sends, and how far its peer has stored them.
//!
//! Uses `cursor` and `events`. Tests: `crewlet_cluster::custody::tests::missed`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use tokio::sync::Notify;

use super::cursor::{Gap, page};
use super::events::{ROW, full_event, log};
use super::{Cursor, Database, DatabaseError, Event, LOCAL_TYPES, nanos};

/// Events that every data node records, in the order in which this node stored them.
pub struct SharedPage {
    pub events: Vec<Event>,
    pub cursor: Cursor,
    pub has_more: bool,
}

/// Whether the log has the events that the node missed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Completeness {
    /// The node has just started, or it keeps no log.
    #[default]
    Unasked,
    /// It lacks events, or cannot tell, for this reason.
    Behind(String),
    /// No other live node keeps a log.
    Alone,
    /// It has all that its peers had, unless it has lost its connection more often than `losses`.
    Confirmed { losses: u64 },
}

impl Database {
    /// The next page after a cursor, or from the oldest event without a valid one. Only a single event exceeds `bytes_max`.
    pub async fn shared_after(&self, cursor: Option<Cursor>, bytes_max: usize) -> Result<SharedPage, DatabaseError> {
        self.read(move |db| {
            let mut rows = page(db, cursor)?;
            if cursor.is_none() || matches!(rows.gap, Some(Gap::Unknown | Gap::Restored)) {
                rows = page(db, Some(Cursor { row: 0, ..rows.start }))?;
            }
            let mut select = db.prepare_cached(&format!("SELECT {ROW}, payload FROM events WHERE id = ?1"))?;
            let mut events = Vec::new();
            let mut cursor = rows.start;
            let mut bytes = 0;
            for (after, row) in rows.events {
                if !LOCAL_TYPES.contains(&&*row.kind) {
                    let event = select.query_row([row.id], full_event)?;
                    bytes += event.bytes();
                    if bytes > bytes_max && !events.is_empty() {
                        return Ok(SharedPage { events, cursor, has_more: true });
                    }
                    events.push(event);
                }
                cursor = after;
            }
            Ok(SharedPage { events, cursor, has_more: rows.has_more })
        })
        .await
    }

    /// The cursor up to which this node has the log of each peer.
    pub async fn fetched(&self) -> Result<BTreeMap<String, String>, DatabaseError> {
        self.read(|db| {
            let mut select = db.prepare_cached("SELECT id, cursor FROM fetched")?;
            let cursors = select.query_map((), |row| Ok((row.get(0)?, row.get(1)?)))?;
            Ok(cursors.collect::<Result<_, _>>()?)
        })
        .await
    }

    /// Stores a peer's events. `cursor` is the place in its log after them.
    pub async fn store_fetched(
        &self,
        events: Vec<Event>,
        peer: String,
        cursor: String,
        at: Timestamp,
    ) -> Result<(), DatabaseError> {
        let arrivals = self.0.arrivals.clone();
        self.write(move |db| {
            arrivals.send_replace(());
            for event in &events {
                log(db, event)?;
            }
            db.execute(
                "INSERT OR REPLACE INTO fetched (id, at, cursor) VALUES (?1, ?2, ?3)",
                (peer, nanos(at), cursor),
            )?;
            Ok(())
        })
        .await
    }

    /// Signals that the node should ask its peers for missed events again.
    pub fn fetch_again(&self) -> &Notify {
        &self.0.fetch_again
    }

    pub fn completeness(&self) -> Completeness {
        self.0.completeness.lock().clone()
    }

    pub fn set_completeness(&self, completeness: Completeness) {
        *self.0.completeness.lock() = completeness;
    }
}
