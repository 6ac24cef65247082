//! Reads a seat's deliveries from the oldest on, at a cost that does not grow with their number.
//!
//! An index names every key, and has no order. So one scan orders a long queue, and the holder keeps that order.
//! Tests: `tests/src/cases/journal.rs`.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Filter, Key};
use coordproto::listing::{Index, Version};
use coordproto::record::delivery::{DeadLetter, FailedTurns, Waiting};
use coordproto::record::keyed::Keyed;

use super::{Inbox, Letter};
use crate::env::Instant;
use crate::slots::table::Row;
use crate::store::listing::LIST_WITHIN;
use crate::store::{Bucket, Copy, KeyScan, Store, Values, operation};

/// A read of more deliveries than this waits for its process's other such reads, because each may have 1 MiB.
const SMALL_READ: usize = 2;

/// How long a scan waits for its next key.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The order of a long inbox, as the seat's holder remembers it.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Backlog {
    keys: VecDeque<Key>,
    /// A sequence of the stream at which all of them were stored.
    seq: u64,
    /// How many fitted into the last read. 0 before the first.
    fitted: usize,
}

impl Backlog {
    /// Forgets a delivery that left the inbox.
    pub fn forget(&mut self, id: &str) {
        if let Some(position) = self.keys.iter().position(|key| id_of(key).is_some_and(|known| known == id)) {
            self.keys.remove(position);
        }
        if self.keys.is_empty() {
            *self = Backlog::default();
        }
    }
}

/// The oldest deliveries of a seat.
#[derive(Debug)]
#[non_exhaustive]
pub struct Front {
    /// The deliveries, the oldest first.
    pub letters: Vec<Letter<Waiting>>,
    /// Whether the seat had no others.
    pub is_all: bool,
    /// With `is_all`: the seat had no other delivery up to this revision.
    pub through: u64,
}

impl<S: Store> Inbox<S> {
    /// The oldest deliveries of a seat: at most `limit`, in at most `bytes`. The first one may be larger.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown, also when one of them cannot be read.
    pub async fn front(&self, seat: &str, backlog: &mut Backlog, limit: usize, bytes: usize) -> Result<Front, Error> {
        operation::list(&self.bucket, async {
            let (filter, by) = (Waiting::of(seat)?, self.bucket.env().now() + LIST_WITHIN);
            let read = async {
                if backlog.keys.is_empty() {
                    let index = self.index_if_short(&filter, by).await?;
                    if let Some(index) = index.as_ref().filter(|index| index.len() <= limit) {
                        let keys: Vec<Key> = index.keys().collect();
                        let (letters, found) = self.fitting(&filter, &keys, index.last_seq, bytes, by).await?;
                        return Ok(Front { is_all: letters.len() == found.len(), letters, through: index.last_seq });
                    }
                    *backlog = self.order(&filter, index.as_ref(), by).await?;
                }
                // Large deliveries would be read many times before their turn.
                let width = if backlog.fitted == 0 { limit } else { limit.min(2 * backlog.fitted) };
                let keys: Vec<Key> = backlog.keys.iter().take(width).cloned().collect();
                let (letters, found) = self.fitting(&filter, &keys, backlog.seq, bytes, by).await?;
                backlog.keys.drain(..keys.len());
                found.into_iter().rev().for_each(|key| backlog.keys.push_front(key));
                backlog.fitted = letters.len();
                Ok(Front { letters, is_all: false, through: 0 })
            };
            read.await.map_err(|unknown: Unknown| unknown.during("waiting", filter.as_str()).into())
        })
        .await
    }

