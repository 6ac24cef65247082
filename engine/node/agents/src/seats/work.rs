//! The task of one held seat: runs the seat's worker, fences it when the lease is lost, and releases the lease after
//! it.
//!
//! Uses the host's [`Worker`](super::Worker). Tests: `engine/node/src/tests/seats.rs`.

use std::sync::Arc;

use crewlet_state::fleet_store::NodeStore;
use engine::coordination::balancer::{SeatReleases, WorkEnd};
use engine::env::Env;
use engine::{Lease, Priority, tasks};

use super::host::Options;
use super::{End, Seat};

/// Returns when the worker has ended. Releasing the lease any earlier would let the seat run on two nodes.
pub(super) async fn hold_seat(
    env: Env,
    options: Options,
    releases: Arc<SeatReleases<NodeStore>>,
    lease: Lease<NodeStore>,
    seat: Seat,
) -> WorkEnd {
    #[cfg(feature = "simulation")]
    if let Some(simulation) = crewlet_state::support::simulation::running() {
        simulation.holds(&seat, lease.handle());
    }
    // The worker gets a task of its own. Otherwise a busy worker would delay the fence.
    let mut worker = Box::pin(tasks::spawn(Priority::Work.run((options.worker)(seat.clone()))).join());
    let fence_when_overdue = async {
        let mut state = seat.watch();
        drop(state.wait_for(|state| state.end >= Some(End::Voluntary)).await);
        env.sleep(options.turn_within).await;
        seat.end(End::Fenced);
        std::future::pending::<()>().await;
    };
    let is_lost = tokio::select! {
        () = &mut worker => false,
        () = lease.lost() => true,
        () = fence_when_overdue => unreachable!("it never ends"),
    };
    if is_lost {
        let ended = WorkEnd::by_loss(&lease, &env);
        seat.end(End::Fenced);
        worker.await;
        return ended;
    }
    let ended = if seat.state().end.is_some() { WorkEnd::Released } else { WorkEnd::ByItself };
    // Other tasks may still have clones of the seat. They must not act on it after the release.
    seat.end(End::Fenced);
    // The box keeps the large future of the release out of this task, of which a node has one for each seat.
    if Box::pin(releases.release(lease)).await {
        tracing::info!(seat = seat.handle(), "seat_released");
    } else {
        tracing::debug!(seat = seat.handle(), "seat_not_released");
    }
    ended
}
