//! Reads the values of known keys in batches. A batch is one batched direct get, which any replica may answer.
//!
//! That replica may be stale, so each reply must show its [`RequiredFreshness`]. Even a fresh reply does not prove that a missing key
//! is deleted: a replica that catches up from a snapshot drops old values before it gets the new ones. [`resolve_missing`]
//! therefore asks again, until a replica has the key or a later index lacks it.
//!
//! Uses [`Bucket::read_batch`] and [`Bucket::paged_index`]. Tests: in this file, and those of [`super`].

use std::collections::HashSet;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{CollectedRecords, KeyIndex, KeyVersion, prove};
use futures_util::stream::{FuturesUnordered, TryStreamExt};

use super::{STALE_TRIES_MAX, unknown, wait_for_catch_up, within_deadline};
use crate::env::Instant;
use crate::store::{Barrier, BatchRead, Bucket, ReplicaSnapshot};

/// Keys in one batch. The broker accepts 1,024, the barrier included.
pub(super) const BATCH_KEYS: usize = 1000;

/// The most concurrent batches of one listing.
const CONCURRENT_BATCHES_MAX: usize = 4;

/// After a reply that takes longer, a listing sends fewer batches at once. On busy brokers, large replies delay renewals.
pub(super) const SLOW_BATCH_TIME: Duration = Duration::from_millis(50);

/// What a replica's reply must show to count as fresh.
#[derive(Clone, Copy)]
pub(super) enum RequiredFreshness<'a> {
    /// The reply contains this barrier's key, at its revision or later.
    Barrier(&'a Barrier),
    /// The replica has applied this sequence.
    Sequence(u64),
}

impl RequiredFreshness<'_> {
    /// A fresh reply reflects all writes up to this sequence.
    fn sequence(self) -> u64 {
        match self {
            RequiredFreshness::Barrier(barrier) => barrier.revision,
            RequiredFreshness::Sequence(sequence) => sequence,
        }
    }

    fn check(self, reply: &ReplicaSnapshot) -> Result<(), Cause> {
        match (self, reply.last_seq) {
            (RequiredFreshness::Barrier(barrier), _) => prove(&reply.entries, &barrier.key, barrier.revision),
            (RequiredFreshness::Sequence(known), Some(answered)) if answered < known => {
                Err(Cause::Stale { answered, known })
            }
            // An empty reply has no sequence, but contains nothing stale either.
            (RequiredFreshness::Sequence(_), _) => Ok(()),
        }
    }
}

/// The result of [`resolve_missing`].
pub(super) struct ResolvedKeys {
    /// The keys that a fresh replica has.
    pub(super) found: Vec<(Key, KeyVersion)>,
    /// All other keys are proved absent up to this sequence: that of the earliest index that lacked one.
    pub(super) absent_through: u64,
}

/// Implements [`Bucket::since`].
pub(in crate::store) async fn read_since<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    keys: &[Key],
    seq: u64,
    by: Instant,
) -> Result<Vec<(Key, KeyVersion)>, Unknown> {
    let resolved = Box::pin(resolve_missing(bucket, filter, keys.to_vec(), RequiredFreshness::Sequence(seq), by));
    Ok(within_deadline(bucket, filter, by, resolved).await?.found)
}

/// The versions under `keys` after a new barrier, in two requests. Only for records that are never overwritten: a replica that
/// has the barrier can lack the others.
pub(crate) async fn written_once<B: Bucket>(bucket: &B, keys: &[&str]) -> Result<Vec<(Key, KeyVersion)>, Unknown> {
    let barrier = bucket.barrier(bucket.deadline()).await?;
    let found = read_batches(bucket, keys, RequiredFreshness::Barrier(&barrier), bucket.deadline()).await?;
    for (key, version) in &found {
        bucket.notes().saw(key, version.revision, bucket.env().now());
    }
    Ok(found)
}

/// For each of the `missing` keys, finds a fresh version or proves that there is none.
pub(super) async fn resolve_missing<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    mut missing: Vec<Key>,
    freshness: RequiredFreshness<'_>,
    by: Instant,
) -> Result<ResolvedKeys, Unknown> {
    let mut found = Vec::with_capacity(missing.len());
    let mut absent_through = None::<u64>;
    for tries in 0..STALE_TRIES_MAX {
        wait_for_catch_up(bucket, tries).await;
        let names: Vec<&str> = missing.iter().map(Key::as_str).collect();
        let entries = read_batches(bucket, &names, freshness, by).await?;
        let delivered: HashSet<&Key> = entries.iter().map(|(key, _)| key).collect();
        missing.retain(|key| !delivered.contains(key));
        found.extend(entries);
        if !missing.is_empty() {
            let index = index_since(bucket, filter, freshness.sequence(), by).await?;
            let missing_before = missing.len();
            missing = index.named_of(missing);
            if missing.len() < missing_before {
                absent_through = Some(absent_through.map_or(index.last_seq, |earlier| earlier.min(index.last_seq)));
            }
        }
        if missing.is_empty() {
            return Ok(ResolvedKeys { found, absent_through: absent_through.unwrap_or_else(|| freshness.sequence()) });
        }
    }
    Err(unknown(Cause::Garbage(format!("{} keys that an index names and no copy holds", missing.len()).into())))
}

/// Reads the leader's index at `revision` or later. Retries while the reply is stale.
pub(in crate::store) async fn index_since<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    revision: u64,
    by: Instant,
) -> Result<KeyIndex, Unknown> {
    let mut last_cause = Cause::Timeout;
    for tries in 0..STALE_TRIES_MAX {
        wait_for_catch_up(bucket, tries).await;
        let index = bucket.paged_index(filter, by).await?;
        match index.covers(revision) {
            Ok(()) => return Ok(index),
            Err(stale) => last_cause = stale,
        }
    }
    Err(unknown(last_cause))
}

