//! The claims of a balancer: it takes the offered seats in bursts, and notes their ends.
//!
//! Uses `share`. Tests: `engine/node/src/seats/tests.rs`, `engine/node/src/seats/tests/bursts.rs`, `engine/node/src/seats/tests/scale.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::sync::mpsc;

use crate::backoff::Backoff;
use crate::coordination::keeper::Lease;
use crate::coordination::{Acquire, Error, Request};
use crate::env::Instant;
use crate::lease::LeaseState;
use crate::store::Store;

use super::sweep::SWEEP_EVERY;
use super::{BackgroundResult, Balancer, Ended, HeldSeat, Workload};

/// How many claims a pass begins with. Each granted claim allows one more, so an outage costs few requests.
const CLAIMS_MIN: usize = 8;

/// The most claims under way: of one node, and of all nodes together.
const CLAIMS_MAX: usize = 512;
const FLEET_CLAIMS_MAX: usize = 2048;

/// The wait after a pass that missed a seat. It doubles with each such pass in a row, up to a sweep.
const MISS_WAIT: Duration = Duration::from_millis(50);

/// The claims that a balancer makes or has planned.
#[derive(Default)]
pub(super) struct Claims {
    /// The seats whose claims have no answer yet, each with the number of its claim.
    pub(super) under_way: BTreeMap<String, u64>,
    /// The offered seats that are claimed next.
    queue: VecDeque<String>,
    /// The number of the last claim.
    last: u64,
    /// The granted claims since the balancer last had no room.
    pub(super) granted: usize,
    /// Whether this pass has missed a seat, and how many passes in a row did before.
    has_missed: bool,
    misses: u32,
    /// When the balancer may ask for seats again.
    pub(super) resumes_at: Option<Instant>,
    /// Whether the claims wait until a sweep has reached the store.
    is_halted: bool,
}

/// A seat, with the answer to its claim.
type Answer<S> = (String, Result<Acquire<S>, Error>);

/// Carries each answer from its burst to the loop, so that no seat waits for a slower claim.
pub(super) struct Answers<S: Store> {
    sender: mpsc::UnboundedSender<Answer<S>>,
    /// It has at most one answer for each claim under way.
    pub(super) receiver: mpsc::UnboundedReceiver<Answer<S>>,
}

impl<S: Store> Answers<S> {
    pub(super) fn new() -> Answers<S> {
        let (sender, receiver) = mpsc::unbounded_channel();
        Answers { sender, receiver }
    }
}

impl Claims {
    pub(super) fn is_idle(&self) -> bool {
        self.under_way.is_empty() && self.queue.is_empty()
    }
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    pub(super) fn may_claim(&self) -> bool {
        // A seat that is claimed under an ended presence is never bound.
        let has_ended = |presence: crate::lease::Lease| presence.state(&self.env) == LeaseState::Expired;
        let is_absent = self.fleet.seat_ttl().is_some() && self.fleet.presence().is_some_and(has_ended);
        self.has_settled() && !self.is_withdrawn && !self.claims.is_halted && !is_absent
    }

    /// Claims the offered seats that fit this node's share, and returns the others.
    pub(super) fn claim(&mut self, offered: Vec<String>) {
        self.forget_plan();
        let mut room = BTreeMap::from_iter(if self.may_claim() { self.plan().room } else { Vec::new() });
        for seat in offered {
            if self.seats.contains_key(&seat) || self.claims.under_way.contains_key(&seat) {
                continue;
            }
            let room = self.groups.as_ref().and_then(|groups| room.get_mut(groups.placement(&seat)?));
            if let Some(room) = room.filter(|room| **room > 0) {
                *room -= 1;
                self.claims.queue.push_back(seat);
            } else {
                self.claims.has_missed = true;
                self.reports.returned.push(seat);
            }
        }
        self.advance();
    }

    /// Returns the seats that are not claimed yet, because the shares have changed.
    pub(super) fn forget_plan(&mut self) {
        if !self.claims.queue.is_empty() {
            self.reports.returned.extend(self.claims.queue.drain(..));
            self.report_at(self.env.now());
        }
    }

