//! What changed in the fleet lately: one journal for each node, in one record.
//!
//! A journal outlives its node, so an operator also finds what a crashed node did last. Uses [`table`](engine::slots::table). Tests:
//! `tests/src/cases/changes.rs`.

use std::ops::Deref;

use coordproto::answer::Error;
use coordproto::slot::CHANGES;
use engine::slots::BucketSettings;
use engine::slots::table::Table;
use engine::store::{OpenError, SlotBucket, Store, operation};
use nodeproto::record::change::Journal;

/// The journals of a fleet's nodes. It has every method of its [`Table`] too.
#[derive(Clone)]
pub struct Journals<S: Store>(Table<S, Journal>);

impl<S: Store> Deref for Journals<S> {
    type Target = Table<S, Journal>;

    fn deref(&self) -> &Table<S, Journal> {
        &self.0
    }
}

impl<S: Store> Journals<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Journals<S>, OpenError> {
        Ok(Journals::on(settings.open_slot(store, &CHANGES).await?))
    }

    pub fn on(slot: SlotBucket<S::Bucket>) -> Journals<S> {
        Journals(Table::on(slot))
    }

    /// Writes the journal of a node, in one request. Only that node calls this.
    ///
    /// # Errors
    /// Unknown.
    pub async fn write(&self, journal: &Journal) -> Result<(), Error> {
        operation::write(self.slot_bucket(), self.overwrite(journal)).await
    }
}
