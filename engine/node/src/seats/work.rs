//! The task of one held seat.
//!
//! The task lives as long as the seat's work, and releases the lease only after it. Tests: `seats/tests.rs`.

use std::sync::Arc;

use engine::env::Env;
use engine::store::Store;
use engine::{Coordination, Lease, Priority, tasks};
use tokio::sync::{Notify, Semaphore};

use super::host::Options;
use super::{End, Seat};
use crate::support::race::unless;

/// The most releases under way. Further ones would spend their deadline in the connection's queue.
const RELEASES_MAX: usize = 512;

/// The releases of a host.
pub(super) struct Releases {
    places: Semaphore,
    /// A release got no answer. The others then stop waiting, so that an outage does not take a deadline for each burst.
    unanswered: Notify,
}

impl Default for Releases {
    fn default() -> Releases {
        Releases { places: Semaphore::new(RELEASES_MAX), unanswered: Notify::new() }
    }
}

/// How the work of a seat ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// This node gave the seat up.
    Released,
    /// The lease ended because the store did not answer.
    Expired,
    /// The lease ended first, and the store knows another holder or none.
    Lost,
    /// The worker returned although the seat had not ended.
    ByItself,
}

/// Has a seat worked until it ends, and releases its lease.
pub(super) async fn work<S: Store>(
    fleet: Coordination<S>,
    env: Env,
    options: Options,
    releases: Arc<Releases>,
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
        let has_expired = env.now() >= lease.handle().good_until();
        seat.end(End::Fenced);
        working.await;
        return if has_expired { Ended::Expired } else { Ended::Lost };
    }
    let ended = if seat.state().end.is_some() { Ended::Released } else { Ended::ByItself };
    // Clones of the seat may be left.
    seat.end(End::Fenced);
    // On the heap, so that a held seat does not pay for the memory of its release.
    Box::pin(release(&fleet, &env, &releases, lease, seat.handle())).await;
    ended
}

async fn release<S: Store>(fleet: &Coordination<S>, env: &Env, releases: &Releases, lease: Lease<S>, name: &str) {
    // Seats that end together are released in bursts.
    fleet.bursts().next().await;
    let _place = unless(releases.unanswered.notified(), releases.places.acquire()).await;
    // It outlasts the election of a leader. A lease that is not released ends after its TTL.
    match env.within(env.now() + fleet.lease_ttl() / 3, Box::pin(lease.release())).await {
        Ok(Ok(_)) => tracing::info!(seat = name, "seat_released"),
        Ok(Err(_)) | Err(_) => {
            tracing::debug!(seat = name, "seat_not_released");
            releases.unanswered.notify_waiters();
        }
    }
}
