//! Shares named seats evenly among the processes of a fleet. [Shards](super::Shards) and the node's seat host both run
//! on it.
//!
//! If every node listed the seats to find free ones, one change would read nodes × seats records. So each node only
//! computes its share, and reports its room to one node, the *placer*, which offers it free seats. An offer is advice:
//! the seat's lease decides who holds it.
//!
//! One loop owns the state. It runs every request in the background and reacts to the result, so a slow store never
//! blocks it. A [`Workload`] says what a held seat does.
//!
//! Uses [`coordproto::placement`]. Protocol: `docs/internals/shards.md`. Tests: `engine/tests/engine/shards.rs`,
//! `engine/node/src/seats/tests.rs`.

mod claims;
mod hints;
mod map;
mod messages;
mod placer;
mod releases;
mod reports;
mod share;
mod sweep;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use coordproto::company::Placement;
use coordproto::placement::Node;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};

use self::claims::{Answers, Claims};
use self::hints::Hints;
use self::map::Place;
use self::messages::{Message, Messages, subject_of};
pub use self::messages::{SUBJECT, announce_end};
use self::placer::Placer;
pub use self::releases::Releases;
use self::reports::Reports;
use self::share::Groups;
use self::sweep::Settling;
use super::keeper::Lease;
use super::{Coordination, Error};
use crate::broadcast::Message as Received;
use crate::env::{Env, Instant};
use crate::lease::LeaseView;
use crate::store::Store;

/// How often the balancer checks for silent peers.
pub const TICK: Duration = Duration::from_secs(1);

/// How many times a balancer announces that it has joined or withdrawn. A node that misses all of them learns it from a
/// later listing.
const ANNOUNCEMENT_REPEATS: u32 = 3;

/// The seats to share.
pub trait Catalog: Send + Sync {
    /// A number that grows with each change of the catalog.
    fn version(&self) -> u64;

    /// The nodes that may hold a seat. `None` if the catalog lacks the seat.
    fn placement(&self, seat: &str) -> Option<&Placement>;

    /// Every seat, in the order of the names.
    fn seats(&self) -> Box<dyn Iterator<Item = (&str, &Placement)> + Send + '_>;
}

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
        releases: Arc<Releases<S>>,
        is_leaving: bool,
    ) -> (Self::Held, BoxFuture<'static, Ended>);

    /// Asks the work to stop. The balancer may repeat it.
    fn recall(&self, held: &Self::Held, why: Recall);

    /// How readily a seat is given up.
    fn readiness(&self, held: &Self::Held) -> Readiness;

    /// Called after each sweep on the first node that takes seats, with the size of the fleet.
    fn swept_as_first(&mut self, _nodes: usize) {}
}

/// Why a seat is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recall {
    /// It is above the node's share.
    Surplus,
    /// The catalog lacks it, or the node may not hold it any more.
    Excluded,
    /// The node leaves the fleet.
    Leaving,
}

/// Of two seats, the greater one is given up first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Readiness {
    /// Whether its work is already stopping.
    pub is_ending: bool,
    /// Whether no work would have to finish first.
    pub is_idle: bool,
}

impl Readiness {
    /// A readiness from its parts.
    pub fn new(is_ending: bool, is_idle: bool) -> Readiness {
        Readiness { is_ending, is_idle }
    }
}

/// How the work of a seat ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ended {
    /// This node gave the seat up.
    Released,
    /// The lease ended because the store did not answer.
    Expired,
    /// The lease ended first, and the store knows another holder or none.
    Lost,
    /// The work stopped without a recall. The seat is left to other nodes for a TTL.
    ByItself,
}

impl Ended {
    /// The end of a seat whose lease is [lost](Lease::lost) just now.
    pub fn by_loss<S: Store>(lease: &Lease<S>, env: &Env) -> Ended {
        if env.now() >= lease.handle().good_until() { Ended::Expired } else { Ended::Lost }
    }
}

/// The settings of a balancer.
#[non_exhaustive]
pub struct Options {
    /// This node's roles and labels.
    pub about: Node,
    /// How many seats above its share a node recalls in one sweep.
    pub recalls_per_sweep: usize,
}

impl Options {
    /// Settings from their parts.
    pub fn new(about: Node, recalls_per_sweep: usize) -> Options {
        Options { about, recalls_per_sweep }
    }
}

/// What [`Balancer::step`] has done.
#[non_exhaustive]
pub enum Step {
    /// It has reacted to a reply or a message.
    Reacted,
    /// A [`TICK`] has passed.
    Ticked,
    /// A message to [`SUBJECT`] has arrived that is not the balancer's own.
    Foreign(Received),
}

