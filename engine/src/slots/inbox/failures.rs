//! Counts the attempts of a seat before they begin, so that a count survives the death of its process.
//!
//! Uses [`coordproto::record::delivery`]. Tests: `tests/src/cases/inbox.rs`.

use coordproto::answer::Error;
use coordproto::record::delivery::{FailedTurns, Failures};
use coordproto::record::keyed::Keyed;

use super::Inbox;
use crate::slots::table::{Change, Row, Table};
use crate::store::{Store, operation};

impl<S: Store> Inbox<S> {
    /// The failed turns of a seat, with revision 0 if no turn has failed.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown.
    pub async fn failed_turns(&self, seat: &str) -> Result<Row<FailedTurns>, Error> {
        let none = || Row { record: FailedTurns::none(seat), revision: 0 };
        Ok(self.counts::<FailedTurns>().get(seat).await?.unwrap_or_else(none))
    }

    /// Counts a turn as failed before it begins, in one write. `turn` is a random number. Counting it again changes nothing.
    ///
    /// # Errors
    /// Unknown. The turn must not begin.
    pub async fn begin(&self, known: &Row<FailedTurns>, first: &str, turn: u64) -> Result<Row<FailedTurns>, Error> {
        operation::write(
            &self.bucket,
            self.count(known, FailedTurns::none(&known.record.seat), |failed| failed.begun(first, turn)),
        )
        .await
    }

    /// Takes back what [`Inbox::begin`] counted, because the turn did not fail by itself. A node that lost the seat calls this,
    /// too.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn spare(&self, known: &Row<FailedTurns>, turn: u64) -> Result<Row<FailedTurns>, Error> {
        operation::write(
            &self.bucket,
            self.count(known, FailedTurns::none(&known.record.seat), |failed| failed.spared(turn)),
        )
        .await
    }

    /// As [`Inbox::failed_turns`], for all conversations of the seat.
    ///
    /// # Errors
    /// As [`Inbox::failed_turns`].
    pub async fn failures(&self, seat: &str) -> Result<Row<Failures>, Error> {
        let none = || Row { record: Failures::none(seat), revision: 0 };
        Ok(self.counts::<Failures>().get(seat).await?.unwrap_or_else(none))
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
        let next = |known: &Failures| {
            let mut next = known.clone();
            change(&mut next);
            next
        };
        operation::write(&self.bucket, self.count(known, Failures::none(known.record.name()), next)).await
    }

    async fn count<R: Keyed + Clone + PartialEq>(
        &self,
        known: &Row<R>,
        none: R,
        next: impl Fn(&R) -> R,
    ) -> Result<Row<R>, Error> {
        let mut known = known.clone();
        loop {
            let record = next(&known.record);
            if record == known.record {
                return Ok(known);
            }
            known = match self.counts().upsert(&record, known.revision).await? {
                Change::Applied(revision) => return Ok(Row { record, revision }),
                // The seat's earlier holder took a turn back, or its next holder began one.
                Change::Conflict(current) => current,
                Change::Absent => Row { record: none.clone(), revision: 0 },
            };
        }
    }

    fn counts<R: Keyed>(&self) -> Table<S, R> {
        Table::on(self.bucket.clone())
    }
}
