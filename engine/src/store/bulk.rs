//! Copies a whole bucket in pages, fills one in order, and empties one. Memory does not grow with the bucket.
//!
//! Uses the page cursor of [`listing`](super::listing). Proof: `docs/internals/cluster.md`. Tests: in this file, and `engine/node/tests/node/backup.rs`.

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{KeyVersion, PageCursor};
use futures_util::future::join_all;
use tokio::task::coop::unconstrained;

use super::listing::cursor::{RecordPage, next_page};
use super::{Bucket, ExpectedRevision, PutAnswer, WriteContent};
use crate::env::Instant;

/// The next records of a bucket in the order of revisions, removal markers included, and the cursor of the next page.
///
/// After the last page, the copy has the newest version of every key that was live at one instant during that page. It may also
/// have older versions before those, and records that were purged meanwhile.
///
/// # Errors
/// Unknown, also without a quorum. The same cursor may be used again.
pub async fn page<B: Bucket>(
    bucket: &B,
    mut cursor: PageCursor,
) -> Result<(Vec<(Key, KeyVersion)>, Option<PageCursor>), Unknown> {
    let RecordPage { entries, is_last } = next_page(bucket, &mut cursor).await?;
    let next = if is_last { None } else { Some(cursor) };
    Ok((entries, next))
}

/// Writes records without a condition, so that their revisions have their order. It starts no write after `until`.
///
/// # Errors
/// A value too large. Unknown: write all of them again, which restores their order.
pub async fn fill<B: Bucket>(bucket: &B, records: &[(Key, WriteContent)], until: Instant) -> Result<(), Error> {
    let mut stored = 0;
    while stored < records.len() {
        stored += fill_front(bucket, &records[stored..], until).await?;
    }
    Ok(())
}

/// One round of [`fill`]: sends all records together, and returns how many at the front were stored in order. That is at least
/// one, and usually all. Write the others again.
///
/// # Errors
/// As [`fill`].
pub async fn fill_front<B: Bucket>(
    bucket: &B,
    records: &[(Key, WriteContent)],
    until: Instant,
) -> Result<usize, Error> {
    // Tokio would suspend the writes beyond the task's budget, and resume them in another order.
    let sent = unconstrained(join_all(records.iter().map(|(key, write)| put(bucket, key, write, until)))).await;
    let revisions = sent.into_iter().collect::<Result<Vec<u64>, Error>>()?;
    let in_order = revisions.chunk_by(|earlier, later| earlier < later).next().unwrap_or_default();
    Ok(in_order.len())
}

async fn put<B: Bucket>(bucket: &B, key: &Key, write: &WriteContent, until: Instant) -> Result<u64, Error> {
    if bucket.env().now() > until {
        return Err(Unknown::settled("fill", bucket.name(), Cause::Timeout).into());
    }
    match bucket.put(key, write.clone(), ExpectedRevision::Any).await? {
        PutAnswer::Stored(revision) => Ok(revision),
        PutAnswer::Conflict(_) => unreachable!("it has no condition"),
    }
}

/// A sequence above all present records, and below all that are written after `until`. A purge up to it therefore spares those,
/// however late it arrives.
///
/// # Errors
/// Unknown, also when the answer comes after `until`.
pub async fn end<B: Bucket>(bucket: &B, until: Instant) -> Result<u64, Unknown> {
    let end = bucket.barrier(bucket.deadline()).await?.revision;
    if bucket.env().now() > until {
        return Err(Unknown::settled("empty", bucket.name(), Cause::Timeout));
    }
    Ok(end)
}

