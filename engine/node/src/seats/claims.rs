//! The claims of a seat host: it takes the free seats of its share in bursts, and notes their ends.
//!
//! A plan reads every seat of the company, so the host makes one for each pass over the free seats. Uses
//! [`coordproto::placement`]. Tests: `seats/tests.rs`, `seats/tests/bursts.rs`, `seats/tests/scale.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use coordproto::placement::obstacle;
use engine::env::Instant;
use engine::lease::Refusal;
use engine::store::Store;
use engine::{Acquire, Error, Lease, Request, tasks};

use super::host::{Event, Held, Host};
use super::sweep::{COLLECT, SWEEP_EVERY};
use super::work::{Ended, work};
use super::{Block, End, Seat};

/// How many claims a pass begins with. Each granted claim allows one more, so a closed gate or an outage costs few requests.
const CLAIMS_MIN: usize = 8;

/// The most claims under way: of one node, and of all nodes together.
const CLAIMS_MAX: usize = 512;
const FLEET_CLAIMS_MAX: usize = 2048;

/// Trying more free seats than this one by one costs more than a new listing.
const STALE_MAX: usize = 256;

/// After this many passes in a row, the host takes the remaining free seats as stale.
const PASSES_MAX: u32 = 8;

/// The pause between two plans for released seats, for each seat that a plan reads. A hand-over then needs about as many plans
/// at any size.
const PLAN_WAIT: Duration = Duration::from_micros(10);

/// The claims that a host makes or has planned.
#[derive(Default)]
pub(super) struct Claims {
    /// The seats whose claims have no answer yet, each with the number of its claim.
    pub(super) under_way: BTreeMap<String, u64>,
    /// The free seats that are claimed next.
    queue: VecDeque<String>,
    /// The number of the last claim.
    last: u64,
    /// The granted claims and the finished passes since no claim was under way.
    granted: usize,
    passes: u32,
    /// When the host may plan for released seats again.
    may_plan_at: Option<Instant>,
    /// Whether the next pass waits for that time.
    is_pass_due: bool,
}

impl Claims {
    /// Drops the planned claims, because the shares have changed. The host plans again when those under way have ended.
    pub(super) fn forget_plan(&mut self) {
        self.queue.clear();
    }
}

impl<S: Store> Host<S> {
    /// Claims the free seats of this node's share. A pass that is still running plans again at its end.
    pub(super) fn claim(&mut self) {
        if self.is_draining() || !self.has_settled() || self.free.is_empty() || !self.claims.queue.is_empty() {
            return;
        }
        let mut free = std::mem::take(&mut self.free);
        free.retain(|seat| !self.leaves_to_others(seat));
        self.free = free;
        if let Some(plan) = self.with_fleet(|fleet, own| fleet.plan(own)) {
            let read =
                self.deps.runtime.current().map_or(0, |applied| applied.company.roles.len()).max(self.seats.len());
            self.claims.may_plan_at = Some(self.deps.env.now() + PLAN_WAIT * u32::try_from(read).unwrap_or(u32::MAX));
            self.claims.queue = plan.claim.into();
            self.claim_next();
        }
    }

    /// Notes a released seat. One plan covers all that are released within `wait`.
    pub(super) fn collect(&mut self, seat: String, wait: Duration) {
        self.free.insert(seat);
        let at = self.deps.env.now() + wait;
        self.claim_at.get_or_insert_with(|| self.claims.may_plan_at.map_or(at, |earliest| earliest.max(at)));
    }

    /// Claims the collected seats.
    pub(super) fn claim_collected(&mut self) {
        self.claim_at = None;
        if std::mem::take(&mut self.claims.is_pass_due) && self.claims.under_way.is_empty() {
            self.next_pass();
        } else {
            self.claim();
        }
    }

    /// Whether this node lost the seat a short time ago, and another one may take it.
    fn leaves_to_others(&self, seat: &str) -> bool {
        if !self.resting.contains_key(seat) {
            return false;
        }
        let (Some(applied), Some(nodes)) = (self.deps.runtime.current(), &self.nodes) else { return true };
        let Some(role) = applied.company.roles.get(seat) else { return true };
        nodes.iter().any(|(id, node)| *id != self.fleet.node() && obstacle(&role.placement, id, node).is_none())
    }

