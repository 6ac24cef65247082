//! Reads a page of a stream with one request for each record, so that the broker does not count the rest.
//!
//! See "Reading by sequence" in `docs/internals/listings.md`. Tests: here, and `tests/tests/cluster/sizes.rs`.

use async_nats::{Message, Subject};
use coordproto::answer::{Landing, Unknown};
use coordproto::jetstream::direct::{self, DirectRecord};
use coordproto::jetstream::requests::{self, ApiVerb, DRAIN_BYTES};
use coordproto::jetstream::verdict::{InconclusiveReply, ReplyVerdict};
use futures_util::FutureExt;
use futures_util::future::{OptionFuture, try_join_all};

use super::batch_get::{StreamRecord, header_pairs};
use super::connection::Jetstream;
use super::counters::RequestKind;
use super::request::{OutgoingRequest, status};
use crate::env::Instant;

const OP: &str = "read by sequence";

/// How many ranges are read at once. Their replies of up to 1 MiB must fit the broker's 64 MiB for a connection.
const CONCURRENT_RANGES: usize = 48;

/// The records that a range should have. Its reading stops at `RANGE_EXCESS_FACTOR` times as many, or as many bytes.
const RANGE_RECORDS: usize = 24;
const RANGE_BYTES: usize = DRAIN_BYTES / CONCURRENT_RANGES;
const RANGE_EXCESS_FACTOR: usize = 4;

/// How many records give the first estimate of their distance and size.
const FIRST_RECORDS: usize = 5;

/// How many replies must lack a record before a page is empty. One replica may be stale.
const FIRST_ATTEMPTS: usize = 8;

impl Jetstream {
    /// About `max_records` records after sequence `after`, in their order and with none left out. Each may come from another replica.
    /// At `by`, it ends with the records that it has.
    pub(crate) async fn walk(
        &self,
        stream: &str,
        after: u64,
        max_records: usize,
        by: Instant,
    ) -> Result<Vec<StreamRecord>, Unknown> {
        let subject = self.subject(OP, stream, |into| requests::stream_subject(into, ApiVerb::DirectGet, stream))?;
        walk(after, |read| read < max_records && self.env().now() < by, |after| self.next_one(stream, &subject, after))
            .await
    }

    /// The first records after sequence `after`, with none left out. It asks for each sequence up to `last` at once.
    pub(crate) async fn next_each(&self, stream: &str, after: u64, last: u64) -> Result<Vec<StreamRecord>, Unknown> {
        let subject = self.subject(OP, stream, |into| requests::stream_subject(into, ApiVerb::DirectGet, stream))?;
        let replies = Vec::from_iter((after..last).map(|after| self.next_one(stream, &subject, after)));
        Ok(chain(after, try_join_all(replies).await?))
    }

    async fn next_one(&self, stream: &str, subject: &Subject, after: u64) -> Result<Option<StreamRecord>, Unknown> {
        let payload = self.router().write_to_block(|into| requests::next_one(into, after));
        let request = OutgoingRequest {
            kind: RequestKind::Direct,
            op: OP,
            resource: stream,
            subject: subject.clone(),
            headers: None,
            payload,
            by: self.deadline(),
        };
        let judge = |message: &Message| {
            let headers = message.headers.as_ref().into_iter().flat_map(header_pairs);
            let record = |DirectRecord { subject, revision, time, marker, .. }: DirectRecord<'_>| StreamRecord {
                subject: subject.into(),
                revision,
                time,
                value: message.payload.clone(),
                marker,
            };
            match direct::next_one((stream, after), status(message), message.description.as_deref(), headers) {
                Ok(found) => ReplyVerdict::Final(Ok(found.map(record))),
                Err(cause) => ReplyVerdict::Wait(Err(InconclusiveReply { cause, landing: Landing::Settled })),
            }
        };
        self.send_request(request, judge).await
    }
}

/// Links the replies for `after` and the following sequences. It ends where a stale replica has answered.
fn chain(after: u64, replies: Vec<Option<StreamRecord>>) -> Vec<StreamRecord> {
    let mut records: Vec<StreamRecord> = Vec::new();
    for (asked, reply) in (after..).zip(replies) {
        if records.last().map_or(after, |record| record.revision) == asked {
            records.extend(reply);
        }
    }
    records
}

fn size_of_records(records: &[StreamRecord]) -> usize {
    records.iter().map(|record| record.subject.len() + record.value.len()).sum()
}

/// Follows the records from `after` to the first one at `end` or beyond. It may stop earlier.
async fn read_range<F>(
    mut after: u64,
    end: u64,
    max_records: usize,
    next: &impl Fn(u64) -> F,
) -> Result<Vec<StreamRecord>, Unknown>
where
    F: Future<Output = Result<Option<StreamRecord>, Unknown>>,
{
    let mut records = Vec::new();
    while after < end && records.len() < max_records && size_of_records(&records) < RANGE_BYTES * RANGE_EXCESS_FACTOR {
        let Some(record) = next(after).await? else { break };
        after = record.revision;
        records.push(record);
    }
    Ok(records)
}

