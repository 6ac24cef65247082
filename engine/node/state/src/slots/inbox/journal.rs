//! The journals of turns that call tools. `docs/internals/delivery.md` has the protocol.
//!
//! Uses [`nodeproto::record::journal`]. Tests: `tests/src/cases/journal.rs`.

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use engine::slots::table::{ChangeAnswer, CreateAnswer, Row, Table};
use engine::store::create::create;
use engine::store::{Bucket, Store, operation, sealing};
use nodeproto::record::journal::{Entry, Head, entries_of, entry_key};

use super::Inbox;

impl<S: Store> Inbox<S> {
    /// The head of a seat's journal, with revision 0 if the seat never called a tool.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown.
    pub async fn journal(&self, seat: &str) -> Result<Row<Head>, Error> {
        Ok(self.heads().get(seat).await?.unwrap_or_else(|| no_head(seat)))
    }

    /// Replaces the head of this revision. Returns the head that stands: this one, or the one that came first.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown: call it again, and start no call.
    pub async fn set_journal(&self, head: &Head, revision: u64) -> Result<Row<Head>, Error> {
        Ok(match self.heads().upsert(head, revision).await? {
            ChangeAnswer::Applied(revision) => Row { record: head.clone(), revision },
            ChangeAnswer::Conflict(current) => current,
            ChangeAnswer::Absent => no_head(&head.seat),
        })
    }

    /// The entries of a turn, in their order. One request for each, and one more.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown, also when one cannot be read.
    pub async fn entries(&self, seat: &str, turn: &str) -> Result<Vec<Entry>, Error> {
        operation::list(&self.slot, async {
            let mut entries = Vec::new();
            loop {
                let key = entry_key(seat, turn, entries.len())?;
                let found = self.bucket.get(&key).await.map_err(|unknown| unknown.during("entries", key.as_str()))?;
                let Some(row) = Row::live(found) else { return Ok(entries) };
                entries.push(decode(&self.bucket, &key, &row.record)?);
            }
        })
        .await
    }

    /// Stores an entry at a position. Returns the entry that was there before, which stays.
    ///
    /// # Errors
    /// An entry that does not fit a record, before anything is sent. Unknown: call it again.
    pub async fn add_entry(
        &self,
        seat: &str,
        turn: &str,
        position: usize,
        entry: &Entry,
    ) -> Result<Option<Entry>, Error> {
        operation::write(&self.slot, async {
            let key = entry_key(seat, turn, position)?;
            let value =
                sealing::seal(&self.bucket, &key, serde_json::to_vec(entry).expect("it has a JSON form").into())?;
            match create(&self.bucket, &key, value).await.map_err(|error| error.during("add entry", key.as_str()))? {
                CreateAnswer::Created(_) => Ok(None),
                CreateAnswer::Exists(row) => Ok(Some(decode(&self.bucket, &key, &row.record)?)),
            }
        })
        .no_if(Option::is_some)
        .await
    }

    /// Removes the entries of a turn that has ended.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown: call it again.
    pub async fn remove_entries(&self, seat: &str, turn: &str) -> Result<(), Error> {
        operation::list(&self.slot, async { self.purge_all(&entries_of(seat, Some(turn))?).await.map(drop) }).await
    }

    fn heads(&self) -> Table<S, Head> {
        Table::on(self.slot.clone())
    }
}

fn no_head(seat: &str) -> Row<Head> {
    Row { record: Head::new(seat, 0, None), revision: 0 }
}

fn decode(bucket: &impl Bucket, key: &Key, value: &Bytes) -> Result<Entry, Unknown> {
    let entry =
        sealing::open(bucket, key, value).and_then(|value| serde_json::from_slice(&value).map_err(Cause::undecodable));
    entry.map_err(|cause| Unknown::settled("read entry", key.as_str(), cause))
}
