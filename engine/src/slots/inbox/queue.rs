//! Reads a seat's deliveries from the oldest on, at a cost that does not grow with their number.
//!
//! An index names every key, and has no order. So one scan orders a long queue, and the holder keeps that order, with the
//! sizes that it has seen. Tests: `queue/tests.rs`, `tests/src/cases/journal.rs`.

#[cfg(test)]
mod tests;

use std::collections::{HashSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Filter, Key};
use coordproto::listing::{Index, Version};
use coordproto::record::delivery::{DeadLetter, FailedTurns, Waiting};
use coordproto::record::keyed::Keyed;

use super::{Inbox, Letter, UNSIZED_AT_ONCE};
use crate::env::Instant;
use crate::slots::table::Row;
use crate::store::listing::LIST_WITHIN;
use crate::store::{Bucket, Copy, KeyScan, Store, Values, operation};

/// A read of more deliveries of unknown size waits for its process's other such reads, because each may have 1 MiB.
const SMALL_READ: usize = 2;

/// Above this many bytes, a scan finds the order of a short queue at a lower cost than its remaining values do.
const UNORDERED_BYTES_MAX: usize = 2 << 20;

/// How long a scan waits for its next key.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The order of an inbox that needs several turns, as the seat's holder remembers it.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Backlog {
    /// Each with the size of its record, once it was read.
    keys: VecDeque<(Key, Option<usize>)>,
    /// A sequence of the stream at which all of them were stored.
    seq: u64,
}

impl Backlog {
    /// Forgets a delivery that left the inbox.
    pub fn forget(&mut self, id: &str) {
        if let Some(position) = self.keys.iter().position(|(key, _)| id_of(key).is_some_and(|known| known == id)) {
            self.keys.remove(position);
        }
        if self.keys.is_empty() {
            *self = Backlog::default();
        }
    }

    /// The keys at these positions that may still fit into `bytes` after `read`, and how many of them have no known size.
    fn next_read(&self, positions: Range<usize>, mut read: usize, bytes: usize) -> (Vec<Key>, usize) {
        let (mut keys, mut without_size) = (Vec::new(), 0);
        for (key, size) in self.keys.iter().take(positions.end).skip(positions.start) {
            let is_first = read == 0;
            read += size.unwrap_or(1);
            if (read > bytes && !is_first) || without_size == UNSIZED_AT_ONCE {
                break;
            }
            without_size += usize::from(size.is_none());
            keys.push(key.clone());
        }
        (keys, without_size)
    }

    /// Replaces the first `asked` keys by those that a read found.
    fn learn(&mut self, asked: usize, found: &[(Key, Row)]) {
        self.keys.drain(..asked);
        for (key, row) in found.iter().rev() {
            self.keys.push_front((key.clone(), Some(row.record.len())));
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
                    if let Some(index) = index.as_ref().filter(|index| index.len() <= limit)
                        && let Some(found) = self.read_short(&filter, index, by).await?
                    {
                        let letters = self.fitting(&found, bytes)?;
                        let is_all = letters.len() == found.len();
                        if !is_all {
                            backlog.seq = index.last_seq;
                            backlog.learn(0, &found);
                        }
                        return Ok(Front { letters, is_all, through: index.last_seq });
                    }
                    *backlog = self.order(&filter, index.as_ref(), by).await?;
                }
                let (mut found, mut asked) = (Vec::new(), 0);
                loop {
                    let (keys, without_size) = backlog.next_read(asked..limit, bytes_of(&found), bytes);
                    if keys.is_empty() {
                        break;
                    }
                    found.extend(self.read_rows(&filter, &keys, without_size, backlog.seq, by).await?);
                    asked += keys.len();
                }
                found.sort_unstable_by_key(|(_, row)| row.revision);
                backlog.learn(asked, &found);
                Ok(Front { letters: self.fitting(&found, bytes)?, is_all: false, through: 0 })
            };
            let front: Result<Front, Unknown> = read.await;
            if front.is_err() && self.bucket.may_be_lost(backlog.seq) {
                // After the store went back to an older copy, every replica is stale for this sequence.
                *backlog = Backlog::default();
            }
            Ok(front.map_err(|unknown| unknown.during("waiting", filter.as_str()))?)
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
            let fits = found.len() <= limit && bytes_of(&found) <= bytes;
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

    /// All deliveries of a short queue, the oldest first. `None` if they are too large to read together.
    async fn read_short(
        &self,
        filter: &Filter,
        index: &Index,
        by: Instant,
    ) -> Result<Option<Vec<(Key, Row)>>, Unknown> {
        let (keys, mut found): (Vec<Key>, _) = (index.keys().collect(), Vec::new());
        for keys in keys.chunks(UNSIZED_AT_ONCE) {
            if bytes_of(&found) > UNORDERED_BYTES_MAX {
                return Ok(None);
            }
            found.extend(self.read_rows(filter, keys, keys.len(), index.last_seq, by).await?);
        }
        found.sort_unstable_by_key(|(_, row)| row.revision);
        Ok(Some(found))
    }

    /// Those of `keys` that exist, in any order.
    async fn read_rows(
        &self,
        filter: &Filter,
        keys: &[Key],
        without_size: usize,
        seq: u64,
        by: Instant,
    ) -> Result<Vec<(Key, Row)>, Unknown> {
        let _alone = if without_size > SMALL_READ {
            let alone = self.bucket.env().within(by, self.large_read.lock()).await;
            Some(alone.map_err(|_late| Unknown::settled("read", filter.as_str(), Cause::Timeout))?)
        } else {
            None
        };
        let found = self.bucket.since(filter, keys, seq, by).await?.into_iter();
        Ok(found.filter_map(|(key, version)| Some((key, Row::live(Some(version))?))).collect())
    }

    /// The first of `found`, and those after it that fit into `bytes`.
    fn fitting(&self, found: &[(Key, Row)], bytes: usize) -> Result<Vec<Letter<Waiting>>, Unknown> {
        let (mut letters, mut read) = (Vec::new(), 0);
        for (key, row) in found {
            read += row.record.len();
            if read <= bytes || letters.is_empty() {
                letters.push(Letter::decode(&self.bucket, key, row.clone())?);
            }
        }
        Ok(letters)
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
        Ok(Backlog { keys: found.into_iter().map(|(key, _)| (key, None)).collect(), seq })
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

fn bytes_of(found: &[(Key, Row)]) -> usize {
    found.iter().map(|(_, row)| row.record.len()).sum()
}

fn id_of(key: &Key) -> Option<String> {
    key.segments().nth(2)
}
