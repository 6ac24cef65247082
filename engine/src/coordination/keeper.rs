//! Renews the leases of a process until each is released or lost.
//!
//! Uses [`crate::lease`]. Tests: in this file, and `tests/src/cases/coordination.rs`.
//!
//! Each lease is renewed three times within its TTL. Leases with the same TTL are renewed together, in bursts. Every
//! process starts its bursts at a random time, so that a fleet spreads them over the interval. `beats` has the times.

mod held;
mod names;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, pending};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};

pub use self::held::Lease;
use self::names::Names;
pub(super) use self::names::ReservedName;
pub use super::beats::seats_per_burst;
use super::beats::{Beats, Groups};
use super::waiters::Queues;
use crate::bursts::Bursts;
use crate::env::{Env, Instant};
use crate::jetstream::Meter;
use crate::lease::{Lease as Handle, LeaseState, Leases, Renew, Renewal};
use crate::metrics::{ByClass, class_index};
use crate::store::Store;
use crate::tasks::{self, Task};

/// The longest wait before an unanswered renewal is sent again.
const RETRY: Duration = Duration::from_secs(1);
/// The longest wait for a slow leader's reply to a burst.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(15);
/// The most renewals that wait so long: half of a connection's writes in flight. A barrier needs room to find a new leader.
const WAITING_MAX: usize = 512;
/// How often the clocks are compared. After a suspend, the process notices within this time that its leases may have
/// expired.
const CLOCK_CHECK: Duration = Duration::from_secs(1);
/// How long the brokers get to confirm a lease after a leap of the wall clock. A renewal from before it gets [`RETRY`].
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);

/// Renewals that were sent together, for an observer that measures them.
pub struct Burst {
    /// The renewals, in the order of their requests.
    pub renewals: Vec<Due>,
    /// When they were sent.
    pub sent: Instant,
    /// Receives their results, in the same order.
    pub results: oneshot::Receiver<Vec<Renewed>>,
}

/// A renewal that is due.
#[derive(Clone)]
pub struct Due {
    id: u64,
    group: Option<u8>,
    /// The lease.
    pub lease: Handle,
    /// When the renewal was due.
    pub at: Instant,
    /// Whether it repeats an unknown renewal.
    pub is_retry: bool,
    ttl: Duration,
    is_doubtful: bool,
}

/// The result of a renewal in a [`Burst`].
pub struct Renewed {
    /// The answer and its time.
    pub renewal: Renewal,
    /// The number of requests.
    pub requests: u64,
    /// When the next renewal is due; `None` when the lease is lost.
    pub next: Option<Instant>,
}

/// Renews leases. Clones share one task, which ends with the last clone and the last lease.
pub struct Keeper<S: Store> {
    shared: Arc<Shared<S>>,
    _task: Arc<Task<()>>,
}

impl<S: Store> Clone for Keeper<S> {
    fn clone(&self) -> Self {
        Keeper { shared: self.shared.clone(), _task: self._task.clone() }
    }
}

struct Shared<S: Store> {
    env: Env,
    leases: Leases<S>,
    beats: Beats,
    /// The waiters that a release hands its lease to.
    queues: Option<Queues>,
    kept: Mutex<Kept>,
    /// Wakes the task: a renewal is due earlier than planned.
    sooner: Notify,
    observer: Mutex<Option<mpsc::UnboundedSender<Burst>>>,
}

#[derive(Default)]
struct Kept {
    last_id: u64,
    leases: HashMap<u64, Entry>,
    /// When the task checks the leases next. `None` before its first check.
    checks_at: Option<Instant>,
    /// The leases up to this id were abandoned, and are never released.
    abandoned: u64,
    /// How many leases ended before their holder released them.
    lost: ByClass,
    groups: Groups,
    names: Names,
}

impl Kept {
    /// Stops the renewals of a lease, and reports it as lost to its holder. The metrics count it if it `is_loss`.
    /// Returns whether this call ended it without a loss.
    fn end(&mut self, id: u64, is_loss: bool) -> bool {
        let Some(entry) = self.leases.remove(&id) else { return false };
        entry.group.inspect(|group| self.groups.leave(*group));
        if is_loss {
            self.count_loss(&entry.handle);
            self.names.note_loss(&entry.handle);
        }
        if entry.handle.has_seats() {
            // Its seats never return, so the tenure must not either.
            entry.handle.end();
            let ended = self.leases.iter().filter(|(_, seat)| seat.handle.presence().is_some_and(Handle::is_over));
            Vec::from_iter(ended.map(|(id, _)| *id)).into_iter().for_each(|id| _ = self.end(id, true));
        }
        entry.lost.send_replace(true);
        !is_loss
    }

