//! Lines up the requests that wait for one lease, on this node and between nodes. Only the first of the fleet asks the brokers.
//!
//! Uses [`coordproto::waiters`] over the fleet's broadcast. See decision 52. Tests: `tests.rs`, `tests/waiting.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordproto::waiters::Notice;
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{self, MutexGuard, Notify};

use super::{LeaseError, WAITERS_MAX, WAITERS_OF_LEASE_MAX, hex};
use crate::plane::ask::{Topic, json};
use crate::plane::{Plane, on};

/// The first node loses its place after this silence. It repeats the place after each refused claim.
pub(super) const SILENCE: Duration = Duration::from_millis(750);

/// How long an unused queue still listens. A client that loops then finds the waiters of other nodes.
const LINGER: Duration = Duration::from_secs(10);

/// At this number of queues, a queue listens only while a request waits in it.
const LINGERING_MAX: usize = 1024;

type ByName = Mutex<BTreeMap<String, (Arc<Queue>, Task<()>)>>;

/// The queues by the lease's name. Clones share them.
#[derive(Clone)]
pub(super) struct Queues {
    env: Env,
    plane: Plane,
    by_name: Arc<ByName>,
    places: Arc<sync::Semaphore>,
}

struct Queue {
    /// Tokio's mutex is fair, so requests reach the front in the order of their arrival.
    front: sync::Mutex<()>,
    line: Mutex<Line>,
    /// Wakes the request at the front.
    heard: Notify,
    /// Makes the queue's task send this node's place.
    announce: Notify,
}

/// A time of arrival, and a node.
type Place = (i64, String);

/// What one node knows of a lease's waiters.
#[derive(Default)]
struct Line {
    node: String,
    /// When the waiters of this node arrived.
    own: BTreeSet<i64>,
    /// The first waiter of each other node. It includes at least the one just ahead of this node.
    others: BTreeSet<Place>,
    /// Since when the first of `others` is silent, if it is the first of the fleet.
    silent_since: Option<Instant>,
    granted: u64,
    /// When an acquire of this node last used the queue.
    used: Option<Instant>,
    /// The step of a release that no waiter of this node has acted on, with its fencing token.
    release: Option<(Cue, u64)>,
}

/// What the first waiter does next.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cue {
    /// A release is under way.
    Prepare,
    Claim,
}

impl Line {
    fn is_unused(&self, now: Instant, linger: Duration) -> bool {
        self.own.is_empty() && self.used.is_none_or(|used| now >= used + linger)
    }

    fn is_ahead(&self, (since, node): &Place) -> bool {
        self.own.first().is_none_or(|own| (since, node) < (own, &self.node))
    }

    fn first_ahead(&self) -> Option<&Place> {
        self.others.first().filter(|place| self.is_ahead(place))
    }

    fn next_behind(&self) -> Option<&Place> {
        self.others.iter().find(|place| !self.is_ahead(place))
    }

    /// Returns whether to answer with this node's place. One node answers, however many wait.
    fn hear(&mut self, notice: Notice) -> bool {
        match notice {
            Notice::Waiting { node, since, granted } if node != self.node => {
                let is_first = |line: &Line| line.others.first().is_some_and(|(_, first)| *first == node);
                let (behind, was_first) = (self.next_behind().cloned(), is_first(self));
                self.others.retain(|(_, other)| *other != node);
                self.others.extend(since.map(|since| (since, node.clone())));
                self.granted = self.granted.max(granted);
                if was_first || is_first(self) {
                    self.silent_since = None;
                }
                self.next_behind().is_some_and(|next| Some(next) != behind.as_ref())
            }
            // A repeated request must not hide a stored release.
            Notice::Releasing(token) if !self.own.is_empty() && self.release.is_none_or(|(_, last)| last < token) => {
                self.release = Some((Cue::Prepare, token));
                self.first_ahead().is_none()
            }
            Notice::Released(token) => {
                self.release = Some((Cue::Claim, token));
                false
            }
            _ => false,
        }
    }

    /// Removes a first node that is silent. Returns when to check again, if another node is still ahead.
    fn skip_silent(&mut self, now: Instant, silence: Duration) -> Option<Instant> {
        if self.silent_since.take_if(|since| now >= *since + silence).is_some() {
            self.others.pop_first();
        }
        self.silent_since = self.first_ahead().map(|_| self.silent_since.unwrap_or(now));
        self.silent_since.map(|since| since + silence)
    }
}

/// A request in a queue. Dropping it leaves the queue.
pub(super) struct Waiter<'a> {
    env: &'a Env,
    queue: Arc<Queue>,
    since: i64,
    _place: sync::SemaphorePermit<'a>,
}

impl Queues {
    pub(super) fn new(env: Env, plane: Plane) -> Queues {
        Queues { env, plane, by_name: Arc::default(), places: Arc::new(sync::Semaphore::new(WAITERS_MAX)) }
    }

    /// Whether a request is known to wait on any node. The node listens for such requests from now on.
    pub(super) fn has_waiters(&self, name: &str) -> bool {
        let mut by_name = self.by_name.lock();
        if by_name.len() < LINGERING_MAX && !by_name.contains_key(name) {
            by_name.insert(name.to_owned(), self.open(name));
        }
        by_name.get(name).is_some_and(|(queue, _)| {
            let mut line = queue.line.lock();
            line.used = Some(self.env.now());
            !line.own.is_empty() || !line.others.is_empty()
        })
    }

