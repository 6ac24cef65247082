//! Shares named seats evenly among the processes of a fleet. [Shards](super::Shards) and the node's seat host both run
//! on it.
//!
//! Each node reports its state to one of them, the *placer*, which offers free seats and orders recalls. Its orders are
//! advice: the seat's lease decides who holds it.
//!
//! A seat moves from one node to another in these steps:
//!
//! 1. A node below its share reports that it asks for seats (`reports`).
//! 2. The placer compares its `map` of the holders with the shares (`plan`), and orders a node above its share to
//!    recall seats (`placer`).
//! 3. That node [asks the work to stop](Workload::recall). It keeps renewing the lease until the work has stopped, and
//!    then releases it (`releases`).
//! 4. It reports the seat as returned, with the revision of the release. The placer offers the seat to the node that
//!    asks.
//! 5. That node claims the lease, gets a higher fencing token, and [starts the work](Workload::start) (`claims`).
//!
//! A dead node skips steps 2 and 3, and reports nothing. The placer frees its seats when a `sweep` no longer finds its
//! presence, or when one of its `listings` shows that their leases have ended.
//!
//! One loop owns the state. It runs every request in the background and reacts to the result, so a slow store never
//! blocks it. A [`Workload`] says what a held seat does.
//!
//! The placer's functions over collections are `#[inline]`, so that only a program with shards compiles them. They are a
//! tenth of this crate's code in a debug build.
//!
//! Uses [`coordproto::placement`]. Protocol: `docs/internals/shards.md`. Tests: `engine/tests/engine/shards.rs`,
//! `engine/node/src/tests/seats.rs`.

mod catalog;
mod claims;
mod election;
mod hints;
mod listings;
mod map;
mod members;
mod messages;
mod placer;
mod plan;
mod releases;
mod reports;
mod sweep;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordproto::placement::PlacementNode;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};

use self::catalog::OwnCatalog;
pub use self::catalog::SeatCatalog;
use self::claims::{SeatClaimAnswers, SeatClaims};
use self::election::{OtherNodes, PlacerElection};
use self::hints::HintSchedule;
use self::listings::ListedSeats;
use self::messages::{BalancerInbox, BalancerMessage, PLACER_SUBJECT, subject_of};
pub use self::messages::{SUBJECT, announce_end};
use self::placer::Placer;
pub use self::releases::SeatReleases;
use self::reports::PendingReports;
use self::sweep::{PresenceTenure, SETTLE_TIME};
use super::keeper::Lease;
use super::{Coordination, Error};
use crate::broadcast::BroadcastMessage;
use crate::env::{Env, Instant};
use crate::lease::Tenure;
use crate::store::Store;

/// How often the balancer checks for silent peers.
pub const TICK: Duration = Duration::from_secs(1);

/// How long a placer that has given up its own seats stays at most, to see its last orders through.
const HANDOVER_TIME: Duration = Duration::from_secs(1);

/// What a process does with the seats that it holds.
pub trait Workload<S: Store> {
    /// What the balancer keeps for each held seat.
    type Held;

    /// Begins the work of a granted seat. The future ends once the work has stopped, and the lease is released or lost.
    ///
    /// If the node `is_leaving`, the seat is recalled from its start.
    fn start(
        &mut self,
        seat: &str,
        lease: Lease<S>,
        releases: Arc<SeatReleases<S>>,
        is_leaving: bool,
    ) -> (Self::Held, BoxFuture<'static, WorkEnd>);

    /// Asks the work to stop. The balancer may repeat it.
    fn recall(&self, held: &Self::Held, why: RecallReason);

    /// How readily a seat is given up.
    fn readiness(&self, held: &Self::Held) -> RecallReadiness;

    /// Called after each sweep on the placer, with the size of the fleet.
    fn swept_as_placer(&mut self, _nodes: usize) {}
}

/// Why a seat is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecallReason {
    /// It is above the node's share.
    Surplus,
    /// The catalog lacks it, or the node may not hold it any more.
    Excluded,
    /// The node leaves the fleet.
    Leaving,
}

/// Of two seats, the greater one is given up first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecallReadiness {
    /// Whether its work is already stopping.
    pub is_ending: bool,
    /// Whether no work would have to finish first.
    pub is_idle: bool,
}

impl RecallReadiness {
    /// A readiness from its parts.
    pub fn new(is_ending: bool, is_idle: bool) -> RecallReadiness {
        RecallReadiness { is_ending, is_idle }
    }
}

/// How the work of a seat ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkEnd {
    /// This node gave the seat up.
    Released,
    /// The lease ended because the store did not answer.
    Expired,
    /// The lease ended first, and the store knows another holder or none.
    Lost,
    /// The work stopped without a recall. The seat is left to other nodes for a TTL.
    ByItself,
}

