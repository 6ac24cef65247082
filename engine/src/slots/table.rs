//! Typed tables: the records of one kind in a bucket, by name. Most slots are a table, with a few operations of their own.
//!
//! A record that cannot be read makes the result unknown, and the error names its key. A listing is never shorter than the
//! table, except from a cut-off leader: see [`Table::list_by_quorum`].
//!
//! Uses [`crate::store`]. Tests: those of the slots, in `tests/src/cases`.

use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use coordproto::listing::KeyVersion;
use coordproto::record::keyed::KeyedRecord;
use jiff::Timestamp;

use crate::slots::BucketSettings;
use crate::store::create::create;
pub use crate::store::follow::{RecordWatcher, WatchEvent};
use crate::store::listing::{LIST_TIMEOUT, large};
use crate::store::modify::{FirstRequest, ModifyStep, modify};
pub use crate::store::outcome::{ChangeAnswer, CreateAnswer, Row};
use crate::store::remove::{delete_current, delete_if, mark_removed, overwrite, remove, set};
use crate::store::replace::replace;
use crate::store::{Bucket, OpenError, ReadConsistency, SlotBucket, Store, WriteContent, operation, sealing};

/// The records of one kind. Clones share the bucket.
pub struct Table<S: Store, R> {
    pub(super) slot: SlotBucket<S::Bucket>,
    kind: PhantomData<fn() -> R>,
}

impl<S: Store, R> Clone for Table<S, R> {
    fn clone(&self) -> Self {
        Table::on(self.slot.clone())
    }
}

/// A record in a listing.
pub(super) struct TableEntry<R> {
    pub(super) key: Key,
    /// When the broker stored it.
    pub(super) written: Timestamp,
    pub(super) row: Result<Row<R>, Cause>,
}

impl<R> TableEntry<R> {
    /// The record. The error of an unreadable one names its key, so that an operator can find it.
    pub(super) fn row(self) -> Result<Row<R>, Unknown> {
        self.row.map_err(|cause| Unknown::settled("list", self.key.as_str(), cause))
    }
}

impl<S: Store, R> Table<S, R> {
    /// The records of this kind in a bucket.
    #[doc(hidden)]
    pub fn on(slot: SlotBucket<S::Bucket>) -> Table<S, R> {
        Table { slot, kind: PhantomData }
    }

    /// The bucket, which other tables may share.
    #[doc(hidden)]
    pub fn slot_bucket(&self) -> &SlotBucket<S::Bucket> {
        &self.slot
    }
}

