//! Chooses how to read a page of a whole bucket: as one batch, or record by record where a batch would stall the broker.
//!
//! See "Buckets full of finished records" in `docs/internals/architecture.md`. Tests: `tests/tests/cluster/sizes.rs`.

use coordproto::answer::Unknown;
use coordproto::key::Filter;
use coordproto::listing::{Head, Tail};
use futures_util::future::BoxFuture;

use super::NatsBucket;
use crate::env::Instant;
use crate::jetstream::Record;
use crate::store::Bucket;

/// A broker visits this many keys in about the time that single requests need for a page.
const VISITED_KEYS_MAX: u64 = 100_000;

/// How much of a very large bucket is read in batches.
const LAST_SEQUENCES: u64 = 2000;

/// Whether the broker may visit all keys for a batch. It does in the first half of its files, whose end no reply shows.
fn is_batch_costly(Head { stream, first_seq, .. }: &Head, after: u64) -> bool {
    let has_gaps = stream.last_seq.saturating_sub(*first_seq) >= stream.records;
    // Large records can fill half of the files with few sequences. With millions of keys, such an error would cost seconds.
    let end = if stream.records > VISITED_KEYS_MAX * 5 { LAST_SEQUENCES } else { stream.records / 3 };
    has_gaps && stream.last_seq.saturating_sub(after) > end
}

impl NatsBucket {
    /// Boxed, because the futures of its callers are near the compiler's limit of depth.
    pub(super) fn read_page(&self, after: u64, most: usize, by: Instant) -> BoxFuture<'_, Result<Tail, Unknown>> {
        Box::pin(async move {
            if self.notes().records() > VISITED_KEYS_MAX
                && let Some(head) = self.head(by).await?.filter(|head| is_batch_costly(head, after))
            {
                let records = self.jetstream.walk(&self.stream, after, most, by).await?;
                if let Some(last) = records.last() {
                    // Only a batch can show the end of a replica.
                    let pending = head.stream.last_seq.saturating_sub(last.revision).max(1);
                    return Ok(self.tail_of(records, pending));
                }
            }
            self.tail(&Filter::every(), after, most, by).await
        })
    }

    pub(super) fn tail_of(&self, records: Vec<Record>, pending: u64) -> Tail {
        let delivered = records.len();
        let entries: Vec<_> = records.into_iter().filter_map(|record| self.version(record)).collect();
        let others = (delivered - entries.len()) as u64;
        Tail::new(entries, others, pending)
    }
}