impl WorkEnd {
    /// The end of a seat whose lease is [lost](Lease::lost) just now.
    pub fn by_loss<S: Store>(lease: &Lease<S>, env: &Env) -> WorkEnd {
        if env.now() >= lease.handle().good_until() { WorkEnd::Expired } else { WorkEnd::Lost }
    }
}

/// The settings of a balancer.
pub struct BalancerOptions {
    /// This node's roles and labels.
    pub about: PlacementNode,
    /// How many seats above its share a node recalls in one sweep.
    pub recalls_per_sweep: usize,
    /// Chooses the nodes that get the remainder of the shares. Groups differ in it, so that small ones spread.
    pub(super) rotation: u64,
    /// Whether a node that starts alone takes all seats without waiting for others. It suits a workload that can give its
    /// whole surplus back at once.
    pub(super) may_start_alone: bool,
}

impl BalancerOptions {
    /// Settings from their parts.
    pub fn new(about: PlacementNode, recalls_per_sweep: usize) -> BalancerOptions {
        BalancerOptions { about, recalls_per_sweep, rotation: 0, may_start_alone: false }
    }
}

/// What [`Balancer::step`] has done.
pub enum BalancerEvent {
    /// It has reacted to a reply or a message.
    Reacted,
    /// A [`TICK`] has passed.
    Ticked,
    /// A message to [`SUBJECT`] has arrived that is not the balancer's own.
    Foreign(BroadcastMessage),
}

/// The part of one process in sharing the seats. The process keeps its presence in the class `node`, and calls
/// [`Balancer::step`] in a loop.
pub struct Balancer<S: Store, W: Workload<S>> {
    /// What this process does with its seats.
    pub workload: W,
    env: Env,
    fleet: Coordination<S>,
    options: BalancerOptions,
    /// Whether this node takes no new seats.
    is_withdrawn: bool,
    /// Whether its workload could begin further seats now.
    is_ready: bool,
    /// Whether it gives up all seats, even those that no other node can take.
    is_leaving: bool,
    /// The seats that this node holds, by name.
    seats: BTreeMap<String, HeldSeat<W::Held>>,
    claims: SeatClaims,
    answers: SeatClaimAnswers<S>,
    releases: Arc<SeatReleases<S>>,
    reports: PendingReports,
    election: PlacerElection,
    /// `None` while another node places the seats.
    placer: Option<Placer>,
    hints: HintSchedule,
    catalog: Option<OwnCatalog>,
    /// `None` while this node has no presence.
    presence: Option<PresenceTenure>,
    /// The end of the wait after a start or a withdrawal.
    asks_for_seats_from: Instant,
    /// The nodes that have a presence record, and when the store last returned them.
    present_nodes: BTreeSet<String>,
    names_read_at: Option<Instant>,
    /// Seats that this node has dropped or lost, and until when it leaves them to others.
    resting: BTreeMap<String, Instant>,
    /// Everything that runs in the background.
    background: FuturesUnordered<BoxFuture<'static, BackgroundResult>>,
    to_all_nodes: BalancerInbox,
    to_this_node: BalancerInbox,
    tick_at: Instant,
    /// When the next sweep begins. An event may move it before the next regular one.
    sweep_at: Instant,
    regular_sweep_at: Instant,
    is_sweeping: bool,
    /// How many messages are being sent. A leaving node waits for them, because the last one tells the other nodes to
    /// take its share.
    messages_in_flight: usize,
    /// When this node resigns as the placer, once it has left with all its seats.
    handover_ends: Option<Instant>,
}

/// A held seat, with what the workload keeps for it.
struct HeldSeat<H> {
    /// The number of its claim. A later claim has a higher one.
    claim_number: u64,
    tenure: Tenure,
    state: H,
}

