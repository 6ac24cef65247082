//! The certified listing: every key that was live throughout it, or unknown.
//!
//! The leader's index names the keys, and batched direct gets or a scan read the values. A key missing from one replica is not
//! proof of deletion, because a member that is catching up lacks live keys. A large class may use a full scan instead:
//! [`FullScanPolicy`](super::FullScanPolicy). Repeated listings of a class that mostly rests come from a mirror.
//!
//! Uses the decisions of [`coordproto::listing`]. Requests and proofs: "How a listing works" in `docs/internals/listings.md`. Tests:
//! `tests/src/cases/listings.rs` and `listing_faults.rs`.

pub(crate) mod paced;

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Filter, Key};
use coordproto::listing::{Collected, Finished, Index, Version, live, prove};
use futures_util::future::{join, try_join};
use futures_util::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use tokio::sync::watch;

use super::mirror::{self, Request};
use super::{
    Barrier, Bucket, Copy, Expect, KeyScan, Listing, Put, ReadConsistency, ReplicaSnapshot, Values, Write, full_scan,
};
use crate::backoff::Backoff;
use crate::env::Instant;
use crate::priority::Priority;

/// The deadline of a listing whose caller sets none.
pub const LIST_WITHIN: Duration = Duration::from_secs(10);

/// Once the index has arrived, a scan without a delivery for this long is over. This is the broker's own idle interval.
pub(super) const QUIET: Duration = Duration::from_secs(5);

/// How long a listing waits for its consumer after the index has arrived. Then it uses batched direct gets.
const CONSUMER_WITHIN: Duration = Duration::from_millis(500);

/// How long a listing waits for the deletion of its consumer. The broker removes an orphan by itself.
pub(super) const END_WITHIN: Duration = Duration::from_secs(1);

/// Concurrent leader reads of one listing.
const READS_AT_ONCE: usize = 64;

/// Keys in one batched direct get. The broker accepts 1,024, the barrier included.
pub(super) const COPY_KEYS: usize = 1000;

/// The most concurrent batched direct gets of one listing.
const COPIES_AT_ONCE: usize = 4;

/// After a slower reply, a listing sends fewer direct gets at once. On busy brokers, renewals queue behind their records.
pub(super) const COPY_SLOW: Duration = Duration::from_millis(50);

/// Extra time for the last request. It ends within milliseconds of its deadline, with a better error than a timeout.
const LAST_WORD: Duration = Duration::from_millis(20);

/// How long a barrier's write waits for its acknowledgement before it is sent again.
const BARRIER_WITHIN: Duration = Duration::from_millis(500);

/// The first wait for a member to catch up. It is usually milliseconds behind, or seconds after a start or a freeze.
const CATCH_UP: Duration = Duration::from_millis(2);

/// How many replies in a row may be stale, or lack a key of the index. Any member may answer each request. The waits double, up
/// to a quarter to half a second.
const COPY_TRIES: u32 = 8;

pub(super) async fn list<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    certified: &ReadConsistency,
    by: Instant,
) -> Result<Listing, Unknown> {
    // Boxed, so that the caller's future holds only a pointer.
    let listing = Box::pin(async {
        let own;
        let barrier = match certified {
            ReadConsistency::Leader => None,
            ReadConsistency::Quorum(barrier) if *barrier.bucket == *bucket.name() => Some(barrier),
            // The barrier is from another bucket and proves nothing here, so write one.
            ReadConsistency::Quorum(_) => {
                own = barrier(bucket, by).await?;
                Some(&own)
            }
        };
        if bucket.notes().mirrors.is_first(filter) {
            full_scan::size_up(bucket, filter, by).await;
        } else if let Some(listing) = mirror::list(Request { bucket, filter, barrier, is_paced: false, by }).await {
            return Ok(listing);
        }
        if let Some(listing) = full_scan::list(bucket, filter, barrier, by).await {
            return Ok(listing);
        }
        match barrier {
            None => leader(bucket, filter, by).await,
            Some(barrier) => quorum(bucket, filter, barrier, by).await,
        }
    });
    within_deadline(bucket, filter, by, listing).await
}

