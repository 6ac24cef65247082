//! A balancer's reports to the placer, and what it does with the placer's orders.
//!
//! It reports each change, and once in each sweep. So a lost message costs at most a sweep. Uses `messages`. Tests:
//! `engine/node/src/tests/seats/placers.rs`.

use std::time::Duration;

use coordproto::placement::PlacementNode;

use super::messages::{
    BalancerMessage, BalancerStatus, KnownReleases, ListSize, NodeReport, PlacerOrder, RecallOrder, ReportReceipt,
    batches,
};
use super::{Balancer, RecallReason, Workload};
use crate::env::Instant;
use crate::lease::LeaseState;
use crate::store::Store;

/// The least time between two reports of released seats.
const RETURN_INTERVAL: Duration = Duration::from_millis(100);

/// What a balancer has to tell the placer.
#[derive(Default)]
pub(super) struct PendingReports {
    /// When the next report is due.
    pub(super) at: Option<Instant>,
    pub(super) returned: Vec<String>,
    /// When seats were last reported as returned.
    returned_at: Option<Instant>,
    recalled: Vec<String>,
    /// The number of the last order, which each report confirms.
    last_order: u64,
    /// Whether the last report asked for seats.
    pub(super) has_asked: bool,
    /// How many more seats above its share this node recalls in this sweep.
    pub(super) recalls_left: usize,
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    /// Plans a report for this time at the latest.
    pub(super) fn report_at(&mut self, at: Instant) {
        self.reports.at = Some(self.reports.at.map_or(at, |planned| planned.min(at)));
    }

    /// Tells the placer that this node no longer holds a seat.
    pub(super) fn report_returned(&mut self, seat: String) {
        self.reports.returned.push(seat);
        let due = match self.reports.returned_at {
            // Seats that end together share a report. After the last seat, there is none to wait for.
            Some(last_report) if !self.seats.is_empty() => last_report + RETURN_INTERVAL,
            Some(_) | None => self.env.now(),
        };
        self.report_at(due);
    }

    pub(super) fn report(&mut self) {
        let now = self.env.now();
        self.reports.at = None;
        if !self.reports.returned.is_empty() {
            self.reports.returned_at = Some(now);
        }
        let status = self.status();
        self.reports.has_asked = status.asks;
        self.election.unanswered_ticks.get_or_insert(0);
        let age = self.presence.map_or(Duration::ZERO, |presence| now.since(presence.began));
        let mut unreported = self.reports.returned.len();
        for returned in batches(std::mem::take(&mut self.reports.returned), |seat| seat) {
            unreported -= returned.len();
            let report = NodeReport {
                node: self.fleet.node().to_owned(),
                // A lower count would contradict the placer's map until the last batch arrives.
                status: BalancerStatus { held: status.held + unreported, ..status.clone() },
                age,
                releases: self.pass_on_releases(&returned),
                returned,
                recalled: std::mem::take(&mut self.reports.recalled),
            };
            self.send_to_placer(BalancerMessage::Report(Box::new(report)));
        }
    }

    fn status(&self) -> BalancerStatus {
        let now = self.env.now();
        // A seat whose lease has expired is reported as resting. Its work may be stuck, so this node could not start it
        // again.
        let expired = self.seats.iter().filter(|(_, held)| held.tenure.state(&self.env) == LeaseState::Expired);
        // A seat counts as held during its release. A lower count would make the placer list all seats.
        let expired: Vec<&String> =
            expired.map(|(seat, _)| seat).filter(|seat| !self.releases.has_begun(seat)).collect();
        let held = self.seats.len() - expired.len();
        let mut size = ListSize::default();
        let resting = expired.into_iter().chain(self.resting.keys()).take_while(|seat| size.admits(seat));
        BalancerStatus {
            token: self.presence.map(|presence| presence.token),
            about: PlacementNode { withdrawn: self.is_withdrawn, ..self.options.about.clone() },
            asks: self.asks_for_seats(),
            is_newcomer: self.presence.is_none_or(|presence| now < presence.began + self.fleet.lease_ttl()),
            catalog: self.catalog.as_ref().map(|catalog| catalog.digest),
            epoch: self.catalog.as_ref().and_then(|catalog| catalog.seats.epoch()),
            held,
            recalls_left: self.recalls_left(),
            order: self.reports.last_order,
            is_claiming: !self.claims.is_idle(),
            resting: resting.cloned().collect(),
        }
    }

    fn recalls_left(&self) -> usize {
        if self.is_leaving {
            0
        } else if self.is_withdrawn {
            usize::MAX
        } else {
            self.reports.recalls_left
        }
    }

    pub(super) fn take_receipt(&mut self, ReportReceipt { placer, wants_catalog }: ReportReceipt) {
        self.follow_placer(placer);
        if wants_catalog && let Some(catalog) = &self.catalog {
            for part in catalog.parts() {
                self.send_to_placer(BalancerMessage::Catalog(part));
            }
        }
    }

    pub(super) fn take_order(&mut self, PlacerOrder { number, offer, releases, recalls }: PlacerOrder) {
        // The placer repeats an order whose confirmation is lost. A repetition must not recall further seats.
        if self.reports.last_order != number {
            self.reports.last_order = number;
            // The releases come first, so that the claims write over them without a read.
            self.note_releases(releases);
            for recall in recalls {
                self.recall(recall);
            }
            self.claim_offered(offer);
        }
        // Otherwise the end of the claims confirms the order, or the next tick.
        if self.claims.is_idle() || !self.reports.recalled.is_empty() {
            self.report_at(self.env.now());
        }
    }

    /// Recalls first the seats that are already stopping, and then the newest idle ones.
    fn recall(&mut self, RecallOrder { count, among }: RecallOrder) {
        let mut candidates: Vec<_> =
            among.into_iter().filter_map(|seat| Some((self.seats.get(&seat)?, seat))).collect();
        candidates.sort_by_cached_key(|(held, _)| (self.workload.readiness(&held.state), held.claim_number));
        let why = if self.is_withdrawn { RecallReason::Excluded } else { RecallReason::Surplus };
        for (held, seat) in candidates.into_iter().rev().take(count.min(self.recalls_left())) {
            self.workload.recall(&held.state, why);
            self.reports.recalls_left = self.reports.recalls_left.saturating_sub(1);
            self.reports.recalled.push(seat);
        }
    }

    /// Takes what this process knows about the releases of these seats, for a message to the placer or the next holder.
    pub(super) fn pass_on_releases(&self, seats: &[String]) -> KnownReleases {
        let leases = &self.fleet.0.leases;
        let release_of = |seat: &String| {
            let resource = leases.resource(&format!("seat:{seat}")).ok()?;
            Some((seat.clone(), leases.take_known_release(&resource)?))
        };
        seats.iter().filter_map(release_of).collect()
    }

    /// Remembers the releases in a message.
    pub(super) fn note_releases(&self, releases: KnownReleases) {
        let leases = &self.fleet.0.leases;
        for (seat, release) in releases {
            if let Ok(resource) = leases.resource(&format!("seat:{seat}")) {
                leases.expect_release(&resource, release);
            }
        }
    }
}