/// The result of one piece of background work.
enum BackgroundResult {
    /// The reply to a sweep.
    PresentNodes(Result<BTreeSet<String>, Error>),
    /// A listing for the placer of this term.
    Seats {
        term: u64,
        listed: Result<ListedSeats, Error>,
    },
    /// Every claim of a burst has sent its answer.
    BurstEnded,
    /// The work of a seat has stopped, and its lease is released or lost.
    Ended {
        seat: String,
        ended: WorkEnd,
    },
    /// A message was sent.
    Sent,
    /// A message of this balancer to itself.
    ToSelf(BalancerMessage),
    HintsStored(Result<(), Error>),
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    /// A balancer that holds no seat. It takes none until [`Balancer::set_withdrawn`] allows it.
    pub fn new(
        fleet: Coordination<S>,
        options: BalancerOptions,
        catalog: Option<Arc<dyn SeatCatalog>>,
        workload: W,
    ) -> Balancer<S, W> {
        let env = fleet.env().clone();
        let now = env.now();
        let mut balancer = Balancer {
            workload,
            env,
            is_withdrawn: true,
            is_ready: true,
            is_leaving: false,
            seats: BTreeMap::new(),
            claims: SeatClaims::default(),
            answers: SeatClaimAnswers::new(),
            releases: Arc::new(SeatReleases::new(fleet.clone())),
            reports: PendingReports::default(),
            election: PlacerElection::default(),
            placer: None,
            hints: HintSchedule::default(),
            catalog: catalog.map(OwnCatalog::new),
            presence: None,
            asks_for_seats_from: now,
            present_nodes: BTreeSet::new(),
            names_read_at: None,
            resting: BTreeMap::new(),
            background: FuturesUnordered::new(),
            to_all_nodes: BalancerInbox::new(fleet.broadcast().clone(), SUBJECT.to_owned()),
            to_this_node: BalancerInbox::new(fleet.broadcast().clone(), subject_of(fleet.node())),
            tick_at: now + TICK / 2,
            sweep_at: now,
            regular_sweep_at: now,
            is_sweeping: false,
            messages_in_flight: 0,
            handover_ends: None,
            options,
            fleet,
        };
        balancer.reports.recalls_left = balancer.options.recalls_per_sweep;
        balancer.spread_sweeps();
        balancer
    }

    /// Waits for the next reply, message or timer, and reacts to it. Dropping the future loses nothing.
    pub async fn step(&mut self) -> BalancerEvent {
        self.follow_presence();
        if self.asks_for_seats() != self.reports.has_asked {
            self.report_at(self.env.now());
        }
        self.resign_after_handover();
        let wake_at = self.wake_at();
        let to_placer = OptionFuture::from(self.placer.as_mut().map(|placer| placer.reports.next()));
        tokio::select! {
            Some(result) = self.background.next() => {
                self.take_background_result(result);
                BalancerEvent::Reacted
            }
            Some((seat, answer)) = self.answers.receiver.recv() => {
                self.take_claim_answer(seat, answer);
                BalancerEvent::Reacted
            }
            () = self.env.sleep_until(wake_at) => self.wake(),
            received = self.to_all_nodes.next() => self.receive(received),
            received = self.to_this_node.next() => self.receive(received),
            Some(received) = to_placer => self.receive(received),
        }
    }

    fn wake_at(&self) -> Instant {
        let timers = [
            self.reports.at,
            self.election.candidacy_at,
            self.placer.as_ref().and_then(|placer| placer.plan_at),
            self.placer.as_ref().and_then(|placer| placer.announce_at),
            (!self.is_sweeping).then_some(self.sweep_at),
            (self.env.now() < self.asks_for_seats_from).then_some(self.asks_for_seats_from),
        ];
        timers.into_iter().flatten().fold(self.tick_at.min(self.regular_sweep_at), Instant::min)
    }

    /// Runs the timers that are due.
    fn wake(&mut self) -> BalancerEvent {
        let now = self.env.now();
        let is_due = |timer: Option<Instant>| timer.is_some_and(|at| at <= now);
        // After a freeze, the presence may have ended.
        self.follow_presence();
        let is_tick = self.tick_at <= now;
        if is_tick {
            self.tick_at = now + TICK;
            self.tick_election();
            self.tick_claims();
            self.tick_placer();
            self.tick_hints();
        }
        if self.regular_sweep_at <= now {
            self.begin_regular_sweep();
        }
        if self.sweep_at <= now && !self.is_sweeping {
            self.sweep();
        }
        if is_due(self.election.candidacy_at) {
            self.become_placer(OtherNodes::Expected);
        }
        if is_due(self.placer.as_ref().and_then(|placer| placer.announce_at)) {
            self.announce();
        }
        if is_due(self.placer.as_ref().and_then(|placer| placer.plan_at)) {
            self.place();
        }
        if is_due(self.reports.at) {
            self.report();
        }
        if is_tick { BalancerEvent::Ticked } else { BalancerEvent::Reacted }
    }

    fn receive(&mut self, received: BroadcastMessage) -> BalancerEvent {
        match serde_json::from_slice(&received.payload) {
            Ok(message) => {
                self.hear(message);
                BalancerEvent::Reacted
            }
            Err(_) => BalancerEvent::Foreign(received),
        }
    }

    fn hear(&mut self, message: BalancerMessage) {
        match message {
            BalancerMessage::Placer(placer) => self.hear_announcement(placer),
            BalancerMessage::Resigned { node } => self.hear_resignation(&node),
            BalancerMessage::Report(report) => self.take_report(*report),
            BalancerMessage::Catalog(part) => self.take_catalog_part(part),
            BalancerMessage::Receipt(receipt) => self.take_receipt(receipt),
            BalancerMessage::Order(order) => self.take_order(order),
        }
    }

