//! What was said last in the turns of each seat.
//!
//! The seat's holder reads its history before a turn, and writes it after the turn with a compare-and-set. So the next holder
//! knows what was said, on any node. The record has the writer's fencing token: a holder that finds a higher one has lost the
//! seat, and does not write.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/histories.rs`.

use coordproto::record::history::{History, Remembered};

use super::table::Table;
use crate::store::Store;

/// The recorded histories.
pub type Histories<S> = Table<S, History>;

impl<S: Store> Histories<S> {
    /// The same records, with the turn of each one's last exchange.
    pub fn remembered(&self) -> Table<S, Remembered> {
        Table::on(self.bucket.clone())
    }
}
