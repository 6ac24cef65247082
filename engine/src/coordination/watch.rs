//! Watches the leases of a class.
//!
//! A quorum confirms each result, which costs a write. At rest, most listings ask only the leader, and are never returned.
//!
//! Uses [`ChangeFollower`]. Tests: `tests/src/cases/coordination.rs`, `engine/tests/engine/watch.rs`.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::{KeyClass, Resource};
use serde_json::Value;
use tokio::sync::oneshot;

use super::Coordination;
use crate::env::Instant;
use crate::lease::{ChangeFollower, ChangeInterest, LeaseView};
use crate::slots::buckets::Buckets;
use crate::store::nats::NatsStore;
use crate::store::{ReadConsistency, Store};
use crate::tasks::Task;

/// The longest time between two listings. The caller learns of an outage from them, and of a bound seat's end.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two listings by a quorum. A leader that is cut off can hide a change for that long.
const QUORUM_INTERVAL: Duration = Duration::from_secs(5);

/// The shortest time between two listings, and the same for each lease of a large class.
const LIST_PAUSE: Duration = Duration::from_millis(50);
const LIST_PAUSE_PER_LEASE: Duration = Duration::from_micros(100);

/// How long a watch only lists, after its follower has failed.
const FOLLOW_PAUSE: Duration = Duration::from_secs(5);

/// Watches the leases of a class. It lists them after each change, and at least once a second.
pub struct Watch<S: Store = Buckets<NatsStore>> {
    coordination: Coordination<S>,
    class: KeyClass,
    /// The holders in the last result.
    seen: Option<Vec<(Resource, u64)>>,
    /// Their statuses.
    statuses: Vec<Option<Value>>,
    /// What the follower reports.
    interest: ChangeInterest,
    next: ListingWindow,
    follower: AssertUnwindSafe<Option<ChangeFollower>>,
    follows_from: Instant,
    /// From this instant on, the next listing asks a quorum.
    quorum_due: Instant,
    running: AssertUnwindSafe<Option<RunningListing>>,
}

/// When the next listing starts.
#[derive(Clone, Copy)]
struct ListingWindow {
    /// A change that the follower reports starts it at this time or later.
    earliest: Instant,
    /// Without a change, it starts at this time.
    latest: Instant,
}

impl ListingWindow {
    fn at(start: Instant) -> ListingWindow {
        ListingWindow { earliest: start, latest: start }
    }
}

/// A listing in a task of its own. Otherwise a caller that often drops its future would never see one end.
struct RunningListing {
    result: oneshot::Receiver<FinishedListing>,
    _task: Task<()>,
}

struct FinishedListing {
    began: Instant,
    ended: Instant,
    is_by_quorum: bool,
    leases: Result<Vec<LeaseView>, Unknown>,
}

impl<S: Store> Watch<S> {
    pub(super) fn new(coordination: Coordination<S>, class: KeyClass) -> Watch<S> {
        let now = coordination.0.env.now();
        Watch {
            coordination,
            class,
            seen: None,
            statuses: Vec::new(),
            interest: ChangeInterest::Values,
            next: ListingWindow::at(now),
            follower: AssertUnwindSafe(None),
            follows_from: now,
            quorum_due: now,
            running: AssertUnwindSafe(None),
        }
    }

    /// Waits until the holders change, and returns all of them. The first call returns at once. Each result is
    /// complete, as that of [`Coordination::list`] is. Dropping the future loses nothing.
    ///
    /// # Errors
    /// Unknown. The next call lists again.
    pub async fn changed(&mut self) -> Result<Vec<LeaseView>, Unknown> {
        self.next_listing(ChangeInterest::Values).await
    }

    /// As [`Watch::changed`], and also returns after a holder's [`describe`](crate::Lease::describe) or
    /// [`proclaim`](crate::Lease::proclaim). Changes that follow each other within 50 ms can arrive as one.
    ///
    /// # Errors
    /// Unknown. The next call lists again.
    pub async fn updated(&mut self) -> Result<Vec<LeaseView>, Unknown> {
        if self.interest != ChangeInterest::Statuses {
            self.interest = ChangeInterest::Statuses;
            *self.follower = None;
        }
        self.next_listing(ChangeInterest::Statuses).await
    }