async fn leader<B: Bucket>(bucket: &B, filter: &Filter, by: Instant) -> Result<Listing, Unknown> {
    let sent = bucket.env().now();
    let (index, collected) = if bucket.replicas() > 1 {
        // A consumer may read from a replica that is behind, with values from before the listing.
        let index = Arc::new(bucket.paged_index(filter, by).await?);
        if let Some(listing) = full_scan::list_if_first(bucket, filter, None, &index, by).await {
            return Ok(listing);
        }
        let collected = copy(bucket, filter, &index, by).await?;
        (index, collected)
    } else {
        scan_with_index(bucket, filter, by).await?
    };
    bucket.notes().listed(filter, index.len() as u64, index.stream(), bucket.env().now().since(sent));
    let entries = certify(bucket, filter, &index, collected, by).await?.live;
    Ok(Listing { entries, clock: index.clock, last_seq: index.last_seq })
}

/// One deadline for the whole listing, and a moment more for the last request to return its cause.
async fn within_deadline<B: Bucket, T>(
    bucket: &B,
    filter: &Filter,
    by: Instant,
    listing: impl Future<Output = Result<T, Unknown>>,
) -> Result<T, Unknown> {
    let listed =
        bucket.env().within(by + LAST_WORD, Priority::Listing.run(listing)).await.unwrap_or_else(|_| Err(timeout()));
    listed.map_err(|unknown| unknown.during("list", describe(bucket, filter)))
}

pub(super) async fn barrier<B: Bucket>(bucket: &B, by: Instant) -> Result<Barrier, Unknown> {
    let env = bucket.env();
    let told = |cause| Unknown::settled("barrier", bucket.name(), cause);
    let write = || async {
        let sent = env.now();
        (sent, bucket.put(&Key::barrier(), Write::Value(Bytes::new()), Expect::Any).await)
    };
    // A repeated or late barrier is harmless, so it is sent again like a read. On a slow store an earlier one still counts.
    let mut writes = FuturesUnordered::new();
    let mut again = env.now();
    let mut doubt = Cause::Timeout;
    let mut failures = 0;
    while env.now() < by {
        if env.now() >= again {
            writes.push(write());
            again = env.now() + bucket.notes().distance.allow(BARRIER_WITHIN, 2);
        }
        match env.within(again.min(by), writes.next()).await {
            Ok(Some((sent, Ok(Put::Stored(revision))))) => {
                return Ok(Barrier { bucket: bucket.name().into(), key: Key::barrier(), revision, sent });
            }
            Ok(Some((_, Ok(Put::Conflict(_))))) => unreachable!("it has no condition"),
            Ok(Some((_, Err(Error::Unknown(unknown))))) => {
                let wait = Backoff::new(CATCH_UP * 20, BARRIER_WITHIN).after(failures, env);
                doubt = unknown.cause;
                again = again.min(env.now() + wait);
                failures = failures + 1;
            }
            // The headers alone exceed the broker's limit, so a retry cannot help.
            Ok(Some((_, Err(Error::BadArgument(error))))) => {
                return Err(told(Cause::TooLarge(error.to_string().into())));
            }
            Ok(None) => env.sleep_until(again.min(by)).await,
            Err(_) => doubt = Cause::Timeout,
        }
    }
    Err(told(doubt))
}

/// The name of a listing or a watch in its errors.
pub(super) fn describe<B: Bucket>(bucket: &B, filter: &Filter) -> String {
    format!("{} {filter}", bucket.name())
}

pub(super) fn timeout() -> Unknown {
    unknown(Cause::Timeout)
}

/// An unknown whose operation and resource the caller fills in.
pub(super) fn unknown(cause: Cause) -> Unknown {
    Unknown::settled("list", "", cause)
}

