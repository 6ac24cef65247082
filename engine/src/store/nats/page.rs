//! Chooses the requests for a page of a whole bucket.
//!
//! A page is usually one batch. But for each batch of a stream with gaps, the broker visits every key, which blocks the connection
//! for seconds at millions of keys. A large bucket is therefore read from a consumer, or in a *walk*: concurrent requests for
//! single records.
//!
//! Uses [`crate::jetstream`]. See "Reading by sequence" in `docs/internals/listings.md`. Tests: in this file, and
//! `tests/tests/cluster/sizes.rs`.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::jetstream::requests::DRAIN_BYTES;
use coordproto::key::KeyFilter;
use coordproto::listing::{StreamHead, StreamTail};
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};

use super::NatsBucket;
use crate::env::Instant;
use crate::jetstream::{RecordBatch, StreamRecord};
use crate::store::Bucket;
use crate::store::listing::cursor::PAGE_RECORDS;

/// A broker visits this many keys in about the time that single requests need for a page.
const VISITED_KEYS_MAX: u64 = 100_000;

/// About how long a broker needs to visit one key.
const VISIT_NANOS: u64 = 250;

/// A walk of one page takes 30 serial round trips, which is the time of this many writes.
const WALK_WRITES: u32 = 10;

/// A walk whose round trips take less than this is always used, because the brokers' work on it takes that long anyway.
const WALK_TIME_MIN: Duration = Duration::from_millis(100);

/// The most changes that are read one by one. Their replies of up to 1 MiB must fit the broker's 64 MiB for a connection.
const SINGLE_CHANGES_MAX: u64 = 48;

/// One more request costs about as much as a batch's count of this many records.
const COUNTED_PER_REQUEST: u64 = 200;

/// Single requests reach all replicas. After this time one of them is slow, and a batch follows.
const SINGLE_CHANGES_TIMEOUT: Duration = Duration::from_millis(50);

/// How often single requests go on after a stale reply. A batch needs only one current replica.
const SINGLE_CHANGES_ROUNDS: usize = 3;

/// With a gap in the sequence, the broker visits all keys for each batch.
fn has_gaps(head: &StreamHead) -> bool {
    head.stream.last_seq.saturating_sub(head.first_seq) >= head.stream.records
}

/// The result of [`walk_page`].
struct WalkedPage {
    records: Vec<StreamRecord>,
    /// About how many records follow. `None` if only a batch can show that.
    pending: Option<u64>,
}

/// Walks about `max_records` records after sequence `after`. The leader's last sequence is `last` at first, and
/// `last_seq` reads it again.
///
/// A missing record may have a replacement beyond `last`. So the bucket ends only with a round that has every sequence up to it.
async fn walk_page<L, W>(
    mut after: u64,
    mut last: u64,
    max_records: usize,
    has_time: impl Fn() -> bool,
    last_seq: impl Fn() -> L,
    walk: impl Fn(u64, usize) -> W,
) -> Result<WalkedPage, Unknown>
where
    L: Future<Output = Result<u64, Unknown>>,
    W: Future<Output = Result<Vec<StreamRecord>, Unknown>>,
{
    let mut page = Vec::new();
    while after < last {
        let records = walk(after, (last - after).min(max_records as u64) as usize).await?;
        let Some(reached) = records.last().map(|record| record.revision) else { break };
        let is_end = reached >= last && reached - after == records.len() as u64;
        page.extend(records);
        let rest = last.saturating_sub(reached);
        let bytes = page.iter().map(|record| record.value.len()).sum::<usize>();
        let is_full = page.len() >= 3 * max_records || bytes >= DRAIN_BYTES / 2;
        if is_end || rest > max_records as u64 || (is_full && rest > 0) {
            return Ok(WalkedPage { records: page, pending: Some(rest) });
        } else if is_full || !has_time() {
            break;
        }
        after = reached;
        last = last_seq().await?;
    }
    // If `last` is below the page's end, a deposed leader has answered, which does not prove the end of the bucket.
    let pending = if after == last { Some(0) } else { None };
    Ok(WalkedPage { records: page, pending })
}