    /// Continues after a sweep has reached the store.
    pub(super) fn resume_claims(&mut self) {
        self.claims.is_halted = false;
        self.claim_next();
    }

    /// Starts more claims, or ends the pass.
    fn advance(&mut self) {
        self.claim_next();
        let now = self.env.now();
        let claims = &mut self.claims;
        if claims.is_idle() {
            let wait = Backoff::new(MISS_WAIT, SWEEP_EVERY).limit(claims.misses);
            let has_missed = std::mem::take(&mut claims.has_missed);
            (claims.resumes_at, claims.misses) =
                if has_missed { (Some(now + wait), claims.misses + 1) } else { (None, 0) };
            self.report_at(now);
        }
    }

    /// Starts the next burst of claims, once half of the allowed number is free.
    fn claim_next(&mut self) {
        let most = (FLEET_CLAIMS_MAX / self.present_nodes.len().max(1)).clamp(CLAIMS_MIN, CLAIMS_MAX);
        let allowed = most.min(CLAIMS_MIN + self.claims.granted);
        let under_way = self.claims.under_way.len();
        if under_way > allowed / 2 || !self.may_claim() {
            return;
        }
        let count = self.claims.queue.len().min(allowed - under_way);
        let mut seats = Vec::from_iter(self.claims.queue.drain(..count));
        if seats.is_empty() {
            return;
        }
        let mut requests = Vec::with_capacity(count);
        for seat in &seats {
            self.claims.last += 1;
            self.claims.under_way.insert(seat.clone(), self.claims.last);
            requests.push(Request { ttl: self.fleet.lease_ttl(), ..Request::new(format!("seat:{seat}")) });
        }
        let fleet = self.fleet.clone();
        let sender = self.answers.sender.clone();
        self.background.push(Box::pin(async move {
            let answered = |place: usize, answer| {
                // The receiver ends together with this future.
                let _is_received = sender.send((std::mem::take(&mut seats[place]), answer));
            };
            fleet.acquire_each(fleet.presence().as_ref(), requests, answered).await;
            BackgroundResult::BurstEnded
        }));
    }

    pub(super) fn claimed(&mut self, handle: String, answer: Result<Acquire<S>, Error>) {
        let number = self.claims.under_way.remove(&handle).unwrap_or(self.claims.last);
        match answer {
            Ok(Acquire::Held(lease)) => {
                self.claims.granted += 1;
                self.start(handle, number, lease);
            }
            Ok(Acquire::Refused(_)) => self.claims.has_missed = true,
            Err(error) => {
                tracing::warn!(seat = handle, %error, "seat_claim_unknown");
                self.halt(handle);
            }
        }
        self.advance();
    }

    /// Returns a seat, and leaves the rest of the offer to the next sweep.
    fn halt(&mut self, seat: String) {
        self.reports.returned.push(seat);
        self.claims.is_halted = true;
        self.claims.has_missed = true;
        self.claims.granted = 0;
    }

    fn start(&mut self, handle: String, number: u64, lease: Lease<S>) {
        let (state, ended) = self.workload.start(&handle, lease, self.releases.clone(), self.is_leaving);
        self.resting.remove(&handle);
        self.hints.note_change(self.env.now());
        self.seats.insert(handle.clone(), HeldSeat { number, state });
        self.background.push(Box::pin(async move { BackgroundResult::Ended { seat: handle, ended: ended.await } }));
    }

    pub(super) fn ended(&mut self, handle: String, ended: Ended) {
        self.seats.remove(&handle);
        self.hints.note_change(self.env.now());
        match ended {
            // If it is within the share, it comes back to this node.
            Ended::Released => self.released(handle),
            // A node that reached the store meanwhile has found the seat in one of its sweeps. After an outage none did.
            Ended::Expired => self.rest(handle, 2 * SWEEP_EVERY),
            Ended::Lost => self.rest(handle, self.fleet.lease_ttl()),
            Ended::ByItself => {
                self.released(handle.clone());
                self.rest(handle, self.fleet.lease_ttl());
            }
        }
    }

    /// Leaves a seat to other nodes for a while.
    fn rest(&mut self, handle: String, wait: Duration) {
        self.resting.insert(handle, self.env.now() + wait);
    }
}
