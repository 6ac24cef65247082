//! The seat host: holds this node's share of the company's seats, as far as its posture allows.
//!
//! The engine's [`Balancer`] decides which seats those are. Tests: `seats/tests.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordproto::company::Placement;
use coordproto::placement::Node;
use coordproto::posture::{Decision, Posture};
use engine::Coordination;
use engine::coordination::balancer::{self, Balancer, Catalog, Step, TICK};
use engine::env::{Env, Instant};
use engine::lease::LeaseState;
use engine::store::Store;
use futures_util::future::BoxFuture;
use serde::Serialize;
use tokio::sync::watch;

use super::claims::{Agents, HeldSeat};
use super::watchdog::Beat;
use super::{Block, End, Seat};
use crate::runtime::{Applied, Runtime};

/// How often a draining host logs what it waits for.
const DRAIN_LOGGED_EVERY: Duration = Duration::from_secs(5);

/// How many seats above its share a node gives up in one sweep. Their turns end first.
const RECALLS_PER_SWEEP: usize = 50;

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
    fleet: Coordination<S>,
    deps: Dependencies,
    options: Options,
    handle: Handle,
}

impl<S: Store> Host<S> {
    /// A host that holds no seat yet.
    pub fn new(fleet: Coordination<S>, deps: Dependencies, options: Options, handle: Handle) -> Host<S> {
        Host { fleet, deps, options, handle }
    }

    /// Holds seats from `may_start` until [`Handle::drain`].
    pub async fn run(self, may_start: impl Future<Output = ()>) {
        let Dependencies { env, beat, .. } = &self.deps;
        let mut drain = self.handle.drain.subscribe();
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
        let Host { fleet, deps, options, handle } = self;
        let mut company = deps.runtime.watch();
        let mut posture = deps.posture.clone();
        let turn_within = options.turn_within;
        let pace = balancer::Options::new(options.about.clone(), RECALLS_PER_SWEEP);
        let agents = Agents::new(fleet.clone(), deps.env.clone(), options, posture.borrow_and_update().posture);
        let balancer = Balancer::new(fleet.clone(), pace, catalog(&mut company), agents);
        let host = RunningHost { fleet, deps, handle, balancer, turn_within, cannot_read: false, drain: None };
        host.run(company, posture, drain).await;
    }
}

/// A host after its start.
pub(super) struct RunningHost<S: Store> {
    pub(super) fleet: Coordination<S>,
    pub(super) deps: Dependencies,
    handle: Handle,
    pub(super) balancer: Balancer<S, Agents<S>>,
    turn_within: Duration,
    cannot_read: bool,
    drain: Option<Drain>,
}

struct Drain {
    /// When the host stops waiting for its seats.
    by: Instant,
    /// When it last logged what it waits for.
    logged_at: Instant,
}

impl<S: Store> RunningHost<S> {
    async fn run(
        mut self,
        mut company: watch::Receiver<Option<Arc<Applied>>>,
        mut posture: watch::Receiver<Decision>,
        mut drain: watch::Receiver<bool>,
    ) {
        let mut pauses = self.fleet.pauses().watch();
        while !self.is_over() {
            self.publish();
            tokio::select! {
                step = self.balancer.step() => match step {
                    Step::Reacted => {}
                    Step::Ticked => {
                        self.follow_reads();
                        self.tick();
                    }
                    Step::Foreign(question) => self.confirm_pause(&question).await,
                    _ => unreachable!("this build knows every step"),
                },
                () = changed(&mut posture) => {
                    let posture = posture.borrow_and_update().posture;
                    self.follow_posture(posture);
                }
                () = changed(&mut company) => self.balancer.set_catalog(catalog(&mut company)),
                event = pauses.next() => self.follow_pauses(event),
                () = is_set(&mut drain), if self.drain.is_none() => self.begin_drain(),
            }
        }
        // The node answers its probes for some seconds more.
        self.publish();
        if self.balancer.seats_and_claims() > 0 {
            let seats: Vec<&str> = self.balancer.handles();
            tracing::error!(?seats, "seats_not_ended");
            self.balancer.abandon();
        }
        self.deps.beat.end();
    }

    fn tick(&mut self) {
        let env = &self.deps.env;
        let late_after = self.fleet.lease_ttl() / 2;
        self.deps.beat.now();
        let mut withheld = 0;
        let mut has_late = false;
        for HeldSeat { seat, lease } in self.balancer.held() {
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
        if let Some(drain) = self.drain.as_mut().filter(|drain| env.now().since(drain.logged_at) >= DRAIN_LOGGED_EVERY)
        {
            let turns = self.balancer.held().filter(|held| held.seat.state().has_turn).count();
            tracing::info!(seats = self.balancer.seats_and_claims(), turns, "seats_still_draining");
            drain.logged_at = env.now();
        }
    }

    fn follow_posture(&mut self, posture: Posture) {
        if std::mem::replace(&mut self.balancer.workload.posture, posture) == posture {
            return;
        }
        // Peers learn it with the first seat that is given up.
        self.publish();
        let admits = self.balancer.workload.admits_work();
        self.balancer.held().for_each(|held| held.seat.block(Block::Posture, !admits));
        self.balancer.plan_again();
        self.tick();
    }

    fn follow_reads(&mut self) {
        if self.cannot_read != self.handle.cannot_read.load(Ordering::Relaxed) {
            self.cannot_read = !self.cannot_read;
            self.publish();
            self.balancer.plan_again();
        }
        if self.cannot_read {
            self.balancer.held().for_each(|held| held.seat.end(End::Voluntary));
        }
    }

    fn begin_drain(&mut self) {
        let now = self.deps.env.now();
        self.drain = Some(Drain { by: now + self.turn_within + self.fleet.lease_ttl() / 3, logged_at: now });
        self.publish();
        tracing::info!(seats = self.balancer.seats_and_claims(), "seats_draining");
        self.balancer.leave();
    }

    fn is_over(&self) -> bool {
        self.drain.as_ref().is_some_and(|drain| self.balancer.has_left() || self.deps.env.now() >= drain.by)
    }

    /// Brings the handle's status up to date, and tells the other nodes whether this one takes seats.
    fn publish(&mut self) {
        let agents = &self.balancer.workload;
        let withdrawn = self.drain.is_some() || !agents.admits_work() || self.cannot_read;
        let status = Status { seats: self.balancer.held().len(), withdrawn, posture: agents.posture };
        self.handle.status.send_if_modified(|known| std::mem::replace(known, status) != status);
        self.balancer.set_withdrawn(withdrawn);
    }
}

fn catalog(company: &mut watch::Receiver<Option<Arc<Applied>>>) -> Option<Arc<dyn Catalog>> {
    Some(Arc::new(Roles(company.borrow_and_update().clone()?)))
}

/// A company's seats, for the balancer.
struct Roles(Arc<Applied>);

impl Catalog for Roles {
    fn version(&self) -> u64 {
        self.0.epoch
    }

    fn placement(&self, seat: &str) -> Option<&Placement> {
        self.0.company.roles.get(seat).map(|role| &role.placement)
    }

    fn seats(&self) -> Box<dyn Iterator<Item = (&str, &Placement)> + Send + '_> {
        Box::new(self.0.company.roles.iter().map(|(seat, role)| (seat.as_str(), &role.placement)))
    }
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
