//! Lists a class by a full scan: one member's records, read to their end, without an index of the keys.
//!
//! This pays only for a large class that fills most of its bucket, so every bucket remembers for which filters it does. After a
//! failed full scan the usual listing follows, and the next listings skip the full scan too. Writes during the scan are read
//! as a [mirror](super::mirror) reads them.
//!
//! Proof: "Full scans of large classes" in `docs/internals/listings.md`. Tests: in this file, and `tests/src/cases/drains.rs`.

use std::collections::HashMap;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::Filter;
use coordproto::listing::{Index, KEYS_MAX, Mirror, StreamState, is_drained, live, prove};
use futures_util::future::try_join;
use parking_lot::Mutex;

use super::listing::{timeout, unknown};
use super::mirror::{Failure, Request};
use super::{Barrier, Bucket, Listing};
use crate::env::Instant;

/// How many listings of a filter skip the full scan after a failed one. The number doubles after each further failure, because
/// a bucket under constant writes is rarely quiet enough.
const PAUSE: u32 = 16;

/// The most listings that skip it.
const PAUSE_MOST: u32 = 256;

/// A pause also ends after this time for each of its listings. A process that lists rarely would stay slow for hours.
const PAUSE_TIME: Duration = Duration::from_secs(1);

/// How many filters a bucket remembers. A bucket has a few classes; further filters never use a full scan.
const FILTERS_MOST: usize = 64;

/// A full scan may use half of the deadline. The fallback needs the other half.
const PART: u32 = 2;

/// How long a first listing waits for the size of its class.
const COUNT_WITHIN: Duration = Duration::from_millis(250);

/// The expected time for each key, until a listing has measured it.
const KEY_TIME: Duration = Duration::from_micros(10);

/// The filters for which full scans pay, and their results.
#[derive(Debug, Default)]
pub struct FullScanPolicy(Mutex<HashMap<Box<str>, Pause>>);

#[derive(Debug)]
struct Pause {
    /// How many listings still skip the full scan.
    left: u32,
    /// When they stop skipping it. `None` before the first failure.
    until: Option<Instant>,
    /// How many listings skip it after the next failure.
    next: u32,
    /// How long the last listing took.
    took: Duration,
}

impl FullScanPolicy {
    /// Whether this listing of `filter`, with the time `within` left, should try a full scan.
    pub(super) fn is_due(&self, filter: &Filter, now: Instant, within: Duration) -> bool {
        let mut filters = self.0.lock();
        let Some(pause) = filters.get_mut(filter.as_str()) else { return false };
        if pause.left > 0 && pause.until.is_some_and(|until| now < until) {
            pause.left -= 1;
            return false;
        }
        pause.left = 0;
        pause.took * PART <= within / PART
    }

    /// Records a listing: `filter` selected `keys` keys in a bucket of `records` records, in the time `took`.
    pub(super) fn learn(&self, filter: &Filter, keys: u64, records: u64, took: Duration) {
        let mut filters = self.0.lock();
        if !is_drained(keys, records) {
            filters.remove(filter.as_str());
        } else if let Some(pause) = filters.get_mut(filter.as_str()) {
            pause.took = took;
        } else if filters.len() < FILTERS_MOST {
            filters.insert(filter.as_str().into(), Pause { left: 0, until: None, next: PAUSE, took });
        }
    }

    /// Records the size of a class that was not listed yet.
    fn expect(&self, filter: &Filter, keys: u64, records: u64) {
        self.learn(filter, keys, records, KEY_TIME * keys.min(KEYS_MAX) as u32);
    }

    pub(super) fn failed(&self, filter: &Filter, now: Instant) {
        // Of several concurrent failures, only the first counts.
        if let Some(pause) = self.0.lock().get_mut(filter.as_str()).filter(|pause| pause.left == 0) {
            let until = Some(now + PAUSE_TIME * pause.next);
            *pause = Pause { left: pause.next, until, next: (pause.next * 2).min(PAUSE_MOST), ..*pause };
        }
    }

    fn worked(&self, filter: &Filter, keys: u64, records: u64, took: Duration) {
        if let Some(pause) = self.0.lock().get_mut(filter.as_str()) {
            pause.next = PAUSE;
        }
        self.learn(filter, keys, records, took);
    }
}

/// Before the first listing of a filter in a large bucket, finds out whether a full scan pays. Any replica counts the class.
pub(super) async fn size_up<B: Bucket>(bucket: &B, filter: &Filter, by: Instant) {
    let env = bucket.env();
    let records = bucket.notes().records();
    if !is_drained(records.min(KEYS_MAX), 0) {
        return;
    }
    let keys = if filter.as_str() == Filter::every().as_str() {
        records
    } else {
        let by = env.now() + bucket.notes().distance.allow(COUNT_WITHIN, 1).min(by.since(env.now()) / 8);
        // Without a count, the index shows the size.
        let Ok(Ok(tail)) = env.within(by, bucket.tail(filter, 0, 1, by)).await else { return };
        tail.entries.len() as u64 + tail.pending
    };
    bucket.notes().drains.expect(filter, keys, records);
}

