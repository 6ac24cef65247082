//! Lines up the requests that wait for one lease, on this node and between nodes. Only the first of the fleet asks the brokers.
//!
//! Uses [`coordproto::waiters`] over the fleet's broadcast. See `docs/internals/leases.md`. Tests: `tests.rs`, `tests/waiting.rs`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordproto::waiters::{Notice, Tenure};
use engine::env::{Env, Instant};
use engine::lease::{Handover, Successor};
use engine::tasks::{self, Task};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{self, Notify};

use super::line::{Cue, Line};
use super::{LeaseError, WAITERS_MAX, WAITERS_OF_LEASE_MAX, hex};
use crate::plane::ask::{Topic, json};
use crate::plane::{Plane, on};

/// The first node loses its place after this silence. It repeats the place after each refused claim.
pub(super) const SILENCE: Duration = Duration::from_millis(750);

/// For how long a slow claim keeps its node's place. A node that cannot reach the store must not block the others.
pub(super) const SLOW_CLAIM_MAX: Duration = Duration::from_secs(3);

/// How long an unused queue still listens. A client that loops then finds the waiters of other nodes.
const LINGER: Duration = Duration::from_secs(10);

/// The longest time that it listens for a holder's release, from each grant or renewal.
const HELD_MAX: Duration = Duration::from_secs(60);

/// How long a release waits for the first waiter's write. Then it makes its own.
pub(super) const OFFER_TIMEOUT: Duration = Duration::from_millis(50);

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
    line: Mutex<Line>,
    /// Makes the queue's task send this node's place.
    announce: Notify,
    /// What the node's waiters have prepared, and how often the connection was lost before. So a repeat needs no new token.
    successor: Mutex<(Successor, u64)>,
}

