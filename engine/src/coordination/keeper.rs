//! Renews the leases of a process until each is released or lost.
//!
//! Each lease is renewed three times within its TTL. A timer for each lease would send lone writes, which cost the
//! brokers over ten times as much as writes in a burst. So one task checks all leases, and renews those that are due
//! together. Every process starts its bursts at a random time, so that a fleet spreads them over the interval.
//!
//! Uses [`crate::lease`], and `beats` for the times. Tests: in this file, and `tests/src/cases/coordination.rs`.

mod held;
mod names;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{join_all, pending};
use futures_util::stream::{FuturesUnordered, StreamExt};
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};

pub use self::held::Lease;
pub(super) use self::names::ReservedName;
use self::names::ReservedNames;
pub use super::beats::seats_per_burst;
use super::beats::{RenewalGroups, RenewalSchedule};
use super::waiters::Queues;
use crate::bursts::Bursts;
use crate::env::{Env, Instant};
use crate::jetstream::CostMeter;
use crate::lease::{LeaseState, Leases, RenewAnswer, RenewalResult, Tenure};
use crate::metrics::{ByClass, class_index};
use crate::store::Store;
use crate::tasks::Task;

/// The longest wait before an unanswered renewal is sent again.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// The longest wait for a slow leader's reply to a burst.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(15);
/// The most renewals that wait for [`REPLY_WAIT_MAX`]. It is half of a connection's writes in flight, which leaves room
/// for the barrier that finds a new leader.
const LONG_WAITS_MAX: usize = 512;
/// How often the clocks are compared. After a suspend, the process notices within this time that its leases may have
/// expired.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the brokers get to confirm a lease after the wall clock has jumped ahead. A renewal that was sent before
/// the jump gets [`RETRY_DELAY_MAX`].
const CLOCK_JUMP_CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// Renewals that were sent together, for an observer that measures them.
pub struct RenewalBurst {
    /// The renewals, in the order of their requests.
    pub renewals: Vec<DueRenewal>,
    /// When they were sent.
    pub sent: Instant,
    /// Receives their results, in the same order.
    pub results: oneshot::Receiver<Vec<BurstRenewal>>,
}

/// A renewal that is due.
#[derive(Clone)]
pub struct DueRenewal {
    id: u64,
    group: Option<u8>,
    /// The lease.
    pub lease: Tenure,
    /// When the renewal was due.
    pub at: Instant,
    /// Whether it repeats an unknown renewal.
    pub is_retry: bool,
    ttl: Duration,
    is_doubtful: bool,
}

/// The result of a renewal in a [`RenewalBurst`].
pub struct BurstRenewal {
    /// The answer and its time.
    pub renewal: RenewalResult,
    /// The number of requests.
    pub requests: u64,
    /// When the next renewal is due; `None` when the lease is lost.
    pub next: Option<Instant>,
}

/// Renews leases. Clones share one task, which ends with the last clone and the last lease.
pub struct LeaseKeeper<S: Store> {
    shared: Arc<KeeperShared<S>>,
    _task: Arc<Task<()>>,
}

impl<S: Store> Clone for LeaseKeeper<S> {
    fn clone(&self) -> Self {
        LeaseKeeper { shared: self.shared.clone(), _task: self._task.clone() }
    }
}

/// What the keeper's task shares with the keeper's clones and its leases.
struct KeeperShared<S: Store> {
    env: Env,
    leases: Leases<S>,
    beats: RenewalSchedule,
    /// The waiters that a release hands its lease to.
    queues: Option<Queues>,
    table: Mutex<RenewalTable>,
    /// Wakes the task: a renewal is due earlier than planned.
    due_sooner: Notify,
    observer: Mutex<Option<mpsc::UnboundedSender<RenewalBurst>>>,
    /// The keepers of this handle's groups of shards.
    group_keepers: Mutex<Vec<Weak<KeeperShared<S>>>>,
}

/// The leases that the keeper renews.
#[derive(Default)]
struct RenewalTable {
    last_id: u64,
    leases: HashMap<u64, KeptLease>,
    /// When the task checks the leases next. `None` before its first check.
    checks_at: Option<Instant>,
    /// The leases up to this id were abandoned, and are never released.
    abandoned_through: u64,
    /// How many leases ended before their holder released them. A group's keeper shares the count of its fleet.
    lost: Arc<Mutex<ByClass>>,
    groups: RenewalGroups,
    names: ReservedNames,
}

/// Why the renewals of a lease stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaseEndCause {
    Release,
    /// The metrics count it.
    Loss,
}

