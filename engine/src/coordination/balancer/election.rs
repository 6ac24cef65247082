//! Which balancer is the placer: one whose reports get no receipt. It stays until it leaves or meets an older placer.
//!
//! No lease decides this, because a dead placer would then block all moves for a TTL. Two placers only cause refused claims.
//!
//! Uses `placer`. Protocol: `docs/internals/shards.md`. Tests: `engine/node/src/tests/seats/placers.rs`.

use std::time::Duration;

use super::listings::PlacerListings;
use super::messages::{BalancerInbox, BalancerMessage, PLACER_SUBJECT, PlacerIdentity, SUBJECT};
use super::placer::{Placer, ReportGathering};
use super::sweep::{SETTLE_TIME, SETTLE_TIME_MAX};
use super::{Balancer, Workload};
use crate::env::Instant;
use crate::store::Store;

/// How many ticks a balancer waits for the receipt of a known placer. Ticks leave out the time in which this process stalled.
const SILENT_TICKS: u32 = 3;

/// How many ticks a balancer waits that has failed as the placer. The others go first.
const UNFIT_SILENT_TICKS: u32 = 10;

/// For how long after such a failure.
const UNFIT_TIME: Duration = Duration::from_secs(60);

/// The longest random wait before a balancer becomes the placer. The first one's announcement stops the others.
const CANDIDACY_SPREAD: Duration = Duration::from_millis(250);

/// How long a new placer waits for the reports before it lists the seats.
const REPORTS_WAIT: Duration = Duration::from_millis(250);

/// An announcement waits this long, so that the placer listens before the replies come, and many causes share one.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(10);

/// Whether a new placer waits for the reports of other nodes.
#[derive(Clone, Copy)]
pub(super) enum OtherNodes {
    Expected,
    Absent,
}

/// What a balancer knows about the placer.
#[derive(Default)]
pub(super) struct PlacerElection {
    /// The last placer that was heard.
    placer: Option<String>,
    /// The term of the last announcement.
    announced_term: Option<u64>,
    /// The ticks since the oldest report without a receipt.
    pub(super) unanswered_ticks: Option<u32>,
    /// When this balancer becomes the placer, unless it hears of one.
    pub(super) candidacy_at: Option<Instant>,
    unfit_until: Option<Instant>,
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    /// `None` unless this balancer is the placer.
    pub(super) fn placer_identity(&self) -> Option<PlacerIdentity> {
        let term = self.placer.as_ref()?.term;
        let presence = self.presence?;
        let age = self.env.now().since(presence.began);
        Some(PlacerIdentity { node: self.fleet.node().to_owned(), term, token: presence.token, age })
    }

    /// Repeats a report without a receipt, and replaces a silent placer.
    pub(super) fn tick_election(&mut self) {
        // Without the store, this node is the one that is cut off.
        if !self.reaches_store() {
            self.election.unanswered_ticks = None;
            self.resign();
            return;
        }
        let Some(ticks) = &mut self.election.unanswered_ticks else { return };
        *ticks += 1;
        let ticks = *ticks;
        let ticks_max = if self.is_unfit() {
            UNFIT_SILENT_TICKS
        } else if self.election.placer.is_some() {
            SILENT_TICKS
        } else {
            1
        };
        if ticks >= ticks_max {
            self.plan_candidacy();
        }
        self.report_at(self.env.now());
    }

    fn is_unfit(&self) -> bool {
        self.election.unfit_until.is_some_and(|until| self.env.now() < until)
    }

    fn plan_candidacy(&mut self) {
        self.election.candidacy_at.get_or_insert_with(|| self.env.now() + self.env.jitter(CANDIDACY_SPREAD));
    }

    pub(super) fn become_placer(&mut self, others: OtherNodes) {
        self.election.candidacy_at = None;
        let Some(presence) = self.presence else { return };
        if self.placer.is_some() || self.is_leaving || !self.reaches_store() {
            return;
        }
        if let Some(placer) = self.election.placer.take().filter(|placer| placer != self.fleet.node()) {
            tracing::info!(placer, "seat_placer_passed");
        }
        let now = self.env.now();
        let reports = BalancerInbox::new(self.fleet.broadcast().clone(), PLACER_SUBJECT.to_owned());
        let (lists_at, ends_at) = match others {
            OtherNodes::Expected => (now + REPORTS_WAIT, (presence.began + SETTLE_TIME).max(now + REPORTS_WAIT)),
            OtherNodes::Absent => (now, now),
        };
        let listings = PlacerListings::starting_at(lists_at);
        let gathering = ReportGathering { ends_at, ends_by: presence.began + SETTLE_TIME_MAX };
        self.placer = Some(Placer::new(self.env.random(), reports, listings, gathering));
        self.plan_announcement();
        self.report_at(now);
    }

    pub(super) fn plan_announcement(&mut self) {
        if let Some(placer) = &mut self.placer {
            placer.announce_at.get_or_insert_with(|| self.env.now() + ANNOUNCE_DELAY);
        }
    }

    pub(super) fn announce(&mut self) {
        if let Some(placer) = &mut self.placer {
            placer.announce_at = None;
        }
        if let Some(identity) = self.placer_identity() {
            self.send(SUBJECT.to_owned(), BalancerMessage::Placer(identity));
        }
    }

    /// Reports to a new placer. Of two placers, the older one stays.
    pub(super) fn hear_announcement(&mut self, other: PlacerIdentity) {
        if other.node == self.fleet.node() {
            return;
        }
        if self.placer_identity().is_some_and(|own| own.token < other.token) {
            // The other placer stops when it hears this one.
            self.plan_announcement();
            return;
        }
        let was_placer = self.placer.take().is_some();
        let is_new_term = self.election.announced_term != Some(other.term);
        self.election.announced_term = Some(other.term);
        if was_placer || is_new_term {
            self.report_at(self.env.now());
        }
        self.follow_placer(other);
    }

    /// Notes that a placer lives. This balancer replaces a far younger one, which may be part of a crash loop.
    pub(super) fn follow_placer(&mut self, placer: PlacerIdentity) {
        let now = self.env.now();
        let is_far_older = self.presence.is_some_and(|presence| {
            presence.token < placer.token && now.since(presence.began) > 2 * placer.age + SETTLE_TIME
        });
        self.election.placer = Some(placer.node);
        self.election.unanswered_ticks = None;
        if is_far_older && !self.is_unfit() {
            self.plan_candidacy();
        } else {
            self.election.candidacy_at = None;
        }
    }

    pub(super) fn hear_resignation(&mut self, node: &str) {
        if self.election.placer.as_deref() != Some(node) {
            return;
        }
        self.election.placer = None;
        if !self.is_unfit() {
            self.plan_candidacy();
        }
    }

    /// Stops being the placer, so that another balancer begins at once.
    pub(super) fn resign(&mut self) {
        if self.placer.take().is_some() {
            self.election.placer = None;
            self.send(SUBJECT.to_owned(), BalancerMessage::Resigned { node: self.fleet.node().to_owned() });
            self.report_at(self.env.now());
        }
    }

    pub(super) fn resign_as_unfit(&mut self) {
        self.election.unfit_until = Some(self.env.now() + UNFIT_TIME);
        self.resign();
    }
}