/// How many sequences a range should have, if its records are like these.
fn range_width(recent: &[StreamRecord]) -> u64 {
    let mut distances = Vec::from_iter(recent.windows(2).map(|pair| pair[1].revision - pair[0].revision));
    distances.sort_unstable();
    let records = (RANGE_BYTES * recent.len() / size_of_records(recent).max(1)).clamp(1, RANGE_RECORDS);
    distances.get(distances.len() / 2).map_or(1, |median| median.saturating_mul(records as u64))
}

/// Reads a page in rounds. `next` returns the record after a sequence, and `wants_more` gets the number of records so far.
///
/// Each request needs the revision of the record before it, so a single chain would take one round trip for each record. A round
/// therefore cuts the next sequences into ranges, and follows a chain in each. The previous round gives the width of the ranges.
async fn walk<F>(
    after: u64,
    wants_more: impl Fn(usize) -> bool,
    next: impl Fn(u64) -> F,
) -> Result<Vec<StreamRecord>, Unknown>
where
    F: Future<Output = Result<Option<StreamRecord>, Unknown>>,
{
    let mut page = Vec::new();
    // Where the records of the latest round begin in the page.
    let mut round_start = 0;
    for _ in 0..FIRST_ATTEMPTS {
        page = read_range(after, u64::MAX, FIRST_RECORDS, &next).await?;
        if !page.is_empty() {
            break;
        }
    }
    // Under overload, flow control sends one request at a time. A page then ends early.
    let next_if_in_time =
        |after| OptionFuture::from(wants_more(0).then(|| next(after))).map(|read| read.unwrap_or(Ok(None)));
    while let [.., last] = &page[round_start..]
        && wants_more(page.len())
        && size_of_records(&page) < DRAIN_BYTES / 2
    {
        let recent = &page[round_start.saturating_sub(1)..];
        let from = last.revision;
        let width = range_width(recent);
        let ranges = (DRAIN_BYTES * recent.len() / size_of_records(recent).max(1)).clamp(1, CONCURRENT_RANGES) as u64;
        let start = |range: u64| from.saturating_add(width.saturating_mul(range));
        let reads = (0..ranges).map(|range| {
            read_range(start(range), start(range + 1), RANGE_RECORDS * RANGE_EXCESS_FACTOR, &next_if_in_time)
        });
        let read = try_join_all(Vec::from_iter(reads)).await?;
        let mut reached = from;
        round_start = page.len();
        for (range, records) in (0..).zip(read) {
            // After a range that stopped early, the next one would leave a gap.
            if reached < start(range) || size_of_records(&page) >= DRAIN_BYTES {
                break;
            }
            page.extend(records.into_iter().filter(|record| record.revision > reached));
            reached = page.last().map_or(reached, |record| record.revision);
        }
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;

    use super::*;

    /// Reads all pages, and returns the requests for each record. Every `stale`th request meets a replica without records.
    async fn requests(stored: &[u64], size: usize, stale: usize) -> f64 {
        let value = Bytes::from(vec![0; size]);
        let asked = Cell::new(0_usize);
        let mut read = Vec::new();
        let next = |after| {
            asked.set(asked.get() + 1);
            let found =
                stored.get(stored.partition_point(|at| *at <= after)).filter(|_| !asked.get().is_multiple_of(stale));
            let record = |&revision| StreamRecord {
                subject: "s".into(),
                revision,
                time: jiff::Timestamp::UNIX_EPOCH,
                value: value.clone(),
                marker: None,
            };
            std::future::ready(Ok(found.map(record)))
        };
        while read.last() != stored.last() {
            let page = walk(read.last().copied().unwrap_or(0), |read| read < 1000, next).await.unwrap();
            assert!(!page.is_empty() && size_of_records(&page) <= DRAIN_BYTES * 3 / 2);
            read.extend(page.iter().map(|record| record.revision));
        }
        assert_eq!(read, stored);
        asked.get() as f64 / stored.len() as f64
    }

    #[tokio::test]
    async fn walk_reads_each_record_once_with_few_requests() {
        let env = crate::env::Env::seeded(1);
        let distances: [&dyn Fn(u64) -> u64; 4] =
            [&|_| 1, &|_| 1 + env.below(1000), &|nth| if nth.is_multiple_of(300) { 1 << 30 } else { 1 }, &|nth| {
                if (nth / 2500).is_multiple_of(2) { 500 } else { 1 }
            }];
        for (kind, distance) in distances.into_iter().enumerate() {
            let mut stored = vec![1 << 50];
            (0..10_000).for_each(|nth| stored.push(stored[nth] + distance(nth as u64)));
            for size in [100, 20_000, 1 << 20] {
                let each = requests(&stored, size, usize::MAX).await;
                assert!(each < if kind == 0 { 1.3 } else { 3.0 }, "{kind}, {size} bytes: {each}");
            }
            requests(&stored, 100, 317).await;
            requests(&stored[..300], 100, 3).await;
        }
    }

    #[test]
    fn chain_passes_a_replaced_sequence_and_ends_at_a_stale_reply() {
        let time = jiff::Timestamp::UNIX_EPOCH;
        let record = |revision| StreamRecord { subject: "k".into(), revision, time, value: "v".into(), marker: None };
        let replies = [Some(11), Some(13), Some(13), Some(14), None, Some(16)].map(|reply| reply.map(record));
        assert_eq!(Vec::from_iter(chain(10, replies.into()).iter().map(|record| record.revision)), [11, 13, 14]);
    }
}