impl<S: Store, R: KeyedRecord> Table<S, R> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Table<S, R>, OpenError> {
        Ok(Table::on(settings.open_slot(store, R::SLOT).await?))
    }

    /// The record of a name, or `None`.
    ///
    /// # Errors
    /// An invalid name, before anything is sent. Unknown, also when the record cannot be read.
    pub async fn get(&self, name: R::Name<'_>) -> Result<Option<Row<R>>, Error> {
        let bucket = self.slot.bucket().await?;
        // Each method moves its name. With a borrowed one, the future is `Send` only if the name is `Sync`.
        operation::read(&self.slot, async move {
            let key = R::key_of(name)?;
            let version = bucket.get(&key).await.map_err(|unknown| unknown.during("get", key.as_str()))?;
            Ok(Row::live(version).map(|row| Self::read(bucket, "get", &key, row)).transpose()?)
        })
        .no_if(Option::is_none)
        .await
    }

    /// As [`Table::get`], for a name that usually has no record.
    pub(super) async fn get_rare(&self, name: R::Name<'_>) -> Result<Option<Row<R>>, Error> {
        let key = R::key_of(name)?;
        let bucket = self.slot.bucket().await?;
        let version = bucket.read_rare(&key, bucket.deadline()).await;
        let version = version.map_err(|unknown| unknown.during("get", key.as_str()))?;
        Ok(Row::live(version).map(|row| Self::read(bucket, "get", &key, row)).transpose()?)
    }

    /// Every record, by name. A record that changed during the listing may show its earlier state.
    ///
    /// # Errors
    /// Unknown, also when one record cannot be read; the error names it. Only a cut-off leader gives a shorter list, for up
    /// to 20 s.
    pub async fn list(&self) -> Result<Vec<Row<R>>, Unknown> {
        operation::list(&self.slot, async {
            let (entries, _) = self.entries("list").await?;
            Self::sorted_rows(entries)
        })
        .await
    }

    /// As [`Table::list`], after one write that a quorum acknowledges. Use it to act on the absence of a record.
    ///
    /// # Errors
    /// Unknown, also without a quorum, and when one record cannot be read. Never a shorter list.
    pub async fn list_by_quorum(&self) -> Result<Vec<Row<R>>, Unknown> {
        operation::list(&self.slot, async {
            let bucket = self.slot.bucket().await?;
            let barrier = bucket.barrier(bucket.deadline()).await;
            let barrier =
                barrier.map_err(|unknown| unknown.during("list", format!("{} {}", R::SLOT.name, R::filter())))?;
            let (entries, _) = self.list_entries("list", &ReadConsistency::Quorum(barrier)).await?;
            Self::sorted_rows(entries)
        })
        .await
    }

    /// Whether a write of this name leaves at most `max_records` records. Writers at the same moment can exceed that a little.
    ///
    /// It takes one request, and a listing only near the limit.
    ///
    /// # Errors
    /// An invalid name. Unknown.
    pub async fn has_room_for(&self, name: R::Name<'_>, max_records: usize) -> Result<bool, Error> {
        let bucket = self.slot.bucket().await?;
        operation::read(&self.slot, async move {
            let state = bucket.stream_state(bucket.deadline()).await;
            // The leader's count includes removal markers.
            let held = state.map_err(|unknown| unknown.during("count", R::SLOT.name))?.records;
            if held < max_records as u64 {
                return Ok(true);
            }
            // A write over an existing record adds none.
            if self.get(name).await?.is_some() {
                return Ok(true);
            }
            let (entries, _) = self.entries("count").await?;
            Ok(entries.len() < max_records)
        })
        .no_if(|has_room| !has_room)
        .await
    }

    fn sorted_rows(entries: Vec<TableEntry<R>>) -> Result<Vec<Row<R>>, Unknown> {
        let mut rows = entries.into_iter().map(TableEntry::row).collect::<Result<Vec<Row<R>>, Unknown>>()?;
        // Escaped keys sort differently from names.
        rows.sort_unstable_by(|a, b| a.record.name().cmp(&b.record.name()));
        Ok(rows)
    }

    /// Stores a new record, unless its name has one.
    ///
    /// # Errors
    /// An invalid or too large record, before anything is sent. Unknown, also when the existing record cannot be read.
    pub async fn create(&self, record: &R) -> Result<CreateAnswer<R>, Error> {
        operation::write(&self.slot, async {
            let key = checked_key(record)?;
            let bucket = self.slot.bucket().await?;
            let created = create(bucket, &key, Self::encode(bucket, &key, record)?).await;
            let created = created.map_err(|error| error.during("create", key.as_str()))?;
            Ok(created.decoded(|row| Self::read(bucket, "create", &key, row))?)
        })
        .no_if(|create| matches!(create, CreateAnswer::Exists(_)))
        .await
    }

    /// Stores a record over any other of its name. A write that is applied late never undoes a newer one.
    ///
    /// # Errors
    /// An invalid or too large record, before anything is sent. Unknown.
    pub async fn put(&self, record: &R) -> Result<(), Error> {
        operation::write(&self.slot, async {
            let key = checked_key(record)?;
            let bucket = self.slot.bucket().await?;
            let stored = set(bucket, &key, Self::encode(bucket, &key, record)?).await;
            stored.map(drop).map_err(|error| error.during("put", key.as_str()))
        })
        .await
    }

    /// Replaces the record of this revision only. A revision of 0 never matches.
    ///
    /// # Errors
    /// As [`Table::create`].
    pub async fn update(&self, record: &R, revision: u64) -> Result<ChangeAnswer<R>, Error> {
        operation::write(&self.slot, async {
            let key = checked_key(record)?;
            let bucket = self.slot.bucket().await?;
            let changed =
                replace(bucket, &key, WriteContent::Value(Self::encode(bucket, &key, record)?), revision).await;
            let changed = changed.map_err(|error| error.during("update", key.as_str()))?;
            Ok(changed.decoded(|row| Self::read(bucket, "update", &key, row))?)
        })
        .no_if(|change| !matches!(change, ChangeAnswer::Applied(_)))
        .await
    }

    /// As [`Table::update`], but a revision of 0 creates the record.
    ///
    /// # Errors
    /// As [`Table::create`].
    pub async fn upsert(&self, record: &R, revision: u64) -> Result<ChangeAnswer<R>, Error> {
        operation::write(&self.slot, async {
            if revision != 0 {
                return self.update(record, revision).await;
            }
            Ok(match self.create(record).await? {
                CreateAnswer::Created(revision) => ChangeAnswer::Applied(revision),
                CreateAnswer::Exists(row) => ChangeAnswer::Conflict(row),
            })
        })
        .no_if(|change| !matches!(change, ChangeAnswer::Applied(_)))
        .await
    }

    /// Deletes the record of this revision only. A revision of 0 never matches.
    ///
    /// # Errors
    /// An invalid name, before anything is sent. Unknown, also when the current record cannot be read.
    pub async fn delete(&self, name: R::Name<'_>, revision: u64) -> Result<ChangeAnswer<R>, Error> {
        let bucket = self.slot.bucket().await?;
        operation::write(&self.slot, async move {
            let key = R::key_of(name)?;
            let deleted = remove(bucket, &key, revision).await;
            let deleted = deleted.map_err(|unknown| unknown.during("delete", key.as_str()))?;
            Ok(deleted.decoded(|row| Self::read(bucket, "delete", &key, row))?)
        })
        .no_if(|change| !matches!(change, ChangeAnswer::Applied(_)))
        .await
    }

    /// Deletes the current record of a name, also an unreadable one. Returns whether this call deleted one.
    ///
    /// # Errors
    /// An invalid name, before anything is sent. Unknown.
    pub async fn delete_current(&self, name: R::Name<'_>) -> Result<bool, Error> {
        let bucket = self.slot.bucket().await?;
        operation::write(&self.slot, async move {
            let key = R::key_of(name)?;
            let deleted = delete_current(bucket, &key).await;
            Ok(deleted.map_err(|unknown| unknown.during("delete", key.as_str()))?)
        })
        .no_if(|is_done| !is_done)
        .await
    }

    /// Watches the records, starting with a listing that a quorum certifies. An unreadable record interrupts the watch until
    /// it is fixed.
    pub fn watch(&self) -> RecordWatcher<S::Bucket, Row<R>> {
        RecordWatcher::by_quorum(self.slot.clone(), R::filter(), |key, revision, value| {
            Ok(Row { record: R::decode(key, value)?, revision })
        })
    }

    /// Deletes the current record if it `matches`. Otherwise returns it as [`ChangeAnswer::Conflict`].
    pub(super) async fn delete_if(
        &self,
        name: R::Name<'_>,
        matches: impl Fn(&R) -> bool,
    ) -> Result<ChangeAnswer<R>, Error> {
        let key = R::key_of(name)?;
        let bucket = self.slot.bucket().await?;
        let deleted = delete_if(bucket, &key, |value| Ok(matches(&Self::decode(bucket, &key, value)?))).await;
        let deleted = deleted.map_err(|unknown| unknown.during("delete", key.as_str()))?;
        Ok(deleted.decoded(|row| Self::read(bucket, "delete", &key, row))?)
    }

    /// As [`Table::delete`], in one request. The removal marker stays until the sweep.
    pub(super) async fn mark_removed(
        &self,
        op: &'static str,
        name: R::Name<'_>,
        revision: u64,
    ) -> Result<ChangeAnswer<R>, Error> {
        let key = R::key_of(name)?;
        let bucket = self.slot.bucket().await?;
        let removed = mark_removed(bucket, &key, revision).await;
        let removed = removed.map_err(|unknown| unknown.during(op, key.as_str()))?;
        Ok(removed.decoded(|row| Self::read(bucket, op, &key, row))?)
    }

    /// Writes a record without a condition, in one request. Only for a record with one writer.
    #[doc(hidden)]
    pub async fn overwrite(&self, record: &R) -> Result<(), Error> {
        let key = checked_key(record)?;
        let bucket = self.slot.bucket().await?;
        let written = overwrite(bucket, &key, Self::encode(bucket, &key, record)?).await;
        written.map(drop).map_err(|error| error.during("put", key.as_str()))
    }

    /// Decides the next step from the current record, again after every conflict.
    pub(super) async fn modify<T>(
        &self,
        op: &'static str,
        name: R::Name<'_>,
        first_request: FirstRequest,
        mut decide: impl FnMut(Option<R>) -> ModifyStep<T, R>,
    ) -> Result<T, Error> {
        let key = R::key_of(name)?;
        let bucket = self.slot.bucket().await?;
        let decide = |value: Option<&Bytes>| {
            let current = value.map(|value| Self::decode(bucket, &key, value)).transpose()?;
            Ok(match decide(current) {
                ModifyStep::Put(record, answer) => {
                    let value = Self::encode(bucket, &key, &record).map_err(|unknown| unknown.cause)?;
                    ModifyStep::Put(WriteContent::Value(value), answer)
                }
                ModifyStep::Keep(answer) => ModifyStep::Keep(answer),
            })
        };
        modify(bucket, &key, first_request, (op, key.as_str()), decide).await
    }

    /// The records that have not changed for `unchanged_for`, by the broker's clock. From 2,000 records on, some may have changed since.
    ///
    /// # Errors
    /// As [`Table::list`].
    pub async fn list_unchanged(&self, unchanged_for: Duration) -> Result<Vec<Row<R>>, Unknown> {
        operation::list(&self.slot, async {
            let (mut entries, clock) = Box::pin(self.entries_older_than(unchanged_for)).await?;
            entries.retain(|entry| large::has_age(entry.written, unchanged_for, clock));
            entries.into_iter().map(TableEntry::row).collect()
        })
        .await
    }

    /// As [`Table::entries`]. It may leave out the records below this age.
    pub(super) async fn entries_older_than(&self, age: Duration) -> Result<(Vec<TableEntry<R>>, Timestamp), Unknown> {
        let bucket = self.slot.bucket().await?;
        let Some(head) = large::head_if(bucket, large::has_pages).await? else { return self.entries_once().await };
        let filter = R::filter();
        let mut entries = Vec::new();
        let take = |key: Key, version| {
            if filter.selects(key.as_str()) {
                entries.extend(Self::entry(bucket, key, version));
            }
        };
        let scanned = large::scan_old(bucket, 0, age, &head, take).await;
        if large::needs_listing(bucket, &scanned) {
            drop(entries);
            return self.entries_once().await;
        }
        scanned.map(|()| (entries, head.stream.clock))
    }

    /// As [`Table::entries`], and frees the mirror afterwards. The maintenance lists so rarely that a mirror would only take
    /// memory, and be too old at the next listing.
    pub(super) async fn entries_once(&self) -> Result<(Vec<TableEntry<R>>, Timestamp), Unknown> {
        let listed = self.entries("list").await;
        let bucket = self.slot.bucket().await?;
        bucket.notes().release_mirror(&R::filter());
        listed
    }

    /// Every record, also unreadable ones, and the broker's clock at an instant during the listing.
    pub(super) async fn entries(&self, op: &'static str) -> Result<(Vec<TableEntry<R>>, Timestamp), Unknown> {
        self.list_entries(op, &ReadConsistency::Leader).await
    }

    async fn list_entries(
        &self,
        op: &'static str,
        consistency: &ReadConsistency,
    ) -> Result<(Vec<TableEntry<R>>, Timestamp), Unknown> {
        let filter = R::filter();
        let bucket = self.slot.bucket().await?;
        let by = bucket.env().now() + LIST_TIMEOUT;
        let listing = bucket.list(&filter, consistency, by).await;
        let listing = listing.map_err(|unknown| unknown.during(op, format!("{} {filter}", R::SLOT.name)))?;
        let entries = listing.entries.into_iter().filter_map(|(key, version)| Self::entry(bucket, key, version));
        Ok((entries.collect(), listing.clock))
    }

    /// `None` for a removal marker, and for a key of another kind.
    pub(super) fn entry(bucket: &S::Bucket, key: Key, version: KeyVersion) -> Option<TableEntry<R>> {
        let written = version.written;
        let row = Row::live(Some(version))?;
        if !R::is_key(&key) {
            return None;
        }
        let row = Self::decode(bucket, &key, &row.record).map(|record| Row { record, revision: row.revision });
        Some(TableEntry { key, written, row })
    }

    fn encode(bucket: &S::Bucket, key: &Key, record: &R) -> Result<Bytes, Unknown> {
        if R::IS_SEALED { sealing::seal(bucket, key, record.encode()) } else { Ok(record.encode()) }
    }

    fn decode(bucket: &S::Bucket, key: &Key, value: &Bytes) -> Result<R, Cause> {
        if R::IS_SEALED { R::decode(key, &sealing::open(bucket, key, value)?) } else { R::decode(key, value) }
    }

    /// Decodes a stored row. The error of an unreadable one names `op` and the key.
    #[doc(hidden)]
    pub fn read(bucket: &S::Bucket, op: &'static str, key: &Key, row: Row) -> Result<Row<R>, Unknown> {
        let record =
            Self::decode(bucket, key, &row.record).map_err(|cause| Unknown::settled(op, key.as_str(), cause))?;
        Ok(Row { record, revision: row.revision })
    }
}

/// The key of a valid record.
fn checked_key<R: KeyedRecord>(record: &R) -> Result<Key, Error> {
    record.check()?;
    Ok(record.key()?)
}
