//! Reads one lease by a quorum, and tells an observer when to read again.
//!
//! Uses [`crate::store::watch`]. Tests: `engine/node/src/http/services/leases/tests/watching.rs`.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Key, KeyFilter, Resource};
use coordproto::lease::{LeaseExpiry, ends_by_age};
use coordproto::listing::KeyVersion;
use coordproto::record::lease::{LeaseRecord, TenureValue};
use coordproto::slot::DUTY_TTL_MAX;
use futures_util::StreamExt;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::crowded::watch_all;
use super::delegated::check;
use super::operation::LeaseOperation;
use super::{DelegatedLeases, LeaseView, Leases, LeasesInner};
use crate::env::{Env, Instant};
use crate::store::{Bucket, Store};
use crate::tasks::{self, Task};

/// The most events of one lease that wait for their reader. One more ends the events.
const EVENTS_MAX: usize = 1024;

/// Which changes a follower reports, beside a new holder, a release and a deadline.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum ChangeInterest {
    /// A leader's new value.
    Values,
    /// Any new `meta`.
    Statuses,
}

impl<S: Store> DelegatedLeases<'_, S> {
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
            let found = inner.evaluate_record(resource, inner.by_quorum(resource).await?, Some(clock)).await?;
            let live = found.filter(|found| found.live);
            Ok::<_, Unknown>(live.and_then(|found| found.view(resource.clone(), LeaseExpiry::ByDeadline)))
        });
        Ok(self.0.counted(LeaseOperation::Get, read).no_if(Option::is_none).await?)
    }

    /// Follows the leases of one class that `filter` selects, until the result is dropped. Seats and presences are allowed.
    pub fn follower(&self, filter: KeyFilter) -> ChangeFollower {
        self.0.follower(filter, ChangeInterest::Values)
    }
}

impl<S: Store> Leases<S> {
    /// See [`DelegatedLeases::follower`].
    pub(crate) fn follower(&self, filter: KeyFilter, interest: ChangeInterest) -> ChangeFollower {
        let inner = self.inner.clone();
        let env = inner.env.clone();
        let (hint, hints) = watch::channel(None);
        let task = tasks::spawn(Box::pin(async move {
            let by_age = filter.as_str().split('.').next().is_some_and(ends_by_age);
            let changed = |clock, _: LeaseEvent| {
                hint.send_replace(Some(Ok(SeenChange { clock, arrived_at: inner.env.now() })));
            };
            let unknown = inner.follow(&filter, by_age, interest, changed).await;
            hint.send_replace(Some(Err(unknown)));
        }));
        ChangeFollower { env, hints, _task: task }
    }

    /// Follows one lease that has its own deadline, and reports each change in order.
    pub(crate) fn events(&self, resource: &Resource) -> LeaseEvents {
        let inner = self.inner.clone();
        let filter = KeyFilter::only(resource.key());
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let task = tasks::spawn(Box::pin(async move {
            let sender = Mutex::new(Some(sender));
            let pass_on = |_, event| {
                let mut sender = sender.lock();
                if let Some(open) = &*sender
                    && open.try_send(event).is_err()
                {
                    // Closing the channel shows the reader that it has missed an event.
                    *sender = None;
                }
            };
            // The reader's own reads find the changes after the end, and report an outage.
            let _ended = inner.follow(&filter, false, ChangeInterest::Values, pass_on).await;
        }));
        LeaseEvents { events, _task: task }
    }
}

/// What a follower has noticed.
pub(crate) enum LeaseEvent {
    /// It follows from now on.
    Opened,
    /// This version has another holder or value than the one before.
    Written(KeyVersion),
    /// A deadline has passed without a renewal.
    Overdue,
}

/// The events of one lease. The channel closes when the follower fails, or finds it full.
pub(crate) struct LeaseEvents {
    pub(crate) events: mpsc::Receiver<LeaseEvent>,
    _task: Task<()>,
}

/// Tells a reader of leases when to read them again.
pub struct ChangeFollower {
    env: Env,
    hints: watch::Receiver<LastChange>,
    _task: Task<()>,
}

/// `None` until the consumer is open.
type LastChange = Option<Result<SeenChange, Unknown>>;

#[derive(Clone, Copy)]
struct SeenChange {
    /// The broker's time of the change.
    clock: Timestamp,
    arrived_at: Instant,
}

