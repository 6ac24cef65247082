//! What changed in the fleet lately: one journal for each node, in one record.
//!
//! A journal outlives its node, so an operator also finds what a crashed node did last. Uses [`table`](super::table). Tests:
//! `tests/src/cases/changes.rs`.

use coordproto::answer::Error;
use coordproto::record::change::Journal;

use super::table::Table;
use crate::store::{Store, operation};

/// The journals of a fleet's nodes.
pub type Journals<S> = Table<S, Journal>;

impl<S: Store> Journals<S> {
    /// Writes the journal of a node, in one request. Only that node calls this.
    ///
    /// # Errors
    /// Unknown.
    pub async fn write(&self, journal: &Journal) -> Result<(), Error> {
        operation::write(&self.bucket, self.overwrite(journal)).await
    }
}
