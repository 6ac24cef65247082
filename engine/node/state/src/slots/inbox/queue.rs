//! Reads a seat's deliveries from the oldest on, at a cost that does not grow with their number.
//!
//! An index names every key, and has no order. So one scan orders a long queue, and the holder keeps that order, with the
//! sizes that it has seen. Tests: `queue/tests.rs`, `tests/src/cases/journal.rs`.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{KeyIndex, KeyVersion};
use coordproto::record::keyed::KeyedRecord;
use engine::env::Instant;
use engine::slots::table::Row;
use engine::store::listing::LIST_TIMEOUT;
use engine::store::{BatchRead, Bucket, KeyScan, ScanValues, Store, operation};
use nodeproto::lanes::Lane;
use nodeproto::record::delivery::{DeadLetter, Failures, Waiting};

use super::backlog::{Backlog, Queued, id_of, next_read};
use super::{Inbox, UNSIZED_AT_ONCE};

/// A read of more deliveries of unknown size waits for its process's other such reads, because each may have 1 MiB.
const SMALL_READ: usize = 2;

/// Above this many bytes, a scan finds the order of a short queue at a lower cost than its remaining values do.
const UNORDERED_BYTES_MAX: usize = 2 << 20;

/// How long a scan waits for its next key.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The oldest deliveries of a seat.
#[derive(Debug)]
pub struct Front {
    /// The oldest first.
    pub deliveries: Vec<Row<Waiting>>,
    /// Whether the seat had no others.
    pub is_all: bool,
    /// With `is_all`: the seat had no other delivery up to this revision.
    pub through: u64,
}

