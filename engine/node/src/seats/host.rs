//! The seat host: claims this node's share of the company's seats, has them worked, and gives them up.
//!
//! One loop owns the state and never waits for the store itself, so it always reacts. Uses [`coordproto::placement`].
//! Tests: `seats/tests.rs`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordproto::placement::Node;
use coordproto::posture::gate::{Admission, Work};
use coordproto::posture::{Decision, Posture};
use engine::env::{Env, Instant};
use engine::lease::{Lease, LeaseState, LeaseView};
use engine::store::Store;
use engine::{Acquire, Coordination, Error};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::Serialize;
use tokio::sync::watch;

use super::claims::Claims;
use super::map::Place;
use super::messages::{Message, Messages, SUBJECT};
use super::pauses::Pauses;
use super::placer::Placer;
use super::reports::Reports;
use super::share::Groups;
use super::sweep::Settling;
use super::watchdog::Beat;
use super::work::{Ended, Releases};
use super::{Block, End, Seat};
use crate::plane::subject;
use crate::runtime::{Applied, Runtime};

/// How often the host checks the age of its leases, and says that it is alive.
const TICK: Duration = Duration::from_secs(1);

/// How often a draining host logs what it waits for.
const DRAIN_LOGGED_EVERY: Duration = Duration::from_secs(5);

/// How often a host says that it has joined or withdrawn. A node that misses all of them learns it from a later listing.
const ANNOUNCEMENTS: u32 = 3;

/// Works a seat. It returns when the seat has ended and its turn is over.
pub type Worker = Arc<dyn Fn(Seat) -> BoxFuture<'static, ()> + Send + Sync>;

/// The settings of a seat host.
#[derive(Clone)]
pub struct Options {
    /// This node's roles and labels.
    pub about: Node,
    /// Works each seat.
    pub worker: Worker,
    /// How long a running turn may take to end after its seat is given up.
    pub turn_within: Duration,
}

/// What the host works with.
#[derive(Clone)]
pub struct Dependencies {
    /// The clock and the randomness.
    pub env: Env,
    /// The applied company.
    pub runtime: Runtime,
    /// The node's posture.
    pub posture: watch::Receiver<Decision>,
    /// Where the host says that it is alive.
    pub beat: Beat,
}

/// What a host says about itself in the node's presence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// How many seats it holds.
    pub seats: usize,
    /// Whether it takes none.
    pub withdrawn: bool,
    /// The node's posture.
    pub posture: Posture,
}

/// The handle to a host. Clones share it.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(super) status: watch::Sender<Status>,
    drain: watch::Sender<bool>,
    /// Whether a late renewal keeps a seat from starting turns.
    is_late: Arc<AtomicBool>,
    /// Whether the node cannot read the store, while others can. Its renewals would keep seats that it cannot work.
    pub(crate) cannot_read: Arc<AtomicBool>,
}

impl Default for Handle {
    /// A host that does not run yet is withdrawn, so that other nodes leave it no share.
    fn default() -> Handle {
        let status = Status { seats: 0, withdrawn: true, posture: Posture::default() };
        Handle {
            status: watch::Sender::new(status),
            drain: watch::Sender::new(false),
            is_late: Arc::default(),
            cannot_read: Arc::default(),
        }
    }
}

impl Handle {
    /// What the host says about itself, as it changes.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Whether the host takes no seats, or holds one that may start no turn until its lease is renewed.
    pub(crate) fn withholds_admission(&self) -> bool {
        self.status.borrow().withdrawn || self.is_late.load(Ordering::Relaxed)
    }

    /// Gives up every seat. [`Host::run`] then returns.
    pub fn drain(&self) {
        self.drain.send_replace(true);
    }
}

