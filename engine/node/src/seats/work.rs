//! The task of one held seat.
//!
//! The task lives as long as the seat's work, and releases the lease only after it. Tests: `seats/tests.rs`.

use std::sync::Arc;

use engine::coordination::balancer::{Ended, Releases};
use engine::env::Env;
use engine::store::Store;
use engine::{Lease, Priority, tasks};

use super::host::Options;
use super::{End, Seat};

/// Has a seat worked until it ends, and releases its lease.
pub(super) async fn work<S: Store>(
    env: Env,
    options: Options,
    releases: Arc<Releases<S>>,
    lease: Lease<S>,
    seat: Seat,
) -> Ended {
    #[cfg(all(test, target_os = "linux"))]
    crate::sim::holds(&seat, lease.handle());
    // A task of its own, so that a busy worker does not delay the fence.
    let mut working = Box::pin(tasks::spawn(Priority::Work.run((options.worker)(seat.clone()))).join());
    let overdue = async {
        let mut state = seat.watch();
        drop(state.wait_for(|state| state.end >= Some(End::Voluntary)).await);
        env.sleep(options.turn_within).await;
        seat.end(End::Fenced);
        std::future::pending::<()>().await;
    };
    let is_lost = tokio::select! {
        () = &mut working => false,
        () = lease.lost() => true,
        () = overdue => unreachable!("it never ends"),
    };
    if is_lost {
        let ended = Ended::by_loss(&lease, &env);
        seat.end(End::Fenced);
        working.await;
        return ended;
    }
    let ended = if seat.state().end.is_some() { Ended::Released } else { Ended::ByItself };
    // Clones of the seat may be left.
    seat.end(End::Fenced);
    // On the heap, so that a held seat does not pay for the memory of its release.
    if Box::pin(releases.release(lease)).await {
        tracing::info!(seat = seat.handle(), "seat_released");
    } else {
        tracing::debug!(seat = seat.handle(), "seat_not_released");
    }
    ended
}
