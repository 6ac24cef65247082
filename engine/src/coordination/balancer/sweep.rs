//! The sweep of a balancer: whether it reaches the store, and which presences have ended.
//!
//! A sweep reads the names of the present nodes, in one request. An unknown answer changes nothing. Tests:
//! `engine/node/src/tests/seats.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use coordproto::placement::obstacle;

use super::election::{OtherNodes, PlacerElection};
use super::{BackgroundResult, Balancer, RecallReason, Workload};
use crate::coordination::Error;
use crate::env::Instant;
use crate::lease::LeaseState;
use crate::store::Store;

/// The longest time between two sweeps.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// With bound seats, the placer also sweeps this long after a presence may have ended.
const SWEEP_DELAY_AFTER_END: Duration = Duration::from_millis(500);

/// How long a node waits before it asks for seats. A process that fails at its start then takes none, and nodes that start
/// together take only their shares.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(2);

/// How long a node must be the only one before it starts alone. Those that were started together have joined by then.
const ALONE_TIME: Duration = Duration::from_millis(250);

/// How long a placer that has just started waits at most while more nodes keep joining.
pub(super) const SETTLE_TIME_MAX: Duration = Duration::from_secs(4);

/// One tenure of this node's presence.
#[derive(Clone, Copy)]
pub(super) struct PresenceTenure {
    pub(super) token: u64,
    pub(super) began: Instant,
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    /// Notes that this node's presence has begun or ended. The node is then a newcomer again.
    pub(super) fn follow_presence(&mut self) {
        let tenure = self.fleet.presence().filter(|tenure| tenure.state(&self.env) != LeaseState::Expired);
        let token = tenure.map(|tenure| tenure.token());
        if token == self.presence.map(|presence| presence.token) {
            return;
        }
        let now = self.env.now();
        self.resign();
        if self.presence.is_some() {
            // An earlier presence has ended. After an outage, the others are about to return too.
            self.options.may_start_alone = false;
        }
        self.presence = token.map(|token| PresenceTenure { token, began: now });
        if self.presence.is_some() {
            self.asks_for_seats_from = now + SETTLE_TIME;
            self.sweep_at = now;
            self.election = PlacerElection::default();
        }
        self.report_at(now);
    }

    /// Whether this node would claim an offered seat now.
    pub(super) fn asks_for_seats(&self) -> bool {
        let has_settled = self.presence.is_some() && self.env.now() >= self.asks_for_seats_from;
        has_settled && self.is_ready && !self.is_withdrawn && !self.claims.is_halted && self.reaches_store()
    }

    /// Whether one of the last two sweeps had an answer.
    pub(super) fn reaches_store(&self) -> bool {
        let is_recent = |at: Instant| self.env.now().since(at) <= 2 * SWEEP_INTERVAL;
        self.names_read_at.is_some_and(is_recent) && self.fleet.broadcast().is_connected()
    }

    /// Chooses the second of this node's regular sweeps. Those of a fleet must not all come at once.
    pub(super) fn spread_sweeps(&mut self) {
        let env = &self.env;
        self.regular_sweep_at = env.now() + self.fleet.bursts().align(SWEEP_INTERVAL - env.jitter(SWEEP_INTERVAL));
    }

    /// Begins a period of a sweep: the report of a node at rest, and new limits.
    pub(super) fn begin_regular_sweep(&mut self) {
        let now = self.env.now();
        self.regular_sweep_at = now + self.fleet.bursts().align(SWEEP_INTERVAL);
        self.sweep_at = now;
        self.resting.retain(|_, until| now < *until);
        self.reports.recalls_left = self.options.recalls_per_sweep;
        self.report_at(now);
        if self.present_nodes.len() > 1 {
            self.announce();
        }
    }

    /// Reads the names of the present nodes.
    pub(super) fn sweep(&mut self) {
        self.sweep_at = self.regular_sweep_at;
        self.is_sweeping = true;
        let fleet = self.fleet.clone();
        self.background.push(Box::pin(async move { BackgroundResult::PresentNodes(fleet.names("node").await) }));
    }

    pub(super) fn take_present_nodes(&mut self, names: Result<BTreeSet<String>, Error>) {
        self.is_sweeping = false;
        let present: BTreeSet<String> = match names {
            Ok(names) => names.iter().filter_map(|name| name.strip_prefix("node:")).map(str::to_owned).collect(),
            Err(error) => {
                tracing::debug!(%error, "seat_sweep_skipped");
                return;
            }
        };
        let now = self.env.now();
        self.names_read_at = Some(now);
        self.claims.is_halted = false;
        let before = std::mem::replace(&mut self.present_nodes, present);
        self.start_if_alone();
        let Some(placer) = &mut self.placer else { return };
        placer.follow_presences(&before, &self.present_nodes);
        if let Some(ends) = self.fleet.first_presence_ends() {
            self.sweep_at = self.sweep_at.min(ends.max(now) + SWEEP_DELAY_AFTER_END);
        }
        self.workload.swept_as_placer(self.present_nodes.len());
        self.place();
    }

    /// Ends the waits of a start if no other node has appeared.
    fn start_if_alone(&mut self) {
        if self.present_nodes.iter().any(|node| node != self.fleet.node()) {
            self.options.may_start_alone = false;
        }
        if !self.options.may_start_alone {
            return;
        }
        let Some(presence) = self.presence else { return };
        let now = self.env.now();
        if now < presence.began + ALONE_TIME {
            self.sweep_at = self.sweep_at.min(presence.began + ALONE_TIME);
            return;
        }
        self.options.may_start_alone = false;
        self.asks_for_seats_from = now;
        self.become_placer(OtherNodes::Absent);
    }

    /// Whether this node's catalog names a seat, and places it here.
    pub(super) fn may_hold(&self, seat: &str) -> bool {
        let placement = self.catalog.as_ref().and_then(|catalog| catalog.seats.placement(seat));
        placement.is_some_and(|placement| obstacle(placement, self.fleet.node(), &self.options.about).is_none())
    }

    /// Recalls the seats that this node may not hold any more. Without a catalog, it keeps all.
    pub(super) fn recall_excluded(&self) {
        for (seat, held) in &self.seats {
            if self.catalog.is_some() && !self.may_hold(seat) {
                self.workload.recall(&held.state, RecallReason::Excluded);
            }
        }
    }
}
