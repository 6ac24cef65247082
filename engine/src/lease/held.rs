//! A holder's state of its lease, and how long it may act on it.
//!
//! All clones of one [`Tenure`] share one state, so that none writes an older record back.
//!
//! A holder stops a little before the broker deletes the record. A later renewal could reach a member that has already
//! deleted its copy, and a listing would then miss a live node.
//!
//! Uses only the clocks of [`Env`]. Tests: in this file.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::Cause;
use coordproto::key::Resource;
use coordproto::lease::KnownVersion;
use coordproto::record::lease::LeaseRecord;
use foldhash::HashMap;
use jiff::Timestamp;
use parking_lot::Mutex;

use super::bound::PresenceBinding;
use crate::env::{Env, Instant};

/// How long before its end a lease is no longer renewed. It is several times the duration of a write, and exceeds the
/// difference between the members' clocks.
const EXPIRY_MARGIN_MAX: Duration = Duration::from_millis(500);

/// How many resources a process remembers its last tenure of. At the limit it forgets those that it does not hold.
const REMEMBERED_RESOURCES_MAX: usize = 50_000;

/// One holder's time with a lease, from its claim to its end, under one fencing token. Clones share its state.
#[derive(Clone, Debug)]
pub struct Tenure(pub(super) Arc<TenureState>);

/// What all clones of one tenure share.
#[derive(Debug)]
pub(super) struct TenureState {
    pub(super) resource: Resource,
    pub(super) owner: Arc<str>,
    pub(super) token: u64,
    last: Mutex<LastWrite>,
    is_over: AtomicBool,
    /// Of a seat: the presence under which it was claimed.
    pub(super) binding: OnceLock<Box<PresenceBinding>>,
    /// Of a presence: how many seats that may still work are bound to it.
    pub(super) working_seats: AtomicUsize,
    /// Of a presence: how often the store had gone back to an older copy when its first seat was bound.
    pub(super) bound_at_restarts: OnceLock<u64>,
}

/// The last stored write of a tenure.
#[derive(Clone, Debug)]
pub(super) struct LastWrite {
    /// How long the holder trusts this write, before the margin.
    pub(super) ttl: Duration,
    /// How often the store had gone back to an older copy by then. Two revisions are comparable only if this is equal.
    pub(super) restarts: u64,
    pub(super) revision: u64,
    /// The record, always with its fencing token. A renewal without changes sends these bytes.
    pub(super) value: Bytes,
    pub(super) sent: SendTime,
    /// When the first write over this revision was sent, while no such write is known to be stored.
    pub(super) next_sent: Option<SendTime>,
    /// The base under which the tenure began.
    pub(super) base: u64,
}

/// When a write was sent, on both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SendTime {
    pub(super) at: Instant,
    pub(super) wall: Timestamp,
}

impl SendTime {
    pub(super) fn now(env: &Env) -> SendTime {
        SendTime { at: env.now(), wall: env.wall() }
    }

    /// The time since then by the faster clock. The monotonic one stops while the machine sleeps.
    pub(super) fn elapsed(self, env: &Env) -> Duration {
        env.now().since(self.at).max(Duration::try_from(self.wall.duration_until(env.wall())).unwrap_or_default())
    }
}

/// For how long after a write its holder may work.
pub(super) fn lasts(ttl: Duration) -> Duration {
    ttl - EXPIRY_MARGIN_MAX.min(ttl / 4)
}

impl LastWrite {
    pub(super) fn record(&self) -> Result<LeaseRecord, Cause> {
        LeaseRecord::decode(&self.value, self.revision)
    }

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
    /// The lease has expired by the wall clock, but not by the monotonic clock: the machine was suspended, or its clock
    /// was set forward. The holder stops fenced work and renews at once.
    Doubtful,
    /// The lease is over. The holder stops.
    Expired,
}