    /// All deliveries of a seat after the revision `after`, in one request to any replica. `announced` is the revision of one.
    ///
    /// A delivery is never rewritten, so a replica that has the announced one has all earlier ones. Returns `None` if the
    /// replica lacks it, if they exceed `limit` or `bytes`, or if a turn has begun with one of them. Use [`Inbox::front`] then.
    ///
    /// # Errors
    /// As [`Inbox::front`].
    pub async fn arrivals(
        &self,
        seat: &str,
        (after, announced): (u64, u64),
        limit: usize,
        bytes: usize,
    ) -> Result<Option<Front>, Error> {
        operation::list(&self.bucket, async {
            let filter = Waiting::of(seat)?;
            let told = |unknown: Unknown| unknown.during("waiting", filter.as_str());
            let failed = FailedTurns::key_of(seat)?;
            let copy =
                self.bucket.copy(&[filter.as_str(), failed.as_str()], self.bucket.deadline()).await.map_err(told)?;
            let Copy::Whole(copy) = copy else { return Ok(None) };
            let live = copy.entries.into_iter().filter_map(|(key, version)| Some((key, Row::live(Some(version))?)));
            let (counted, mut found): (Vec<(Key, Row)>, Vec<_>) = live.partition(|(key, _)| *key == failed);
            found.retain(|(_, row)| row.revision > after);
            if let Some((key, row)) = counted.first() {
                let Ok(FailedTurns { first, .. }) = FailedTurns::decode(key, &row.record) else { return Ok(None) };
                if found.iter().any(|(key, _)| id_of(key).is_some_and(|id| id == first)) {
                    return Ok(None);
                }
            }
            let fits = found.len() <= limit && found.iter().map(|(_, row)| row.record.len()).sum::<usize>() <= bytes;
            if !fits || !found.iter().any(|(_, row)| row.revision == announced) {
                return Ok(None);
            }
            found.sort_unstable_by_key(|(_, row)| row.revision);
            let through = found.last().map_or(announced, |(_, row)| row.revision);
            let letters =
                found.into_iter().map(|(key, row)| Letter::decode(&self.bucket, &key, row)).collect::<Result<_, _>>();
            Ok(Some(Front { letters: letters.map_err(told)?, is_all: true, through }))
        })
        .no_if(Option::is_none)
        .await
    }

    /// The ids of a seat's deliveries, the oldest first. Above 100,000, a stale replica may lack the newest.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown.
    pub async fn waiting_ids(&self, seat: &str) -> Result<Vec<String>, Error> {
        operation::list(&self.bucket, async { self.ids(&Waiting::of(seat)?).await }).await
    }

    /// The ids of a seat's dead letters, the oldest first.
    ///
    /// # Errors
    /// As [`Inbox::waiting_ids`].
    pub async fn dead_ids(&self, seat: &str) -> Result<Vec<String>, Error> {
        operation::list(&self.bucket, async { self.ids(&DeadLetter::of(seat)?).await }).await
    }

    async fn ids(&self, filter: &Filter) -> Result<Vec<String>, Error> {
        let by = self.bucket.env().now() + LIST_WITHIN;
        let read = async {
            let index = self.index_if_short(filter, by).await?;
            if index.as_ref().is_some_and(Index::is_empty) {
                return Ok(Vec::new());
            }
            Ok(self.live(filter, index.as_ref(), by).await?.iter().filter_map(|(key, _)| id_of(key)).collect())
        };
        read.await.map_err(|unknown: Unknown| unknown.during("list", filter.as_str()).into())
    }

    /// The live keys of a class, without values, the oldest first. Without an `index`, a stale replica may lack the newest.
    pub(super) async fn live(
        &self,
        filter: &Filter,
        index: Option<&Index>,
        by: Instant,
    ) -> Result<Vec<(Key, Version)>, Unknown> {
        let mut keys = self.scan(filter, index.is_some(), by).await?;
        if let Some(index) = index {
            // The leader decides which keys there are. A key that the scan lacks may be a removal marker.
            let missing = index.missing_from(&keys);
            keys.extend(self.bucket.since(filter, &missing, index.last_seq, by).await?);
            keep_named(&mut keys, index);
            keys.sort_unstable_by_key(|(_, version)| version.revision);
        }
        keys.retain(|(_, version)| version.value.is_some());
        Ok(keys)
    }

