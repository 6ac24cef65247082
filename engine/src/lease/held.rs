//! A holder's state of its lease, and how long it may act on it.
//!
//! All handles to one tenure share one state, so none writes an older record back.
//!
//! A holder stops before the broker deletes the record. A later renewal could reach a member that has already deleted its copy,
//! and a listing would miss a live node. Tests: in this file.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use coordproto::key::Resource;
use jiff::Timestamp;
use parking_lot::Mutex;

use super::bound::Tie;
use crate::env::{Env, Instant};

/// How long before its end a lease is no longer renewed. It is several times the duration of a write, and exceeds the
/// difference between the members' clocks.
const MARGIN_MAX: Duration = Duration::from_millis(500);

/// How many resources a process remembers epochs for. At the limit it forgets resources that it does not hold.
const REMEMBERED_MAX: usize = 50_000;

/// A lease that this process holds. Clones share its state.
#[derive(Clone, Debug)]
pub struct Lease(pub(super) Arc<Held>);

#[derive(Debug)]
pub(super) struct Held {
    pub(super) resource: Resource,
    pub(super) owner: Arc<str>,
    pub(super) epoch: u64,
    last: Mutex<LastWrite>,
    over: AtomicBool,
    pub(super) tie: OnceLock<Box<Tie>>,
    /// Of a presence: how many seats that may still work are bound to it.
    pub(super) seats: AtomicUsize,
    /// Of a presence: how often the store had gone back to an older copy when its first seat was bound.
    pub(super) bound_at_restarts: OnceLock<u64>,
}

/// The last stored write of a tenure.
#[derive(Clone, Debug)]
pub(super) struct LastWrite {
    pub(super) ttl: Duration,
    /// How often the store had gone back to an older copy by then. Revisions compare only between two such events.
    pub(super) restarts: u64,
    pub(super) revision: u64,
    /// The record, always with its epoch. A renewal without changes sends these bytes.
    pub(super) value: Bytes,
    pub(super) sent: Sent,
    /// When the first write over it was sent, if that has no reply yet.
    pub(super) next_sent: Option<Sent>,
    /// The counter's revision that a release names for the next claim, 0 for none.
    pub(super) counter: u64,
}

/// When a write was sent, on both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) at: Instant,
    pub(super) wall: Timestamp,
}

impl Sent {
    pub(super) fn now(env: &Env) -> Sent {
        Sent { at: env.now(), wall: env.wall() }
    }

    /// The time since then by the faster clock. The monotonic one stops while the machine sleeps.
    pub(super) fn passed(self, env: &Env) -> Duration {
        env.now().since(self.at).max(Duration::try_from(self.wall.duration_until(env.wall())).unwrap_or_default())
    }
}

/// For how long after a write its holder may work.
pub(super) fn lasts(ttl: Duration) -> Duration {
    ttl - MARGIN_MAX.min(ttl / 4)
}

impl LastWrite {
    fn lasts(&self) -> Duration {
        lasts(self.ttl)
    }

    fn good_until(&self) -> Instant {
        self.sent.at + self.lasts()
    }
}

/// What a holder may do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a holder whose lease is over has to stop"]
pub enum LeaseState {
    /// The lease is held, until this instant at least.
    Valid {
        /// The holder's own bound.
        until: Instant,
    },
    /// The lease has expired by the wall clock, but not by the monotonic clock: the machine was suspended, or its clock was set
    /// forward. The holder stops fenced work and renews at once.
    Doubtful,
    /// The lease is over. The holder stops.
    Expired,
}

impl Lease {
    /// A tenure that shares its state with no other handle yet.
    pub(super) fn new(resource: &Resource, owner: &Arc<str>, epoch: u64, write: LastWrite) -> Lease {
        let resource = resource.clone();
        let owner = owner.clone();
        let (over, tie, seats, bound_at_restarts) = Default::default();
        Lease(Arc::new(Held { resource, owner, epoch, last: Mutex::new(write), over, tie, seats, bound_at_restarts }))
    }

    /// The leased resource.
    pub fn resource(&self) -> &Resource {
        &self.0.resource
    }

    /// The holder.
    pub fn owner(&self) -> &str {
        &self.0.owner
    }

    /// The fencing token.
    pub fn epoch(&self) -> u64 {
        self.0.epoch
    }

    /// The holder's own bound on the monotonic clock: when the last successful request was sent, plus the TTL, less a margin.
    /// The broker's deadline is later. See [`Lease::state`] for the wall clock. A bound seat also ends with its presence.
    pub fn good_until(&self) -> Instant {
        let own = self.0.last.lock().good_until();
        self.presence().map_or(own, |presence| own.min(presence.good_until()))
    }