impl Tenure {
    /// A tenure that shares its state with no other clone yet.
    pub(super) fn new(resource: &Resource, owner: &Arc<str>, token: u64, write: LastWrite) -> Tenure {
        Tenure(Arc::new(TenureState {
            resource: resource.clone(),
            owner: owner.clone(),
            token,
            last: Mutex::new(write),
            is_over: AtomicBool::new(false),
            binding: OnceLock::new(),
            working_seats: AtomicUsize::new(0),
            bound_at_restarts: OnceLock::new(),
        }))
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
    pub fn token(&self) -> u64 {
        self.0.token
    }

    /// The holder's own bound on the monotonic clock: when the last successful request was sent, plus the TTL, less a
    /// margin. The broker's deadline is later. See [`Tenure::state`] for the wall clock. A bound seat also ends with its
    /// presence.
    pub fn good_until(&self) -> Instant {
        let own = self.0.last.lock().good_until();
        self.presence().map_or(own, |presence| own.min(presence.good_until()))
    }

    /// Completes once [`Tenure::good_until`] has passed. It needs no other task, so it is ready at once after a freeze.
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

    /// That write, as a waiter must know it to replace it.
    pub(crate) fn last_version(&self) -> KnownVersion {
        let last = self.0.last.lock();
        KnownVersion { revision: last.revision, token: self.token(), base: last.base }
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
        let last = self.0.last.lock();
        let until = last.good_until();
        let lasts = last.lasts();
        let sent_wall = last.sent.wall;
        drop(last);
        let by_wall = Duration::try_from(sent_wall.duration_until(env.wall())).unwrap_or_default();
        if env.now() >= until || self.is_over() {
            LeaseState::Expired
        } else if by_wall >= lasts {
            LeaseState::Doubtful
        } else {
            LeaseState::Valid { until }
        }
    }

    /// The holder's bound by the wall clock, if that is clearly earlier. The monotonic clock may have missed a
    /// suspension.
    pub(crate) fn earlier_bound(&self, now: Instant, wall: Timestamp) -> Option<Instant> {
        let last = self.0.last.lock();
        let by_wall = Duration::try_from(last.sent.wall.duration_until(wall)).unwrap_or_default();
        let is_wall_ahead = by_wall > now.since(last.sent.at) + EXPIRY_MARGIN_MAX / 5;
        is_wall_ahead.then(|| now + last.lasts().saturating_sub(by_wall))
    }

    /// Ends the tenure for all of its clones. A later claim of the same owner gets a new token.
    pub(crate) fn end(&self) {
        self.0.is_over.store(true, Ordering::SeqCst);
        if let Some(binding) = self.0.binding.get() {
            binding.note_work_stopped();
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.0.is_over.load(Ordering::SeqCst)
    }

    pub(super) fn last(&self) -> LastWrite {
        self.0.last.lock().clone()
    }

    /// Notes a write over this revision before it is sent. Returns when the first such write was sent: the broker may
    /// store that one instead, so only its time is safe for the deadline.
    pub(super) fn note_send(&self, revision: u64, sent: SendTime) -> SendTime {
        let mut last = self.0.last.lock();
        if last.revision == revision { *last.next_sent.get_or_insert(sent) } else { last.sent }
    }

    /// Records a stored write, unless a later one is already recorded.
    pub(super) fn note_stored(&self, write: LastWrite) {
        let mut last = self.0.last.lock();
        if (write.restarts, write.revision) > (last.restarts, last.revision) {
            *last = LastWrite { next_sent: None, ..write };
        }
    }
}

impl Drop for Tenure {
    /// Frees the record's bytes when the tenure has ended, and only one other clone is left. That is the clone in
    /// `LastTenures`, or a caller's if a later tenure has replaced it there.
    fn drop(&mut self) {
        if self.is_over() && Arc::strong_count(&self.0) == 2 {
            self.0.last.lock().value = Bytes::new();
        }
    }
}

/// This process's last tenure of each resource. It stays here after the caller drops it.
#[derive(Default)]
pub(super) struct LastTenures {
    by_name: Mutex<HashMap<Arc<str>, Tenure>>,
    /// How many resources were left when those that this process does not hold were last forgotten.
    len_after_pruning: AtomicUsize,
}

/// What a process knows about a tenure of its own name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TenureStanding {
    Held,
    Over,
    /// It has granted neither this token nor a later one, or has forgotten it.
    Unknown,
}

impl LastTenures {
    /// Returns the lease for a write that gave `owner` the resource with this token. Every claim of the same tenure
    /// shares one state.
    pub(super) fn hold(&self, resource: &Resource, owner: &Arc<str>, token: u64, write: LastWrite) -> Tenure {
        let mut resources = self.by_name.lock();
        if let Some(lease) = resources.get(resource.name())
            && (lease.token(), lease.owner()) == (token, owner)
        {
            lease.note_stored(write);
            return lease.clone();
        }
        let lease = Tenure::new(resource, owner, token, write);
        // Forgetting reads every resource, so a process that holds most of them must not try it at each claim.
        if resources.len() >= REMEMBERED_RESOURCES_MAX.max(2 * self.len_after_pruning.load(Ordering::Relaxed)) {
            resources.retain(|_, lease| Arc::strong_count(&lease.0) > 1);
            self.len_after_pruning.store(resources.len(), Ordering::Relaxed);
        }
        resources.insert(resource.shared_name(), lease.clone());
        lease
    }