    /// Adds the presence to each group's burst. A placer offers a dead node's seats when its presence ends, so none may outlast it.
    fn advance_presence(&mut self, now: Instant) {
        let is_planned = |entry: &Entry| !entry.under_way && !entry.is_retry;
        let is_due = |entry: &Entry| entry.group.is_some() && is_planned(entry) && entry.due <= now;
        if self.groups.are_spread() && self.leases.values().any(is_due) {
            let others = self.leases.values_mut().filter(|entry| entry.group.is_none() && is_planned(entry));
            for presence in
                others.filter(|entry| entry.handle.resource().class() == "node" && !entry.handle.has_seats())
            {
                presence.due = presence.due.min(now);
            }
        }
    }

    fn count_loss(&mut self, handle: &Handle) {
        self.lost[class_index(handle.resource().class())] += 1;
    }
}

struct Entry {
    group: Option<u8>,
    handle: Handle,
    ttl: Duration,
    due: Instant,
    is_retry: bool,
    under_way: bool,
    /// When its renewal is overdue, until one succeeds.
    overdue_at: Option<Instant>,
    lost: watch::Sender<bool>,
}

impl<S: Store> Keeper<S> {
    /// Starts to renew leases, all with one TTL in one burst. The first is at `first`. An `observer` receives every burst.
    pub fn start(
        env: Env,
        leases: Leases<S>,
        first: Instant,
        observer: Option<mpsc::UnboundedSender<Burst>>,
    ) -> Keeper<S> {
        Keeper::with(env, leases, Beats { first, bursts: Bursts::none(), has_groups: false }, None, observer)
    }

    pub(super) fn with(
        env: Env,
        leases: Leases<S>,
        beats: Beats,
        queues: Option<Queues>,
        observer: Option<mpsc::UnboundedSender<Burst>>,
    ) -> Keeper<S> {
        let shared = Shared {
            env,
            leases,
            beats,
            queues,
            kept: Mutex::default(),
            sooner: Notify::new(),
            observer: Mutex::new(observer),
        };
        let shared = Arc::new(shared);
        let task = tasks::spawn(run(shared.clone()));
        Keeper { shared, _task: Arc::new(task) }
    }

    pub(super) fn observe(&self) -> mpsc::UnboundedReceiver<Burst> {
        let (observer, bursts) = mpsc::unbounded_channel();
        *self.shared.observer.lock() = Some(observer);
        bursts
    }

    /// Reserves a name for one task. The store sees the process as one owner, and would grant a second task the same lease.
    pub(super) fn reserve(&self, name: &str) -> Option<ReservedName<S>> {
        ReservedName::new(&self.shared, name)
    }

    /// The leases that are held now, and those that were lost.
    pub(super) fn counts(&self) -> (ByClass, ByClass) {
        let kept = self.shared.kept.lock();
        let mut held = ByClass::default();
        for Entry { handle, .. } in kept.leases.values() {
            let is_held = matches!(handle.state(&self.shared.env), LeaseState::Valid { .. });
            held[class_index(handle.resource().class())] += u64::from(is_held);
        }
        (held, kept.lost)
    }

    /// Renews this lease from now on.
    pub fn keep(&self, handle: Handle, ttl: Duration) -> Lease<S> {
        self.keep_from(handle, ttl, None)
    }

    /// As [`Keeper::keep`]. The first renewal is at `first` at the latest.
    pub(super) fn keep_from(&self, handle: Handle, ttl: Duration, first: Option<Instant>) -> Lease<S> {
        let (lost, is_lost) = watch::channel(false);
        let mut kept = self.shared.kept.lock();
        kept.last_id += 1;
        let id = kept.last_id;
        let is_seat = handle.resource().class() == "seat";
        let group = (self.shared.beats.has_groups && is_seat).then(|| kept.groups.join());
        let beat = self.shared.beats.next((id, group, &handle), ttl, handle.confirmed(), self.shared.env.now());
        let due = first.map_or(beat, |first| first.min(beat));
        let entry = Entry {
            group,
            handle: handle.clone(),
            ttl,
            due,
            is_retry: false,
            under_way: false,
            overdue_at: None,
            lost,
        };
        kept.leases.insert(id, entry);
        // A check reads every lease, so a burst of claims must not start one each.
        let is_sooner = kept.checks_at.is_some_and(|at| due < at);
        drop(kept);
        if is_sooner {
            self.shared.sooner.notify_one();
        }
        Lease::new(self.clone(), id, handle, is_lost)
    }