    async fn next_listing(&mut self, interest: ChangeInterest) -> Result<Vec<LeaseView>, Unknown> {
        loop {
            let FinishedListing { began, ended, is_by_quorum, leases } = self.list_when_due().await?;
            let now = self.coordination.0.env.now();
            if now.since(ended) > QUORUM_INTERVAL {
                // The call that began it was dropped long ago.
                continue;
            }
            let was_routine = began >= self.next.latest;
            let latest = began + CONFIRM_INTERVAL;
            self.next = ListingWindow::at(latest);
            let listed = leases?;
            if is_by_quorum {
                self.quorum_due = began + QUORUM_INTERVAL;
            }
            let pause = LIST_PAUSE_PER_LEASE.mul_f64(listed.len() as f64).clamp(LIST_PAUSE, CONFIRM_INTERVAL);
            if pause == CONFIRM_INTERVAL {
                // A class of this size is listed only at that interval, so a follower could start no listing sooner.
                *self.follower = None;
            }
            let due = self.follower.as_ref().map(|follower| follower.next_read((began, &listed), CONFIRM_INTERVAL));
            self.next = ListingWindow { earliest: began + pause, latest: due.unwrap_or(latest) };
            let holders: Vec<(Resource, u64)> = listed.iter().map(|view| (view.resource.clone(), view.epoch)).collect();
            let statuses = listed.iter().map(|view| &view.meta);
            let has_new_status = interest == ChangeInterest::Statuses && !statuses.clone().eq(&self.statuses);
            if !has_new_status && self.seen.as_ref() == Some(&holders) {
                if was_routine && due == Some(latest) {
                    // The long pause limits what a busy class costs. At rest it would only delay the next change.
                    self.next = ListingWindow { earliest: began + LIST_PAUSE, latest };
                }
                continue;
            }
            if !is_by_quorum {
                // A deposed leader may have shown this change, so a quorum must confirm it first.
                self.quorum_due = now;
                self.next = ListingWindow::at(now);
                continue;
            }
            if self.follower.is_none() {
                // Nothing announces the next change, so a class that keeps changing would be listed twice each time.
                self.quorum_due = now;
            }
            self.seen = Some(holders);
            self.statuses = statuses.cloned().collect();
            return Ok(listed);
        }
    }

    /// The result of the listing that is under way, or else of the next one.
    async fn list_when_due(&mut self) -> Result<FinishedListing, Unknown> {
        let running = match &mut *self.running {
            Some(running) => running,
            None => {
                self.until_due().await;
                let running = self.start_listing();
                self.running.insert(running)
            }
        };
        let finished = (&mut running.result).await;
        *self.running = None;
        finished.map_err(|_| Unknown::settled("watch", self.class.as_str(), Cause::Disconnected))
    }

    fn start_listing(&self) -> RunningListing {
        let env = self.coordination.0.env.clone();
        let leases = self.coordination.0.leases.clone();
        let class = self.class.clone();
        let began = env.now();
        let follower_saw_change = began < self.next.latest;
        let is_by_quorum = follower_saw_change || began >= self.quorum_due;
        let (finished, result) = oneshot::channel();
        let task = self.coordination.0.env.spawn(async move {
            let leases = if is_by_quorum {
                leases.list_by_quorum(&class).await
            } else {
                leases.list(&class, &ReadConsistency::Leader).await
            };
            let _watch_dropped = finished.send(FinishedListing { began, ended: env.now(), is_by_quorum, leases });
        });
        RunningListing { result, _task: task }
    }

    async fn until_due(&mut self) {
        let env = &self.coordination.0.env;
        let ListingWindow { earliest, latest } = self.next;
        if self.follower.is_none() && earliest < latest && env.now() >= self.follows_from {
            *self.follower = Some(self.coordination.0.leases.follower(self.class.filter(), self.interest));
        }
        env.sleep_until(earliest).await;
        if let Some(follower) = &mut *self.follower {
            match follower.until_changed(latest).await {
                Ok(()) => return,
                // The listings find every change without it, and report an outage.
                Err(_) => {
                    *self.follower = None;
                    self.follows_from = env.now() + FOLLOW_PAUSE;
                }
            }
        }
        env.sleep_until(latest).await;
    }
}