/// The part of one process in sharing the seats. The process keeps its presence in the class `node`, and calls
/// [`Balancer::step`] in a loop.
pub struct Balancer<S: Store, W: Workload<S>> {
    /// What this process does with its seats.
    pub workload: W,
    env: Env,
    fleet: Coordination<S>,
    options: Options,
    /// Whether this node takes no new seats.
    is_withdrawn: bool,
    /// Whether it gives up all seats, even those that no other node can take.
    is_leaving: bool,
    /// The seats that this node holds, by name.
    seats: BTreeMap<String, HeldSeat<W::Held>>,
    claims: Claims,
    answers: Answers<S>,
    releases: Arc<Releases<S>>,
    reports: Reports,
    placer: Placer,
    hints: Hints,
    groups: Option<Arc<Groups>>,
    /// The last known live nodes. They are incomplete until the balancer `has_listed` them.
    nodes: BTreeMap<String, Node>,
    has_listed: bool,
    /// The nodes that have a presence record.
    present_nodes: BTreeSet<String>,
    /// When the store last returned `present_nodes`.
    names_read_at: Instant,
    /// Whether the store was unreachable, and this node's presence has not been seen since.
    store_was_away: bool,
    /// When the nodes are listed again, even if their names have not changed.
    relist_nodes_at: Instant,
    /// The nodes that have announced themselves, and until when that counts in place of a presence record.
    announced_until: HashMap<String, Instant>,
    /// From when this node gives up seats above its share. It waits for a node that has just joined, which claims none
    /// yet.
    give_surplus_at: Instant,
    /// When this node may claim seats. `None` while it is missing from the fleet's list.
    settling: Option<Settling>,
    /// Seats that this node lost, and until when it leaves them to others.
    resting: HashMap<String, Instant>,
    /// Everything that runs in the background.
    background: FuturesUnordered<BoxFuture<'static, BackgroundResult>>,
    to_all_nodes: Messages,
    to_this_node: Messages,
    tick_at: Instant,
    /// When the next sweep begins. An event may move it before the next regular one.
    sweep_at: Instant,
    regular_sweep_at: Instant,
    is_sweeping: bool,
    /// How many messages are being sent. A leaving node waits for them, because the last one tells the other nodes to
    /// take its share.
    messages_in_flight: usize,
    /// How many more times this node announces whether it takes seats.
    announcements_left: u32,
}

/// A held seat, with what the workload keeps for it.
struct HeldSeat<H> {
    /// The number of its claim. A later claim has a higher one.
    number: u64,
    state: H,
}

/// The result of one piece of background work.
enum BackgroundResult {
    Names(Result<BTreeSet<String>, Error>),
    Nodes(Result<Vec<LeaseView>, Error>),
    Seats(Result<HashMap<String, Place>, Error>),
    /// Every claim of a burst has sent its answer.
    BurstEnded,
    Ended {
        seat: String,
        ended: Ended,
    },
    /// A message was sent.
    Sent,
    /// A message of this balancer to itself.
    ToSelf(Message),
    HintsStored(Result<(), Error>),
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    /// A balancer that holds no seat. It takes none until [`Balancer::set_withdrawn`] allows it.
    pub fn new(
        fleet: Coordination<S>,
        options: Options,
        catalog: Option<Arc<dyn Catalog>>,
        workload: W,
    ) -> Balancer<S, W> {
        let env = fleet.env().clone();
        let now = env.now();
        let mut balancer = Balancer {
            workload,
            env,
            options,
            is_withdrawn: true,
            is_leaving: false,
            seats: BTreeMap::new(),
            claims: Claims::default(),
            answers: Answers::new(),
            releases: Arc::new(Releases::new(fleet.clone())),
            reports: Reports::default(),
            placer: Placer::default(),
            hints: Hints::default(),
            groups: catalog.map(Groups::of),
            nodes: BTreeMap::new(),
            has_listed: false,
            present_nodes: BTreeSet::new(),
            names_read_at: now,
            store_was_away: false,
            relist_nodes_at: now,
            announced_until: HashMap::new(),
            give_surplus_at: now,
            settling: None,
            resting: HashMap::new(),
            background: FuturesUnordered::new(),
            to_all_nodes: Messages::new(fleet.broadcast().clone(), SUBJECT.to_owned()),
            to_this_node: Messages::new(fleet.broadcast().clone(), subject_of(fleet.node())),
            tick_at: now,
            sweep_at: now,
            regular_sweep_at: now,
            is_sweeping: false,
            messages_in_flight: 0,
            announcements_left: 0,
            fleet,
        };
        balancer.spread_sweeps();
        balancer
    }

    /// Waits for the next reply, message or timer, and reacts to it. Dropping the future loses nothing.
    pub async fn step(&mut self) -> Step {
        let wake_at = self.wake_at();
        tokio::select! {
            Some(event) = self.background.next() => {
                self.react(event);
                Step::Reacted
            }
            Some((seat, answer)) = self.answers.receiver.recv() => {
                self.claimed(seat, answer);
                Step::Reacted
            }
            () = self.env.sleep_until(wake_at) => self.wake(),
            received = self.to_all_nodes.next() => self.receive(received),
            received = self.to_this_node.next() => self.receive(received),
        }
    }

