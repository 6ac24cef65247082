//! Watches the leases of a class.
//!
//! Uses [`Follower`]. Tests: `tests/src/cases/coordination.rs`, `engine/tests/engine/watch.rs`.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::{Class, Resource};
use serde_json::Value;

use super::Coordination;
use crate::env::Instant;
use crate::lease::{Follower, Interest, LeaseView};
use crate::slots::buckets::Buckets;
use crate::store::nats::Nats;
use crate::store::{ReadConsistency, Store};

/// The longest time between two listings. The caller learns of an outage from them, and of a bound seat's end.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest time between two listings, and the same for each lease of a large class.
const LIST_PAUSE: Duration = Duration::from_millis(50);
const LIST_PAUSE_PER_LEASE: Duration = Duration::from_micros(100);

/// How long a watch only lists, after its follower has failed.
const FOLLOW_PAUSE: Duration = Duration::from_secs(5);

/// Watches the leases of a class. It lists them after each change, and at least once a second.
pub struct Watch<S: Store = Buckets<Nats>> {
    coordination: Coordination<S>,
    class: Class,
    /// The holders in the last result.
    seen: Option<Vec<(Resource, u64)>>,
    /// Their statuses.
    statuses: Vec<Option<Value>>,
    /// What the follower reports.
    interest: Interest,
    /// The earliest and the latest start of the next listing.
    next: (Instant, Instant),
    follower: AssertUnwindSafe<Option<Follower>>,
    follows_from: Instant,
}

impl<S: Store> Watch<S> {
    pub(super) fn new(coordination: Coordination<S>, class: Class) -> Watch<S> {
        let now = coordination.0.env.now();
        Watch {
            coordination,
            class,
            seen: None,
            statuses: Vec::new(),
            interest: Interest::Values,
            next: (now, now),
            follower: AssertUnwindSafe(None),
            follows_from: now,
        }
    }

    /// Waits until the holders change, and returns all of them. The first call returns at once.
    ///
    /// # Errors
    /// Unknown. The next call lists again.
    pub async fn changed(&mut self) -> Result<Vec<LeaseView>, Unknown> {
        self.next_listing(Interest::Values).await
    }

    /// As [`Watch::changed`], and also returns after a holder's [`describe`](crate::Lease::describe) or
    /// [`proclaim`](crate::Lease::proclaim). Changes that follow each other within 50 ms can arrive as one.
    ///
    /// # Errors
    /// Unknown. The next call lists again.
    pub async fn updated(&mut self) -> Result<Vec<LeaseView>, Unknown> {
        if self.interest != Interest::Statuses {
            self.interest = Interest::Statuses;
            *self.follower = None;
        }
        self.next_listing(Interest::Statuses).await
    }

    async fn next_listing(&mut self, interest: Interest) -> Result<Vec<LeaseView>, Unknown> {
        loop {
            self.until_due().await;
            let began = self.coordination.0.env.now();
            let latest = began + CONFIRM_INTERVAL;
            self.next = (latest, latest);
            let listed = self.coordination.0.leases.list(&self.class, &ReadConsistency::Leader).await?;
            let pause = LIST_PAUSE_PER_LEASE.mul_f64(listed.len() as f64).clamp(LIST_PAUSE, CONFIRM_INTERVAL);
            self.follower.take_if(|_| pause == CONFIRM_INTERVAL);
            let due = self.follower.as_ref().map(|follower| follower.next_read((began, &listed), CONFIRM_INTERVAL));
            self.next = (began + pause, due.unwrap_or(latest));
            let holders: Vec<(Resource, u64)> = listed.iter().map(|view| (view.resource.clone(), view.epoch)).collect();
            let statuses = listed.iter().map(|view| &view.meta);
            let has_new_status = interest == Interest::Statuses && !statuses.clone().eq(&self.statuses);
            if has_new_status || self.seen.as_ref() != Some(&holders) {
                self.seen = Some(holders);
                self.statuses = statuses.cloned().collect();
                return Ok(listed);
            }
        }
    }

    async fn until_due(&mut self) {
        let env = &self.coordination.0.env;
        let (earliest, latest) = self.next;
        if self.follower.is_none() && earliest < latest && env.now() >= self.follows_from {
            *self.follower = Some(self.coordination.0.leases.follower(self.class.filter(), self.interest));
        }
        env.sleep_until(earliest).await;
        if let Some(follower) = &mut *self.follower {
            match follower.until_changed(latest).await {
                Ok(()) => return,
                // The listings find every change without it, and report an outage.
                Err(_) => (*self.follower, self.follows_from) = (None, env.now() + FOLLOW_PAUSE),
            }
        }
        env.sleep_until(latest).await;
    }
}