    pub(super) fn standing(&self, resource: &Resource, epoch: u64, env: &Env) -> TenureStanding {
        let last = self.by_name.lock().get(resource.name()).cloned();
        match last.filter(|lease| lease.token() >= epoch) {
            // A bucket that has lost writes can show an earlier tenure as live again.
            Some(lease) if lease.token() > epoch => TenureStanding::Over,
            Some(lease) if lease.is_over() || env.now() >= lease.good_until() => TenureStanding::Over,
            Some(_) => TenureStanding::Held,
            None => TenureStanding::Unknown,
        }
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
            sent: SendTime::now(env),
            next_sent: None,
            base: 0,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn handles_of_one_tenure_share_its_state() {
        let env = Env::seeded(1);
        let tenures = LastTenures::default();
        let resource = Resource::parse("worker:a").unwrap();
        let first = tenures.hold(&resource, &"n1:1".into(), 4, write(&env, 600, 7));
        let again = tenures.hold(&resource, &"n1:1".into(), 4, write(&env, 3, 8));
        assert_eq!((first.last().revision, first.good_until()), (8, again.good_until()));
        first.note_stored(write(&env, 600, 6));
        assert_eq!(again.last().revision, 8, "an older write changes nothing");
        let next = tenures.hold(&resource, &"n1:1".into(), 5, write(&env, 600, 9));
        assert_eq!((first.last().revision, next.last().revision), (8, 9), "another epoch is another tenure");
        let standings = [4, 5, 6].map(|epoch| tenures.standing(&resource, epoch, &env));
        assert_eq!(standings, [TenureStanding::Over, TenureStanding::Held, TenureStanding::Unknown]);
    }

    #[tokio::test(start_paused = true)]
    async fn holder_above_the_limit_forgets_only_when_its_resources_have_doubled() {
        let write = write(&Env::seeded(1), 45, 1);
        let tenures = LastTenures::default();
        let owner = Arc::from("n1:1");
        let seat = |number: usize| Resource::parse(&format!("seat:{number}")).unwrap();
        let hold = |number| tenures.hold(&seat(number), &owner, 1, write.clone());
        let _held: Vec<Tenure> = (0..REMEMBERED_RESOURCES_MAX).map(hold).collect();
        for number in REMEMBERED_RESOURCES_MAX..2 * REMEMBERED_RESOURCES_MAX {
            drop(hold(number));
            assert_eq!(tenures.by_name.lock().len(), number + 1, "it has read all resources again");
        }
        drop(hold(2 * REMEMBERED_RESOURCES_MAX));
        assert_eq!(tenures.by_name.lock().len(), REMEMBERED_RESOURCES_MAX + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn clock_set_forward_makes_a_lease_doubtful_and_a_renewal_valid_again() {
        let env = Env::seeded(1);
        let tenures = LastTenures::default();
        let lease = tenures.hold(&Resource::parse("seat:a").unwrap(), &"n1:1".into(), 1, write(&env, 45, 1));
        let until = lease.good_until();
        assert_eq!(until.since(env.now()), Duration::from_millis(44_500));
        assert_eq!(lease.state(&env), LeaseState::Valid { until });
        env.set_forward(Duration::from_secs(45));
        assert_eq!(lease.state(&env), LeaseState::Doubtful);
        lease.note_stored(write(&env, 45, 2));
        assert!(matches!(lease.state(&env), LeaseState::Valid { .. }));
        env.sleep(Duration::from_millis(44_500)).await;
        assert_eq!(lease.state(&env), LeaseState::Expired);
    }
}