/// As [`list`], for a first listing whose index has shown a large class. The bucket has grown since this process looked.
pub(super) async fn list_if_first<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    barrier: Option<&Barrier>,
    index: &Index,
    by: Instant,
) -> Option<Listing> {
    let notes = bucket.notes();
    if !notes.mirrors.is_first(filter) {
        return None;
    }
    notes.drains.expect(filter, index.len() as u64, index.records);
    list(bucket, filter, barrier, by).await
}

/// A listing by a full scan, certified by the leader or proved by the barrier. `None` when no full scan was due or it failed.
/// The caller then uses the usual listing.
pub(super) async fn list<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    barrier: Option<&Barrier>,
    by: Instant,
) -> Option<Listing> {
    let env = bucket.env();
    let within = by.since(env.now());
    if !bucket.notes().drains.is_due(filter, env.now(), within) {
        return None;
    }
    let until = env.now() + within / PART;
    let listed = env.within(until, Box::pin(drained(bucket, filter, barrier, until))).await;
    match listed.unwrap_or_else(|_| Err(timeout())) {
        Ok(listing) => Some(listing),
        Err(unknown) => {
            tracing::debug!(bucket = bucket.name(), %filter, %unknown, "listing_full_scan_refused");
            bucket.notes().drains.failed(filter, env.now());
            None
        }
    }
}

async fn drained<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    barrier: Option<&Barrier>,
    by: Instant,
) -> Result<Listing, Unknown> {
    let sent = bucket.env().now();
    let (since, drained) = match barrier {
        Some(barrier) => (barrier.revision, bucket.drain(by).await?),
        None => {
            // Every key live throughout the listing is in the leader's state at its start.
            let (began, drained) = try_join(bucket.standing(by), bucket.drain(by)).await?;
            (began.last_seq, drained)
        }
    };
    let worked = |keys, stream: StreamState| {
        bucket.notes().drains.worked(filter, keys, stream.records, bucket.env().now().since(sent));
        bucket.notes().mirrors.learn(filter, keys, stream);
    };
    let stream = drained.after;
    if drained.last < since.max(stream.last_seq) && drained.others == 0 {
        let mut mirror = Mirror::default();
        mirror.require(since);
        mirror.take(&drained.entries);
        drop(drained);
        let request = Request { bucket, filter, barrier, is_paced: false, by };
        let answer = request.answer(&mut mirror, None, None).await;
        let (listing, stream) = answer.map_err(|(Failure::Unproved(why) | Failure::Worthless(why))| why)?;
        worked(mirror.keys(filter), stream);
        return Ok(listing);
    }
    let entries = drained.whole(since).map_err(unknown)?;
    if let Some(barrier) = barrier {
        prove(&entries, &barrier.key, barrier.revision).map_err(unknown)?;
    }
    let keys = entries.iter().filter(|(key, _)| filter.selects(key.as_str())).count() as u64;
    if keys > KEYS_MAX {
        return Err(unknown(Cause::TooMany { keys, most: KEYS_MAX }));
    }
    worked(keys, stream);
    Ok(Listing { entries: live(entries, filter), clock: stream.clock, last_seq: since })
}

#[cfg(test)]
mod tests {
    use coordproto::key::Class;

    use super::*;
    use crate::env::Env;

    #[tokio::test]
    async fn a_class_is_drained_from_when_it_is_large_and_not_for_some_time_after_a_failure() {
        let (drains, filter, now) = (FullScanPolicy::default(), Class::seat().filter(), Env::seeded(1).now());
        let learn = |records| drains.learn(&filter, 5_000, records, Duration::from_secs(1));
        let is_due = || drains.is_due(&filter, now, Duration::from_secs(4));
        assert!(!is_due(), "nothing is known");
        learn(5_001);
        assert!(is_due() && is_due());
        assert!(!drains.is_due(&filter, now, Duration::from_millis(3_999)), "there is no time for two");
        let paused = || {
            drains.failed(&filter, now);
            learn(5_001);
            (0..1_000).take_while(|_| !is_due()).count()
        };
        assert_eq!([paused(), paused(), paused()], [16, 32, 64]);
        assert_eq!([paused(), paused(), paused()], [128, 256, 256]);
        drains.worked(&filter, 5_000, 5_001, Duration::from_secs(1));
        drains.failed(&filter, now);
        drains.failed(&filter, now);
        assert_eq!((0..1_000).take_while(|_| !is_due()).count(), 16, "two at once are one");
        drains.failed(&filter, now);
        let is_due_after = |seconds| drains.is_due(&filter, now + PAUSE_TIME * seconds, Duration::from_secs(4));
        assert_eq!([31, 32].map(is_due_after), [false, true], "rare listings wait for the time");
        learn(50_000);
        assert!(!is_due(), "a small part of its bucket");
    }

    #[tokio::test]
    async fn what_is_remembered_is_bounded() {
        let (drains, now) = (FullScanPolicy::default(), Env::seeded(1).now());
        let filters: Vec<Filter> =
            (0..=FILTERS_MOST).map(|i| Class::parse(&format!("c{i}")).expect("a class").filter()).collect();
        filters.iter().for_each(|filter| drains.learn(filter, 5_000, 5_000, Duration::ZERO));
        assert_eq!(filters.iter().filter(|filter| drains.is_due(filter, now, Duration::ZERO)).count(), FILTERS_MOST);
    }
}
