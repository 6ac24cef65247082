//! Deliveries that wait for a seat. The holder of the seat's lease reads them, oldest first, and removes what it handled.
//!
//! The same bucket has the dead letters, the journals, and the webhooks that wait for their verification.
//! `docs/internals/delivery.md` says why deliveries are records. Uses [`table`](engine::slots::table). Tests: `tests/src/cases/inbox.rs`.

mod backlog;
mod census;
mod dead;
mod failures;
mod intake;
mod journal;
mod letters;
mod queue;

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{KeyIndex, KeyVersion};
use coordproto::record::keyed::KeyedRecord;
use coordproto::slot::INBOX;
use engine::env::Instant;
use engine::slots::BucketSettings;
use engine::slots::table::{CreateAnswer, Row, Table};
use engine::store::create::create;
use engine::store::listing::LIST_TIMEOUT;
use engine::store::replace::purge_revision;
use engine::store::{Bucket, KeyScan, OpenError, ScanValues, SlotBucket, Store, check_size, operation, sealing};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::{Announcement, DeadLetter, Delivery, Failures, Hook, Waiting, seat_of};
use nodeproto::record::journal::{Head, entries_of};

pub use self::backlog::Backlog;
pub use self::census::{Census, DeadCensus};
pub use self::dead::{DeadPage, Overdue};
pub use self::intake::Offered;
pub use self::queue::Front;
use super::OpenSlot;

/// What a sealed dead letter has more than its plain delivery, in bytes. A delivery without this room could never leave the inbox.
const DEAD_LETTER_BYTES: usize = 16 << 10;

/// The most purges at the same time. Each needs a quorum.
const PURGES_AT_ONCE: usize = 16;

/// The most records of unknown size in one request. Each may have 1 MiB, and a broker drops a client that is 64 MiB behind.
const UNSIZED_AT_ONCE: usize = 10;

/// The most parts of one listing. A caller that asks for thousands of records gets larger parts, to meet its deadline.
const PARTS_MAX: usize = 10;

/// The inboxes of a fleet. Clones share the bucket.
#[derive(Clone)]
pub struct Inbox<S: Store> {
    slot: SlotBucket<S::Bucket>,
    bucket: S::Bucket,
    dead_letters: Table<S, DeadLetter>,
    /// The locks would take `UnwindSafe` from this type. A panic leaves only an estimate behind them.
    intake: Arc<AssertUnwindSafe<intake::Intake>>,
    /// Held during a read that may return many large deliveries.
    large_read: Arc<AssertUnwindSafe<tokio::sync::Mutex<()>>>,
}

impl<S: Store> Inbox<S> {
    pub fn on(OpenSlot { slot, bucket }: OpenSlot<S::Bucket>) -> Inbox<S> {
        let dead_letters = Table::on(slot.clone());
        Inbox { slot, bucket, dead_letters, intake: Arc::default(), large_read: Arc::default() }
    }

    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Inbox<S>, OpenError> {
        Ok(Inbox::on(OpenSlot::open(store, settings, &INBOX).await?))
    }

    /// Puts a delivery into a seat's inbox, also into a full one. Returns its announcement if its id is new there.
    ///
    /// # Errors
    /// An empty or too long handle or id, or a delivery too large, before anything is sent. Unknown: send it again, with the
    /// same id.
    pub async fn send(
        &self,
        seat: &str,
        conversation: Option<&ConversationKey>,
        delivery: &Delivery,
    ) -> Result<Option<Announcement>, Error> {
        operation::write(&self.slot, async {
            let waiting = Waiting::new(seat, conversation, delivery.clone());
            let key = waiting.key()?;
            let value = waiting.encode();
            check_size(&self.bucket, &key, value.len() + DEAD_LETTER_BYTES)?;
            Ok(self.create("send", &key, value).await?.map(|new| new.of(&delivery.id)))
        })
        .no_if(Option::is_none)
        .await
    }

    /// The oldest deliveries of a seat, at most `limit`, in the order in which the broker stored them.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown, also when one of them cannot be read.
    pub async fn waiting(&self, seat: &str, limit: usize) -> Result<Vec<Row<Waiting>>, Error> {
        operation::list(&self.slot, async { Ok(self.oldest("waiting", &Waiting::of(seat)?, 0, limit).await?) }).await
    }

