//! What the node does with a seat that the balancer has claimed: it starts the seat's agent, and stops it.
//!
//! Uses `work`. Tests: `seats/tests.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::posture::Posture;
use coordproto::posture::gate::{Admission, Work};
use engine::coordination::balancer::{Ended, Readiness, Recall, Releases, Workload};
use engine::env::{Env, Instant};
use engine::store::Store;
use engine::tasks::{self, Task};
use engine::{Coordination, Lease};
use futures_util::future::BoxFuture;

use super::pauses::Pauses;
use super::work::work;
use super::{Block, End, Options, Seat};

/// From how many nodes on the heartbeats of their watches cost more than the write that aligns them, and how often it is made.
const ALIGN_FROM: usize = 8;
const ALIGN_INTERVAL: Duration = Duration::from_secs(14);

/// The agents of the seats that this node holds.
pub(super) struct Agents<S: Store> {
    fleet: Coordination<S>,
    env: Env,
    options: Options,
    pub(super) posture: Posture,
    pub(super) pauses: Pauses,
    /// When this node may align the fleet's watches of the pauses again, and the last such write.
    align_at: Instant,
    aligning: Option<Task<()>>,
}

pub(super) struct HeldSeat {
    pub(super) seat: Seat,
    pub(super) lease: engine::lease::Lease,
}

impl<S: Store> Agents<S> {
    pub(super) fn new(fleet: Coordination<S>, env: Env, options: Options, posture: Posture) -> Agents<S> {
        Agents { align_at: env.now(), fleet, env, options, posture, pauses: Pauses::default(), aligning: None }
    }

    pub(super) fn admits_work(&self) -> bool {
        self.posture.admission(Work::Delivery) == Admission::Admit
    }
}

impl<S: Store> Workload<S> for Agents<S> {
    type Held = HeldSeat;

    fn start(
        &mut self,
        handle: &str,
        lease: Lease<S>,
        releases: Arc<Releases<S>>,
        is_leaving: bool,
    ) -> (HeldSeat, BoxFuture<'static, Ended>) {
        let paused = self.pauses.holds(handle).then_some(Block::Paused);
        let posture = (!self.admits_work()).then_some(Block::Posture);
        let seat = Seat::new(handle, lease.token(), paused.into_iter().chain(posture));
        if is_leaving {
            seat.end(End::Voluntary);
        }
        tracing::info!(seat = handle, token = seat.token(), "seat_claimed");
        let held = HeldSeat { seat: seat.clone(), lease: lease.handle().clone() };
        let work = tasks::spawn(work(self.env.clone(), self.options.clone(), releases, lease, seat.clone()));
        let ended = async move {
            let ended = work.join().await;
            match ended {
                Ended::Released => {}
                Ended::Expired | Ended::Lost => tracing::warn!(seat = seat.handle(), "seat_lease_lost"),
                Ended::ByItself => tracing::error!(seat = seat.handle(), "seat_worker_ended"),
                _ => unreachable!("this build knows every end"),
            }
            ended
        };
        (held, Box::pin(ended))
    }

    fn recall(&self, held: &HeldSeat, why: Recall) {
        held.seat.end(match why {
            Recall::Surplus => End::Moved,
            // A node that cannot apply the company stops its turns: they follow the old one.
            Recall::Excluded if !self.admits_work() => End::Fenced,
            Recall::Excluded | Recall::Leaving => End::Voluntary,
            _ => unreachable!("this build knows every recall"),
        });
    }

    fn readiness(&self, held: &HeldSeat) -> Readiness {
        let state = held.seat.state();
        Readiness::new(state.end.is_some(), !state.has_turn)
    }

    /// In a large fleet, one node aligns the heartbeats of all watches of the pauses.
    fn swept_as_first(&mut self, nodes: usize) {
        let now = self.env.now();
        if now < self.align_at || nodes < ALIGN_FROM {
            return;
        }
        self.align_at = now + ALIGN_INTERVAL;
        let fleet = self.fleet.clone();
        self.aligning = Some(tasks::spawn(async move {
            if let Err(error) = fleet.pauses().align_watches().await {
                tracing::debug!(%error, "watches_not_aligned");
            }
        }));
    }
}
