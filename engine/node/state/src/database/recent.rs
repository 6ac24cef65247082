//! What a node without the role `data` does with an event: its own go to the outbox, and the newest stay in memory for streams.
//!
//! Uses `custody` and the cursors of `cursor`. Tests: `crewlet_cluster::custody::tests::reader`.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::custody::enqueue;
use super::{Cursor, Database, DatabaseError, Event, EventRow, Gap, Page};

/// How many events a stream can resume over.
const RECENT_MAX: usize = 1000;

/// The newest events that the node has seen, with consecutive numbers.
pub(super) struct Recent {
    node: String,
    /// The place before the first row.
    start: Cursor,
    rows: VecDeque<EventRow>,
}

impl Recent {
    fn push(&mut self, row: EventRow) {
        if self.rows.iter().any(|known| known.id == row.id) {
            return;
        }
        if self.rows.len() == RECENT_MAX {
            self.rows.pop_front();
            self.start.row += 1;
        }
        self.rows.push_back(row);
    }

    fn end(&self) -> Cursor {
        Cursor { row: self.start.row + i64::try_from(self.rows.len()).expect("it is bounded"), ..self.start }
    }

    pub(super) fn page(&self, cursor: Option<Cursor>) -> Page {
        let end = self.end();
        let (gap, start) = match cursor {
            None => (None, end),
            Some(cursor) if cursor.opening != end.opening || cursor.row > end.row => (Some(Gap::Unknown), end),
            Some(cursor) if cursor.row < self.start.row => (Some(Gap::NoLog), self.start),
            Some(cursor) => (None, cursor),
        };
        let numbered = self.rows.iter().zip(self.start.row + 1..).filter(|(_, row)| *row > start.row);
        let events = numbered.map(|(event, row)| (Cursor { row, ..end }, event.clone())).collect();
        Page { gap, start, events, has_more: false }
    }
}

impl Database {
    /// From now on, the log takes no event. It keeps those that it has. `opening` tells this process's cursors from others.
    pub fn stop_logging(&self, node: String, opening: u64) {
        let start = Cursor { opening: opening.cast_signed(), row: 0 };
        self.0.recent.get_or_init(|| Arc::new(Mutex::new(Recent { node, start, rows: VecDeque::new() })));
    }

    /// Whether the node has the role `data`.
    pub fn keeps_log(&self) -> bool {
        self.0.recent.get().is_none()
    }

    /// Tells the streams of a node without a log that it may have missed events.
    pub fn note_gap(&self) {
        let Some(recent) = self.0.recent.get() else { return };
        let mut recent = recent.lock();
        recent.start.row = recent.end().row + 1;
        recent.rows.clear();
        self.0.arrivals.send_replace(());
    }

    pub(super) async fn pass_on(&self, recent: Arc<Mutex<Recent>>, event: Event) -> Result<(), DatabaseError> {
        let arrivals = self.0.arrivals.clone();
        let outbox = self.0.outbox.clone();
        let is_own = recent.lock().node == event.row.source;
        let show = move |row| {
            recent.lock().push(row);
            arrivals.send_replace(());
        };
        if !is_own {
            show(event.row);
            return Ok(());
        }
        self.write(move |db| {
            let dropped = enqueue(db, &event)?;
            // A read that these wake runs after this transaction, on the same thread.
            outbox.send_modify(|all| *all += dropped);
            show(event.row);
            Ok(())
        })
        .await
    }
}