    /// How many deliveries wait for a seat, in one request. `None` for more than an index can name.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown.
    pub async fn waiting_count(&self, seat: &str) -> Result<Option<usize>, Error> {
        operation::list(&self.slot, async {
            match self.bucket.index(&Waiting::of(seat)?, self.bucket.deadline()).await {
                Ok(index) => Ok(Some(index.keys().count())),
                Err(Unknown { cause: Cause::TooMany { .. }, .. }) => Ok(None),
                Err(unknown) => Err(unknown.during("count", seat).into()),
            }
        })
        .await
    }

    /// The seats that have deliveries, in one request for the whole fleet.
    ///
    /// # Errors
    /// Unknown, also when more deliveries wait than an index can name.
    pub async fn seats_waiting(&self) -> Result<BTreeSet<String>, Unknown> {
        Ok(self.seats_waiting_at().await?.0)
    }

    /// As [`Inbox::seats_waiting`], with the bucket's last sequence at that instant.
    ///
    /// # Errors
    /// As [`Inbox::seats_waiting`].
    pub async fn seats_waiting_at(&self) -> Result<(BTreeSet<String>, u64), Unknown> {
        operation::list(&self.slot, async {
            let index = self.bucket.index(&Waiting::filter(), self.bucket.deadline()).await;
            let index = index.map_err(|unknown| unknown.during("seats_waiting", INBOX.name))?;
            Ok((index.keys().filter_map(|key| seat_of(&key)).collect(), index.last_seq))
        })
        .await
    }

    /// The seats that have deliveries, dead letters or failed turns.
    ///
    /// # Errors
    /// As [`Inbox::seats_waiting`].
    pub async fn seats_known(&self) -> Result<BTreeSet<String>, Unknown> {
        operation::list(
            &self.slot,
            self.seats("seats_known", [Waiting::filter(), DeadLetter::filter(), Failures::filter()]),
        )
        .await
    }

    async fn seats(
        &self,
        op: &'static str,
        filters: impl IntoIterator<Item = KeyFilter>,
    ) -> Result<BTreeSet<String>, Unknown> {
        let mut seats = BTreeSet::new();
        for filter in filters {
            let index = self.bucket.index(&filter, self.bucket.deadline()).await;
            let index = index.map_err(|unknown| unknown.during(op, INBOX.name))?;
            seats.extend(index.keys().filter_map(|key| seat_of(&key)));
        }
        Ok(seats)
    }

    /// Deletes everything that the inbox has of a seat now. Returns how many records that was.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown: call it again.
    pub async fn clear(&self, seat: &str) -> Result<usize, Error> {
        operation::list(&self.slot, async {
            let mut cleared = 0;
            for filter in [Waiting::of(seat)?, DeadLetter::of(seat)?, KeyFilter::only(&Failures::key_of(seat)?)] {
                cleared += self.purge_all(&filter).await?;
            }
            for filter in [entries_of(seat, None)?, KeyFilter::only(&Head::key_of(seat)?)] {
                cleared += self.purge_all(&filter).await?;
            }
            Ok(cleared)
        })
        .await
    }

    /// Purges what a filter selects now. Returns how many records that was.
    async fn purge_all(&self, filter: &KeyFilter) -> Result<usize, Error> {
        let index = self.bucket.index(filter, self.bucket.deadline()).await;
        let index = index.map_err(|unknown| unknown.during("clear", filter.as_str()))?;
        let purge = async |key: Key| purge_revision(&self.bucket, &key, index.last_seq).await;
        let purged = stream::iter(index.keys()).map(purge).buffer_unordered(PURGES_AT_ONCE);
        let purged: Vec<bool> =
            purged.try_collect().await.map_err(|unknown| unknown.during("clear", filter.as_str()))?;
        Ok(purged.len())
    }