    /// Starts the next burst of claims, once half of the allowed number is free.
    fn claim_next(&mut self) {
        let most = (FLEET_CLAIMS_MAX / self.names.len().max(1)).clamp(CLAIMS_MIN, CLAIMS_MAX);
        let (allowed, under_way) = (most.min(CLAIMS_MIN + self.claims.granted), self.claims.under_way.len());
        if under_way > allowed / 2 {
            return;
        }
        for _ in under_way..allowed {
            let Some(handle) = self.claims.queue.pop_front() else { return };
            self.free.remove(&handle);
            self.claims.last += 1;
            self.claims.under_way.insert(handle.clone(), self.claims.last);
            let fleet = self.fleet.clone();
            let (ttl, preferred) = (fleet.lease_ttl(), Some(fleet.node().to_owned()));
            let request = Request { ttl, preferred, ..Request::new(format!("seat:{handle}")) };
            self.work.push(Box::pin(async move { Event::Claimed(handle, fleet.acquire_as(request).await) }));
        }
    }

    pub(super) fn claimed(&mut self, handle: String, answer: Result<Acquire<S>, Error>) {
        let number = self.claims.under_way.remove(&handle).unwrap_or(self.claims.last);
        match answer {
            Ok(Acquire::Held(lease)) => {
                self.claims.granted += 1;
                self.start(handle, number, lease);
            }
            Ok(Acquire::Refused(refusal @ Refusal::OlderProtocol { .. })) => {
                tracing::warn!(%refusal, "seat_claims_blocked_by_older_protocol");
                self.stop_claims();
            }
            Ok(Acquire::Refused(_)) => {}
            Err(error) => {
                tracing::warn!(seat = handle, %error, "seat_claim_unknown");
                self.stop_claims();
            }
        }
        self.claim_next();
        if self.claims.under_way.is_empty() {
            self.next_pass();
        }
    }

    /// Plans again after a pass. Other nodes may have been first, and more seats may be free.
    fn next_pass(&mut self) {
        let (now, are_many) = (self.deps.env.now(), self.free.len() > STALE_MAX);
        if let (Some(at), Some(earliest)) = (self.claim_at, self.claims.may_plan_at.filter(|earliest| now < *earliest))
        {
            // Seats keep being released, so each short pass would make a plan.
            (self.claim_at, self.claims.is_pass_due) = (Some(at.min(earliest)), true);
            return;
        }
        self.claims.passes += 1;
        if are_many && self.claims.passes >= PASSES_MAX && now >= self.may_list_at {
            self.free.clear();
            (self.list_at, self.sweep_at) = (now, now);
        }
        self.claim();
        if self.claims.under_way.is_empty() {
            (self.claims.granted, self.claims.passes) = (0, 0);
            if are_many {
                // They are the shares of other nodes. A later pass would try each in vain.
                self.free.clear();
            }
        }
    }

    /// Leaves the other free seats to the next sweep.
    fn stop_claims(&mut self) {
        self.claims.forget_plan();
        self.free.clear();
    }

    fn start(&mut self, handle: String, number: u64, lease: Lease<S>) {
        let paused = self.pauses.holds(&handle).then_some(Block::Paused);
        let posture = (!self.admits_work()).then_some(Block::Posture);
        let seat = Seat::new(&*handle, lease.token(), paused.into_iter().chain(posture));
        if self.is_draining() {
            seat.end(End::Voluntary);
        }
        tracing::info!(seat = handle, token = seat.token(), "seat_claimed");
        self.hinted.insert(handle.clone());
        self.seats.insert(handle.clone(), Held { number, seat: (seat.clone(), lease.handle().clone()) });
        let (fleet, env, options) = (self.fleet.clone(), self.deps.env.clone(), self.options.clone());
        let work = tasks::spawn(work(fleet, env, options, self.handle.status(), self.releases.clone(), lease, seat));
        self.work.push(Box::pin(async move { Event::Ended(handle, work.join().await) }));
    }

    pub(super) fn ended(&mut self, handle: String, ended: Ended) {
        self.seats.remove(&handle);
        match ended {
            // A seat whose turn was stopped for a pause comes back to this node.
            Ended::Released => self.collect(handle, COLLECT),
            Ended::Expired => {
                tracing::warn!(seat = handle, "seat_lease_lost");
                // A node that reached the store meanwhile has found the seat in one of its sweeps. After an outage none did.
                self.rest(handle, 2 * SWEEP_EVERY);
            }
            Ended::Lost => {
                tracing::warn!(seat = handle, "seat_lease_lost");
                self.rest(handle, self.fleet.lease_ttl());
            }
            Ended::ByItself => {
                tracing::error!(seat = handle, "seat_worker_ended");
                self.rest(handle, self.fleet.lease_ttl());
            }
        }
    }

    /// Leaves a seat to other nodes for a while.
    fn rest(&mut self, handle: String, wait: Duration) {
        self.resting.insert(handle, self.deps.env.now() + wait);
    }
}
