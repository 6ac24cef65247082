//! Lists from a mirror: the process keeps a copy of a bucket, and each listing reads only what has changed.
//!
//! Nothing runs between two listings. When the mirror proves nothing, the usual listing follows.
//!
//! Uses the decisions of [`coordproto::listing`]. Proof: "Listings from a mirror" in `docs/internals/listings.md`. Tests:
//! in this file, `tests/src/cases/mirrors.rs` and `tests/tests/cluster/mirrors.rs`.

mod rounds;

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::Filter;
use coordproto::listing::{Habit, Mirror, Origin, StreamState};
use parking_lot::Mutex;

use super::listing::timeout;
use super::{Bucket, Listing};
use crate::env::Instant;
pub(super) use rounds::{Failure, Request};

/// How many filters a bucket remembers. Further filters never use the mirror.
const FILTERS_MOST: usize = 64;

/// After this time a mirror is loaded anew. This ends an error that no count shows.
const AGE_MOST: Duration = Duration::from_secs(600);

/// A bucket's mirror, and which filters use it.
#[derive(Debug, Default)]
pub(super) struct Mirrors {
    habits: Mutex<HashMap<Box<str>, Habit>>,
    /// One listing at a time: its head must be requested after the last tail arrived.
    kept: AssertUnwindSafe<tokio::sync::Mutex<Option<Kept>>>,
}

#[derive(Debug)]
struct Kept {
    mirror: Mirror,
    origin: Origin,
    loaded: Instant,
}

impl Mirrors {
    /// Whether this is the first listing of `filter`.
    pub(super) fn is_first(&self, filter: &Filter) -> bool {
        let habits = self.habits.lock();
        habits.len() < FILTERS_MOST && !habits.contains_key(filter.as_str())
    }

    /// Records a listing: `filter` selected `keys` keys, removal markers included.
    pub(super) fn learn(&self, filter: &Filter, keys: u64, stream: StreamState) {
        let mut habits = self.habits.lock();
        if let Some(habit) = habits.get_mut(filter.as_str()) {
            habit.listed(keys, stream);
        } else if habits.len() < FILTERS_MOST {
            habits.insert(filter.as_str().into(), Habit::new(keys, stream));
        }
        self.drop_unwanted(&habits);
    }

    /// Makes the next listing of `filter` a first one.
    pub(super) fn forget(&self, filter: &Filter) {
        let mut habits = self.habits.lock();
        if habits.get(filter.as_str()).is_some_and(Habit::wants_mirror) {
            habits.remove(filter.as_str());
            self.drop_unwanted(&habits);
        }
    }

    fn drop_unwanted(&self, habits: &HashMap<Box<str>, Habit>) {
        if !habits.values().any(Habit::wants_mirror)
            && let Ok(mut kept) = self.kept.try_lock()
        {
            *kept = None;
        }
    }

    fn habit<T>(&self, filter: &Filter, work: impl FnOnce(&mut Habit) -> T) -> Option<T> {
        self.habits.lock().get_mut(filter.as_str()).map(work)
    }
}

/// A listing from the mirror. `None` when the mirror was not due or proved nothing. The caller then uses the usual listing.
pub(super) async fn list<B: Bucket>(request: Request<'_, B>) -> Option<Listing> {
    let Request { bucket, filter, .. } = request;
    let env = bucket.env();
    let mirrors = &bucket.notes().mirrors;
    mirrors.habit(filter, |habit| habit.is_due(request.barrier.is_some())).filter(|is_due| *is_due)?;
    // The usual listing needs the other half of the deadline.
    let request = Request { by: env.now() + request.by.since(env.now()) / 2, ..request };
    let listed = env.within(request.by, Box::pin(from_kept(&request))).await;
    match listed.unwrap_or_else(|_| Err(timeout())) {
        Ok(Some((listing, keys, stream))) => {
            mirrors.learn(filter, keys, stream);
            return Some(listing);
        }
        Ok(None) => {}
        Err(unknown) => tracing::debug!(bucket = bucket.name(), %filter, %unknown, "listing_mirror_refused"),
    }
    mirrors.habit(filter, Habit::failed);
    None
}