    pub(super) fn join(&self, name: &str) -> Result<Waiter<'_>, LeaseError> {
        let place = self.places.try_acquire().map_err(|_| LeaseError::Busy { most: WAITERS_MAX, what: "any lease" })?;
        let now = self.plane.time(&self.env).as_microsecond();
        let mut by_name = self.by_name.lock();
        let (queue, _) = by_name.entry(name.to_owned()).or_insert_with(|| self.open(name));
        let mut line = queue.line.lock();
        if line.own.len() >= WAITERS_OF_LEASE_MAX {
            return Err(LeaseError::Busy { most: WAITERS_OF_LEASE_MAX, what: "one lease" });
        }
        // A slow clock must not put a request ahead of a known one.
        let last = line.own.last().max(line.others.last().map(|(since, _)| since));
        let since = last.map_or(now, |last| now.max(last.saturating_add(1)));
        if line.own.is_empty() {
            queue.announce.notify_one();
        }
        line.own.insert(since);
        Ok(Waiter { env: &self.env, queue: queue.clone(), since, _place: place })
    }

    /// Tells the waiters of all nodes. If the message is lost, the first waiter's next claim finds the release.
    pub(super) async fn tell(&self, name: &str, notice: &Notice) {
        let _lost = self.plane.broadcast().send(&subject(name), json(notice)).await;
    }

    fn open(&self, name: &str) -> (Arc<Queue>, Task<()>) {
        let line = Mutex::new(Line { node: on!(&self.plane, store => store.owner()).to_owned(), ..Line::default() });
        let queue =
            Arc::new(Queue { front: sync::Mutex::default(), line, heard: Notify::new(), announce: Notify::new() });
        let run =
            queue.clone().run(self.env.clone(), self.plane.clone(), name.to_owned(), Arc::downgrade(&self.by_name));
        (queue, tasks::spawn(run))
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.by_name.lock().values().all(|(queue, _)| queue.line.lock().own.is_empty())
    }

    #[cfg(test)]
    pub(super) fn listens(&self) -> bool {
        !self.by_name.lock().is_empty()
    }
}

fn subject(name: &str) -> String {
    format!("waiters.{}", hex(&Sha256::digest(name)[..16]))
}

impl Queue {
    /// Exchanges places with the other nodes, until the queue is unused.
    async fn run(self: Arc<Queue>, env: Env, plane: Plane, name: String, by_name: Weak<ByName>) {
        let subject = subject(&name);
        let mut listener = Topic(&env, plane.broadcast(), &subject).listener().await;
        let mut is_announced = false;
        loop {
            let check = self.line.lock().skip_silent(env.now(), plane.allow(SILENCE, 7));
            self.heard.notify_one();
            tokio::select! {
                biased;
                () = self.announce.notified() => {
                    let notice = {
                        let Line { node, own, granted, .. } = &*self.line.lock();
                        is_announced = !own.is_empty();
                        Notice::Waiting { node: node.clone(), since: own.first().copied(), granted: *granted }
                    };
                    let _lost = plane.broadcast().send(&subject, json(&notice)).await;
                }
                Some(message) = listener.next() => {
                    if serde_json::from_slice(&message.payload).is_ok_and(|notice| self.line.lock().hear(notice)) {
                        self.announce.notify_one();
                    }
                }
                () = env.sleep_until(check.unwrap_or_else(|| env.now() + LINGER)) => {}
            }
            let Some(by_name) = by_name.upgrade() else { return };
            let mut by_name = by_name.lock();
            let linger = if by_name.len() > LINGERING_MAX { Duration::ZERO } else { LINGER };
            if !is_announced && self.line.lock().is_unused(env.now(), linger) {
                by_name.remove(&name);
                return;
            }
        }
    }
}

impl Waiter<'_> {
    /// Waits until the earlier requests of this node have left. This one is the first while it keeps the guard.
    pub(super) async fn front(&self) -> MutexGuard<'_, ()> {
        self.queue.front.lock().await
    }

    /// Waits for a step of a release, or until `again`. `None` if another node is still ahead then.
    pub(super) async fn cue(&self, again: Instant) -> Option<Cue> {
        loop {
            let is_due = self.env.now() >= again;
            {
                let mut line = self.queue.line.lock();
                if line.first_ahead().is_none() {
                    match line.release.take() {
                        _ if is_due => return Some(Cue::Claim),
                        Some((cue, token)) if token >= line.granted => return Some(cue),
                        _ => {}
                    }
                }
            }
            if is_due {
                return None;
            }
            let _either = self.env.within(again, self.queue.heard.notified()).await;
        }
    }

    /// Keeps this node's place after a refused claim.
    pub(super) fn stay(&self) {
        self.queue.announce.notify_one();
    }

    /// Spares the next waiter a claim for the release that this one has used.
    pub(super) fn granted(&self, token: u64) {
        self.queue.line.lock().granted = token;
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut line = self.queue.line.lock();
        if line.own.first() == Some(&self.since) {
            self.queue.announce.notify_one();
        }
        line.own.remove(&self.since);
        line.used = Some(self.env.now());
    }
}