/// The service.
pub struct Host<S: Store> {
    pub(super) deps: Dependencies,
    pub(super) options: Options,
    pub(super) fleet: Coordination<S>,
    pub(super) handle: Handle,
    posture: Posture,
    cannot_read: bool,
    /// The seats that this node holds, by handle.
    pub(super) seats: BTreeMap<String, Held>,
    pub(super) claims: Claims,
    pub(super) releases: Arc<Releases>,
    pub(super) reports: Reports,
    pub(super) placer: Placer,
    pub(super) groups: Option<Arc<Groups>>,
    /// The last known live nodes. They are incomplete until the host `has_listed` them.
    pub(super) nodes: BTreeMap<String, Node>,
    pub(super) has_listed: bool,
    /// Those that can be the placer.
    pub(super) placers: BTreeSet<String>,
    /// The nodes that have a presence record.
    pub(super) names: BTreeSet<String>,
    /// When the store last answered with these names.
    pub(super) named_at: Instant,
    /// Whether the store was away, and this node has not been in the list since.
    pub(super) was_away: bool,
    /// When the nodes are listed although their names are the same.
    pub(super) nodes_at: Instant,
    /// Until when a node's message counts in place of its presence, which follows a little later.
    pub(super) heard: HashMap<String, Instant>,
    /// When this node gives up seats above its share. A node that has just joined claims none yet.
    pub(super) give_at: Instant,
    /// When this node may claim seats. `None` while it is missing from the fleet's list.
    pub(super) settling: Option<Settling>,
    /// Seats that this node lost, and until when it leaves them to others.
    pub(super) resting: HashMap<String, Instant>,
    pub(super) pauses: Pauses,
    /// Everything that runs in the background.
    pub(super) work: FuturesUnordered<BoxFuture<'static, Event<S>>>,
    pub(super) tick_at: Instant,
    /// When the next sweep begins, and the next regular one. An event may ask for a sweep in between.
    pub(super) sweep_at: Instant,
    pub(super) regular_sweep_at: Instant,
    /// When this node may align the fleet's watches of the pauses again.
    pub(super) align_at: Instant,
    pub(super) is_sweeping: bool,
    /// When a draining host stops waiting for its seats.
    drained_by: Option<Instant>,
    /// When it last logged what it waits for.
    drain_logged_at: Instant,
    /// Messages that are being sent. The last one tells the other nodes to take this node's share, so the host waits for it.
    sending: usize,
    /// How often it still says whether it takes seats.
    announcements: u32,
}

/// A seat that this node holds.
pub(super) struct Held {
    /// The number of its claim. A later claim has a higher one.
    pub(super) number: u64,
    pub(super) seat: (Seat, Lease),
}

/// The end of background work.
pub(super) enum Event<S: Store> {
    Names(Result<BTreeSet<String>, Error>),
    Nodes(Result<Vec<LeaseView>, Error>),
    Seats(Result<HashMap<String, Place>, Error>),
    Claimed(String, Result<Acquire<S>, Error>),
    Ended(String, Ended),
    /// A message was sent.
    Sent,
    /// A message of this host to itself.
    Own(Message),
    Aligned(Result<(), Error>),
    LookedAhead(Result<(), Error>),
}

impl<S: Store> Host<S> {
    /// A host that holds no seat yet.
    pub fn new(fleet: Coordination<S>, deps: Dependencies, options: Options, handle: Handle) -> Host<S> {
        let now = deps.env.now();
        Host {
            deps,
            options,
            fleet,
            handle,
            posture: Posture::default(),
            cannot_read: false,
            seats: BTreeMap::new(),
            claims: Claims::default(),
            releases: Arc::default(),
            reports: Reports::default(),
            placer: Placer::default(),
            groups: None,
            nodes: BTreeMap::new(),
            has_listed: false,
            placers: BTreeSet::new(),
            names: BTreeSet::new(),
            named_at: now,
            was_away: false,
            nodes_at: now,
            heard: HashMap::new(),
            give_at: now,
            settling: None,
            resting: HashMap::new(),
            pauses: Pauses::default(),
            work: FuturesUnordered::new(),
            tick_at: now,
            sweep_at: now,
            regular_sweep_at: now,
            align_at: now,
            is_sweeping: false,
            drained_by: None,
            drain_logged_at: now,
            sending: 0,
            announcements: 0,
        }
    }