/// The listing, the number of its filter's keys, and the stream's state. `None` when a mirror does not pay.
async fn from_kept<B: Bucket>(request: &Request<'_, B>) -> Result<Option<(Listing, u64, StreamState)>, Unknown> {
    let Request { bucket, filter, by, .. } = *request;
    let env = bucket.env();
    let mirrors = &bucket.notes().mirrors;
    let mut place = mirrors.kept.lock().await;
    let Some(head) = bucket.head(by).await? else { return Ok(None) };
    let Some(habit) = mirrors.habit(filter, |habit| habit.clone()).filter(|habit| habit.admits(&head)) else {
        *place = None;
        return Ok(None);
    };
    // A head below the cursor is stale, which the rounds find.
    let is_near = |cursor: u64| habit.is_few(cursor, head.stream.last_seq.max(cursor));
    place.take_if(|kept| {
        kept.origin != head.origin || env.now().since(kept.loaded) >= AGE_MOST || !is_near(kept.mirror.cursor())
    });
    let is_kept = place.is_some();
    let origin = head.origin.clone();
    let mut mirror = Mirror::default();
    let mut head = Some(head);
    let drains = &bucket.notes().drains;
    // The policy expects the whole deadline, of which `by` is a half.
    if !is_kept && !request.is_paced && drains.is_due(filter, env.now(), by.since(env.now()) * 2) {
        let scan = bucket.drain(by).await.inspect_err(|_| drains.failed(filter, env.now()))?;
        mirror.take(&scan.entries);
        head = None;
    }
    let kept = place.get_or_insert_with(|| Kept { mirror, origin, loaded: env.now() });
    match request.answer(&mut kept.mirror, Some(&kept.origin), head).await {
        Ok((listing, stream)) => {
            if is_kept {
                mirrors.habit(filter, Habit::worked);
            }
            Ok(Some((listing, kept.mirror.keys(filter), stream)))
        }
        Err(Failure::Unproved(unknown)) => Err(unknown),
        Err(Failure::Worthless(unknown)) => {
            *place = None;
            Err(unknown)
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use coordproto::key::Key;
    use coordproto::listing::MIRROR_BYTES_MAX;

    use super::super::scripted::Scripted;
    use super::super::{Expect, Put, ReadConsistency, Write};
    use super::*;

    const KEYS: usize = 64;

    async fn fill(b: &Scripted, bytes: usize) {
        let value = Write::Value(Bytes::from(vec![0; bytes]));
        for number in 0..KEYS {
            let key = Key::parse(&format!("k{number}")).unwrap();
            assert!(matches!(b.raw.put(&key, value.clone(), Expect::Any).await, Ok(Put::Stored(_))));
        }
    }

    /// Lists, and returns when the kept mirror was loaded.
    async fn loaded(b: &Scripted) -> Option<Instant> {
        let listing = b.raw.list(&Filter::every(), &ReadConsistency::Leader, b.raw.deadline()).await.unwrap();
        assert_eq!(listing.entries.len(), KEYS);
        b.raw.notes().mirrors.kept.lock().await.as_ref().map(|kept| kept.loaded)
    }

    #[tokio::test(start_paused = true)]
    async fn mirror_is_kept_from_the_second_listing_and_loaded_anew_when_old() {
        let b = Scripted::new().await;
        let (env, began) = (b.raw.env(), b.raw.env().now());
        fill(&b, 1).await;
        assert_eq!([loaded(&b).await, loaded(&b).await], [None, Some(began)]);
        env.sleep(AGE_MOST / 2).await;
        assert_eq!(loaded(&b).await, Some(began));
        env.sleep(AGE_MOST / 2).await;
        assert_eq!(loaded(&b).await, Some(env.now()));
    }

    #[tokio::test(start_paused = true)]
    async fn mirror_is_dropped_when_only_unfinished_records_are_listed() {
        let b = Scripted::new().await;
        fill(&b, 1).await;
        assert!([loaded(&b).await, loaded(&b).await][1].is_some());
        let all = (&Filter::every(), &ReadConsistency::Leader);
        super::super::large::unfinished(&b.raw, all, |_, _| true, b.raw.deadline()).await.unwrap();
        assert!(b.raw.notes().mirrors.kept.lock().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn mirror_is_dropped_when_its_bucket_grows_too_large() {
        let b = Scripted::new().await;
        fill(&b, 1).await;
        assert!([loaded(&b).await, loaded(&b).await][1].is_some());
        fill(&b, MIRROR_BYTES_MAX as usize / KEYS).await;
        for _ in 0..5 {
            assert_eq!(loaded(&b).await, None);
        }
    }
}