/// The values of an index's keys, from replicas that have reached the index.
pub(super) async fn read_values<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    index: &KeyIndex,
    by: Instant,
) -> Result<CollectedRecords, Unknown> {
    let freshness = RequiredFreshness::Sequence(index.last_seq);
    // If the class fits one batch, the request names the filter instead of each key.
    let single_batch = match index.len() {
        0 => Some(Vec::new()),
        1..=BATCH_KEYS => match request_fresh(bucket, &[filter.as_str()], freshness, by).await? {
            BatchRead::Whole(reply) => Some(reply.entries),
            BatchRead::TooMuch => None,
        },
        _ => None,
    };
    let entries = match single_batch {
        Some(entries) => entries,
        None => read_batches(bucket, &index.names().collect::<Vec<_>>(), freshness, by).await?,
    };
    Ok(collect_fresh(entries))
}

/// Collects the versions from fresh replicas, except the barrier's record.
pub(super) fn collect_fresh(mut entries: Vec<(Key, KeyVersion)>) -> CollectedRecords {
    let barrier = Key::barrier();
    entries.retain(|(key, _)| *key != barrier);
    CollectedRecords::current(entries)
}

/// Reads any number of keys in concurrent batches. Slow replies lower the concurrency, as far as the deadline allows.
pub(super) async fn read_batches<B: Bucket>(
    bucket: &B,
    names: &[&str],
    freshness: RequiredFreshness<'_>,
    by: Instant,
) -> Result<Vec<(Key, KeyVersion)>, Unknown> {
    let read_timed = |batch| async move {
        let sent = bucket.env().now();
        let entries = read_batch(bucket, batch, freshness, by).await?;
        Ok::<_, Unknown>((entries, bucket.env().now().since(sent)))
    };
    let mut unsent = names.chunks(BATCH_KEYS);
    let mut pending = FuturesUnordered::new();
    let mut all = Vec::with_capacity(names.len());
    let mut concurrency = CONCURRENT_BATCHES_MAX;
    loop {
        let room = concurrency.saturating_sub(pending.len());
        pending.extend(unsent.by_ref().take(room).map(read_timed));
        let Some((entries, took)) = pending.try_next().await? else { return Ok(all) };
        all.extend(entries);
        // One at a time, the remaining batches must fit into half of the remaining time.
        let is_urgent = took * unsent.len() as u32 > by.since(bucket.env().now()) / 2;
        let is_slow = took > bucket.notes().distance.slow_after(SLOW_BATCH_TIME, 1);
        let wanted = if is_slow && !is_urgent { concurrency - 1 } else { concurrency + 1 };
        concurrency = wanted.clamp(1, CONCURRENT_BATCHES_MAX);
    }
}

/// Reads one batch of keys. If its values do not fit one reply, it reads each half in the same way.
pub(super) async fn read_batch<B: Bucket>(
    bucket: &B,
    batch: &[&str],
    freshness: RequiredFreshness<'_>,
    by: Instant,
) -> Result<Vec<(Key, KeyVersion)>, Unknown> {
    let mut parts = vec![batch];
    let mut all = Vec::new();
    while let Some(part) = parts.pop() {
        let mut names = part.to_vec();
        if let RequiredFreshness::Barrier(barrier) = freshness {
            names.push(barrier.key.as_str());
        }
        match request_fresh(bucket, &names, freshness, by).await? {
            BatchRead::Whole(reply) => all.extend(reply.entries),
            BatchRead::TooMuch if part.len() > 1 => {
                let (front, back) = part.split_at(part.len() / 2);
                parts.extend([front, back]);
            }
            BatchRead::TooMuch => return Err(unknown(Cause::Garbage("a record larger than an answer".into()))),
        }
    }
    Ok(all)
}

/// Sends one batched direct get for these keys and filters. Retries while the reply is stale.
pub(super) async fn request_fresh<B: Bucket>(
    bucket: &B,
    names: &[&str],
    freshness: RequiredFreshness<'_>,
    by: Instant,
) -> Result<BatchRead, Unknown> {
    let mut last_cause = Cause::Timeout;
    for tries in 0..STALE_TRIES_MAX {
        wait_for_catch_up(bucket, tries).await;
        let reply = bucket.read_batch(names, by).await?;
        let BatchRead::Whole(snapshot) = &reply else { return Ok(reply) };
        match freshness.check(snapshot) {
            Ok(()) => return Ok(reply),
            Err(stale) => last_cause = stale,
        }
    }
    Err(unknown(last_cause))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::faulty::{BucketVerb, Fault};
    use crate::store::listing::LIST_TIMEOUT;
    use crate::store::scripted::ScriptedBucket;

    #[tokio::test(start_paused = true)]
    async fn batches_on_slow_brokers_go_one_at_a_time_while_the_deadline_allows() {
        let b = ScriptedBucket::new().await;
        let names = vec!["k"; BATCH_KEYS * 12];
        let env = b.faulty.env();
        for (delay, round_trips) in [(SLOW_BATCH_TIME / 2, 3), (SLOW_BATCH_TIME * 2, 9), (LIST_TIMEOUT * 3 / 10, 3)] {
            b.inject(BucketVerb::ReadBatch, [Fault::Delay(delay); 12]);
            let began = env.now();
            read_batches(&b.faulty, &names, RequiredFreshness::Sequence(0), began + LIST_TIMEOUT).await.unwrap();
            assert_eq!(env.now().since(began), delay * round_trips);
        }
    }
}
