//! Counts the attempts of a seat before they begin, so that a count survives the death of its process.
//!
//! Uses [`nodeproto::record::delivery`]. Tests: `tests/src/cases/inbox.rs`.

use coordproto::answer::Error;
use coordproto::record::keyed::KeyedRecord;
use engine::slots::table::{ChangeAnswer, Row, Table};
use engine::store::{Store, operation};
use nodeproto::record::delivery::Failures;

use super::Inbox;

impl<S: Store> Inbox<S> {
    /// The failed attempts of a seat, with revision 0 if it has no record.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown.
    pub async fn failures(&self, seat: &str) -> Result<Row<Failures>, Error> {
        let none = || Row { record: Failures::none(seat), revision: 0 };
        Ok(self.counts().get(seat).await?.unwrap_or_else(none))
    }

    /// Changes those counts, in one write. After a conflict, `change` gets the current ones.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn change_failures(
        &self,
        known: &Row<Failures>,
        change: impl Fn(&mut Failures),
    ) -> Result<Row<Failures>, Error> {
        operation::write(&self.slot, async {
            let mut known = known.clone();
            loop {
                let mut record = known.record.clone();
                change(&mut record);
                if record == known.record {
                    return Ok(known);
                }
                known = match self.counts().upsert(&record, known.revision).await? {
                    ChangeAnswer::Applied(revision) => return Ok(Row { record, revision }),
                    // The seat's earlier holder took a turn back, or its next holder began one.
                    ChangeAnswer::Conflict(current) => current,
                    ChangeAnswer::Absent => Row { record: Failures::none(record.name()), revision: 0 },
                };
            }
        })
        .await
    }

    fn counts(&self) -> Table<S, Failures> {
        Table::on(self.slot.clone())
    }
}
