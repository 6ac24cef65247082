//! The node's side of the balancer: starts the task of each claimed seat, and ends a seat that the balancer recalls.
//!
//! Uses `work` and `paused_seats`. Tests: `engine/node/src/tests/seats.rs`.

use std::sync::Arc;
use std::time::Duration;

use crewlet_state::fleet_store::{FleetStore, NodeStore};
use engine::Lease;
use engine::coordination::balancer::{RecallReadiness, RecallReason, SeatReleases, WorkEnd, Workload};
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use futures_util::future::BoxFuture;
use nodeproto::posture::Posture;
use nodeproto::posture::gate::{Admission, Work};

use super::paused_seats::PausedSeats;
use super::work::hold_seat;
use super::{Block, End, Options, Seat};

/// From this many nodes on, the separate heartbeats of their watches cost the brokers more than a write that aligns
/// them.
const ALIGN_NODES_MIN: usize = 8;

/// How often one node makes that write.
const ALIGN_INTERVAL: Duration = Duration::from_secs(14);

/// Starts and ends seats for the balancer. It knows the posture and the pauses, which can block a seat from its start.
pub(super) struct SeatWorkload {
    fleet: FleetStore,
    env: Env,
    options: Options,
    pub(super) posture: Posture,
    pub(super) pauses: PausedSeats,
    alignment: WatchAlignment,
}

/// Makes the heartbeats of all nodes' watches of the pauses coincide, so that they wake the brokers once.
struct WatchAlignment {
    /// The earliest time of the next write.
    next_at: Instant,
    /// The last write, which may still run.
    write: Option<Task<()>>,
}

impl WatchAlignment {
    fn write_if_due(&mut self, fleet: &FleetStore, now: Instant, nodes: usize) {
        if now < self.next_at || nodes < ALIGN_NODES_MIN {
            return;
        }
        self.next_at = now + ALIGN_INTERVAL;
        let fleet = fleet.clone();
        self.write = Some(tasks::spawn(async move {
            if let Err(error) = fleet.pauses().align_watches().await {
                tracing::debug!(%error, "watches_not_aligned");
            }
        }));
    }
}

/// What the balancer keeps for each seat that this node holds.
pub(super) struct HeldSeat {
    pub(super) seat: Seat,
    pub(super) lease: engine::lease::Tenure,
}

impl SeatWorkload {
    pub(super) fn new(fleet: FleetStore, env: Env, options: Options, posture: Posture) -> SeatWorkload {
        let alignment = WatchAlignment { next_at: env.now(), write: None };
        SeatWorkload { fleet, env, options, posture, pauses: PausedSeats::default(), alignment }
    }

    pub(super) fn admits_work(&self) -> bool {
        self.posture.admission(Work::Delivery) == Admission::Admit
    }
}

impl Workload<NodeStore> for SeatWorkload {
    type Held = HeldSeat;

    fn start(
        &mut self,
        handle: &str,
        lease: Lease<NodeStore>,
        releases: Arc<SeatReleases<NodeStore>>,
        is_leaving: bool,
    ) -> (HeldSeat, BoxFuture<'static, WorkEnd>) {
        let paused = self.pauses.blocks(handle).then_some(Block::Paused);
        let posture = (!self.admits_work()).then_some(Block::Posture);
        let seat = Seat::new(handle, lease.token(), paused.into_iter().chain(posture));
        if is_leaving {
            seat.end(End::Voluntary);
        }
        tracing::info!(seat = handle, token = seat.token(), "seat_claimed");
        let held = HeldSeat { seat: seat.clone(), lease: lease.handle().clone() };
        let work = tasks::spawn(hold_seat(self.env.clone(), self.options.clone(), releases, lease, seat.clone()));
        let ended = async move {
            let ended = work.join().await;
            match ended {
                WorkEnd::Released => {}
                WorkEnd::Expired | WorkEnd::Lost => tracing::warn!(seat = seat.handle(), "seat_lease_lost"),
                WorkEnd::ByItself => tracing::error!(seat = seat.handle(), "seat_worker_ended"),
            }
            ended
        };
        (held, Box::pin(ended))
    }

    fn recall(&self, held: &HeldSeat, why: RecallReason) {
        held.seat.end(match why {
            RecallReason::Surplus => End::Moved,
            // A node that cannot apply the current company stops its turns at once, because they use an outdated one.
            RecallReason::Excluded if !self.admits_work() => End::Fenced,
            RecallReason::Excluded | RecallReason::Leaving => End::Voluntary,
        });
    }

    fn readiness(&self, held: &HeldSeat) -> RecallReadiness {
        let state = held.seat.state();
        RecallReadiness::new(state.end.is_some(), !state.has_turn)
    }

    /// The balancer calls this on only one node of the fleet.
    fn swept_as_placer(&mut self, nodes: usize) {
        self.alignment.write_if_due(&self.fleet, self.env.now(), nodes);
    }
}
