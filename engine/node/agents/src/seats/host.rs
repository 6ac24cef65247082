//! The seat host: holds this node's share of the company's seats, as far as its posture allows.
//!
//! One loop drives the engine's [`Balancer`], which decides which seats those are. The same loop follows the company,
//! the posture and the pauses, and blocks or ends seats accordingly.
//!
//! Uses `claims`, `catalog` and `paused_seats`. Tests: `engine/node/src/tests/seats.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordproto::placement::PlacementNode;
use crewlet_state::applied::{Applied, Runtime};
use crewlet_state::fleet_store::ask::json;
use crewlet_state::fleet_store::{FleetStore, NodeStore};
use engine::broadcast::BroadcastMessage;
use engine::coordination::balancer::{self, Balancer, BalancerEvent, TICK};
use engine::env::{Env, Instant};
use engine::lease::LeaseState;
use futures_util::future::BoxFuture;
use nodeproto::posture::{Decision, Posture};
use tokio::sync::watch;

use super::catalog::current_catalog;
use super::claims::{HeldSeat, SeatWorkload};
use super::pauses::CONFIRM_TIMEOUT;
use super::watchdog::Beat;
use super::{Block, End, Handle, Seat, Status, paused_seats};

/// How often a draining host logs what it waits for.
const DRAIN_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// How many seats above its share a node gives up in one sweep. Their turns end first.
const RECALLS_PER_SWEEP: usize = 50;

/// Works a seat. It returns when the seat has ended and its turn is over.
pub type Worker = Arc<dyn Fn(Seat) -> BoxFuture<'static, ()> + Send + Sync>;

/// The settings of a seat host.
#[derive(Clone)]
pub struct Options {
    /// This node's roles and labels.
    pub about: PlacementNode,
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
    /// The sign of life that the host gives to the watchdog.
    pub beat: Beat,
}

/// The service.
pub struct Host {
    fleet: FleetStore,
    deps: Dependencies,
    options: Options,
    handle: Handle,
}

impl Host {
    /// A host that holds no seat yet.
    pub fn new(fleet: FleetStore, deps: Dependencies, options: Options, handle: Handle) -> Host {
        Host { fleet, deps, options, handle }
    }

    /// Holds seats from `may_start` until [`Handle::drain`].
    pub async fn run(self, may_start: impl Future<Output = ()>) {
        let Dependencies { env, beat, .. } = &self.deps;
        let mut drain_requested = self.handle.drain.subscribe();
        let keep_beating = async {
            loop {
                beat.now();
                env.sleep(TICK).await;
            }
        };
        tokio::select! {
            () = may_start => {}
            () = keep_beating => unreachable!("it never ends"),
            () = is_set(&mut drain_requested) => return beat.end(),
        }

        let Host { fleet, deps, options, handle } = self;
        let mut inputs = HostInputs { company: deps.runtime.watch(), posture: deps.posture.clone(), drain_requested };
        let turn_timeout = options.turn_within;
        let balancer_options = balancer::BalancerOptions::new(options.about.clone(), RECALLS_PER_SWEEP);
        let posture = inputs.posture.borrow_and_update().posture;
        let workload = SeatWorkload::new(fleet.clone(), deps.env.clone(), options, posture);
        let balancer = Balancer::new(
            fleet.coordination().clone(),
            balancer_options,
            current_catalog(&mut inputs.company),
            workload,
        );
        let host = RunningHost { fleet, deps, handle, balancer, turn_timeout, cannot_read: false, drain: None };
        host.run(inputs).await;
    }
}

/// The values of the node that the host reacts to.
struct HostInputs {
    company: watch::Receiver<Option<Arc<Applied>>>,
    posture: watch::Receiver<Decision>,
    drain_requested: watch::Receiver<bool>,
}

/// A host that claims seats.
struct RunningHost {
    fleet: FleetStore,
    deps: Dependencies,
    handle: Handle,
    /// Owns the held seats, and the [`SeatWorkload`] with the posture and the pauses.
    balancer: Balancer<NodeStore, SeatWorkload>,
    /// How long a running turn may take after its seat is given up.
    turn_timeout: Duration,
    /// The value of the handle's `cannot_read` at the last tick.
    cannot_read: bool,
    /// `None` until a drain is requested.
    drain: Option<DrainProgress>,
}

/// The times of a drain that has begun.
struct DrainProgress {
    /// When the host stops waiting for its seats.
    deadline: Instant,
    /// When it last logged what it waits for.
    logged_at: Instant,
}