    /// Removes a delivery or a webhook that was handled.
    ///
    /// # Errors
    /// Unknown. It may still be removed.
    pub async fn remove<R: KeyedRecord>(&self, handled: &Row<R>) -> Result<(), Error> {
        operation::write(&self.slot, async {
            // No marker is left. A late copy of its creation brings it back, and the ledger then says that it was handled.
            let key = handled.record.key()?;
            let removed = purge_revision(&self.bucket, &key, handled.revision).await;
            removed.map(drop).map_err(|unknown| unknown.during("remove", key.as_str()).into())
        })
        .await
    }

    /// Every dead letter, by seat and id.
    ///
    /// # Errors
    /// Unknown, also when one cannot be read. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn dead_letters(&self) -> Result<Vec<Row<DeadLetter>>, Unknown> {
        self.dead_letters.list().await
    }

    /// The oldest webhooks that were stored after the revision `after`, at most `limit`, in the order of their revisions.
    ///
    /// # Errors
    /// Unknown, also when one of them cannot be read.
    pub async fn hooks(&self, after: u64, limit: usize) -> Result<Vec<Row<Hook>>, Unknown> {
        operation::list(&self.slot, self.oldest("hooks", &Hook::filter(), after, limit)).await
    }

    /// Returns the announcement of the record if it is new.
    async fn create(&self, op: &'static str, key: &Key, value: Bytes) -> Result<Option<Announcement>, Error> {
        let value = sealing::seal(&self.bucket, key, value)?;
        let bytes = value.len();
        Ok(match create(&self.bucket, key, value).await.map_err(|error| error.during(op, key.as_str()))? {
            CreateAnswer::Created(revision) => Some(Announcement::new(revision, bytes)),
            CreateAnswer::Exists(_) => None,
        })
    }

    /// Returns no more than `limit` records, however long the queue is.
    async fn oldest<R: KeyedRecord>(
        &self,
        op: &'static str,
        filter: &KeyFilter,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Row<R>>, Unknown> {
        let read = |(key, row): (Key, Row)| Table::<S, R>::read(&self.bucket, op, &key, row);
        self.oldest_values(op, filter, after, limit).await?.into_iter().map(read).collect()
    }

    async fn oldest_values(
        &self,
        op: &'static str,
        filter: &KeyFilter,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(Key, Row)>, Unknown> {
        let by = self.bucket.env().now() + LIST_TIMEOUT;
        let found = match self.bucket.index(filter, by).await {
            Ok(index) if index.is_empty() => return Ok(Vec::new()),
            Ok(index) if index.len() <= limit => self.read_in_parts(filter, &index, by).await,
            Ok(index) => self.first(filter, Some(&index), after, limit, by).await,
            Err(Unknown { cause: Cause::TooMany { .. }, .. }) => self.first(filter, None, after, limit, by).await,
            Err(unknown) => Err(unknown),
        };
        let mut found = found.map_err(|unknown| unknown.during(op, filter.as_str()))?;
        found.retain(|(_, version)| version.revision > after);
        found.sort_unstable_by_key(|(_, version)| version.revision);
        Ok(found.into_iter().filter_map(|(key, version)| Some((key, Row::live(Some(version))?))).collect())
    }

    /// All records of an index. The ids of webhooks state their sizes, so small ones need only one request.
    async fn read_in_parts(
        &self,
        filter: &KeyFilter,
        index: &KeyIndex,
        by: Instant,
    ) -> Result<Vec<(Key, KeyVersion)>, Unknown> {
        let keys: Vec<Key> = index.keys().collect();
        let mut found = Vec::new();
        let add = |sum: u64, key: &Key| sum.checked_add(Hook::bytes_of(&key.segments().nth(2)?)?);
        let is_small = filter.as_str() == Hook::filter().as_str()
            && keys.iter().try_fold(0, add).is_some_and(|bytes| bytes <= (UNSIZED_AT_ONCE as u64) << 20);
        let parts = if is_small { 1 } else { PARTS_MAX };
        for part in keys.chunks(keys.len().div_ceil(parts).max(UNSIZED_AT_ONCE)) {
            found.extend(self.bucket.since(filter, part, index.last_seq, by).await?);
        }
        Ok(found)
    }

    /// The first records of a long queue, in their order. A stale replica still has some that were removed, and the leader's
    /// `index` does not name those. A queue that is too long for an index has none.
    async fn first(
        &self,
        filter: &KeyFilter,
        index: Option<&KeyIndex>,
        after: u64,
        limit: usize,
        by: Instant,
    ) -> Result<Vec<(Key, KeyVersion)>, Unknown> {
        let keep_named = |found: &mut Vec<(Key, KeyVersion)>| {
            if let Some(index) = index {
                let named = index.named_of(found.iter().map(|(key, _)| key.clone()).collect());
                found.retain(|(key, _)| named.contains(key));
            }
        };
        let mut scan = self.bucket.scan_keys(filter, ScanValues::With, by).await?;
        let mut found = Vec::new();
        let mut left = scan.to_deliver();
        while found.len() < limit && left > 0 {
            let delivery = scan.next(by).await?;
            left = delivery.pending;
            if delivery.version.revision > after {
                found.extend(delivery.key.map(|key| (key, delivery.version)));
            }
            if found.len() == limit || left == 0 {
                keep_named(&mut found);
            }
        }
        match index {
            Some(index) if found.is_empty() && after == 0 => {
                let cause = Cause::Stale { answered: 0, known: index.last_seq };
                Err(Unknown::settled("read", filter.as_str(), cause))
            }
            Some(_) | None => Ok(found),
        }
    }
}

#[cfg(test)]
mod tests {
    use coordproto::listing::KEYS_MAX;
    use engine::env::Env;
    use engine::store::memory::MemoryStore;
    use engine::store::{ExpectedRevision, PutAnswer, WriteContent};
    use jiff::Timestamp;

    use super::*;

    #[tokio::test]
    async fn queue_that_is_too_long_to_list_is_read_from_its_beginning() {
        let store = MemoryStore::new(Env::seeded(1));
        let settings = BucketSettings {
            prefix: "t".into(),
            replicas: 1,
            retention: coordproto::slot::RetentionSettings::default(),
        };
        let inbox = Inbox::open(&store, &settings).await.unwrap();
        for id in ["b", "a"] {
            let (id, from, text) = (id.to_owned(), String::new(), String::new());
            assert!(matches!(
                inbox.send("alpha", None, &Delivery { id, from, text, at: Timestamp::UNIX_EPOCH }).await,
                Ok(Some(_))
            ));
        }
        for n in 0..KEYS_MAX {
            let key = Waiting::key_of(("alpha", &n.to_string())).unwrap();
            assert!(matches!(
                inbox.bucket.put(&key, WriteContent::Value("x".into()), ExpectedRevision::Any).await,
                Ok(PutAnswer::Stored(_))
            ));
        }
        assert!(inbox.seats_waiting().await.is_err());
        let waiting = inbox.waiting("alpha", 2).await.unwrap();
        let ids: Vec<&str> = waiting.iter().map(|row| &*row.record.delivery.id).collect();
        assert_eq!(ids, ["b", "a"]);
    }

    #[tokio::test]
    async fn long_queue_is_read_up_to_the_limit() {
        let store = MemoryStore::new(Env::seeded(1));
        let settings = BucketSettings {
            prefix: "t".into(),
            replicas: 1,
            retention: coordproto::slot::RetentionSettings::default(),
        };
        let inbox = Inbox::open(&store, &settings).await.unwrap();
        let (text, at) = (String::new(), Timestamp::UNIX_EPOCH);
        for n in 0..50 {
            let delivery = Delivery { id: format!("m{}", 50 - n), from: String::new(), text: text.clone(), at };
            assert!(matches!(inbox.send("alpha", None, &delivery).await, Ok(Some(_))));
        }
        // A record that cannot be read would fail a listing of the whole queue.
        let last = Waiting::key_of(("alpha", "m0")).unwrap();
        assert!(matches!(
            inbox.bucket.put(&last, WriteContent::Value("x".into()), ExpectedRevision::Any).await,
            Ok(PutAnswer::Stored(_))
        ));
        let waiting = inbox.waiting("alpha", 3).await.unwrap();
        let ids: Vec<&str> = waiting.iter().map(|row| &*row.record.delivery.id).collect();
        assert_eq!(ids, ["m50", "m49", "m48"]);
        assert!(inbox.waiting("alpha", 60).await.is_err());
    }
}