impl<S: Store> Inbox<S> {
    /// The oldest deliveries of a seat: at most `limit`, in at most `bytes`. The first one may be larger.
    ///
    /// It leaves out the `skipped` conversations. It reads each of their deliveries once, so call it again after an empty
    /// result without [`Front::is_all`].
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown, also when one of them cannot be read.
    pub async fn front(
        &self,
        seat: &str,
        skipped: &BTreeSet<Lane>,
        backlog: &mut Backlog,
        limit: usize,
        bytes: usize,
    ) -> Result<Front, Error> {
        operation::list(&self.slot, async {
            let filter = Waiting::of(seat)?;
            let by = self.bucket.env().now() + LIST_TIMEOUT;
            let read = async {
                let known = backlog.queue.iter().filter(|it| !it.is_in(skipped)).take(limit).count();
                if (known == 0 || backlog.is_short && known < limit)
                    && let Some(front) = self.refresh(&filter, skipped, backlog, (limit, bytes), by).await?
                {
                    return Ok(front);
                }
                let open = Vec::from_iter(backlog.queue.iter().filter(|it| !it.is_in(skipped)).take(limit));
                let mut found = Vec::new();
                let mut asked = 0;
                loop {
                    let (keys, without_size) = next_read(&open[asked..], bytes_of(&found), bytes);
                    if keys.is_empty() {
                        break;
                    }
                    found.extend(self.read_rows(&filter, &keys, without_size, backlog.seq, by).await?);
                    asked += keys.len();
                }
                let (deliveries, learned) = self.fitting(found, skipped, bytes)?;
                backlog.learn(skipped, asked, learned);
                Ok(Front { deliveries, is_all: false, through: 0 })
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
        operation::list(&self.slot, async {
            let filter = Waiting::of(seat)?;
            let told = |unknown: Unknown| unknown.during("waiting", filter.as_str());
            let failed = Failures::key_of(seat)?;
            let copy = self
                .bucket
                .read_batch(&[filter.as_str(), failed.as_str()], self.bucket.deadline())
                .await
                .map_err(told)?;
            let BatchRead::Whole(copy) = copy else { return Ok(None) };
            let live = copy.entries.into_iter().filter_map(|(key, version)| Some((key, Row::live(Some(version))?)));
            let (counted, mut found): (Vec<(Key, Row)>, Vec<_>) = live.partition(|(key, _)| *key == failed);
            found.retain(|(_, row)| row.revision > after);
            if let Some((key, row)) = counted.first() {
                let Ok(failures) = Failures::decode(key, &row.record) else { return Ok(None) };
                if found
                    .iter()
                    .any(|(key, _)| id_of(key).is_some_and(|id| failures.deliveries().any(|first| first == id)))
                {
                    return Ok(None);
                }
            }
            let fits = found.len() <= limit && bytes_of(&found) <= bytes;
            if !fits || !found.iter().any(|(_, row)| row.revision == announced) {
                return Ok(None);
            }
            found.sort_unstable_by_key(|(_, row)| row.revision);
            let through = found.last().map_or(announced, |(_, row)| row.revision);
            let deliveries =
                found.into_iter().map(|(key, row)| self.decode::<Waiting>(&key, row)).collect::<Result<_, _>>();
            Ok(Some(Front { deliveries: deliveries.map_err(told)?, is_all: true, through }))
        })
        .no_if(Option::is_none)
        .await
    }

    /// The ids of a seat's deliveries, the oldest first. Above 100,000, a stale replica may lack the newest.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown.
    pub async fn waiting_ids(&self, seat: &str) -> Result<Vec<String>, Error> {
        operation::list(&self.slot, async { self.ids(&Waiting::of(seat)?).await }).await
    }

    /// The ids of a seat's dead letters, the oldest first.
    ///
    /// # Errors
    /// As [`Inbox::waiting_ids`].
    pub async fn dead_ids(&self, seat: &str) -> Result<Vec<String>, Error> {
        operation::list(&self.slot, async { self.ids(&DeadLetter::of(seat)?).await }).await
    }

    async fn ids(&self, filter: &KeyFilter) -> Result<Vec<String>, Error> {
        let by = self.bucket.env().now() + LIST_TIMEOUT;
        let read = async {
            let index = self.index_if_short(filter, by).await?;
            if index.as_ref().is_some_and(KeyIndex::is_empty) {
                return Ok(Vec::new());
            }
            Ok(self.live(filter, index.as_ref(), by).await?.iter().filter_map(|(key, _)| id_of(key)).collect())
        };
        read.await.map_err(|unknown: Unknown| unknown.during("list", filter.as_str()).into())
    }

    /// The live keys of a class, without values, the oldest first. Without an `index`, a stale replica may lack the newest.
    pub(super) async fn live(
        &self,
        filter: &KeyFilter,
        index: Option<&KeyIndex>,
        by: Instant,
    ) -> Result<Vec<(Key, KeyVersion)>, Unknown> {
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
    pub(super) async fn index_if_short(&self, filter: &KeyFilter, by: Instant) -> Result<Option<KeyIndex>, Unknown> {
        match self.bucket.index(filter, by).await {
            Ok(index) => Ok(Some(index)),
            Err(Unknown { cause: Cause::TooMany { .. }, .. }) => Ok(None),
            Err(unknown) => Err(unknown),
        }
    }

    /// Asks the leader which deliveries wait. Returns the front of a short queue, and only orders a long one.
    async fn refresh(
        &self,
        filter: &KeyFilter,
        skipped: &BTreeSet<Lane>,
        backlog: &mut Backlog,
        (limit, bytes): (usize, usize),
        by: Instant,
    ) -> Result<Option<Front>, Unknown> {
        let index = self.index_if_short(filter, by).await?;
        let mut kept = Vec::from_iter(backlog.queue.iter().filter(|it| it.is_in(skipped)).cloned());
        if let Some(index) = index.as_ref().filter(|index| index.len() <= limit.saturating_add(kept.len())) {
            let mut others: BTreeSet<Key> = index.keys().collect();
            kept.retain(|it| others.remove(&it.key));
            if others.len() <= limit
                && let Some(found) = self.read_short(filter, &Vec::from_iter(others), index, by).await?
            {
                let (deliveries, learned) = self.fitting(found, skipped, bytes)?;
                let is_all = learned.iter().all(|it| it.lane.is_some());
                let queue = kept.into_iter().chain(learned).collect();
                *backlog = Backlog { queue, seq: index.last_seq, is_short: is_all };
                return Ok(Some(Front { deliveries, is_all, through: index.last_seq }));
            }
        }
        let (keys, seq) = self.order(filter, index.as_ref(), by).await?;
        let kept: HashMap<&Key, &Queued> = backlog.queue.iter().map(|it| (&it.key, it)).collect();
        let mut queue = Vec::new();
        let mut new = Vec::new();
        for key in keys {
            match kept.get(&key) {
                Some(known) => queue.push(Queued::clone(known)),
                None => new.push(Queued { key, size: None, lane: None }),
            }
        }
        if new.is_empty() && queue.iter().all(|it| it.is_in(skipped)) {
            // A queue that is too long for an index may also have nothing new.
            return Err(Unknown::settled("read", filter.as_str(), Cause::Stale { answered: 0, known: seq }));
        }
        *backlog = Backlog { queue: queue.into_iter().chain(new).collect(), seq, is_short: false };
        Ok(None)
    }

    /// A few deliveries of an index. `None` if they are too large to read together.
    async fn read_short(
        &self,
        filter: &KeyFilter,
        keys: &[Key],
        index: &KeyIndex,
        by: Instant,
    ) -> Result<Option<Vec<(Key, Row)>>, Unknown> {
        let mut found = Vec::new();
        for keys in keys.chunks(UNSIZED_AT_ONCE) {
            if bytes_of(&found) > UNORDERED_BYTES_MAX {
                return Ok(None);
            }
            found.extend(self.read_rows(filter, keys, keys.len(), index.last_seq, by).await?);
        }
        Ok(Some(found))
    }

    /// Those of `keys` that exist, in any order.
    async fn read_rows(
        &self,
        filter: &KeyFilter,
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

    /// The oldest of `found` outside of `skipped`, and those after it that fit into `bytes`. Also returns all, in their order.
    fn fitting(
        &self,
        mut found: Vec<(Key, Row)>,
        skipped: &BTreeSet<Lane>,
        bytes: usize,
    ) -> Result<(Vec<Row<Waiting>>, Vec<Queued>), Unknown> {
        found.sort_unstable_by_key(|(_, row)| row.revision);
        let mut deliveries = Vec::new();
        let mut learned = Vec::new();
        let mut read = 0;
        for (key, row) in found {
            let size = row.record.len();
            let mut lane = None;
            read += size;
            if read <= bytes || deliveries.is_empty() {
                let letter = self.decode::<Waiting>(&key, row)?;
                lane = Some(letter.record.conversation.clone());
                if skipped.contains(&letter.record.conversation) { read -= size } else { deliveries.push(letter) }
            }
            learned.push(Queued { key, size: Some(size), lane });
        }
        Ok((deliveries, learned))
    }

    /// Orders a long queue. What a stale replica lacks is found after the others have left.
    async fn order(
        &self,
        filter: &KeyFilter,
        index: Option<&KeyIndex>,
        by: Instant,
    ) -> Result<(Vec<Key>, u64), Unknown> {
        let mut found = self.scan(filter, index.is_some(), by).await?;
        if let Some(index) = index {
            keep_named(&mut found, index);
        }
        let known = index.map_or(0, |index| index.last_seq);
        let seq = found.last().map_or(known, |(_, last)| known.max(last.revision));
        Ok((found.into_iter().map(|(key, _)| key).collect(), seq))
    }

    /// The keys that one member has, without values, in the order of their revisions. With `may_end_early`, the
    /// caller has an index that shows what is missing.
    pub(super) async fn scan(
        &self,
        filter: &KeyFilter,
        may_end_early: bool,
        by: Instant,
    ) -> Result<Vec<(Key, KeyVersion)>, Unknown> {
        let mut scan = self.bucket.scan_keys(filter, ScanValues::Without, by).await?;
        let mut found = Vec::new();
        let mut left = scan.to_deliver();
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
            found.extend(delivery.key.map(|key| (key, KeyVersion { value, ..delivery.version })));
        }
        Ok(found)
    }
}

/// Drops what a stale replica still has after its removal.
fn keep_named(found: &mut Vec<(Key, KeyVersion)>, index: &KeyIndex) {
    let named = index.named_of(found.iter().map(|(key, _)| key.clone()).collect());
    let mut named: HashSet<Key> = named.into_iter().collect();
    found.retain(|(key, _)| named.remove(key));
}

fn bytes_of(found: &[(Key, Row)]) -> usize {
    found.iter().map(|(_, row)| row.record.len()).sum()
}