impl RenewalTable {
    /// Stops the renewals of a lease, and tells its holder that it has ended.
    /// Returns whether this call ended it without a loss.
    fn end(&mut self, id: u64, cause: LeaseEndCause) -> bool {
        let Some(entry) = self.leases.remove(&id) else { return false };
        if let Some(group) = entry.group {
            self.groups.leave(group);
        }
        if cause == LeaseEndCause::Loss {
            self.count_loss(&entry.tenure);
            self.names.note_loss(&entry.tenure);
        }
        if entry.tenure.has_seats() {
            // This is a presence, and its bound seats are lost with it. End the tenure, so that a later claim cannot
            // continue it.
            entry.tenure.end();
            let ended = self.leases.iter().filter(|(_, seat)| seat.tenure.presence().is_some_and(Tenure::is_over));
            let seat_ids = Vec::from_iter(ended.map(|(id, _)| *id));
            for seat_id in seat_ids {
                self.end(seat_id, LeaseEndCause::Loss);
            }
        }
        entry.lost.send_replace(true);
        cause == LeaseEndCause::Release
    }

    /// Makes the presence due whenever a group of seats is due.
    ///
    /// The placer offers a dead node's seats when its presence ends. So no seat may be renewed later than the presence.
    fn advance_presence(&mut self, now: Instant) {
        let is_planned = |entry: &KeptLease| !entry.under_way && !entry.is_retry;
        let is_due = |entry: &KeptLease| entry.group.is_some() && is_planned(entry) && entry.due <= now;
        if self.groups.are_spread() && self.leases.values().any(is_due) {
            let is_presence =
                |entry: &KeptLease| entry.tenure.resource().class() == "node" && !entry.tenure.has_seats();
            let ungrouped = self.leases.values_mut().filter(|entry| entry.group.is_none() && is_planned(entry));
            for presence in ungrouped.filter(|entry| is_presence(entry)) {
                presence.due = presence.due.min(now);
            }
        }
    }

    fn count_loss(&mut self, tenure: &Tenure) {
        self.lost.lock()[class_index(tenure.resource().class())] += 1;
    }
}

/// One lease, and the plan for its next renewal.
struct KeptLease {
    /// The group of an unbound seat, whose seats are renewed in one burst.
    group: Option<u8>,
    tenure: Tenure,
    ttl: Duration,
    /// When the next renewal is due.
    due: Instant,
    /// Whether that renewal repeats one whose result is unknown.
    is_retry: bool,
    under_way: bool,
    /// When the brokers' time to confirm the lease ends. It is set from the send of a renewal until one succeeds.
    overdue_at: Option<Instant>,
    /// Tells the holder that the lease has ended.
    lost: watch::Sender<bool>,
}

/// One pass over all leases.
struct LeaseCheck {
    now: Instant,
    wall: Timestamp,
    lease_ttl: Duration,
    /// The fleet's current TTL of bound seats.
    seat_ttl: Option<Duration>,
    /// When this process last saw the leader's clock jump ahead.
    clock_jumped: Option<Instant>,
    /// When the next pass must run. Each lease may move it earlier.
    next_check: Instant,
}

/// What a pass decides for one lease.
enum LeaseVerdict {
    Wait,
    Renew { is_doubtful: bool },
    Lost,
}

impl LeaseCheck {
    fn check_again_by(&mut self, at: Instant) {
        self.next_check = self.next_check.min(at);
    }

    /// Decides about one lease. It makes the renewal due at once if a clock has jumped.
    fn verdict(&mut self, entry: &mut KeptLease, env: &Env) -> LeaseVerdict {
        let now = self.now;
        let tenure = &entry.tenure;
        // The keeper watches a presence's deadline for its seats, whose holders may sleep until a later time.
        let presence_ends = tenure.has_seats().then(|| tenure.good_until());
        // A bound seat needs its presence. And if the bucket's age was lowered, the broker deletes the seat's record
        // before its holder stops.
        let is_unsupported = tenure.presence().is_some_and(Tenure::is_over) || tenure.seat_ttl() > self.seat_ttl;
        // A jump of the leader's clock may have deleted a bound seat's record. The placer then waits only a lease TTL,
        // so a renewal must confirm the seat within half of that.
        let unconfirmed_jump = self.clock_jumped.filter(|seen| tenure.presence().is_some() && tenure.written() < *seen);
        let jump_ends = unconfirmed_jump.map(|seen| seen + self.lease_ttl / 2);
        // A renewal has found the lease lost. Its holder must not wait for the rest of the burst to learn that.
        let is_lost = entry.under_way && tenure.is_over();
        if is_lost || is_unsupported || presence_ends.or(jump_ends).is_some_and(|ends| ends <= now) {
            return LeaseVerdict::Lost;
        }
        if let Some(ends) = presence_ends {
            self.check_again_by(ends);
        }

        // After a suspension, the lease ends earlier by the wall clock than by the monotonic one.
        match (tenure.earlier_bound(now, self.wall), entry.overdue_at) {
            (Some(bound), Some(overdue_at)) if bound.max(overdue_at) <= now => return LeaseVerdict::Lost,
            (Some(bound), Some(overdue_at)) => self.check_again_by(bound.max(overdue_at)),
            // The planned renewal would come too late.
            (Some(bound), None) if bound < entry.due + entry.ttl / 6 => entry.due = entry.due.min(now),
            _ => {}
        }

        if entry.under_way {
            return LeaseVerdict::Wait;
        }
        if unconfirmed_jump.is_some() && !entry.is_retry {
            entry.due = entry.due.min(now);
        }
        let is_doubtful = tenure.own_state(env) == LeaseState::Doubtful;
        if entry.due <= now || is_doubtful {
            return LeaseVerdict::Renew { is_doubtful };
        }
        self.check_again_by(entry.due);
        LeaseVerdict::Wait
    }
}