    /// Holds seats from `may_start` until [`Handle::drain`].
    pub async fn run(mut self, may_start: impl Future<Output = ()>) {
        let (env, mut drain) = (self.deps.env.clone(), self.handle.drain.subscribe());
        let beat = self.deps.beat.clone();
        let stay_alive = async {
            loop {
                beat.now();
                env.sleep(TICK).await;
            }
        };
        tokio::select! {
            () = may_start => {}
            () = stay_alive => unreachable!("it never ends"),
            () = is_set(&mut drain) => return beat.end(),
        }
        let (mut company, mut posture) = (self.deps.runtime.watch(), self.deps.posture.clone());
        self.posture = posture.borrow_and_update().posture;
        self.groups = company.borrow_and_update().clone().map(Groups::of);
        let mut pauses = self.fleet.pauses().watch();
        let subjects = [SUBJECT.to_owned(), subject(SUBJECT, self.fleet.node())];
        let [mut messages, mut own] = subjects.map(|subject| Messages::new(self.fleet.broadcast().clone(), subject));
        self.spread_sweeps();
        while !self.is_over() {
            self.publish();
            let wake_at = self.wake_at();
            tokio::select! {
                Some(event) = self.work.next() => self.react(event),
                () = env.sleep_until(wake_at) => {
                    if self.reports.at.is_some_and(|at| at <= env.now()) {
                        self.report();
                    }
                    if self.tick_at <= env.now() {
                        self.tick_at = env.now() + TICK;
                        self.follow_reads();
                        self.tick();
                        self.tick_reports();
                        self.tick_placer();
                    }
                    self.sweep();
                }
                () = changed(&mut posture) => {
                    let posture = posture.borrow_and_update().posture;
                    self.follow_posture(posture);
                }
                () = changed(&mut company) => {
                    let next = company.borrow_and_update().clone();
                    self.follow_company(next);
                }
                event = pauses.next() => self.follow_pauses(event),
                (message, question) = messages.next() => {
                    if let Some(answer) = self.hear(message) {
                        messages.answer(&env, &question, &answer).await;
                    }
                }
                (message, _) = own.next() => drop(self.hear(message)),
                () = is_set(&mut drain), if self.drained_by.is_none() => self.drain(),
            }
        }
        // The node answers its probes for some seconds more.
        self.handle
            .status
            .send_if_modified(|known| std::mem::replace(&mut known.seats, self.seats.len()) != known.seats);
        if self.seats_and_claims() > 0 {
            let seats: Vec<&str> = self.handles();
            tracing::error!(?seats, "seats_not_ended");
            // Their work may still run, so their leases must outlive it. They end after their TTL.
            std::mem::forget(self.work);
        }
        self.deps.beat.end();
    }

    fn wake_at(&self) -> Instant {
        let sweep_at = self.may_sweep().then_some(self.sweep_at);
        [self.reports.at, sweep_at].into_iter().flatten().fold(self.tick_at, Instant::min)
    }

    fn react(&mut self, event: Event<S>) {
        match event {
            Event::Names(names) => self.found_names(names),
            Event::Nodes(nodes) => self.found_nodes(nodes),
            Event::Seats(seats) => self.found_seats(seats),
            Event::Claimed(handle, answer) => self.claimed(handle, answer),
            Event::Ended(handle, ended) => self.ended(handle, ended),
            Event::Sent => self.sending -= 1,
            Event::Own(message) => drop(self.hear(message)),
            Event::Aligned(Ok(())) | Event::LookedAhead(Ok(())) => {}
            Event::LookedAhead(Err(error)) => tracing::debug!(%error, "offered_seats_unread"),
            Event::Aligned(Err(error)) => tracing::debug!(%error, "watches_not_aligned"),
        }
    }

    fn tick(&mut self) {
        let (env, late_after) = (&self.deps.env, self.fleet.lease_ttl() / 2);
        self.deps.beat.now();
        let (mut withheld, mut has_late) = (0, false);
        for (seat, lease) in self.held() {
            // A turn that starts now owns its seat for at least the other half of the TTL.
            let is_late = env.now().since(lease.confirmed()) >= late_after;
            let is_unsure = is_late || !matches!(lease.state(env), LeaseState::Valid { .. });
            withheld += usize::from(is_unsure && !seat.is_fenced() && !seat.state().blocks.contains(&Block::Lease));
            seat.block(Block::Lease, is_unsure);
            // A seat that ends starts no turn in any case.
            has_late |= is_unsure && seat.state().end.is_none();
        }
        self.handle.is_late.store(has_late, Ordering::Relaxed);
        if withheld > 0 {
            tracing::warn!(seats = withheld, "seat_heartbeat_unavailable");
        }
        if self.is_draining() && env.now().since(self.drain_logged_at) >= DRAIN_LOGGED_EVERY {
            let turns = self.held().filter(|(seat, _)| seat.state().has_turn).count();
            tracing::info!(seats = self.seats_and_claims(), turns, "seats_still_draining");
            self.drain_logged_at = self.deps.env.now();
        }
    }

    fn follow_company(&mut self, applied: Option<Arc<Applied>>) {
        self.groups = applied.map(Groups::of);
        self.groups.iter().for_each(|groups| self.placer.follow_company(groups));
        self.claims.resumes_at = None;
        self.plan_anew();
        self.place();
    }

    /// The epoch of the company that this host follows.
    pub(super) fn epoch(&self) -> u64 {
        self.groups.as_ref().map_or(0, |groups| groups.applied.epoch)
    }

    /// Follows a change of the company or the posture.
    fn plan_anew(&mut self) {
        self.forget_plan();
        self.give_up(0);
        self.sweep_at = self.deps.env.now();
        self.tick();
        self.sweep();
    }