/// Reads the leader's index, and beside it the values, from one scan or from batched direct gets.
async fn scan_with_index<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    by: Instant,
) -> Result<(Arc<Index>, Collected), Unknown> {
    let named = watch::Sender::new(None::<Arc<Index>>);
    let open = watch::Sender::new(false);
    let index = async {
        let index = Arc::new(bucket.paged_index(filter, by).await?);
        named.send_replace(Some(index.clone()));
        Ok(index)
    };
    let passed = async {
        let (mut collected, pass) = collect(bucket, filter, Values::With, named.subscribe(), &open, by).await?;
        // Sort while the broker deletes the consumer.
        join(end(bucket, pass, by), async { collected.arrange() }).await;
        Ok(collected)
    };
    let copied = async {
        let index = answered(&named).await;
        bucket.env().sleep(bucket.notes().distance.allow(CONSUMER_WITHIN, 2)).await;
        if *open.borrow() {
            // The consumer exists, so its scan provides the values.
            std::future::pending::<()>().await;
        }
        tracing::debug!(bucket = bucket.name(), %filter, "listing_without_consumer");
        copy(bucket, filter, &index, by).await
    };
    let values = async {
        let mut passed = pin!(passed);
        let mut copied = pin!(copied);
        tokio::select! {
            biased;
            passed = &mut passed => match passed {
                Ok(collected) => Ok(collected),
                // Batched direct gets need no consumer and are as good.
                Err(unknown) => {
                    tracing::debug!(bucket = bucket.name(), %filter, %unknown, "listing_scan_lost");
                    copy(bucket, filter, &*answered(&named).await, by).await
                }
            },
            copied = &mut copied => match copied {
                Ok(collected) => Ok(collected),
                Err(_) => passed.await,
            },
        }
    };
    try_join(index, values).await
}

/// Waits for the index. If the index fails, the listing ends and cancels this wait.
async fn answered(named: &watch::Sender<Option<Arc<Index>>>) -> Arc<Index> {
    loop {
        let mut named = named.subscribe();
        if let Ok(index) = named.wait_for(Option::is_some).await
            && let Some(index) = &*index
        {
            return index.clone();
        }
    }
}

/// Reads a scan until no records are pending or it falls quiet. Returns the records, and the scan, which is still open.
pub(super) async fn collect<B: Bucket, I>(
    bucket: &B,
    filter: &Filter,
    values: Values,
    mut named: watch::Receiver<Option<I>>,
    open: &watch::Sender<bool>,
    by: Instant,
) -> Result<(Collected, B::KeyScan), Unknown> {
    let env = bucket.env();
    let mut pass = bucket.pass(filter, values, by).await?;
    open.send_replace(true);
    let mut collected = Collected::default();
    let mut pending = pass.to_deliver();
    let mut index_answered = named.borrow().is_some();
    let mut heard = env.now();
    while pending > 0 {
        let delivery = if index_answered {
            let quiet = heard + QUIET;
            match pass.next(by.min(quiet)).await {
                Err(unknown) if unknown.cause == Cause::Timeout && quiet < by && env.now() >= quiet => break,
                delivery => delivery?,
            }
        } else {
            tokio::select! {
                biased;
                // The quiet time starts when the index arrives. If the index fails, the listing ends and cancels this scan.
                Ok(()) = named.changed() => {
                    index_answered = true;
                    heard = env.now();
                    continue;
                }
                delivery = pass.next(by) => delivery?,
            }
        };
        heard = env.now();
        pending = delivery.pending;
        if let Some(key) = delivery.key {
            collected.take(key, delivery.version);
        }
    }
    Ok((collected, pass))
}

/// Ends a scan, and waits a moment for the deletion of its consumer.
pub(super) async fn end<B: Bucket>(bucket: &B, pass: B::KeyScan, by: Instant) {
    let by = by.min(bucket.env().now() + END_WITHIN);
    if let Err(unknown) = pass.end(by).await {
        // The delivered records stay valid, and the broker removes the consumer by itself.
        tracing::debug!(%unknown, "scan_consumer_left_to_its_timeout");
    }
}

