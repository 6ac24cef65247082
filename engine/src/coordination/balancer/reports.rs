//! A balancer's reports to the placer: the seats that it has returned, and its room.
//!
//! The placer is the first node by id that takes seats. A balancer passes over one that does not help, and ends at itself. Uses
//! `messages`. Tests: `engine/node/src/seats/tests/placers.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::env::Instant;
use crate::store::Store;
use coordproto::placement::{Node, SEATS, obstacle};

use super::messages::{Demand, KnownReleases, LIST_MAX, Message, Offer, Report};
use super::{Balancer, Workload};

/// The least time between two reports of released seats.
const GATHER: Duration = Duration::from_millis(100);

/// How many ticks a balancer waits for an answer, at first and at most. Ticks leave out the time in which this process stalled.
const SILENT_TICKS: (usize, usize) = (3, 8);

/// How long a balancer waits for its placer to become ready. The placer may learn of a new catalog one poll later than this node.
const READY_WITHIN: Duration = Duration::from_secs(15);

/// What a balancer has to tell its placer, and what it knows about it.
#[derive(Default)]
pub(super) struct Reports {
    /// When the next report is due.
    pub(super) at: Option<Instant>,
    pub(super) returned: Vec<String>,
    /// When seats were last reported as returned.
    returned_at: Option<Instant>,
    /// The number of the last offer with seats.
    offer: u64,
    /// Whether the placer takes this node as waiting or claiming.
    is_expected: bool,
    /// The receiver of the last report.
    placer: String,
    /// The ticks since the oldest report without an answer.
    silent: Option<usize>,
    unready_since: Option<Instant>,
    /// The nodes that did not help.
    pub(super) passed: BTreeSet<String>,
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    pub(super) fn placer_id(&self) -> &str {
        let own = self.fleet.node();
        let serves = |(id, node): &(&String, &Node)| match *id == own {
            true => !self.is_withdrawn,
            false => !node.withdrawn && node.roles.contains(SEATS),
        };
        self.nodes.iter().filter(|(id, _)| !self.reports.passed.contains(*id)).find(serves).map_or(own, |(id, _)| id)
    }

    /// Plans a report for this time at the latest.
    pub(super) fn report_at(&mut self, at: Instant) {
        self.reports.at = Some(self.reports.at.map_or(at, |planned| planned.min(at)));
    }

    /// Tells the placer that a seat is free.
    pub(super) fn released(&mut self, seat: String) {
        let now = self.env.now();
        self.reports.returned.push(seat);
        if self.seats.is_empty() {
            self.announce();
        }
        // No other seat can follow the last one.
        let last = self.reports.returned_at.filter(|_| !self.seats.is_empty());
        self.report_at(last.map_or(now, |last| last + GATHER));
    }

    /// Sends a report, if there is anything to say. A node that holds its share sends none.
    pub(super) fn report(&mut self) {
        self.reports.at = None;
        let returned = std::mem::take(&mut self.reports.returned);
        let mut demand = self.demand();
        let is_news = demand.as_ref().is_some_and(|demand| {
            let waits = !demand.room.is_empty();
            std::mem::replace(&mut self.reports.is_expected, waits) || waits
        });
        if !returned.is_empty() {
            self.reports.returned_at = Some(self.env.now());
        } else if !is_news {
            return;
        }
        let placer = self.placer_id().to_owned();
        if placer != self.reports.placer {
            self.reports.placer = placer.clone();
            self.reports.silent = None;
            self.reports.unready_since = None;
        }
        self.reports.silent.get_or_insert(0);
        let mut parts = returned.chunks(LIST_MAX);
        for left in (0..parts.len().max(1)).rev() {
            let returned = parts.next().unwrap_or_default().to_vec();
            let demand = demand.take_if(|_| left == 0);
            let releases = self.pass_on_releases(&returned);
            self.send_to(&placer, Message::Report(Report { returned, releases, demand, ..self.empty_report() }));
        }
    }

    /// Takes what this process knows about the releases of these seats, for a message to the next one.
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

    fn empty_report(&self) -> Report {
        Report { node: self.fleet.node().to_owned(), epoch: self.version(), ..Report::default() }
    }

    fn demand(&mut self) -> Option<Demand> {
        if !self.claims.is_idle() {
            return None;
        }
        let mut demand = Demand { offer: self.reports.offer, held: self.seats.len(), ..Demand::default() };
        if let Some(at) = self.claims.resumes_at.filter(|at| self.env.now() < *at) {
            self.report_at(at);
        } else if self.may_claim() {
            demand.room = self.plan().room;
            demand.room.truncate(LIST_MAX);
            let resting = self.resting.keys().filter(|seat| self.has_other_node(seat));
            demand.resting = resting.take(LIST_MAX).cloned().collect();
        }
        if demand.room.is_empty() {
            self.claims.granted = 0;
        }
        Some(demand)
    }

    /// Whether another node may hold the seat.
    fn has_other_node(&self, seat: &str) -> bool {
        let Some(placement) = self.groups.as_ref().and_then(|groups| groups.placement(seat)) else { return false };
        self.nodes.iter().any(|(id, node)| id != self.fleet.node() && obstacle(placement, id, node).is_none())
    }

    pub(super) fn take_offer(&mut self, Offer { placer, number, seats, releases, is_ready }: Offer) {
        self.note_releases(releases);
        let now = self.env.now();
        let reports = &mut self.reports;
        if placer == reports.placer {
            reports.silent = None;
            reports.unready_since = (!is_ready).then(|| reports.unready_since.unwrap_or(now));
            if reports.unready_since.is_some_and(|since| now.since(since) >= READY_WITHIN) {
                self.pass_placer();
            }
        }
        if is_ready && self.reports.passed.remove(&placer) {
            self.report_at(now);
        }
        if !seats.is_empty() {
            self.reports.offer = number;
            self.reports.is_expected = true;
            self.claim(seats);
        }
    }

    pub(super) fn tick_reports(&mut self) {
        let patience = (SILENT_TICKS.0 + self.reports.passed.len()).min(SILENT_TICKS.1);
        self.reports.silent = self.reports.silent.map(|ticks| ticks + 1);
        // Without the store, this node is the one that is cut off.
        if self.reports.silent.take_if(|ticks| *ticks >= patience).is_some() && self.reaches_store() {
            self.pass_placer();
        }
    }

    fn pass_placer(&mut self) {
        let placer = std::mem::take(&mut self.reports.placer);
        if !self.reports.passed.contains(&placer) {
            tracing::info!(placer, "seat_placer_passed");
            self.reports.passed.insert(placer);
            self.report_at(self.env.now());
        }
    }

    /// Asks the nodes that were passed over whether they are back, so that the fleet returns to one placer.
    pub(super) fn recall_placers(&mut self) {
        for placer in self.reports.passed.clone() {
            self.send_to(&placer, Message::Report(self.empty_report()));
        }
    }
}
