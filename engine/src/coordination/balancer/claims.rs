//! The claims of a balancer: it takes the offered seats in bursts, and notes their ends.
//!
//! Uses `reports`. Tests: `engine/node/src/tests/seats.rs`, `engine/node/src/tests/seats/bursts.rs`, `engine/node/src/tests/seats/scale.rs`.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::mpsc;

use crate::coordination::keeper::Lease;
use crate::coordination::{Acquire, Error, Request};
use crate::store::Store;

use super::sweep::SWEEP_INTERVAL;
use super::{BackgroundResult, Balancer, HeldSeat, RecallReason, WorkEnd, Workload};

/// How many claims the first burst has. Each granted claim allows one more, so an outage costs few requests.
const CLAIMS_MIN: usize = 8;

/// The most claims under way: of one node, and of all nodes together.
const CLAIMS_MAX: usize = 512;
const FLEET_CLAIMS_MAX: usize = 2048;

/// The claims that a balancer makes or has planned.
#[derive(Default)]
pub(super) struct SeatClaims {
    /// The seats whose claims have no answer yet, each with the number of its claim.
    pub(super) under_way: BTreeMap<String, u64>,
    /// The offered seats that are claimed next.
    queue: VecDeque<String>,
    /// The number of the last claim.
    last_number: u64,
    /// The granted claims since the balancer last claimed none for a tick.
    granted: usize,
    /// Whether the claims wait until a sweep has reached the store.
    pub(super) is_halted: bool,
}

/// A seat, with the answer to its claim.
type SeatClaimAnswer<S> = (String, Result<Acquire<S>, Error>);

/// Carries each answer from its burst to the loop, so that no seat waits for a slower claim.
pub(super) struct SeatClaimAnswers<S: Store> {
    sender: mpsc::UnboundedSender<SeatClaimAnswer<S>>,
    /// It has at most one answer for each claim under way.
    pub(super) receiver: mpsc::UnboundedReceiver<SeatClaimAnswer<S>>,
}

impl<S: Store> SeatClaimAnswers<S> {
    pub(super) fn new() -> SeatClaimAnswers<S> {
        let (sender, receiver) = mpsc::unbounded_channel();
        SeatClaimAnswers { sender, receiver }
    }
}

impl SeatClaims {
    pub(super) fn is_idle(&self) -> bool {
        self.under_way.is_empty() && self.queue.is_empty()
    }
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    /// Claims the offered seats that this node may hold, and returns the others.
    pub(super) fn claim_offered(&mut self, offered: Vec<String>) {
        for seat in offered {
            if self.may_hold(&seat) {
                self.claims.queue.push_back(seat);
            } else {
                self.report_returned(seat);
            }
        }
        self.claim_next();
    }

    /// Shows the placer that the claims go on. Without any, the next ones begin with a small burst.
    pub(super) fn tick_claims(&mut self) {
        if self.claims.is_idle() {
            self.claims.granted = 0;
        } else {
            self.report_at(self.env.now());
        }
    }

    /// Returns the seats that are not claimed yet.
    pub(super) fn return_queued(&mut self) {
        for seat in std::mem::take(&mut self.claims.queue) {
            self.report_returned(seat);
        }
    }

    /// Starts the next burst of claims, once half of the allowed number is free.
    fn claim_next(&mut self) {
        if !self.asks_for_seats() {
            self.return_queued();
            return;
        }
        let node_max = (FLEET_CLAIMS_MAX / self.present_nodes.len().max(1)).clamp(CLAIMS_MIN, CLAIMS_MAX);
        let allowed = node_max.min(CLAIMS_MIN + self.claims.granted);
        let under_way = self.claims.under_way.len();
        if under_way > allowed / 2 {
            return;
        }
        let mut seats = Vec::new();
        while under_way + seats.len() < allowed
            && let Some(seat) = self.claims.queue.pop_front()
        {
            // Two placers may offer the same seat.
            if !self.seats.contains_key(&seat) && !self.claims.under_way.contains_key(&seat) {
                self.claims.last_number += 1;
                self.claims.under_way.insert(seat.clone(), self.claims.last_number);
                seats.push(seat);
            }
        }
        if seats.is_empty() {
            return;
        }
        let request = |seat| Request { ttl: self.fleet.lease_ttl(), ..Request::new(format!("seat:{seat}")) };
        let requests = seats.iter().map(request).collect();
        let fleet = self.fleet.clone();
        let sender = self.answers.sender.clone();
        self.background.push(Box::pin(async move {
            let answered = |index: usize, answer| {
                // The receiver ends together with this future.
                let _is_received = sender.send((std::mem::take(&mut seats[index]), answer));
            };
            fleet.acquire_each(fleet.presence().as_ref(), requests, answered).await;
            BackgroundResult::BurstEnded
        }));
    }

    pub(super) fn take_claim_answer(&mut self, seat: String, answer: Result<Acquire<S>, Error>) {
        let claim_number = self.claims.under_way.remove(&seat).unwrap_or(self.claims.last_number);
        match answer {
            Ok(Acquire::Held(lease)) => {
                self.claims.granted += 1;
                self.start_work(seat, claim_number, lease);
            }
            // This node's count then contradicts the placer's map, so the placer lists the seats.
            Ok(Acquire::Refused(_)) => {}
            Err(error) => {
                tracing::warn!(seat, %error, "seat_claim_unknown");
                // Further claims would probably fail too. Other nodes get the queued seats.
                self.claims.is_halted = true;
                self.claims.granted = 0;
                self.report_returned(seat);
            }
        }
        self.claim_next();
        if self.claims.is_idle() {
            self.report_at(self.env.now());
        }
    }

    fn start_work(&mut self, seat: String, claim_number: u64, lease: Lease<S>) {
        let tenure = lease.handle().clone();
        let (state, ended) = self.workload.start(&seat, lease, self.releases.clone(), self.is_leaving);
        // The catalog may have changed during the claim.
        if !self.may_hold(&seat) {
            self.workload.recall(&state, RecallReason::Excluded);
        }
        self.resting.remove(&seat);
        self.hints.note_change(self.env.now());
        self.seats.insert(seat.clone(), HeldSeat { claim_number, tenure, state });
        self.background.push(Box::pin(async move { BackgroundResult::Ended { seat, ended: ended.await } }));
    }

    /// Returns a seat to the placer. Its work has stopped, so another node may claim it now.
    pub(super) fn take_work_end(&mut self, seat: String, ended: WorkEnd) {
        let now = self.env.now();
        self.seats.remove(&seat);
        self.releases.forget(&seat);
        self.hints.note_change(now);
        let rest_time = match ended {
            WorkEnd::Released => None,
            // The placer has moved the seat by then, unless the store was away for all. The seat then returns.
            WorkEnd::Expired => Some(SWEEP_INTERVAL),
            WorkEnd::Lost | WorkEnd::ByItself => Some(self.fleet.lease_ttl()),
        };
        if let Some(rest_time) = rest_time {
            self.resting.insert(seat.clone(), now + rest_time);
        }
        self.report_returned(seat);
    }
}