    fn take_background_result(&mut self, result: BackgroundResult) {
        match result {
            BackgroundResult::PresentNodes(names) => self.take_present_nodes(names),
            BackgroundResult::Seats { term, listed } => self.take_listed_seats(term, listed),
            BackgroundResult::BurstEnded => {}
            BackgroundResult::Ended { seat, ended } => self.take_work_end(seat, ended),
            BackgroundResult::Sent => self.messages_in_flight -= 1,
            BackgroundResult::ToSelf(message) => self.hear(message),
            BackgroundResult::HintsStored(stored) => self.stored_hints(stored),
        }
    }

    /// Shares these seats from now on.
    pub fn set_catalog(&mut self, catalog: Option<Arc<dyn SeatCatalog>>) {
        self.catalog = catalog.map(OwnCatalog::new);
        self.recall_excluded();
        self.report_at(self.env.now());
    }

    /// Sets whether this node takes seats. A withdrawn node keeps only those that no other node can take.
    pub fn set_withdrawn(&mut self, is_withdrawn: bool) {
        if self.is_withdrawn != is_withdrawn {
            self.is_withdrawn = is_withdrawn;
            let now = self.env.now();
            self.asks_for_seats_from = now + SETTLE_TIME;
            self.return_queued();
            self.report_at(now);
        }
    }

    /// Sets whether the workload could begin further seats now. Unlike a withdrawal, this moves no held seat.
    pub(super) fn set_ready(&mut self, is_ready: bool) {
        self.is_ready = is_ready;
    }

    /// Recalls every seat, and takes no other. Go on with the steps until the balancer [has left](Balancer::has_left).
    pub fn leave(&mut self) {
        self.is_leaving = true;
        self.set_withdrawn(true);
        for held in self.held() {
            self.workload.recall(held, RecallReason::Leaving);
        }
    }

    /// Whether every seat has ended after [`Balancer::leave`], and the other nodes know it.
    pub fn has_left(&self) -> bool {
        self.has_returned_all() && self.placer.is_none()
    }

    fn has_returned_all(&self) -> bool {
        self.is_leaving && self.seats_and_claims() == 0 && self.reports.at.is_none() && self.messages_in_flight == 0
    }

    /// Lets a leaving placer resign once it has placed its own seats. Its successor would need a listing for them.
    fn resign_after_handover(&mut self) {
        let Some(placer) = &self.placer else { return };
        if !self.has_returned_all() {
            return;
        }
        let now = self.env.now();
        if !placer.is_at_work() || now >= *self.handover_ends.get_or_insert(now + HANDOVER_TIME) {
            self.resign();
        }
    }

    /// Ends the balancer while work still runs. The leases must outlive that work, so they stay held until the process
    /// ends.
    pub fn abandon(self) {
        std::mem::forget(self.background);
    }

    /// The seats that this node holds, without those whose claims are under way.
    pub fn held(&self) -> impl ExactSizeIterator<Item = &W::Held> {
        self.seats.values().map(|held| &held.state)
    }

    /// What the workload keeps for this seat, if the node holds it.
    pub fn get(&self, seat: &str) -> Option<&W::Held> {
        self.seats.get(seat).map(|held| &held.state)
    }

    /// How many seats this node holds or claims.
    pub fn seats_and_claims(&self) -> usize {
        self.seats.len() + self.claims.under_way.len()
    }

    /// The names of the seats that this node holds or claims.
    pub fn handles(&self) -> Vec<&str> {
        self.seats.keys().chain(self.claims.under_way.keys()).map(String::as_str).collect()
    }

    fn send(&mut self, subject: String, message: BalancerMessage) {
        let env = self.env.clone();
        let broadcast = self.fleet.broadcast().clone();
        self.messages_in_flight += 1;
        self.background.push(Box::pin(async move {
            message.send(&env, &broadcast, &subject).await;
            BackgroundResult::Sent
        }));
    }

    fn send_to_placer(&mut self, message: BalancerMessage) {
        if self.placer.is_some() {
            self.hear(message);
        } else {
            self.send(PLACER_SUBJECT.to_owned(), message);
        }
    }

    /// Sends a message to one node. One to this node needs no broker, and is never lost.
    fn send_to(&mut self, node: &str, message: BalancerMessage) {
        if node == self.fleet.node() {
            self.background.push(Box::pin(std::future::ready(BackgroundResult::ToSelf(message))));
        } else {
            self.send(subject_of(node), message);
        }
    }
}