/// Purges all records of a bucket, but none that was written after `until`. Every later revision is above `floor`.
///
/// # Errors
/// Unknown, also when the broker has not moved the sequence. A late copy of the purge spares later records.
pub async fn empty<B: Bucket>(bucket: &B, floor: u64, until: Instant) -> Result<(), Unknown> {
    let through = end(bucket, until).await?.max(floor);
    bucket.purge_all(&KeyFilter::every(), through).await?;
    let next = bucket.barrier(bucket.deadline()).await?.revision;
    if next <= through {
        return Err(Unknown::settled("lift", bucket.name(), Cause::Stale { answered: next, known: through }));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use bytes::Bytes;
    use coordproto::slot::{INBOX, RetentionSettings};

    use super::*;
    use crate::env::Env;
    use crate::slots::BucketSettings;
    use crate::store::faulty::{BucketVerb, Fault};
    use crate::store::listing::cursor::PAGE_RECORDS;
    use crate::store::memory::{MemoryBucket, MemoryStore};
    use crate::store::scripted::ScriptedBucket;

    async fn filled(records: usize) -> MemoryBucket {
        let settings = BucketSettings { prefix: "t".into(), replicas: 1, retention: RetentionSettings::default() };
        let bucket = settings.open(&MemoryStore::new(Env::seeded(1)), &INBOX).await.unwrap();
        let records: Vec<_> = (0..records).map(|number| record(number, "old")).collect();
        fill(&bucket, &records, bucket.deadline()).await.unwrap();
        bucket
    }

    fn record(number: usize, value: &'static str) -> (Key, WriteContent) {
        (Key::parse(&format!("k{number}")).unwrap(), WriteContent::Value(value.into()))
    }

    #[tokio::test(start_paused = true)]
    async fn copy_has_keys_that_are_rewritten_ahead_of_it_and_behind_it() {
        let bucket = filled(2500).await;
        let (first, mut next) = page(&bucket, PageCursor::default()).await.unwrap();
        assert_eq!(first.len(), PAGE_RECORDS);
        let changes = [record(5, "new"), record(2000, "new"), (record(6, "").0, WriteContent::Removal)];
        fill(&bucket, &changes, bucket.deadline()).await.unwrap();
        let mut copy: BTreeMap<Key, KeyVersion> = first.into_iter().collect();
        while let Some(cursor) = next {
            let entries;
            (entries, next) = page(&bucket, cursor).await.unwrap();
            copy.extend(entries);
        }
        let values = [5, 6, 7, 2000].map(|number| copy[&record(number, "").0].value.clone());
        assert_eq!(values, [Some("new"), None, Some("old"), Some("new")].map(|value| value.map(Bytes::from)));
        assert_eq!(copy.len(), 2500);
    }

    #[tokio::test(start_paused = true)]
    async fn copy_beside_a_busy_key_follows_its_writes_or_is_unknown() {
        const STEP: Duration = Duration::from_millis(1);
        for (scan, keeps_up) in [(Fault::None, true), (Fault::Slow(STEP * 10), false)] {
            let b = ScriptedBucket::new().await;
            b.inject(BucketVerb::FullScan, [Fault::Delay(STEP * 10); 2]);
            if !keeps_up {
                b.inject(BucketVerb::Put, [Fault::Delay(STEP * 10); 1000]);
            }
            b.inject(BucketVerb::KeyScan, [scan]);
            let rewrites = async {
                for _ in 0..60_000 {
                    b.put(WriteContent::Removal).await;
                    b.raw.env().sleep(STEP).await;
                }
            };
            let copied = tokio::select! {
                copied = page(&b.faulty, PageCursor::default()) => copied,
                () = rewrites => panic!("the copy has no deadline"),
            };
            let ended = copied.map(|(_, next)| next.is_none()).map_err(|unknown| unknown.cause);
            assert_eq!(ended, if keeps_up { Ok(true) } else { Err(Cause::Timeout) });
            assert!(b.calls.lock().contains(&BucketVerb::KeyScan));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn copy_with_fewer_records_than_the_leader_is_unknown() {
        let mut skipped = PageCursor::default();
        skipped.after = 1;
        let unknown = page(&filled(3).await, skipped).await.unwrap_err();
        assert!(unknown.to_string().contains("the leader has 4"), "{unknown}");
    }

    #[tokio::test(start_paused = true)]
    async fn emptied_bucket_goes_on_above_the_floor() {
        let bucket = filled(3).await;
        empty(&bucket, 1 << 50, bucket.deadline()).await.unwrap();
        assert_eq!(page(&bucket, PageCursor::default()).await.unwrap(), (Vec::new(), None));
        assert!(bucket.barrier(bucket.deadline()).await.unwrap().revision > 1 << 50);
    }
}