    fn wake_at(&self) -> Instant {
        let sweep_at = self.may_sweep().then_some(self.sweep_at);
        [self.reports.at, sweep_at].into_iter().flatten().fold(self.tick_at, Instant::min)
    }

    fn wake(&mut self) -> Step {
        let now = self.env.now();
        if self.reports.at.is_some_and(|at| at <= now) {
            self.report();
        }
        let is_tick = self.tick_at <= now;
        if is_tick {
            self.tick_at = now + TICK;
            self.tick_reports();
            self.tick_placer();
            self.tick_hints();
        }
        self.sweep();
        if is_tick { Step::Ticked } else { Step::Reacted }
    }

    fn receive(&mut self, received: Received) -> Step {
        match serde_json::from_slice(&received.payload) {
            Ok(message) => {
                self.hear(message);
                Step::Reacted
            }
            Err(_) => Step::Foreign(received),
        }
    }

    fn react(&mut self, event: BackgroundResult) {
        match event {
            BackgroundResult::Names(names) => self.found_names(names),
            BackgroundResult::Nodes(nodes) => self.found_nodes(nodes),
            BackgroundResult::Seats(seats) => self.found_seats(seats),
            BackgroundResult::BurstEnded => {}
            BackgroundResult::Ended { seat, ended } => self.ended(seat, ended),
            BackgroundResult::Sent => self.messages_in_flight -= 1,
            BackgroundResult::ToSelf(message) => self.hear(message),
            BackgroundResult::HintsStored(stored) => self.stored_hints(stored),
        }
    }

    /// Shares these seats from now on.
    pub fn set_catalog(&mut self, catalog: Option<Arc<dyn Catalog>>) {
        self.groups = catalog.map(Groups::of);
        if let Some(groups) = &self.groups {
            self.placer.follow_catalog(groups);
        }
        self.claims.resumes_at = None;
        self.plan_again();
        self.place();
    }

    /// The version of the catalog.
    fn version(&self) -> u64 {
        self.groups.as_ref().map_or(0, |groups| groups.catalog.version())
    }

    /// Sets whether this node takes seats, and tells the other nodes of a change. [`Balancer::plan_again`] acts on it
    /// at once.
    pub fn set_withdrawn(&mut self, is_withdrawn: bool) {
        if std::mem::replace(&mut self.is_withdrawn, is_withdrawn) != is_withdrawn {
            self.announcements_left = ANNOUNCEMENT_REPEATS;
            self.announce();
        }
    }

    /// Recalls the seats that this node may not hold any more, and begins a sweep.
    pub fn plan_again(&mut self) {
        self.forget_plan();
        self.give_up(0);
        self.sweep_at = self.env.now();
        self.sweep();
    }

    /// Recalls every seat, and takes no other. Go on with the steps until the balancer [has left](Balancer::has_left).
    pub fn leave(&mut self) {
        self.is_leaving = true;
        self.set_withdrawn(true);
        self.forget_plan();
        for held in self.held() {
            self.workload.recall(held, Recall::Leaving);
        }
    }

    /// Whether every seat has ended after [`Balancer::leave`], and the other nodes know it.
    pub fn has_left(&self) -> bool {
        self.is_leaving
            && self.seats_and_claims() == 0
            && self.messages_in_flight == 0
            && self.reports.returned.is_empty()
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

    /// The seats that this node holds or claims, with those that it would give up first at the end: seats that are
    /// already stopping, and before them the newest idle ones.
    pub fn handles(&self) -> Vec<&str> {
        let held = self.seats.iter().map(|(handle, held)| (self.workload.readiness(&held.state), held.number, handle));
        let unstarted = Readiness { is_ending: false, is_idle: true };
        let claimed = self.claims.under_way.iter().map(|(handle, number)| (unstarted, *number, handle));
        let mut all: Vec<_> = held.chain(claimed).collect();
        all.sort_unstable();
        all.into_iter().map(|(.., handle)| handle.as_str()).collect()
    }

    /// Tells the other nodes whether this one takes seats, if that has changed lately.
    fn announce(&mut self) {
        if self.announcements_left > 0 {
            self.announcements_left -= 1;
            let message = Message::Node { id: self.fleet.node().to_owned(), node: self.own_node() };
            self.send(SUBJECT.to_owned(), message);
        }
    }

    fn send(&mut self, subject: String, message: Message) {
        let env = self.env.clone();
        let broadcast = self.fleet.broadcast().clone();
        self.messages_in_flight += 1;
        self.background.push(Box::pin(async move {
            message.send(&env, &broadcast, &subject).await;
            BackgroundResult::Sent
        }));
    }

    /// Sends a message to one node. One to this node needs no broker, and is never lost.
    fn send_to(&mut self, node: &str, message: Message) {
        if node == self.fleet.node() {
            self.background.push(Box::pin(std::future::ready(BackgroundResult::ToSelf(message))));
        } else {
            self.send(subject_of(node), message);
        }
    }
}