    /// Makes the renewals that are due, and then stops like a killed process. Every lease is lost, and expires after its TTL.
    pub async fn abandon(&self) {
        let (due, _) = self.shared.due();
        {
            let mut kept = self.shared.kept.lock();
            kept.abandoned = kept.last_id;
            kept.groups = Groups::default();
            for (_, entry) in kept.leases.drain() {
                entry.lost.send_replace(true);
            }
        }
        if !due.is_empty() {
            self.shared.renew(due, Duration::ZERO).await;
        }
    }
}

impl<S: Store> Shared<S> {
    /// The renewals that are due, and the time of the next check.
    fn due(&self) -> (Vec<Due>, Instant) {
        let now = self.env.now();
        let mut next = now + CLOCK_CHECK;
        let wall = self.env.wall();
        let mut due = Vec::new();
        let mut lapsed = Vec::new();
        let seat_ttl = self.leases.seat_ttl();
        let jumped = self.leases.clock_jumped();
        let mut kept = self.kept.lock();
        kept.advance_presence(now);
        for (id, entry) in &mut kept.leases {
            // The `lost` of a seat may wait for a later time than its presence has.
            let presence_ends = entry.handle.has_seats().then(|| entry.handle.good_until());
            // With a lower age, the broker deletes a seat's record before its holder stops.
            let is_unsupported =
                entry.handle.presence().is_some_and(Handle::is_over) || entry.handle.seat_ttl() > seat_ttl;
            // A jump of the leader's clock may have deleted a bound seat's record. The placer waits only a lease TTL.
            let unconfirmed_jump =
                jumped.filter(|seen| entry.handle.presence().is_some() && entry.handle.written() < *seen);
            let jump_ends = unconfirmed_jump.map(|seen| seen + self.leases.lease_ttl() / 2);
            // A definite loss does not wait for the rest of its burst.
            let is_lost = entry.under_way && entry.handle.is_over();
            if is_lost || is_unsupported || presence_ends.or(jump_ends).is_some_and(|ends| ends <= now) {
                lapsed.push(*id);
                continue;
            }
            next = presence_ends.map_or(next, |ends| next.min(ends));
            match (entry.handle.earlier_bound(now, wall), entry.overdue_at) {
                (Some(bound), Some(overdue_at)) if bound.max(overdue_at) <= now => {
                    lapsed.push(*id);
                    continue;
                }
                (Some(bound), Some(overdue_at)) => next = next.min(bound.max(overdue_at)),
                // The planned renewal would come too late.
                (Some(bound), None) if bound < entry.due + entry.ttl / 6 => entry.due = entry.due.min(now),
                _ => {}
            }
            if entry.under_way {
                continue;
            }
            if unconfirmed_jump.is_some() && !entry.is_retry {
                entry.due = entry.due.min(now);
            }
            let is_doubtful = entry.handle.own_state(&self.env) == LeaseState::Doubtful;
            if entry.due <= now || is_doubtful {
                entry.under_way = true;
                entry.overdue_at.get_or_insert(now + if is_doubtful { CONFIRM_WITHIN } else { RETRY });
                let Entry { ttl, is_retry, .. } = *entry;
                due.push(Due {
                    id: *id,
                    group: entry.group,
                    lease: entry.handle.clone(),
                    at: entry.due.min(now),
                    is_retry,
                    ttl,
                    is_doubtful,
                });
            } else {
                next = next.min(entry.due);
            }
        }
        lapsed.into_iter().for_each(|id| _ = kept.end(id, true));
        kept.checks_at = Some(next);
        drop(kept);
        // The presence goes last, so that a node that shows as alive has sent the renewals of its seats.
        due.sort_by_cached_key(|due| (due.lease.resource().class() == "node", due.id));
        (due, next)
    }