    /// Completes once [`Lease::good_until`] has passed. It needs no other task, so it is ready at once after a freeze.
    pub(crate) async fn expired(&self, env: &Env) {
        while env.now() < self.good_until() {
            env.sleep_until(self.good_until()).await;
        }
    }

    /// When the last successful request was sent. For a bound seat, that of its presence.
    pub fn confirmed(&self) -> Instant {
        match self.presence() {
            Some(presence) if self.seat_ttl().is_some() => presence.written(),
            Some(presence) => presence.written().min(self.written()),
            None => self.written(),
        }
    }

    /// When the last successful write of this record was sent.
    pub(crate) fn written(&self) -> Instant {
        self.0.last.lock().sent.at
    }

    /// The revision of that write.
    pub(crate) fn revision(&self) -> u64 {
        self.0.last.lock().revision
    }

    pub(super) fn ttl(&self) -> Duration {
        self.0.last.lock().ttl
    }

    /// What the holder may do now.
    pub fn state(&self, env: &Env) -> LeaseState {
        use LeaseState::{Doubtful, Expired, Valid};
        match (self.own_state(env), self.presence().map(|presence| presence.own_state(env))) {
            (own, None) => own,
            (Valid { until }, Some(Valid { until: other })) => Valid { until: until.min(other) },
            (Expired, _) | (_, Some(Expired)) => Expired,
            _ => Doubtful,
        }
    }

    /// The state of this record, without that of a presence.
    pub(crate) fn own_state(&self, env: &Env) -> LeaseState {
        let (until, lasts, sent_wall) = {
            let last = self.0.last.lock();
            (last.good_until(), last.lasts(), last.sent.wall)
        };
        let by_wall = Duration::try_from(sent_wall.duration_until(env.wall())).unwrap_or_default();
        if env.now() >= until || self.is_over() {
            LeaseState::Expired
        } else if by_wall >= lasts {
            LeaseState::Doubtful
        } else {
            LeaseState::Valid { until }
        }
    }

    /// The holder's bound by the wall clock, if that is clearly earlier. The monotonic clock may have missed a suspension.
    pub(crate) fn earlier_bound(&self, now: Instant, wall: Timestamp) -> Option<Instant> {
        let last = self.0.last.lock();
        let by_wall = Duration::try_from(last.sent.wall.duration_until(wall)).unwrap_or_default();
        (by_wall > now.since(last.sent.at) + MARGIN_MAX / 5).then(|| now + last.lasts().saturating_sub(by_wall))
    }

    /// Ends the tenure for every handle. A later claim of the same owner gets a new token.
    pub(crate) fn end(&self) {
        self.0.over.store(true, Ordering::SeqCst);
        if let Some(tie) = self.0.tie.get() {
            tie.loosen();
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.0.over.load(Ordering::SeqCst)
    }

    pub(super) fn last(&self) -> LastWrite {
        self.0.last.lock().clone()
    }

    /// Records a write over this revision before it is sent. Returns when the first such write was sent, because that one may
    /// be stored instead.
    pub(super) fn sends_over(&self, revision: u64, sent: Sent) -> Sent {
        let mut last = self.0.last.lock();
        if last.revision == revision { *last.next_sent.get_or_insert(sent) } else { last.sent }
    }

    /// Records a stored write, unless a later one is already recorded.
    pub(super) fn wrote(&self, write: LastWrite) {
        let mut last = self.0.last.lock();
        if (write.restarts, write.revision) > (last.restarts, last.revision) {
            *last = LastWrite { next_sent: None, ..write };
        }
    }
}

impl Drop for Lease {
    /// Frees the record's bytes when the tenure has ended and one other handle is left. `Tenures` has that handle, or a caller if
    /// a later tenure replaced it.
    fn drop(&mut self) {
        if self.is_over() && Arc::strong_count(&self.0) == 2 {
            self.0.last.lock().value = Bytes::new();
        }
    }
}

/// What a process remembers about the resources it has seen.
#[derive(Default)]
pub(super) struct Tenures(
    Mutex<HashMap<Arc<str>, Met>>,
    /// How many resources it held when it last forgot the others.
    AtomicUsize,
);

struct Met {
    epoch: u64,
    /// This process's last lease of the resource. It stays here after the caller drops it.
    last: Option<Lease>,
}

impl Tenures {
    /// Returns the lease for a write that gave `owner` the resource at `epoch`. Handles to the same tenure share its state.
    pub(super) fn hold(&self, resource: &Resource, owner: &Arc<str>, epoch: u64, write: LastWrite) -> Lease {
        let mut met = self.0.lock();
        if let Some(known) = met.get(resource.name())
            && let Some(lease) = &known.last
            && (lease.epoch(), lease.owner()) == (epoch, owner)
        {
            lease.wrote(write);
            return lease.clone();
        }
        let name = resource.shared_name();
        let lease = Lease::new(resource, owner, epoch, write);
        // Forgetting reads every resource, so a process that holds most of them must not try it at each claim.
        if met.len() >= REMEMBERED_MAX.max(2 * self.1.load(Ordering::Relaxed)) {
            met.retain(|_, met| met.last.as_ref().is_some_and(|lease| Arc::strong_count(&lease.0) > 1));
            self.1.store(met.len(), Ordering::Relaxed);
        }
        met.insert(name, Met { epoch, last: Some(lease.clone()) });
        lease
    }