/// The result of a [`LeaseCheck`].
struct DueRenewals {
    renewals: Vec<DueRenewal>,
    next_check: Instant,
}

/// How many leases of each class a process holds now, and how many it has lost.
pub(super) struct LeaseCounts {
    pub(super) held: ByClass,
    pub(super) lost: ByClass,
}

impl<S: Store> LeaseKeeper<S> {
    /// Starts to renew leases, all with one TTL in one burst. The first is at `first`. An `observer` receives every
    /// burst.
    pub fn start(
        env: Env,
        leases: Leases<S>,
        first: Instant,
        observer: Option<mpsc::UnboundedSender<RenewalBurst>>,
    ) -> LeaseKeeper<S> {
        LeaseKeeper::with(
            env,
            leases,
            RenewalSchedule { first, bursts: Bursts::none(), has_groups: false },
            None,
            observer,
        )
    }

    pub(super) fn with(
        env: Env,
        leases: Leases<S>,
        beats: RenewalSchedule,
        queues: Option<Queues>,
        observer: Option<mpsc::UnboundedSender<RenewalBurst>>,
    ) -> LeaseKeeper<S> {
        let shared = KeeperShared {
            env,
            leases,
            beats,
            queues,
            table: Mutex::default(),
            due_sooner: Notify::new(),
            observer: Mutex::new(observer),
            group_keepers: Mutex::default(),
        };
        let shared = Arc::new(shared);
        let task = shared.env.spawn(run(shared.clone()));
        LeaseKeeper { shared, _task: Arc::new(task) }
    }

    pub(super) fn observe(&self) -> mpsc::UnboundedReceiver<RenewalBurst> {
        let (observer, bursts) = mpsc::unbounded_channel();
        *self.shared.observer.lock() = Some(observer);
        bursts
    }

    /// Reserves a name for one task. The store sees the process as one owner, and would grant a second task the same
    /// lease.
    pub(super) fn reserve(&self, name: &str) -> Option<ReservedName<S>> {
        ReservedName::new(&self.shared, name)
    }

    /// Includes the leases of a new group's keeper in [`LeaseKeeper::counts`].
    pub(super) fn count_with(&self, group: &LeaseKeeper<S>) {
        let lost = self.shared.table.lock().lost.clone();
        group.shared.table.lock().lost = lost;
        let mut keepers = self.shared.group_keepers.lock();
        keepers.retain(|keeper| keeper.strong_count() > 0);
        keepers.push(Arc::downgrade(&group.shared));
    }

    pub(super) fn counts(&self) -> LeaseCounts {
        let mut keepers = Vec::from_iter(self.shared.group_keepers.lock().iter().filter_map(Weak::upgrade));
        keepers.push(self.shared.clone());
        let mut held = ByClass::default();
        for keeper in keepers {
            for KeptLease { tenure, .. } in keeper.table.lock().leases.values() {
                let is_held = matches!(tenure.state(&keeper.env), LeaseState::Valid { .. });
                held[class_index(tenure.resource().class())] += u64::from(is_held);
            }
        }
        let lost = *self.shared.table.lock().lost.lock();
        LeaseCounts { held, lost }
    }