impl ChangeFollower {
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
            Some(Ok(SeenChange { clock, arrived_at })) if leases.iter().any(|lease| lease.deadline <= clock) => {
                began + began.since(arrived_at).min(interval)
            }
            _ => began + interval,
        }
    }

    /// Waits for a change, or until `by`. A replica that is cut off delivers no change, and no error.
    ///
    /// # Errors
    /// As [`ChangeFollower::until_open`].
    pub async fn until_changed(&mut self, by: Instant) -> Result<(), Unknown> {
        match self.env.within(by, self.hints.changed()).await {
            Ok(_) => self.until_open().await,
            Err(_) => Ok(()),
        }
    }
}

impl<B: Bucket> LeasesInner<B> {
    async fn follow(
        &self,
        filter: &KeyFilter,
        by_age: bool,
        interest: ChangeInterest,
        changed: impl Fn(Timestamp, LeaseEvent),
    ) -> Unknown {
        let env = &self.env;
        let watch =
            async { if by_age { watch_all(&self.leases, filter).await } else { self.watch_duties(filter).await } };
        let (listing, mut changes) = match Box::pin(watch).await {
            Ok(watch) => watch,
            Err(unknown) => return unknown,
        };
        let unreadable = |key: &Key, cause| Unknown::settled("watch", key.as_str(), cause);
        let mut held: HashMap<Key, FollowedTenure> = HashMap::new();
        for (key, version) in listing.entries {
            match FollowedTenure::of(&version, interest) {
                Ok(Some(tenure)) => {
                    held.insert(key, tenure);
                }
                Ok(None) => {}
                Err(cause) => return unreadable(&key, cause),
            }
        }
        let mut clock = listing.clock;
        let mut first_deadline = listing.clock;
        let mut pending_event = Some(LeaseEvent::Opened);
        loop {
            if first_deadline <= clock {
                let before = held.len();
                held.retain(|_, tenure| tenure.deadline > clock);
                if held.len() < before {
                    pending_event.get_or_insert(LeaseEvent::Overdue);
                }
                first_deadline = held.values().map(|tenure| tenure.deadline).min().unwrap_or(Timestamp::MAX);
            }
            if let Some(event) = pending_event.take() {
                changed(clock, event);
            }
            let pause = Duration::try_from(clock.duration_until(first_deadline)).unwrap_or_default().min(DUTY_TTL_MAX);
            match env.within(env.now() + pause, changes.next()).await.map(|next| next.expect("it ends with an error")) {
                Ok(Ok((key, version))) => {
                    let next = match FollowedTenure::of(&version, interest) {
                        Ok(next) => next,
                        Err(cause) => return unreadable(&key, cause),
                    };
                    let before = held.remove(&key);
                    if let Some(next) = next {
                        held.insert(key, next);
                        first_deadline = first_deadline.min(next.deadline);
                    }
                    clock = version.written;
                    if before.map(FollowedTenure::identity) != next.map(FollowedTenure::identity) {
                        pending_event = Some(LeaseEvent::Written(version));
                    }
                }
                Ok(Err(unknown)) => return unknown,
                Err(_) => clock = clock.checked_add(pause).unwrap_or(clock),
            }
        }
    }
}

/// What a follower keeps of a record with a holder.
#[derive(Clone, Copy)]
struct FollowedTenure {
    token: u64,
    /// A hash of the `meta`, if that is of interest.
    meta: u64,
    deadline: Timestamp,
}

impl FollowedTenure {
    fn of(version: &KeyVersion, interest: ChangeInterest) -> Result<Option<FollowedTenure>, Cause> {
        let record = LeaseRecord::of(version)?;
        Ok(record.filter(|record| record.owner.is_some()).and_then(|record| {
            let meta =
                record.meta.as_ref().filter(|meta| interest == ChangeInterest::Statuses || TenureValue::is(meta));
            Some(FollowedTenure {
                token: record.epoch?,
                meta: BuildHasherDefault::<DefaultHasher>::default().hash_one(meta),
                deadline: record.deadline(version.written, LeaseExpiry::ByDeadline),
            })
        }))
    }

    /// What a renewal leaves unchanged.
    fn identity(self) -> (u64, u64) {
        (self.token, self.meta)
    }
}
