//! Single deliveries and dead letters, and the moves between the two.
//!
//! Uses [`nodeproto::record::delivery`]. Tests: `tests/src/cases/inbox.rs` and `tests/src/cases/journal.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;
use coordproto::record::keyed::KeyedRecord;
use engine::slots::table::{ChangeAnswer, CreateAnswer, Row, Table};
use engine::store::create::create;
use engine::store::replace::{purge_revision, replace};
use engine::store::{Bucket, Store, WriteContent, operation, sealing};
use nodeproto::record::delivery::{DeadLetter, Waiting};
use nodeproto::record::journal::Turn;
use nodeproto::record::outcome::Outcome;

use super::Inbox;

impl<S: Store> Inbox<S> {
    /// A delivery that waits, or `None`.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown.
    pub async fn delivery(&self, seat: &str, id: &str) -> Result<Option<Row<Waiting>>, Error> {
        operation::read(&self.slot, async { self.letter(&Waiting::key_of((seat, id))?).await })
            .no_if(Option::is_none)
            .await
    }

    /// A dead letter, or `None`.
    ///
    /// # Errors
    /// As [`Inbox::delivery`].
    pub async fn dead_letter(&self, seat: &str, id: &str) -> Result<Option<Row<DeadLetter>>, Error> {
        operation::read(&self.slot, async { self.letter(&DeadLetter::key_of((seat, id))?).await })
            .no_if(Option::is_none)
            .await
    }

    async fn letter<R: KeyedRecord>(&self, key: &Key) -> Result<Option<Row<R>>, Error> {
        let found = self.bucket.get(key).await.map_err(|unknown| unknown.during("get", key.as_str()))?;
        Ok(Row::live(found).map(|row| self.decode(key, row)).transpose()?)
    }

    pub(super) fn decode<R: KeyedRecord>(&self, key: &Key, row: Row) -> Result<Row<R>, Unknown> {
        Table::<S, R>::read(&self.bucket, "read", key, row)
    }

    /// Gives a delivery up: it becomes a dead letter, with its outcome and the turn whose journal a replay goes on from.
    ///
    /// The dead letter is stored once, and before the delivery leaves the inbox.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn give_up(&self, waiting: &Row<Waiting>, outcome: &Outcome, turn: Option<&Turn>) -> Result<(), Error> {
        operation::write(&self.slot, async {
            let Waiting { seat, delivery, conversation, .. } = waiting.record.clone();
            let mut outcome = outcome.clone();
            let mut dead = DeadLetter {
                seat,
                delivery,
                error: outcome.error.take().unwrap_or_default(),
                given_up_at: outcome.at,
                turn: turn.cloned(),
                outcome: Some(outcome),
                conversation,
            };
            let key = dead.key()?;
            let mut value = sealing::seal(&self.bucket, &key, dead.encode())?;
            if value.len() > self.bucket.value_bytes_max() {
                // The largest delivery leaves room for little more than the error. It was alone in its turn.
                dead.outcome = None;
                value = sealing::seal(&self.bucket, &key, dead.encode())?;
            }
            let created = create(&self.bucket, &key, value.clone()).await;
            if let CreateAnswer::Exists(older) = created.map_err(|error| error.during("give up", key.as_str()))?
                && older.revision < waiting.revision
            {
                // A sender used the id of a dead letter again. A conflict means that an operator replayed or dropped the older one.
                let replaced = replace(&self.bucket, &key, WriteContent::Value(value.clone()), older.revision).await?;
                if matches!(replaced, ChangeAnswer::Absent) {
                    let _stored = create(&self.bucket, &key, value).await?;
                }
            }
            self.remove(waiting).await
        })
        .await
    }

    /// Puts a dead letter back into its seat's inbox. Returns whether there was one.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown: call it again.
    pub async fn replay(&self, seat: &str, id: &str) -> Result<bool, Error> {
        operation::write(&self.slot, async {
            let Some(dead) = self.dead_letter(seat, id).await? else {
                return Ok(false);
            };
            // Its old failures would make it a dead letter again at once.
            self.change_failures(&self.failures(seat).await?, |failures| failures.forget(id)).await?;
            // The old delivery is still there while `give_up` runs, which then removes it. So the new one needs a later revision.
            let key = Waiting::key_of((seat, id))?;
            let DeadLetter { delivery, turn, conversation, .. } = dead.record;
            let waiting = Waiting { seat: seat.to_owned(), delivery, turn, conversation };
            let value = sealing::seal(&self.bucket, &key, waiting.encode())?;
            let removed = purge_revision(&self.bucket, &key, dead.revision).await;
            removed.map_err(|unknown| unknown.during("replay", key.as_str()))?;
            let send = async || {
                create(&self.bucket, &key, value.clone()).await.map_err(|error| error.during("replay", key.as_str()))
            };
            while let CreateAnswer::Exists(row) = send().await? {
                let revision = row.revision;
                if waiting.turn.is_none() || self.decode::<Waiting>(&key, row)?.record.turn.is_some() {
                    break;
                }
                // A sender repeated the id. Its delivery would begin a new turn, and call the tools again.
                purge_revision(&self.bucket, &key, revision)
                    .await
                    .map_err(|unknown| unknown.during("replay", key.as_str()))?;
            }
            // A conflict means that it was replayed, and failed again.
            let _dead = self.dead_letters.delete((seat, id), dead.revision).await?;
            Ok(true)
        })
        .no_if(|is_done| !is_done)
        .await
    }

    /// Deletes a dead letter. Returns whether there was one.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown: call it again.
    pub async fn delete_dead_letter(&self, seat: &str, id: &str) -> Result<bool, Error> {
        self.dead_letters.delete_current((seat, id)).await
    }
}