    /// Renews this lease from now on.
    pub fn keep(&self, tenure: Tenure, ttl: Duration) -> Lease<S> {
        let (lost, is_lost) = watch::channel(false);
        let mut table = self.shared.table.lock();
        table.last_id += 1;
        let id = table.last_id;
        let is_seat = tenure.resource().class() == "seat";
        let group = (self.shared.beats.has_groups && is_seat).then(|| table.groups.join());
        let due = self.shared.beats.next(id, group, &tenure, ttl, tenure.confirmed(), self.shared.env.now());
        let entry = KeptLease {
            group,
            tenure: tenure.clone(),
            ttl,
            due,
            is_retry: false,
            under_way: false,
            overdue_at: None,
            lost,
        };
        table.leases.insert(id, entry);
        // A check reads every lease, so a burst of claims must not start one each.
        let is_sooner = table.checks_at.is_some_and(|at| due < at);
        drop(table);
        if is_sooner {
            self.shared.due_sooner.notify_one();
        }
        Lease::new(self.clone(), id, tenure, is_lost)
    }

    /// Makes the renewals that are due, and then stops like a killed process. Every lease is lost, and expires after
    /// its TTL.
    pub async fn abandon(&self) {
        let due = self.shared.take_due().renewals;
        {
            let mut table = self.shared.table.lock();
            table.abandoned_through = table.last_id;
            table.groups = RenewalGroups::default();
            for (_, entry) in table.leases.drain() {
                entry.lost.send_replace(true);
            }
        }
        if !due.is_empty() {
            self.shared.renew(due, Duration::ZERO).await;
        }
    }
}

impl<S: Store> KeeperShared<S> {
    /// Checks every lease. It ends those that are lost, and marks the due renewals as under way.
    fn take_due(&self) -> DueRenewals {
        let now = self.env.now();
        let mut check = LeaseCheck {
            now,
            wall: self.env.wall(),
            lease_ttl: self.leases.lease_ttl(),
            seat_ttl: self.leases.seat_ttl(),
            clock_jumped: self.leases.clock_jumped(),
            next_check: now + CLOCK_CHECK_INTERVAL,
        };
        let mut renewals = Vec::new();
        let mut lost_ids = Vec::new();
        let mut table = self.table.lock();
        table.advance_presence(now);
        for (id, entry) in &mut table.leases {
            match check.verdict(entry, &self.env) {
                LeaseVerdict::Wait => {}
                LeaseVerdict::Lost => lost_ids.push(*id),
                LeaseVerdict::Renew { is_doubtful } => {
                    entry.under_way = true;
                    let confirm_timeout = if is_doubtful { CLOCK_JUMP_CONFIRM_TIMEOUT } else { RETRY_DELAY_MAX };
                    entry.overdue_at.get_or_insert(now + confirm_timeout);
                    renewals.push(DueRenewal {
                        id: *id,
                        group: entry.group,
                        lease: entry.tenure.clone(),
                        at: entry.due.min(now),
                        is_retry: entry.is_retry,
                        ttl: entry.ttl,
                        is_doubtful,
                    });
                }
            }
        }
        for id in lost_ids {
            table.end(id, LeaseEndCause::Loss);
        }
        table.checks_at = Some(check.next_check);
        drop(table);
        // The presence goes last, so that a node that shows as alive has sent the renewals of its seats.
        renewals.sort_by_cached_key(|due| (due.lease.resource().class() == "node", due.id));
        DueRenewals { renewals, next_check: check.next_check }
    }

    /// The longest wait before an unanswered renewal is repeated. A bound seat has much time, unless the leader's clock
    /// has jumped since its last write.
    fn retry_delay(&self, due: &DueRenewal) -> Duration {
        match due.lease.seat_ttl() {
            Some(seat_ttl) if self.leases.clock_jumped() <= Some(due.lease.written()) => seat_ttl / 60,
            _ => RETRY_DELAY_MAX.min(due.ttl / 12),
        }
    }