impl RunningHost {
    async fn run(mut self, mut inputs: HostInputs) {
        let mut pause_events = self.fleet.pauses().watch();
        while !self.is_drain_over() {
            self.publish_status();
            tokio::select! {
                step = self.balancer.step() => match step {
                    BalancerEvent::Reacted => {}
                    BalancerEvent::Ticked => {
                        self.follow_read_fault();
                        self.tick();
                    }
                    BalancerEvent::Foreign(question) => self.confirm_pause(&question).await,
                },
                () = changed(&mut inputs.posture) => {
                    let posture = inputs.posture.borrow_and_update().posture;
                    self.follow_posture(posture);
                }
                () = changed(&mut inputs.company) => self.balancer.set_catalog(current_catalog(&mut inputs.company)),
                event = pause_events.next() => paused_seats::follow(&mut self.balancer, event),
                () = is_set(&mut inputs.drain_requested), if self.drain.is_none() => self.begin_drain(),
            }
        }
        // The node's probes show this status for some seconds after the host has ended.
        self.publish_status();
        if self.balancer.seats_and_claims() > 0 {
            let seats: Vec<&str> = self.balancer.handles();
            tracing::error!(?seats, "seats_not_ended");
            self.balancer.abandon();
        }
        self.deps.beat.end();
    }

    /// Replies to an operator's node that asks whether a pause is in force.
    async fn confirm_pause(&mut self, question: &BroadcastMessage) {
        if let Some(confirmation) = paused_seats::confirmation(&self.balancer, self.fleet.node(), question) {
            let env = &self.deps.env;
            let send = self.fleet.broadcast().answer(question, json(&confirmation));
            // Without a reply, the operator's node repeats the question.
            let _unheard = env.within(env.now() + CONFIRM_TIMEOUT, send).await;
        }
    }

    fn tick(&mut self) {
        self.deps.beat.now();
        self.block_late_leases();
        self.log_drain_progress();
    }

    /// Blocks new turns of each seat whose last confirmed renewal is half a TTL old, and unblocks the other seats.
    ///
    /// So a turn that starts has its seat for at least the other half of the TTL.
    fn block_late_leases(&self) {
        let env = &self.deps.env;
        let late_after = self.fleet.lease_ttl() / 2;
        let mut newly_blocked: usize = 0;
        let mut has_late = false;
        for HeldSeat { seat, lease } in self.balancer.held() {
            let is_late = env.now().since(lease.confirmed()) >= late_after;
            let must_block = is_late || !matches!(lease.state(env), LeaseState::Valid { .. });
            if must_block && !seat.is_fenced() && !seat.state().blocks.contains(&Block::Lease) {
                newly_blocked += 1;
            }
            seat.block(Block::Lease, must_block);
            // A seat that is ending does not count, because it would start no turn anyway.
            has_late |= must_block && seat.state().end.is_none();
        }
        self.handle.is_late.store(has_late, Ordering::Relaxed);
        if newly_blocked > 0 {
            tracing::warn!(seats = newly_blocked, "seat_heartbeat_unavailable");
        }
    }

    fn log_drain_progress(&mut self) {
        let env = &self.deps.env;
        let Some(drain) = &mut self.drain else { return };
        if env.now().since(drain.logged_at) >= DRAIN_LOG_INTERVAL {
            let turns = self.balancer.held().filter(|held| held.seat.state().has_turn).count();
            tracing::info!(seats = self.balancer.seats_and_claims(), turns, "seats_still_draining");
            drain.logged_at = env.now();
        }
    }

    fn follow_posture(&mut self, posture: Posture) {
        if self.balancer.workload.posture == posture {
            return;
        }
        self.balancer.workload.posture = posture;
        // The status changes first, so that peers know of the withdrawal when the first seat becomes free.
        self.publish_status();
        let admits_work = self.balancer.workload.admits_work();
        for held in self.balancer.held() {
            held.seat.block(Block::Posture, !admits_work);
        }
        self.tick();
    }

    /// Gives up all seats while this node alone cannot read the store.
    fn follow_read_fault(&mut self) {
        let cannot_read = self.handle.cannot_read.load(Ordering::Relaxed);
        if self.cannot_read != cannot_read {
            self.cannot_read = cannot_read;
            self.publish_status();
        }
        if cannot_read {
            for held in self.balancer.held() {
                held.seat.end(End::Voluntary);
            }
        }
    }

    fn begin_drain(&mut self) {
        let now = self.deps.env.now();
        let deadline = now + self.turn_timeout + self.fleet.lease_ttl() / 3;
        self.drain = Some(DrainProgress { deadline, logged_at: now });
        self.publish_status();
        tracing::info!(seats = self.balancer.seats_and_claims(), "seats_draining");
        self.balancer.leave();
    }

    fn is_drain_over(&self) -> bool {
        self.drain.as_ref().is_some_and(|drain| self.balancer.has_left() || self.deps.env.now() >= drain.deadline)
    }

    /// Updates the handle's status, and tells the other nodes whether this one takes seats.
    fn publish_status(&mut self) {
        let workload = &self.balancer.workload;
        let withdrawn = self.drain.is_some() || !workload.admits_work() || self.cannot_read;
        let status = Status { seats: self.balancer.held().len(), withdrawn, posture: workload.posture };
        self.handle.status.send_if_modified(|known| std::mem::replace(known, status) != status);
        self.balancer.set_withdrawn(withdrawn);
    }
}

async fn is_set(flag: &mut watch::Receiver<bool>) {
    // The wait cannot fail, because the host's own handle keeps the sender.
    drop(flag.wait_for(|is_set| *is_set).await);
}

/// Waits for the next change. It never returns once the sender is dropped.
async fn changed<T>(watched: &mut watch::Receiver<T>) {
    if watched.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
