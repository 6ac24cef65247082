//! Typed tables: the records of one kind in a bucket, by name. Most slots are a table, with a few operations of their own.
//!
//! A record that cannot be read makes the result unknown, and the error names its key. A listing is never shorter than the
//! table, except from a cut-off leader: see [`Table::list_by_quorum`].
//!
//! Uses [`crate::store`]. Tests: those of the slots, in `tests/src/cases`.

use std::marker::PhantomData;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use coordproto::listing::Version;
use coordproto::record::keyed::Keyed;
use jiff::Timestamp;

use crate::slots::Settings;
use crate::store::create::create;
use crate::store::follow::Watcher;
use crate::store::listing::LIST_WITHIN;
use crate::store::modify::{Begin, Step, modify};
pub use crate::store::outcome::{Change, Create, Row};
use crate::store::remove::{delete_current, delete_if, mark_removed, overwrite, remove, set};
use crate::store::replace::replace;
use crate::store::{Bucket, OpenError, ReadConsistency, Store, Write, operation, sealing};

/// The records of one kind. Clones share the bucket.
pub struct Table<S: Store, R> {
    pub(super) bucket: S::Bucket,
    kind: PhantomData<fn() -> R>,
}

impl<S: Store, R> Clone for Table<S, R> {
    fn clone(&self) -> Self {
        Table::on(self.bucket.clone())
    }
}

/// A record in a listing.
pub(super) struct Entry<R> {
    pub(super) key: Key,
    /// When the broker stored it.
    pub(super) written: Timestamp,
    pub(super) row: Result<Row<R>, Cause>,
}

impl<R> Entry<R> {
    /// The record. The error of an unreadable one names its key, so that an operator can find it.
    pub(super) fn row(self) -> Result<Row<R>, Unknown> {
        self.row.map_err(|cause| Unknown::settled("list", self.key.as_str(), cause))
    }
}

impl<S: Store, R> Table<S, R> {
    pub(super) fn on(bucket: S::Bucket) -> Table<S, R> {
        Table { bucket, kind: PhantomData }
    }
}