/// Settles the keys that the index names and the scan did not deliver live. The leader is asked first. A replica at least as
/// late as the index must confirm a removal, because a frozen leader repeats its old state.
pub(super) async fn certify<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    index: &Index,
    mut collected: Collected,
    by: Instant,
) -> Result<Finished, Unknown> {
    let answers: Vec<(Key, Option<Version>)> = stream::iter(collected.to_read(index))
        .map(async |key| {
            let version = bucket.read(&key, by).await?;
            Ok::<_, Unknown>((key, version))
        })
        .buffer_unordered(READS_AT_ONCE)
        .try_collect()
        .await?;
    let mut gone = Vec::new();
    for (key, version) in answers {
        if !collected.settle(&key, version, index).map_err(unknown)? {
            gone.push(key);
        }
    }
    if !gone.is_empty() {
        let proof = Proof::Sequence(index.last_seq);
        let (held, seq) = resolve_missing(bucket, filter, gone.clone(), proof, by).await?;
        let mut held: HashMap<Key, Version> = held.into_iter().collect();
        for key in gone {
            let version = held.remove(&key);
            collected.prove(key, version, seq);
        }
    }
    Ok(collected.finish(index))
}

pub(super) async fn since<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    keys: &[Key],
    seq: u64,
    by: Instant,
) -> Result<Vec<(Key, Version)>, Unknown> {
    let held = Box::pin(resolve_missing(bucket, filter, keys.to_vec(), Proof::Sequence(seq), by));
    Ok(within_deadline(bucket, filter, by, held).await?.0)
}

/// The versions under `keys` after a new barrier, in two requests. A replica that has the barrier lacks only overwritten records.
pub(crate) async fn written_once<B: Bucket>(bucket: &B, keys: &[&str]) -> Result<Vec<(Key, Version)>, Unknown> {
    let barrier = bucket.barrier(bucket.deadline()).await?;
    let found = copies(bucket, keys, Proof::Barrier(&barrier), bucket.deadline()).await?;
    found.iter().for_each(|(key, version)| bucket.notes().saw(key, version.revision, bucket.env().now()));
    Ok(found)
}

/// The versions under `keys`, late enough for `proof`. All other keys are proved absent up to the returned sequence, which is
/// that of the earliest index that omitted one.
async fn resolve_missing<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    mut keys: Vec<Key>,
    proof: Proof<'_>,
    by: Instant,
) -> Result<(Vec<(Key, Version)>, u64), Unknown> {
    let mut found = Vec::with_capacity(keys.len());
    let mut gone_at = None::<u64>;
    for try_ in 0..COPY_TRIES {
        catch_up(bucket, try_).await;
        let names: Vec<&str> = keys.iter().map(Key::as_str).collect();
        let copied = copies(bucket, &names, proof, by).await?;
        let held: HashSet<&Key> = copied.iter().map(|(key, _)| key).collect();
        keys.retain(|key| !held.contains(key));
        found.extend(copied);
        if !keys.is_empty() {
            let index = index_since(bucket, filter, proof.sequence(), by).await?;
            let lacking = keys.len();
            keys = index.named_of(keys);
            if keys.len() < lacking {
                gone_at = Some(gone_at.map_or(index.last_seq, |before| before.min(index.last_seq)));
            }
        }
        if keys.is_empty() {
            return Ok((found, gone_at.unwrap_or_else(|| proof.sequence())));
        }
    }
    Err(unknown(Cause::Garbage(format!("{} keys that an index names and no copy holds", keys.len()).into())))
}

/// The values of an index's keys from some replicas, none older than the index.
async fn copy<B: Bucket>(bucket: &B, filter: &Filter, index: &Index, by: Instant) -> Result<Collected, Unknown> {
    let proof = Proof::Sequence(index.last_seq);
    let few = match index.len() {
        0 => Some(Vec::new()),
        len if len <= COPY_KEYS => match held(bucket, &[filter.as_str()], proof, by).await? {
            Copy::Whole(held) => Some(held.entries),
            Copy::TooMuch => None,
        },
        _ => None,
    };
    let entries = match few {
        Some(entries) => entries,
        None => copies(bucket, &index.names().collect::<Vec<_>>(), proof, by).await?,
    };
    Ok(current(entries))
}