/// The records after `after` and up to `last` at least. `None` if a replica stays stale.
async fn read_singly<F>(
    mut after: u64,
    last: u64,
    each: impl Fn(u64) -> F,
) -> Result<Option<Vec<StreamRecord>>, Unknown>
where
    F: Future<Output = Result<Vec<StreamRecord>, Unknown>>,
{
    let mut records = Vec::new();
    for _ in 0..SINGLE_CHANGES_ROUNDS {
        records.extend(each(after).await?);
        after = records.last().map_or(after, |record| record.revision);
        if after >= last {
            return Ok(Some(records));
        }
    }
    Ok(None)
}

impl NatsBucket {
    /// Implements [`Bucket::page_after`]. Boxed, because the futures of its callers are near the compiler's limit of depth.
    pub(super) fn read_page(
        &self,
        after: u64,
        max_records: usize,
        by: Instant,
    ) -> BoxFuture<'_, Result<StreamTail, Unknown>> {
        Box::pin(async move {
            let keys = self.notes().records();
            let began = self.env().now();
            let batch_time = Duration::from_nanos(keys.saturating_mul(VISIT_NANOS));
            if keys > VISITED_KEYS_MAX
                && self.jetstream.distance().transit() * WALK_WRITES < batch_time.max(WALK_TIME_MIN)
                && let Some(head) = self.head(by).await?.filter(has_gaps)
            {
                let has_time = || self.env().now() < by.min(began + batch_time);
                let last_seq = || self.stream_state(self.deadline()).map_ok(|stream| stream.last_seq).boxed();
                let walk = |after, max_records| self.jetstream.walk(&self.stream, after, max_records, by).boxed();
                let WalkedPage { mut records, pending } =
                    walk_page(after, head.stream.last_seq, max_records, has_time, last_seq, walk).await?;
                let after = records.last().map_or(after, |record| record.revision);
                let pending = match pending {
                    Some(pending) => pending,
                    None => {
                        let rest = self.batch_after(">", after, max_records, self.deadline()).await?;
                        records.extend(rest.records);
                        rest.pending
                    }
                };
                return Ok(self.tail_of(records, pending));
            }
            self.tail(&KeyFilter::every(), after, max_records, by).await
        })
    }

    /// Reads a few changes of a large bucket one by one, because the broker counts all records for a batch.
    pub(super) fn read_changes(
        &self,
        after: u64,
        last: u64,
        max_records: usize,
        by: Instant,
    ) -> BoxFuture<'_, Result<StreamTail, Unknown>> {
        Box::pin(async move {
            let single_changes_max =
                (self.notes().records() / COUNTED_PER_REQUEST).min(SINGLE_CHANGES_MAX).min(max_records as u64);
            let slow_at = by.min(self.env().now() + self.jetstream.distance().allow(SINGLE_CHANGES_TIMEOUT, 1));
            if self.reads_by_sequence
                && (1..=single_changes_max).contains(&last.saturating_sub(after))
                && let each =
                    read_singly(after, last, |after| self.jetstream.next_each(&self.stream, after, last).boxed())
                && let Ok(Ok(Some(records))) = self.env().within(slow_at, each).await
            {
                return Ok(self.tail_of(records, 0));
            }
            self.tail(&KeyFilter::every(), after, max_records, by).await
        })
    }

    /// How much longer a request may take for which the broker visits all keys: four times what that visit should take.
    pub(super) fn counting_time(&self) -> Duration {
        let visited = self.notes().records().saturating_sub(VISITED_KEYS_MAX);
        Duration::from_nanos(visited.saturating_mul(4 * VISIT_NANOS))
    }

    /// Reads one batch, and how many records follow it. An early resend would make the broker visit all keys again.
    pub(super) fn batch_after<'a>(
        &'a self,
        subject: &'a str,
        after: u64,
        max_records: usize,
        by: Instant,
    ) -> impl Future<Output = Result<RecordBatch, Unknown>> + Send + 'a {
        let counting_time = if subject == ">" { self.counting_time() } else { Duration::ZERO };
        self.jetstream.next_many(&self.stream, subject, after, max_records, counting_time, by)
    }

    /// Implements [`Bucket::first_pages`] with one consumer, so that the broker visits the keys only once. The caller reads the
    /// rest in pages, so a failure costs only time.
    pub(super) fn stream_pages<'a>(
        &'a self,
        take: &'a mut (dyn FnMut(StreamTail) + Send),
        by: Instant,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if !self.keeps_one_revision || self.notes().records() <= VISITED_KEYS_MAX {
                return;
            }
            let mut page = Vec::new();
            let collect = |record| {
                page.push(record);
                if page.len() == PAGE_RECORDS {
                    take(self.tail_of(std::mem::take(&mut page), 1));
                }
            };
            if let Err(unknown) = self.jetstream.drain_while(&self.stream, ">", by, |_, _| Ok(()), collect).await {
                tracing::debug!(%unknown, "first_pages_interrupted");
            }
            take(self.tail_of(page, 1));
        })
    }

    pub(super) fn tail_of(&self, records: Vec<StreamRecord>, pending: u64) -> StreamTail {
        let delivered = records.len();
        let entries: Vec<_> = records.into_iter().filter_map(|record| self.entry(record)).collect();
        let others = (delivered - entries.len()) as u64;
        StreamTail::new(entries, others, pending)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    /// The revisions of a page and its rest. The leader's last sequence is 3, and grows by `growth` in each round.
    async fn page(growth: u64, max_records: usize, exists: impl Fn(&u64) -> bool) -> (Vec<u64>, Option<u64>) {
        let last = Cell::new(3);
        let time = jiff::Timestamp::UNIX_EPOCH;
        let record = |revision| StreamRecord { subject: "k".into(), revision, time, value: "v".into(), marker: None };
        let has_time = || last.get() < 20;
        let last_seq = || ready(Ok(last.replace(last.get() + growth) + growth));
        let walk = |after: u64, max_records| {
            ready(Ok((after + 1..=last.get()).filter(&exists).take(max_records).map(record).collect()))
        };
        let WalkedPage { records, pending: rest } =
            walk_page(0, 3, max_records, has_time, last_seq, walk).await.unwrap();
        (records.iter().map(|record| record.revision).collect(), rest)
    }

    #[tokio::test]
    async fn page_ends_the_bucket_only_with_a_round_without_a_gap() {
        assert_eq!(page(2, 99, |_| true).await, (vec![1, 2, 3], Some(0)));
        assert_eq!(page(0, 99, |seq| *seq != 2).await, (vec![1, 3], Some(0)));
        assert_eq!(page(2, 99, |seq| *seq != 2).await, (vec![1, 3, 4, 5], Some(0)));
        assert_eq!(page(2, 1, |_| true).await, (vec![1], Some(2)));
    }

    #[tokio::test]
    async fn page_leaves_constant_rewrites_and_stale_replicas_to_a_batch() {
        for (max_records, last) in [(99, 21), (2, 11)] {
            assert_eq!(page(2, max_records, |seq| seq % 2 == 1).await, ((1..=last).step_by(2).collect(), None));
        }
        assert_eq!(page(0, 99, |seq| *seq < 3).await, (vec![1, 2], None));
    }

    #[tokio::test]
    async fn single_requests_give_up_if_stale_replies_keep_cutting_them_short() {
        let time = jiff::Timestamp::UNIX_EPOCH;
        let one = async |after: u64| {
            Ok(vec![StreamRecord { subject: "k".into(), revision: after + 1, time, value: "v".into(), marker: None }])
        };
        for (last, read) in [(13, Some(3)), (14, None)] {
            assert_eq!(read_singly(10, last, one).await.unwrap().map(|records| records.len()), read);
        }
    }
}