impl<S: Store, R: Keyed> Table<S, R> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`Settings::open`].
    pub async fn open(store: &S, settings: &Settings) -> Result<Table<S, R>, OpenError> {
        Ok(Table::on(settings.open(store, R::SLOT).await?))
    }

    /// The record of a name, or `None`.
    ///
    /// # Errors
    /// An invalid name, before anything is sent. Unknown, also when the record cannot be read.
    pub async fn get(&self, name: R::Name<'_>) -> Result<Option<Row<R>>, Error> {
        // Each method moves its name. With a borrowed one, the future is `Send` only if the name is `Sync`.
        operation::read(&self.bucket, async move {
            let key = R::key_of(name)?;
            let version = self.bucket.get(&key).await.map_err(|unknown| unknown.during("get", key.as_str()))?;
            Ok(Row::live(version).map(|row| self.read("get", &key, row)).transpose()?)
        })
        .no_if(Option::is_none)
        .await
    }

    /// As [`Table::get`], for a name that usually has no record.
    pub(super) async fn get_rare(&self, name: R::Name<'_>) -> Result<Option<Row<R>>, Error> {
        let key = R::key_of(name)?;
        let version = self.bucket.read_rare(&key, self.bucket.deadline()).await;
        let version = version.map_err(|unknown| unknown.during("get", key.as_str()))?;
        Ok(Row::live(version).map(|row| self.read("get", &key, row)).transpose()?)
    }

    /// Every record, by name. A record that changed during the listing may show its earlier state.
    ///
    /// # Errors
    /// Unknown, also when one record cannot be read; the error names it. Only a cut-off leader gives a shorter list, for up
    /// to 20 s.
    pub async fn list(&self) -> Result<Vec<Row<R>>, Unknown> {
        operation::list(&self.bucket, async { Self::rows(self.entries("list").await?.0) }).await
    }

    /// As [`Table::list`], after one write that a quorum acknowledges. Use it to act on the absence of a record.
    ///
    /// # Errors
    /// Unknown, also without a quorum, and when one record cannot be read. Never a shorter list.
    pub async fn list_by_quorum(&self) -> Result<Vec<Row<R>>, Unknown> {
        operation::list(&self.bucket, async {
            let barrier = self.bucket.barrier(self.bucket.deadline()).await;
            let barrier =
                barrier.map_err(|unknown| unknown.during("list", format!("{} {}", R::SLOT.name, R::filter())))?;
            Self::rows(self.certified("list", &ReadConsistency::Quorum(barrier)).await?.0)
        })
        .await
    }

    /// Whether a write of this name leaves at most `most` records. Writers at the same moment can exceed that a little.
    ///
    /// It takes one request, and a listing only near the limit.
    ///
    /// # Errors
    /// An invalid name. Unknown.
    pub async fn has_room_for(&self, name: R::Name<'_>, most: usize) -> Result<bool, Error> {
        operation::read(&self.bucket, async move {
            let state = self.bucket.standing(self.bucket.deadline()).await;
            // The leader's count includes removal markers.
            let held = state.map_err(|unknown| unknown.during("count", R::SLOT.name))?.records;
            Ok(held < most as u64 || self.get(name).await?.is_some() || self.entries("count").await?.0.len() < most)
        })
        .no_if(|has_room| !has_room)
        .await
    }

    fn rows(entries: Vec<Entry<R>>) -> Result<Vec<Row<R>>, Unknown> {
        let mut rows = entries.into_iter().map(Entry::row).collect::<Result<Vec<Row<R>>, Unknown>>()?;
        // Escaped keys sort differently from names.
        rows.sort_unstable_by(|a, b| a.record.name().cmp(&b.record.name()));
        Ok(rows)
    }

    /// Stores a new record, unless its name has one.
    ///
    /// # Errors
    /// An invalid or too large record, before anything is sent. Unknown, also when the existing record cannot be read.
    pub async fn create(&self, record: &R) -> Result<Create<R>, Error> {
        operation::write(&self.bucket, async {
            let key = valid(record)?;
            let created = create(&self.bucket, &key, self.encode(&key, record)?).await;
            let created = created.map_err(|error| error.during("create", key.as_str()))?;
            Ok(created.decoded(|row| self.read("create", &key, row))?)
        })
        .no_if(|create| matches!(create, Create::Exists(_)))
        .await
    }

    /// Stores a record over any other of its name. A write that is applied late never undoes a newer one.
    ///
    /// # Errors
    /// An invalid or too large record, before anything is sent. Unknown.
    pub async fn put(&self, record: &R) -> Result<(), Error> {
        operation::write(&self.bucket, async {
            let key = valid(record)?;
            let stored = set(&self.bucket, &key, self.encode(&key, record)?).await;
            stored.map(drop).map_err(|error| error.during("put", key.as_str()))
        })
        .await
    }

    /// Replaces the record of this revision only. A revision of 0 never matches.
    ///
    /// # Errors
    /// As [`Table::create`].
    pub async fn update(&self, record: &R, revision: u64) -> Result<Change<R>, Error> {
        operation::write(&self.bucket, async {
            let key = valid(record)?;
            let changed = replace(&self.bucket, &key, Write::Value(self.encode(&key, record)?), revision).await;
            let changed = changed.map_err(|error| error.during("update", key.as_str()))?;
            Ok(changed.decoded(|row| self.read("update", &key, row))?)
        })
        .no_if(|change| !matches!(change, Change::Applied(_)))
        .await
    }

    /// As [`Table::update`], but a revision of 0 creates the record.
    ///
    /// # Errors
    /// As [`Table::create`].
    pub async fn upsert(&self, record: &R, revision: u64) -> Result<Change<R>, Error> {
        operation::write(&self.bucket, async {
            if revision != 0 {
                return self.update(record, revision).await;
            }
            Ok(match self.create(record).await? {
                Create::Created(revision) => Change::Applied(revision),
                Create::Exists(row) => Change::Conflict(row),
            })
        })
        .no_if(|change| !matches!(change, Change::Applied(_)))
        .await
    }

    /// Deletes the record of this revision only. A revision of 0 never matches.
    ///
    /// # Errors
    /// An invalid name, before anything is sent. Unknown, also when the current record cannot be read.
    pub async fn delete(&self, name: R::Name<'_>, revision: u64) -> Result<Change<R>, Error> {
        operation::write(&self.bucket, async move {
            let key = R::key_of(name)?;
            let deleted = remove(&self.bucket, &key, revision).await;
            let deleted = deleted.map_err(|unknown| unknown.during("delete", key.as_str()))?;
            Ok(deleted.decoded(|row| self.read("delete", &key, row))?)
        })
        .no_if(|change| !matches!(change, Change::Applied(_)))
        .await
    }

    /// Deletes the current record of a name, also an unreadable one. Returns whether this call deleted one.
    ///
    /// # Errors
    /// An invalid name, before anything is sent. Unknown.
    pub async fn delete_current(&self, name: R::Name<'_>) -> Result<bool, Error> {
        operation::write(&self.bucket, async move {
            let key = R::key_of(name)?;
            let deleted = delete_current(&self.bucket, &key).await;
            Ok(deleted.map_err(|unknown| unknown.during("delete", key.as_str()))?)
        })
        .no_if(|is_done| !is_done)
        .await
    }

    /// Watches the records, starting with a listing that a quorum certifies. An unreadable record interrupts the watch until
    /// it is fixed.
    pub fn watch(&self) -> Watcher<S::Bucket, Row<R>> {
        Watcher::by_quorum(self.bucket.clone(), R::filter(), |key, revision, value| {
            Ok(Row { record: R::decode(key, value)?, revision })
        })
    }

    /// Deletes the current record if it `matches`. Otherwise returns it as [`Change::Conflict`].
    pub(super) async fn delete_if(&self, name: R::Name<'_>, matches: impl Fn(&R) -> bool) -> Result<Change<R>, Error> {
        let key = R::key_of(name)?;
        let deleted = delete_if(&self.bucket, &key, |value| Ok(matches(&self.decode(&key, value)?))).await;
        let deleted = deleted.map_err(|unknown| unknown.during("delete", key.as_str()))?;
        Ok(deleted.decoded(|row| self.read("delete", &key, row))?)
    }

    /// As [`Table::delete`], in one request. The removal marker stays until the sweep.
    pub(super) async fn mark_removed(
        &self,
        op: &'static str,
        name: R::Name<'_>,
        revision: u64,
    ) -> Result<Change<R>, Error> {
        let key = R::key_of(name)?;
        let removed = mark_removed(&self.bucket, &key, revision).await;
        let removed = removed.map_err(|unknown| unknown.during(op, key.as_str()))?;
        Ok(removed.decoded(|row| self.read(op, &key, row))?)
    }

    /// Writes a record without a condition, in one request. Only for a record with one writer.
    pub(super) async fn overwrite(&self, record: &R) -> Result<(), Error> {
        let key = valid(record)?;
        let written = overwrite(&self.bucket, &key, self.encode(&key, record)?).await;
        written.map(drop).map_err(|error| error.during("put", key.as_str()))
    }

    /// Decides the next step from the current record, again after every conflict.
    pub(super) async fn modify<T>(
        &self,
        op: &'static str,
        name: R::Name<'_>,
        begin: Begin,
        mut decide: impl FnMut(Option<R>) -> Step<T, R>,
    ) -> Result<T, Error> {
        let key = R::key_of(name)?;
        let decide = |value: Option<&Bytes>| {
            Ok(match decide(value.map(|value| self.decode(&key, value)).transpose()?) {
                Step::Put(record, answer) => {
                    Step::Put(Write::Value(self.encode(&key, &record).map_err(|unknown| unknown.cause)?), answer)
                }
                Step::Keep(answer) => Step::Keep(answer),
            })
        };
        modify(&self.bucket, &key, begin, (op, key.as_str()), decide).await
    }

    /// Every record, also unreadable ones, and the broker's clock at an instant during the listing.
    pub(super) async fn entries(&self, op: &'static str) -> Result<(Vec<Entry<R>>, Timestamp), Unknown> {
        self.certified(op, &ReadConsistency::Leader).await
    }

    async fn certified(&self, op: &'static str, how: &ReadConsistency) -> Result<(Vec<Entry<R>>, Timestamp), Unknown> {
        let filter = R::filter();
        let by = self.bucket.env().now() + LIST_WITHIN;
        let listing = self.bucket.list(&filter, how, by).await;
        let listing = listing.map_err(|unknown| unknown.during(op, format!("{} {filter}", R::SLOT.name)))?;
        Ok((listing.entries.into_iter().filter_map(|(key, version)| self.entry(key, version)).collect(), listing.clock))
    }

    /// `None` for a removal marker, and for a key of another kind.
    pub(super) fn entry(&self, key: Key, version: Version) -> Option<Entry<R>> {
        let written = version.written;
        let row = Row::live(Some(version)).filter(|_| R::is_key(&key))?;
        let row = self.decode(&key, &row.record).map(|record| Row { record, revision: row.revision });
        Some(Entry { key, written, row })
    }

    fn encode(&self, key: &Key, record: &R) -> Result<Bytes, Unknown> {
        if R::IS_SEALED { sealing::seal(&self.bucket, key, record.encode()) } else { Ok(record.encode()) }
    }

    fn decode(&self, key: &Key, value: &Bytes) -> Result<R, Cause> {
        if R::IS_SEALED { R::decode(key, &sealing::open(&self.bucket, key, value)?) } else { R::decode(key, value) }
    }

    pub(super) fn read(&self, op: &'static str, key: &Key, row: Row) -> Result<Row<R>, Unknown> {
        let record = self.decode(key, &row.record).map_err(|cause| Unknown::settled(op, key.as_str(), cause))?;
        Ok(Row { record, revision: row.revision })
    }
}

/// The key of a valid record.
fn valid<R: Keyed>(record: &R) -> Result<Key, Error> {
    record.check()?;
    Ok(record.key()?)
}