/// The versions of up-to-date replicas, without the barrier.
fn current(mut entries: Vec<(Key, Version)>) -> Collected {
    let barrier = Key::barrier();
    entries.retain(|(key, _)| *key != barrier);
    Collected::current(entries)
}

async fn quorum<B: Bucket>(bucket: &B, filter: &Filter, barrier: &Barrier, by: Instant) -> Result<Listing, Unknown> {
    let proof = Proof::Barrier(barrier);
    let mut names = vec![filter.as_str()];
    if !filter.selects(barrier.key.as_str()) {
        names.push(barrier.key.as_str());
    }
    let sent = bucket.env().now();
    let index = index_since(bucket, filter, barrier.revision, by);
    let (index, copied) = try_join(index, held(bucket, &names, proof, by)).await?;
    let mut entries = match copied {
        Copy::Whole(held) => held.entries,
        Copy::TooMuch => {
            if let Some(listing) = full_scan::list_if_first(bucket, filter, Some(barrier), &index, by).await {
                return Ok(listing);
            }
            copies(bucket, &index.names().collect::<Vec<_>>(), proof, by).await?
        }
    };
    bucket.notes().listed(filter, index.len() as u64, index.stream(), bucket.env().now().since(sent));
    let missing = index.missing_from(&entries);
    if !missing.is_empty() {
        entries.extend(resolve_missing(bucket, filter, missing, proof, by).await?.0);
    }
    Ok(Listing { entries: live(entries, filter), clock: index.clock, last_seq: barrier.revision })
}

/// Reads the leader's index at `revision` or later. Retries while the reply is stale.
pub(super) async fn index_since<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    revision: u64,
    by: Instant,
) -> Result<Index, Unknown> {
    let mut stale = None;
    for try_ in 0..COPY_TRIES {
        catch_up(bucket, try_).await;
        let index = bucket.paged_index(filter, by).await?;
        match index.covers(revision) {
            Ok(()) => return Ok(index),
            Err(cause) => stale = Some(cause),
        }
    }
    Err(unknown(stale.unwrap_or(Cause::Timeout)))
}

#[derive(Clone, Copy)]
enum Proof<'a> {
    /// The copy contains the barrier at its revision or later.
    Barrier(&'a Barrier),
    /// The member has applied this sequence.
    Sequence(u64),
}

impl Proof<'_> {
    /// The copy reflects all writes up to this sequence.
    fn sequence(self) -> u64 {
        match self {
            Proof::Barrier(barrier) => barrier.revision,
            Proof::Sequence(sequence) => sequence,
        }
    }

    /// Checks that `held` is late enough. An empty reply has no sequence, but contains nothing stale either.
    fn of(self, held: &ReplicaSnapshot) -> Result<(), Cause> {
        match (self, held.last_seq) {
            (Proof::Barrier(barrier), _) => prove(&held.entries, &barrier.key, barrier.revision),
            (Proof::Sequence(known), Some(answered)) if answered < known => Err(Cause::Stale { answered, known }),
            (Proof::Sequence(_), _) => Ok(()),
        }
    }
}

/// Waits for members to catch up, before try number `try_`, counted from 0.
pub(super) async fn catch_up<B: Bucket>(bucket: &B, try_: u32) {
    if let Some(again) = try_.checked_sub(1) {
        let wait = CATCH_UP * (1 << again);
        bucket.env().sleep(wait + bucket.env().jitter(wait)).await;
    }
}

/// What an up-to-date member holds of `names`.
async fn held<B: Bucket>(bucket: &B, names: &[&str], proof: Proof<'_>, by: Instant) -> Result<Copy, Unknown> {
    let mut stale = None;
    for try_ in 0..COPY_TRIES {
        catch_up(bucket, try_).await;
        let answer = bucket.copy(names, by).await?;
        let Copy::Whole(held) = &answer else { return Ok(answer) };
        match proof.of(held) {
            Ok(()) => return Ok(answer),
            Err(cause) => stale = Some(cause),
        }
    }
    Err(unknown(stale.unwrap_or(Cause::Timeout)))
}