    /// Renews a burst, and plans the next renewal of each lease. `wait_max` may extend the usual deadline.
    async fn renew(&self, due: Vec<DueRenewal>, wait_max: Duration) {
        let sent = self.env.now();
        let (answered, results) = oneshot::channel();
        if let Some(observer) = &*self.observer.lock() {
            let _gone = observer.send(RenewalBurst { renewals: due.clone(), sent, results });
        }
        let tenures: Vec<Tenure> = due.iter().map(|due| due.lease.clone()).collect();
        let under_way = self.table.lock().leases.values().filter(|entry| entry.under_way).count();
        let wait_max = if under_way <= LONG_WAITS_MAX { wait_max } else { Duration::ZERO };
        // The burst's results arrive together. So its wait must end before any of its leases is due again or expires.
        let limit =
            |due: &DueRenewal| if due.is_doubtful { sent } else { due.lease.good_until().min(sent + due.ttl / 3) };
        let reply_by = due.iter().map(limit).fold(sent + wait_max, Instant::min);
        let (renewals, cost) = CostMeter::measure(self.leases.renew_all_through_election(&tenures, reply_by)).await;
        // Each renewal is one request. Additional requests count for the first renewal.
        let mut extra_requests = cost.requests.saturating_sub(tenures.len() as u64);
        // Retries with the same delay share one time. They stay one burst, which the brokers store with one sync.
        let mut retry_at = HashMap::new();
        let now = self.env.now();
        let mut table = self.table.lock();
        let results = due.into_iter().zip(renewals).map(|(due, renewal)| {
            let next = match &renewal.answer {
                Ok(RenewAnswer::Extended) => Some(self.beats.next(due.id, due.group, &due.lease, due.ttl, sent, now)),
                Ok(RenewAnswer::Lost) => None,
                Err(unknown) => {
                    tracing::debug!(resource = %due.lease.resource(), %unknown, "lease_renewal_unanswered");
                    let half = self.retry_delay(&due) / 2;
                    let at = *retry_at.entry(half).or_insert_with(|| self.env.now() + half + self.env.jitter(half));
                    // A lease that may have expired, and that the broker does not confirm, is lost.
                    (!due.is_doubtful && due.lease.state(&self.env) != LeaseState::Expired).then_some(at)
                }
            };
            match (next, table.leases.get_mut(&due.id)) {
                (Some(at), Some(entry)) => {
                    entry.due = at;
                    entry.is_retry = renewal.answer.is_err();
                    entry.under_way = false;
                    if !entry.is_retry {
                        entry.overdue_at = None;
                    }
                    // A seat that is bound now follows the beat of bound seats.
                    if let Some(group) = entry.group.take_if(|_| due.lease.seat_ttl().is_some()) {
                        table.groups.leave(group);
                    }
                }
                // The lease is lost, or its holder has ended it meanwhile.
                (None, _) | (_, None) => {
                    table.end(due.id, LeaseEndCause::Loss);
                }
            }
            let requests = 1 + std::mem::take(&mut extra_requests);
            BurstRenewal { renewal, requests, next }
        });
        // Collecting runs the closure above, so it is needed even without an observer.
        let _unobserved = answered.send(results.collect());
    }
}

/// The keeper's task: checks the leases, sends the bursts, and sleeps until the next check.
async fn run<S: Store>(shared: Arc<KeeperShared<S>>) {
    let mut bursts = FuturesUnordered::new();
    loop {
        let DueRenewals { renewals: mut due, next_check } = shared.take_due();
        // Every bound seat depends on its presence, which therefore waits for no other renewal.
        let presences = Vec::from_iter(due.extract_if(.., |due| due.lease.has_seats()));
        for burst in [presences, due] {
            if !burst.is_empty() {
                bursts.push(shared.renew(burst, REPLY_WAIT_MAX));
            }
        }
        let burst_ends = async {
            if bursts.next().await.is_none() {
                pending::<()>().await
            }
        };
        tokio::select! {
            () = shared.env.sleep_until(next_check) => {}
            () = shared.due_sooner.notified() => {}
            // Bursts run at the same time, so that a slow reply delays no other burst.
            () = burst_ends => {}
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
    use crate::lease::{LeaseClaim, LeaseConfig, LeaseRequest};
    use crate::store::memory::MemoryStore;

    #[tokio::test(start_paused = true)]
    async fn new_lease_starts_a_check_only_if_it_is_due_before_the_next() {
        let env = Env::seeded(1);
        let leases = Leases::open(env.clone(), &MemoryStore::new(env.clone()), &LeaseConfig::default()).await.unwrap();
        let keeper = LeaseKeeper::start(env.clone(), leases.clone(), env.now(), None);
        let keep = async |name: &str, ttl: Duration| {
            let claim = leases.claim(&LeaseRequest::new(Resource::parse(name).unwrap(), "n1:a", ttl)).await.unwrap();
            let LeaseClaim::Held(tenure) = claim else { panic!("it is free") };
            let lease = keeper.keep(tenure, ttl);
            env.sleep(CLOCK_CHECK_INTERVAL / 100).await;
            (lease, keeper.shared.table.lock().checks_at.unwrap())
        };
        let (_first, planned) = keep("seat:a", leases.lease_ttl()).await;
        let (_second, same) = keep("seat:b", leases.lease_ttl()).await;
        assert_eq!(same, planned);
        let (short, sooner) = keep("lock:c", CLOCK_CHECK_INTERVAL / 2).await;
        assert!(sooner < planned);
        env.sleep(CLOCK_CHECK_INTERVAL).await;
        assert!(short.is_held());
    }
}
