//! Reads one lease by a quorum, and tells an observer when to read again.
//!
//! Uses [`crate::store::watch`]. Tests: `engine/node/src/http/services/leases/tests/watching.rs`.

use std::collections::HashMap;
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Filter, Key, Resource};
use coordproto::lease::{Expiry, ends_by_age};
use coordproto::listing::Version;
use coordproto::record::lease::LeaseRecord;
use coordproto::slot::DUTY_TTL_MAX;
use futures_util::StreamExt;
use jiff::Timestamp;
use tokio::sync::watch;

use super::crowded::watch_all;
use super::delegated::check;
use super::operation::Family;
use super::{Delegated, Inner, LeaseView};
use crate::env::{Env, Instant};
use crate::store::{Bucket, Store};
use crate::tasks::{self, Task};

impl<S: Store> Delegated<'_, S> {
    /// The live lease on a resource, certified by a quorum. It writes a barrier.
    ///
    /// # Errors
    /// A seat or a presence; or unknown.
    pub async fn get(&self, resource: &Resource) -> Result<Option<LeaseView>, Error> {
        check(resource)?;
        let inner = &self.0.inner;
        let read = Box::pin(async {
            // A clock that is read after the record could end a lease that was renewed in between.
            let clock = inner.clock_of(resource.class()).await?;
            let found = inner.judge(resource, inner.by_quorum(resource).await?, Some(clock)).await?;
            let live = found.filter(|found| found.live);
            Ok::<_, Unknown>(live.and_then(|found| found.view(resource.clone(), Expiry::ByDeadline)))
        });
        Ok(self.0.counted(Family::Get, read).no_if(Option::is_none).await?)
    }

    /// Calls `changed` with the broker's time: at the start, and after each new holder, release or deadline, but no renewal.
    ///
    /// A call is a hint from one replica, so read the leases after it. It returns when it may have missed a change.
    pub async fn follow(&self, filter: &Filter, changed: impl Fn(Timestamp)) -> Unknown {
        self.0.inner.follow(filter, false, changed).await
    }

    /// Follows the leases of one class that `filter` selects, until the result is dropped. Seats and presences are allowed.
    pub fn follower(&self, filter: Filter) -> Follower {
        let (inner, (hint, hints)) = (self.0.inner.clone(), watch::channel(None));
        let env = inner.env.clone();
        let task = tasks::spawn(Box::pin(async move {
            let by_age = filter.as_str().split('.').next().is_some_and(ends_by_age);
            let changed = |clock| drop(hint.send_replace(Some(Ok((clock, inner.env.now())))));
            hint.send_replace(Some(Err(inner.follow(&filter, by_age, changed).await)));
        }));
        Follower { env, hints, _task: task }
    }
}

/// Tells a reader of leases when to read them again.
pub struct Follower {
    env: Env,
    hints: watch::Receiver<Hint>,
    _task: Task<()>,
}

/// The broker's time at the last change, and when that arrived. `None` until the consumer is open.
type Hint = Option<Result<(Timestamp, Instant), Unknown>>;

impl Follower {
    /// Waits until it follows. A read that begins after this call covers all changes so far.
    ///
    /// # Errors
    /// It may have missed a change, and has ended.
    pub async fn until_open(&mut self) -> Result<(), Unknown> {
        match self.hints.wait_for(Option::is_some).await.as_deref() {
            Ok(hint) => hint.clone().transpose().map(drop),
            Err(_) => Err(Unknown::settled("watch", "leases", Cause::Disconnected)),
        }
    }

    /// When to repeat a read that `began` then and found `leases`: at most `interval` later.
    pub fn next_read(&self, (began, leases): (Instant, &[LeaseView]), interval: Duration) -> Instant {
        match *self.hints.borrow() {
            // After an election, a lease can outlast its deadline. The pauses then double.
            Some(Ok((clock, at))) if leases.iter().any(|lease| lease.deadline <= clock) => {
                began + began.since(at).min(interval)
            }
            _ => began + interval,
        }
    }

    /// Waits for a change, or until `by`. A replica that is cut off delivers no change, and no error.
    ///
    /// # Errors
    /// As [`Follower::until_open`].
    pub async fn until_changed(&mut self, by: Instant) -> Result<(), Unknown> {
        match self.env.within(by, self.hints.changed()).await {
            Ok(_) => self.until_open().await,
            Err(_) => Ok(()),
        }
    }
}

impl<B: Bucket> Inner<B> {
    async fn follow(&self, filter: &Filter, by_age: bool, changed: impl Fn(Timestamp)) -> Unknown {
        let env = &self.env;
        let watch =
            async { if by_age { watch_all(&self.leases, filter).await } else { self.watch_duties(filter).await } };
        let (listing, mut changes) = match Box::pin(watch).await {
            Ok(watch) => watch,
            Err(unknown) => return unknown,
        };
        let unreadable = |key: &Key, cause| Unknown::settled("watch", key.as_str(), cause);
        let mut held: HashMap<Key, (u64, Timestamp)> = HashMap::new();
        for (key, version) in listing.entries {
            match tenure(&version) {
                Ok(found) => held.extend(found.map(|found| (key, found))),
                Err(cause) => return unreadable(&key, cause),
            }
        }
        let (mut clock, mut due, mut is_news) = (listing.clock, listing.clock, true);
        loop {
            if due <= clock {
                let before = held.len();
                held.retain(|_, (_, deadline)| *deadline > clock);
                is_news |= held.len() < before;
                due = held.values().map(|(_, deadline)| *deadline).min().unwrap_or(Timestamp::MAX);
            }
            if std::mem::take(&mut is_news) {
                changed(clock);
            }
            let pause = Duration::try_from(clock.duration_until(due)).unwrap_or_default().min(DUTY_TTL_MAX);
            match env.within(env.now() + pause, changes.next()).await.map(|next| next.expect("it ends with an error")) {
                Ok(Ok((key, version))) => {
                    let next = match tenure(&version) {
                        Ok(next) => next,
                        Err(cause) => return unreadable(&key, cause),
                    };
                    is_news = held.remove(&key).map(|(epoch, _)| epoch) != next.map(|(epoch, _)| epoch);
                    held.extend(next.map(|next| (key, next)));
                    (clock, due) = (version.written, next.map_or(due, |(_, deadline)| due.min(deadline)));
                }
                Ok(Err(unknown)) => return unknown,
                Err(_) => clock = clock.checked_add(pause).unwrap_or(clock),
            }
        }
    }
}

/// The fencing token and the deadline of a record with a holder. A new seat has no token there yet, and gets 0.
fn tenure(version: &Version) -> Result<Option<(u64, Timestamp)>, Cause> {
    let record = version.value.as_deref().map(LeaseRecord::decode).transpose()?;
    let held = record.filter(|record| record.owner.is_some());
    Ok(held.and_then(|record| {
        Some((
            record.epoch.or_else(|| record.awaits_epoch().then_some(0))?,
            record.deadline(version.written, Expiry::ByDeadline),
        ))
    }))
}