    /// Renews a burst, and plans the next renewal of each lease. `wait_max` may extend the usual deadline.
    async fn renew(&self, due: Vec<Due>, wait_max: Duration) {
        let sent = self.env.now();
        let (answered, results) = oneshot::channel();
        if let Some(observer) = &*self.observer.lock() {
            let _gone = observer.send(Burst { renewals: due.clone(), sent, results });
        }
        let handles: Vec<Handle> = due.iter().map(|due| due.lease.clone()).collect();
        let under_way = self.kept.lock().leases.values().filter(|entry| entry.under_way).count();
        let wait_max = if under_way <= WAITING_MAX { wait_max } else { Duration::ZERO };
        // The results arrive together, so the wait ends with the first heartbeat or bound of any lease.
        let limit = |due: &Due| if due.is_doubtful { sent } else { due.lease.good_until().min(sent + due.ttl / 3) };
        let reply_by = due.iter().map(limit).fold(sent + wait_max, Instant::min);
        let (renewals, cost) = Meter::measure(self.leases.renew_all_through_election(&handles, reply_by)).await;
        // Each renewal is one request. Additional requests count for the first renewal.
        let mut extra = cost.requests.saturating_sub(handles.len() as u64);
        // Retries stay one burst, which the brokers store with one sync.
        let mut retry_at = HashMap::new();
        let now = self.env.now();
        let mut kept = self.kept.lock();
        let results = due.into_iter().zip(renewals).map(|(due, renewal)| {
            let next = match &renewal.answer {
                Ok(Renew::Extended) => Some(self.beats.next((due.id, due.group, &due.lease), due.ttl, sent, now)),
                Ok(Renew::Lost) => None,
                Err(unknown) => {
                    tracing::debug!(resource = %due.lease.resource(), %unknown, "lease_renewal_unanswered");
                    let half = due
                        .lease
                        .seat_ttl()
                        .filter(|_| self.leases.clock_jumped() <= Some(due.lease.written()))
                        .map_or_else(|| RETRY.min(due.ttl / 12), |ttl| ttl / 60)
                        / 2;
                    let at = *retry_at.entry(half).or_insert_with(|| self.env.now() + half + self.env.jitter(half));
                    // By the clocks the lease may have expired, and the broker does not confirm it.
                    (!due.is_doubtful && due.lease.state(&self.env) != LeaseState::Expired).then_some(at)
                }
            };
            match (next, kept.leases.get_mut(&due.id)) {
                (Some(at), Some(entry)) => {
                    entry.due = at;
                    entry.is_retry = renewal.answer.is_err();
                    entry.under_way = false;
                    entry.overdue_at.take_if(|_| !entry.is_retry);
                    entry.group.take_if(|_| due.lease.seat_ttl().is_some()).inspect(|group| kept.groups.leave(*group));
                }
                _ => _ = kept.end(due.id, true),
            }
            Renewed { renewal, requests: 1 + std::mem::take(&mut extra), next }
        });
        let _unobserved = answered.send(results.collect());
    }
}

async fn run<S: Store>(shared: Arc<Shared<S>>) {
    let mut bursts = FuturesUnordered::new();
    loop {
        let (mut due, next) = shared.due();
        // Every bound seat depends on its presence, which therefore waits for no other renewal.
        let presences = Vec::from_iter(due.extract_if(.., |due| due.lease.has_seats()));
        bursts.extend(
            [presences, due].into_iter().filter(|due| !due.is_empty()).map(|due| shared.renew(due, REPLY_WAIT_MAX)),
        );
        let burst = async {
            if bursts.next().await.is_none() {
                pending::<()>().await
            }
        };
        tokio::select! {
            () = shared.env.sleep_until(next) => {}
            () = shared.sooner.notified() => {}
            // Bursts run at the same time, so that a slow reply delays no other burst.
            () = burst => {}
        }
    }
}

/// Releases many leases at once and waits for the replies. A lease without a reply expires after its TTL.
pub async fn release_all<S: Store>(leases: impl IntoIterator<Item = Lease<S>>) {
    join_all(leases.into_iter().map(|lease| async move {
        let name = lease.name().to_owned();
        if let Err(unknown) = lease.release().await {
            tracing::debug!(name, %unknown, "lease_not_released");
        }
    }))
    .await;
}

#[cfg(test)]
mod tests {
    use coordproto::key::Resource;

    use super::*;
    use crate::lease::{Claim, Config, LeaseRequest};
    use crate::store::memory::Memory;

    #[tokio::test(start_paused = true)]
    async fn new_lease_starts_a_check_only_if_it_is_due_before_the_next() {
        let env = Env::seeded(1);
        let leases = Leases::open(env.clone(), &Memory::new(env.clone()), &Config::default()).await.unwrap();
        let keeper = Keeper::start(env.clone(), leases.clone(), env.now(), None);
        let keep = async |name: &str, ttl: Duration| {
            let claim = leases.claim(&LeaseRequest::new(Resource::parse(name).unwrap(), "n1:a", ttl)).await.unwrap();
            let Claim::Held(handle) = claim else { panic!("it is free") };
            let lease = keeper.keep(handle, ttl);
            env.sleep(CLOCK_CHECK / 100).await;
            (lease, keeper.shared.kept.lock().checks_at.unwrap())
        };
        let (_first, planned) = keep("seat:a", leases.lease_ttl()).await;
        let (_second, same) = keep("seat:b", leases.lease_ttl()).await;
        assert_eq!(same, planned);
        let (short, sooner) = keep("lock:c", CLOCK_CHECK / 2).await;
        assert!(sooner < planned);
        env.sleep(CLOCK_CHECK).await;
        assert!(short.is_held());
    }
}