/// What up-to-date members hold of `names`, in several batched direct gets.
async fn copies<B: Bucket>(
    bucket: &B,
    names: &[&str],
    proof: Proof<'_>,
    by: Instant,
) -> Result<Vec<(Key, Version)>, Unknown> {
    let timed = |chunk| async move {
        let sent = bucket.env().now();
        Ok::<_, Unknown>((get_chunk(bucket, chunk, proof, by).await?, bucket.env().now().since(sent)))
    };
    let mut chunks = names.chunks(COPY_KEYS);
    let mut pending = FuturesUnordered::new();
    let mut all = Vec::with_capacity(names.len());
    let mut at_once = COPIES_AT_ONCE;
    loop {
        pending.extend(chunks.by_ref().take(at_once.saturating_sub(pending.len())).map(timed));
        let Some((entries, took)) = pending.try_next().await? else { return Ok(all) };
        all.extend(entries);
        // The remaining chunks must fit well into the deadline, also on a slow network.
        let is_urgent = took * chunks.len() as u32 > by.since(bucket.env().now()) / 2;
        at_once = if took > bucket.notes().distance.slow_after(COPY_SLOW, 1) && !is_urgent {
            at_once - 1
        } else {
            at_once + 1
        }
        .clamp(1, COPIES_AT_ONCE);
    }
}

/// What up-to-date members hold of one chunk of keys. Large values split the chunk into several replies.
async fn get_chunk<B: Bucket>(
    bucket: &B,
    chunk: &[&str],
    proof: Proof<'_>,
    by: Instant,
) -> Result<Vec<(Key, Version)>, Unknown> {
    let mut parts = vec![chunk];
    let mut all = Vec::new();
    while let Some(part) = parts.pop() {
        let mut names = part.to_vec();
        if let Proof::Barrier(barrier) = proof {
            names.push(barrier.key.as_str());
        }
        match held(bucket, &names, proof, by).await? {
            Copy::Whole(held) => all.extend(held.entries),
            Copy::TooMuch if part.len() > 1 => {
                let (one, other) = part.split_at(part.len() / 2);
                parts.extend([one, other]);
            }
            Copy::TooMuch => return Err(unknown(Cause::Garbage("a record larger than an answer".into()))),
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::super::faulty::{Fault, Verb};
    use super::super::scripted::Scripted;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn barrier_on_a_slow_store_counts_its_first_write() {
        let b = Scripted::new().await;
        b.befalls(Verb::Put, [Fault::Delay(BARRIER_WITHIN * 3); 12]);
        let began = b.faulty.env().now();
        assert_eq!(barrier(&b.faulty, b.faulty.deadline()).await.unwrap().sent, began);
    }

    #[tokio::test(start_paused = true)]
    async fn listing_rereads_a_marker_from_a_scan_and_from_a_batched_direct_get() {
        let b = Scripted::new().await;
        b.put(Write::Removal).await;
        for scan in [Fault::None, Fault::DropRequest] {
            b.befalls(Verb::KeyScan, [scan]);
            let listing = list(&b.faulty, &Filter::every(), &ReadConsistency::Leader, b.faulty.deadline()).await;
            assert_eq!(listing.unwrap().entries, []);
            assert_eq!(b.calls.lock().drain(..).filter(|verb| *verb == Verb::Read).count(), 1, "{scan:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn copies_on_slow_brokers_go_one_at_a_time_while_the_deadline_allows() {
        let (b, names) = (Scripted::new().await, vec!["k"; COPY_KEYS * 12]);
        let env = b.faulty.env();
        for (delay, round_trips) in [(COPY_SLOW / 2, 3), (COPY_SLOW * 2, 9), (LIST_WITHIN * 3 / 10, 3)] {
            b.befalls(Verb::Copy, [Fault::Delay(delay); 12]);
            let began = env.now();
            copies(&b.faulty, &names, Proof::Sequence(0), began + LIST_WITHIN).await.unwrap();
            assert_eq!(env.now().since(began), delay * round_trips);
        }
    }
}