    /// `None` for more keys than an index can name.
    pub(super) async fn index_if_short(&self, filter: &Filter, by: Instant) -> Result<Option<Index>, Unknown> {
        match self.bucket.index(filter, by).await {
            Ok(index) => Ok(Some(index)),
            Err(Unknown { cause: Cause::TooMany { .. }, .. }) => Ok(None),
            Err(unknown) => Err(unknown),
        }
    }

    /// Reads `keys`. Returns the oldest that fit into `bytes`, and the keys of all that exist, in their order.
    async fn fitting(
        &self,
        filter: &Filter,
        keys: &[Key],
        seq: u64,
        bytes: usize,
        by: Instant,
    ) -> Result<(Vec<Letter<Waiting>>, Vec<Key>), Unknown> {
        if keys.is_empty() {
            return Ok((Vec::new(), Vec::new()));
        }
        let _alone = if keys.len() > SMALL_READ { Some(self.large_read.lock().await) } else { None };
        let found = self.bucket.since(filter, keys, seq, by).await?.into_iter();
        let mut found: Vec<(Key, Row)> =
            found.filter_map(|(key, version)| Some((key, Row::live(Some(version))?))).collect();
        found.sort_unstable_by_key(|(_, row)| row.revision);
        let (mut letters, mut keys, mut read) = (Vec::new(), Vec::new(), 0);
        for (key, row) in found {
            read += row.record.len();
            if read <= bytes || letters.is_empty() {
                letters.push(Letter::decode(&self.bucket, &key, row)?);
            }
            keys.push(key);
        }
        Ok((letters, keys))
    }

    /// Orders a long queue. What a stale replica lacks is found after the others have left.
    async fn order(&self, filter: &Filter, index: Option<&Index>, by: Instant) -> Result<Backlog, Unknown> {
        let mut found = self.scan(filter, index.is_some(), by).await?;
        if let Some(index) = index {
            keep_named(&mut found, index);
        }
        let known = index.map_or(0, |index| index.last_seq);
        let Some((_, last)) = found.last() else {
            return Err(Unknown::settled("read", filter.as_str(), Cause::Stale { answered: 0, known }));
        };
        let seq = known.max(last.revision);
        Ok(Backlog { keys: found.into_iter().map(|(key, _)| key).collect(), seq, fitted: 0 })
    }

    /// The keys that one member has, without values, in the order of their revisions. With `may_end_early`, the
    /// caller has an index that shows what is missing.
    pub(super) async fn scan(
        &self,
        filter: &Filter,
        may_end_early: bool,
        by: Instant,
    ) -> Result<Vec<(Key, Version)>, Unknown> {
        let mut scan = self.bucket.pass(filter, Values::Without, by).await?;
        let (mut found, mut left) = (Vec::new(), scan.to_deliver());
        while left > 0 {
            // The last keys may have been purged since the broker counted them.
            let until = if may_end_early { by.min(self.bucket.env().now() + SILENCE_MAX) } else { by };
            let delivery = match scan.next(until).await {
                Err(Unknown { cause: Cause::Timeout, .. }) if until < by => break,
                delivery => delivery?,
            };
            // Senders may be faster than the scan.
            left = delivery.pending.min(left - 1);
            // A slice of the broker's message would keep its whole buffer.
            let value = delivery.version.value.as_ref().map(|_| bytes::Bytes::new());
            found.extend(delivery.key.map(|key| (key, Version { value, ..delivery.version })));
        }
        Ok(found)
    }
}

/// Drops what a stale replica still has after its removal.
fn keep_named(found: &mut Vec<(Key, Version)>, index: &Index) {
    let named = index.named_of(found.iter().map(|(key, _)| key.clone()).collect());
    let mut named: HashSet<Key> = named.into_iter().collect();
    found.retain(|(key, _)| named.remove(key));
}

fn id_of(key: &Key) -> Option<String> {
    key.segments().nth(2)
}