/// A request in a queue. Dropping it leaves the queue.
pub(super) struct Waiter<'a> {
    queues: &'a Queues,
    queue: Arc<Queue>,
    since: i64,
    wake: Arc<Notify>,
    /// Whose repeat gets this place. `None` after a grant.
    owner: Option<Arc<str>>,
    /// Whether it was the fleet's first when it last looked.
    was_first: bool,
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
            line.has_waiters()
        })
    }

    pub(super) fn join(&self, name: &str, owner: Arc<str>) -> Result<Waiter<'_>, LeaseError> {
        let place = self.places.try_acquire().map_err(|_| LeaseError::Busy { most: WAITERS_MAX, what: "any lease" })?;
        let now = self.plane.time(&self.env).as_microsecond();
        let mut by_name = self.by_name.lock();
        let (queue, _) = by_name.entry(name.to_owned()).or_insert_with(|| self.open(name));
        let mut line = queue.line.lock();
        if line.own.len() >= WAITERS_OF_LEASE_MAX {
            return Err(LeaseError::Busy { most: WAITERS_OF_LEASE_MAX, what: "one lease" });
        }
        let wake = Arc::<Notify>::default();
        let since = line.join(&owner, wake.clone(), (now, self.env.now()));
        if line.first_own() == Some(since) {
            queue.announce.notify_one();
        }
        Ok(Waiter {
            queues: self,
            queue: queue.clone(),
            since,
            wake,
            owner: Some(owner),
            was_first: line.is_first(since),
            _place: place,
        })
    }

    /// Keeps an open queue listening while the holder may work, so that its release finds the first waiter.
    pub(super) fn held_for(&self, name: &str, token: u64, time: Duration) {
        if let Some((queue, _)) = self.by_name.lock().get(name) {
            queue.line.lock().held_for(token, time.min(HELD_MAX), self.env.now());
        }
    }

    /// The tenure that `is_released` accepts, if a waiter has prepared for it. The future offers it to that waiter.
    pub(super) fn offer(
        &self,
        name: &str,
        is_released: impl Fn(&Tenure) -> bool,
    ) -> Option<(Tenure, impl Future<Output = Handover>)> {
        let (env, queue) = (&self.env, self.by_name.lock().get(name)?.0.clone());
        let is_recent = |heard| env.now() < heard + self.plane.allow(SILENCE, 7);
        let (tenure, answered) = queue.line.lock().offer(|tenure, heard| is_recent(heard) && is_released(tenure))?;
        let notice = Notice::Offered(tenure.clone());
        Some((tenure, async move {
            self.tell(name, &notice).await;
            match env.within(env.now() + self.plane.allow(OFFER_TIMEOUT, 4), answered).await {
                Ok(Ok(handover)) => handover,
                Ok(Err(_)) | Err(_) => Handover::Unknown,
            }
        }))
    }

    /// Tells the waiters of all nodes. If the message is lost, the first waiter's next claim finds the release.
    pub(super) async fn tell(&self, name: &str, notice: &Notice) {
        let _lost = self.plane.broadcast().send(&subject(name), json(notice)).await;
    }

    fn open(&self, name: &str) -> (Arc<Queue>, Task<()>) {
        let line = Mutex::new(Line::new(on!(&self.plane, store => store.owner()).to_owned()));
        let queue = Arc::new(Queue { line, announce: Notify::new(), successor: Mutex::default() });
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
            self.line.lock().wake_first();
            tokio::select! {
                biased;
                () = self.announce.notified() => {
                    let notice = self.line.lock().place();
                    is_announced = matches!(notice, Notice::Waiting { since: Some(_), .. });
                    let _lost = plane.broadcast().send(&subject, json(&notice)).await;
                }
                Some(message) = listener.next() => {
                    if serde_json::from_slice(&message.payload).is_ok_and(|notice| self.line.lock().hear(notice, env.now())) {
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
    /// Waits until no earlier request of this node is left.
    pub(super) async fn front(&self) {
        while self.queue.line.lock().first_own() != Some(self.since) {
            self.wake.notified().await;
        }
    }

    /// Waits for a step of a release, for the first place, or until `again`. `None` if another request is ahead then.
    pub(super) async fn cue(&mut self, again: Instant) -> Option<Cue> {
        let env = &self.queues.env;
        loop {
            let is_due = env.now() >= again;
            {
                let mut line = self.queue.line.lock();
                let was_first = std::mem::replace(&mut self.was_first, line.is_first(self.since));
                if self.was_first
                    && let Some(cue) = line.take_cue().or_else(|| (is_due || !was_first).then_some(Cue::Due))
                {
                    return Some(cue);
                }
            }
            if is_due {
                return None;
            }
            let _either = env.within(again, self.wake.notified()).await;
        }
    }

    /// Takes what the node has prepared, for one claim.
    pub(super) fn successor(&self) -> (Successor, u64) {
        let (kept, losses) =
            (std::mem::take(&mut *self.queue.successor.lock()), self.queues.plane.broadcast().losses());
        if kept.1 == losses { kept } else { (Successor::default(), losses) }
    }

    /// Repeats this node's place during a claim, so that a busy node does not look dead.
    pub(super) async fn staying<T>(&self, mut claim: impl Future<Output = T> + Unpin) -> T {
        let env = &self.queues.env;
        let until = env.now() + SLOW_CLAIM_MAX;
        while env.now() < until {
            match env.within(env.now() + SILENCE / 3, &mut claim).await {
                Ok(answer) => return answer,
                Err(_) => self.queue.announce.notify_one(),
            }
        }
        claim.await
    }

    /// Keeps this node's place after a refused claim, and what it has prepared.
    pub(super) fn stay(&self, successor: (Successor, u64)) {
        *self.queue.successor.lock() = successor;
        self.queue.announce.notify_one();
    }

    /// Spares the next waiter a claim for the release that this one has used.
    pub(super) fn granted(&mut self, token: u64) {
        (self.queue.line.lock().granted, self.owner) = (token, None);
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut line = self.queue.line.lock();
        if line.first_own() == Some(self.since) {
            self.queue.announce.notify_one();
        }
        line.leave(self.since, self.owner.take(), self.queues.env.now());
        line.wake_first();
    }
}