    /// Remembers the epoch of a resource that a peer holds.
    pub(super) fn saw(&self, resource: &Resource, epoch: u64) {
        let mut met = self.0.lock();
        if let Some(known) = met.get_mut(resource.name()) {
            known.epoch = known.epoch.max(epoch);
        } else if met.len() < REMEMBERED_MAX {
            met.insert(resource.shared_name(), Met { epoch, last: None });
        }
    }

    /// Whether this process held the resource at this epoch, and that tenure has ended.
    pub(super) fn is_over(&self, resource: &Resource, epoch: u64, env: &Env) -> bool {
        let last = self.0.lock().get(resource.name()).and_then(|met| met.last.clone());
        last.is_some_and(|lease| lease.epoch() == epoch && (lease.is_over() || env.now() >= lease.good_until()))
    }

    /// The highest epoch seen of a resource.
    pub(super) fn epoch(&self, resource: &Resource) -> Option<u64> {
        self.0.lock().get(resource.name()).map(|met| met.epoch)
    }

    /// The highest epoch seen of every resource.
    pub(super) fn epochs(&self) -> Vec<(Arc<str>, u64)> {
        self.0.lock().iter().map(|(name, met)| (name.clone(), met.epoch)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(env: &Env, ttl_s: u64, revision: u64) -> LastWrite {
        LastWrite {
            ttl: Duration::from_secs(ttl_s),
            restarts: 0,
            revision,
            value: Bytes::new(),
            sent: Sent::now(env),
            next_sent: None,
            counter: 0,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn handles_of_one_tenure_share_its_state() {
        let (env, tenures) = (Env::seeded(1), Tenures::default());
        let resource = Resource::parse("worker:a").unwrap();
        let first = tenures.hold(&resource, &"n1:1".into(), 4, write(&env, 600, 7));
        let again = tenures.hold(&resource, &"n1:1".into(), 4, write(&env, 3, 8));
        assert_eq!((first.last().revision, first.good_until()), (8, again.good_until()));
        first.wrote(write(&env, 600, 6));
        assert_eq!(again.last().revision, 8, "an older write changes nothing");
        let next = tenures.hold(&resource, &"n1:1".into(), 5, write(&env, 600, 9));
        assert_eq!((first.last().revision, next.last().revision), (8, 9), "another epoch is another tenure");
        tenures.saw(&resource, 3);
        assert_eq!(tenures.epoch(&resource), Some(5));
    }

    #[tokio::test(start_paused = true)]
    async fn holder_above_the_limit_forgets_only_when_its_resources_have_doubled() {
        let (write, tenures, owner) = (write(&Env::seeded(1), 45, 1), Tenures::default(), Arc::from("n1:1"));
        let seat = |number: usize| Resource::parse(&format!("seat:{number}")).unwrap();
        let hold = |number| tenures.hold(&seat(number), &owner, 1, write.clone());
        let _held: Vec<Lease> = (0..REMEMBERED_MAX).map(hold).collect();
        for number in REMEMBERED_MAX..2 * REMEMBERED_MAX {
            drop(hold(number));
            assert_eq!(tenures.0.lock().len(), number + 1, "it has read all resources again");
        }
        drop(hold(2 * REMEMBERED_MAX));
        assert_eq!(tenures.0.lock().len(), REMEMBERED_MAX + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn clock_set_forward_makes_a_lease_doubtful_and_a_renewal_valid_again() {
        let (env, tenures) = (Env::seeded(1), Tenures::default());
        let lease = tenures.hold(&Resource::parse("seat:a").unwrap(), &"n1:1".into(), 1, write(&env, 45, 1));
        let until = lease.good_until();
        assert_eq!(until.since(env.now()), Duration::from_millis(44_500));
        assert_eq!(lease.state(&env), LeaseState::Valid { until });
        env.set_forward(Duration::from_secs(45));
        assert_eq!(lease.state(&env), LeaseState::Doubtful);
        lease.wrote(write(&env, 45, 2));
        assert!(matches!(lease.state(&env), LeaseState::Valid { .. }));
        env.sleep(Duration::from_millis(44_500)).await;
        assert_eq!(lease.state(&env), LeaseState::Expired);
    }
}