    fn follow_posture(&mut self, posture: Posture) {
        if std::mem::replace(&mut self.posture, posture) == posture {
            return;
        }
        // Peers learn it with the first seat that is given up.
        self.publish();
        let admits = self.admits_work();
        self.held().for_each(|(seat, _)| seat.block(Block::Posture, !admits));
        self.plan_anew();
    }

    fn follow_reads(&mut self) {
        if self.cannot_read != self.handle.cannot_read.load(Ordering::Relaxed) {
            self.cannot_read = !self.cannot_read;
            self.publish();
            self.plan_anew();
        }
        if self.cannot_read {
            self.held().for_each(|(seat, _)| seat.end(End::Voluntary));
        }
    }

    fn drain(&mut self) {
        let within = self.options.turn_within + self.fleet.lease_ttl() / 3;
        self.drain_logged_at = self.deps.env.now();
        self.drained_by = Some(self.drain_logged_at + within);
        self.publish();
        self.forget_plan();
        tracing::info!(seats = self.seats_and_claims(), "seats_draining");
        self.held().for_each(|(seat, _)| seat.end(End::Voluntary));
    }

    pub(super) fn is_draining(&self) -> bool {
        self.drained_by.is_some()
    }

    fn is_over(&self) -> bool {
        let has_ended = self.seats_and_claims() == 0 && self.sending == 0 && self.reports.returned.is_empty();
        self.drained_by.is_some_and(|by| has_ended || self.deps.env.now() >= by)
    }

    /// The seats that this node holds, without those whose claims are under way.
    pub(super) fn held(&self) -> impl Iterator<Item = &(Seat, Lease)> {
        self.seats.values().map(|held| &held.seat)
    }

    /// How many seats this node holds or claims.
    pub(super) fn seats_and_claims(&self) -> usize {
        self.seats.len() + self.claims.under_way.len()
    }

    /// The seats that this node holds or claims. It gives up the last ones first: those that end already, then the newest idle ones.
    pub(super) fn handles(&self) -> Vec<&str> {
        let held = self.seats.iter().map(|(handle, held)| {
            let state = held.seat.0.state();
            (state.end.is_some(), !state.has_turn, held.number, handle.as_str())
        });
        let claimed = self.claims.under_way.iter().map(|(handle, number)| (false, true, *number, handle.as_str()));
        let mut all: Vec<_> = held.chain(claimed).collect();
        all.sort_unstable();
        all.into_iter().map(|(.., handle)| handle).collect()
    }

    pub(super) fn admits_work(&self) -> bool {
        self.posture.admission(Work::Delivery) == Admission::Admit
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.is_draining() || !self.admits_work() || self.cannot_read
    }

    fn publish(&mut self) {
        let status = Status { seats: self.seats.len(), withdrawn: self.is_withdrawn(), posture: self.posture };
        let mut was_withdrawn = status.withdrawn;
        self.handle.status.send_if_modified(|known| {
            was_withdrawn = known.withdrawn;
            std::mem::replace(known, status) != status
        });
        if was_withdrawn != status.withdrawn {
            self.announcements = ANNOUNCEMENTS;
            self.announce();
        }
    }

    /// Tells the other nodes whether this one takes seats, if that has changed lately.
    pub(super) fn announce(&mut self) {
        if self.announcements > 0 {
            self.announcements -= 1;
            let message = Message::Node { id: self.fleet.node().to_owned(), node: self.own_node(), places: true };
            self.send(SUBJECT.to_owned(), message);
        }
    }

    pub(super) fn send(&mut self, subject: String, message: Message) {
        let (env, broadcast) = (self.deps.env.clone(), self.fleet.broadcast().clone());
        self.sending += 1;
        self.work.push(Box::pin(async move {
            message.send(&env, &broadcast, &subject).await;
            Event::Sent
        }));
    }

    /// Sends a message to one host. One to this host needs no broker, and is never lost.
    pub(super) fn send_to(&mut self, node: &str, message: Message) {
        if node == self.fleet.node() {
            self.work.push(Box::pin(std::future::ready(Event::Own(message))));
        } else {
            self.send(subject(SUBJECT, node), message);
        }
    }
}

/// The handle of a seat, from the name of its lease.
pub(super) fn seat_of(lease: &str) -> Option<String> {
    lease.strip_prefix("seat:").map(str::to_owned)
}

async fn is_set(flag: &mut watch::Receiver<bool>) {
    // The host's own handle keeps the sender.
    drop(flag.wait_for(|is_set| *is_set).await);
}

/// Waits for the next change. A value that cannot change any more has none.
async fn changed<T>(watched: &mut watch::Receiver<T>) {
    if watched.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
