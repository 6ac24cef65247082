//! One held shard: what its worker sees, and the task that keeps its lease.
//!
//! Uses the balancer's [`Workload`]. Tests: `engine/tests/engine/shards.rs`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::waiting::WaitingShards;
use crate::coordination::balancer::{RecallReadiness, RecallReason, SeatReleases, WorkEnd, Workload};
use crate::coordination::keeper::Lease;
use crate::env::Env;
use crate::lease::{LeaseState, Tenure};
use crate::store::Store;
use crate::tasks;

/// How long a shard rests that was dropped without a recall. A worker that fails at once must not claim in a tight loop.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// A shard that this process holds. Move it into the task that works on it, and drop it when that work has stopped.
///
/// Dropping it gives the shard back. If it was not [recalled](Shard::recalled), as after a panic of its worker, another
/// process gets it after a second. Without another one, it comes out of [`Shards::next`](super::Shards::next) again.
#[must_use = "dropping it gives the shard back"]
pub struct Shard {
    tenure: Tenure,
    env: Env,
    /// The lease's task waits until this receiver is dropped.
    phase: watch::Receiver<ShardPhase>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ShardPhase {
    Held,
    Recalled,
    Lost,
}

impl Shard {
    /// The shard's name.
    pub fn name(&self) -> &str {
        &self.tenure.resource().name()["seat:".len()..]
    }

    /// The fencing token. It grows with every holder of this shard. Send it with every write, and let the receiver refuse a
    /// lower one.
    pub fn token(&self) -> u64 {
        self.tenure.token()
    }

    /// Whether the worker may act on the shard now. A recalled shard is held until it is dropped or lost.
    pub fn is_held(&self) -> bool {
        *self.phase.borrow() != ShardPhase::Lost && matches!(self.tenure.state(&self.env), LeaseState::Valid { .. })
    }

    /// Whether the worker should begin no new work: the shard is wanted elsewhere, or its lease is lost.
    pub fn is_recalled(&self) -> bool {
        !self.is_held() || *self.phase.borrow() >= ShardPhase::Recalled
    }

    /// Completes when the shard [is recalled](Shard::is_recalled). Finish the work under way, and then drop the shard. No other
    /// process gets it before that, unless it is [lost](Shard::lost).
    pub async fn recalled(&self) {
        self.reached(ShardPhase::Recalled).await;
    }

    /// Completes when the lease is lost, as [`Lease::lost`] does: before another process can get the shard. Stop at once.
    pub async fn lost(&self) {
        self.reached(ShardPhase::Lost).await;
    }

    async fn reached(&self, phase: ShardPhase) {
        let mut current = self.phase.clone();
        tokio::select! {
            biased;
            () = self.tenure.expired(&self.env) => {}
            // Without its sender, no task keeps the lease either.
            _ = current.wait_for(|now| *now >= phase) => {}
        }
    }
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("name", &self.name()).field("token", &self.token()).finish_non_exhaustive()
    }
}

/// Passes each granted shard to the program.
pub(super) struct ShardGrants {
    pub(super) env: Env,
    pub(super) waiting: Arc<WaitingShards>,
    pub(super) has_granted: watch::Sender<()>,
}

impl<S: Store> Workload<S> for ShardGrants {
    type Held = watch::Sender<ShardPhase>;

    fn start(
        &mut self,
        _name: &str,
        lease: Lease<S>,
        releases: Arc<SeatReleases<S>>,
        is_leaving: bool,
    ) -> (Self::Held, BoxFuture<'static, WorkEnd>) {
        let first_phase = if is_leaving { ShardPhase::Recalled } else { ShardPhase::Held };
        let (held, phase) = watch::channel(first_phase);
        let shard = Shard { tenure: lease.handle().clone(), env: self.env.clone(), phase };
        // A program that has left takes no shard, and the drop gives it back.
        if !is_leaving {
            self.waiting.push(shard, self.env.now());
            self.has_granted.send_replace(());
        }
        let task = tasks::spawn(keep(self.env.clone(), lease, held.clone(), releases));
        (held, Box::pin(task.join()))
    }

    fn recall(&self, held: &Self::Held, _why: RecallReason) {
        advance(held, ShardPhase::Recalled);
    }

    fn readiness(&self, held: &Self::Held) -> RecallReadiness {
        RecallReadiness { is_ending: *held.borrow() >= ShardPhase::Recalled, is_idle: true }
    }
}

/// Moves a shard to a later phase. It never goes back, so a repeated recall cannot hide a loss.
fn advance(phase: &watch::Sender<ShardPhase>, to: ShardPhase) {
    phase.send_if_modified(|current| {
        let is_later = to > *current;
        if is_later {
            *current = to;
        }
        is_later
    });
}

/// Keeps the lease until the program drops the shard, and then releases it.
///
/// A recall alone releases nothing, because the next holder must not start while this worker still runs.
async fn keep<S: Store>(
    env: Env,
    lease: Lease<S>,
    phase: watch::Sender<ShardPhase>,
    releases: Arc<SeatReleases<S>>,
) -> WorkEnd {
    tokio::select! {
        biased;
        () = lease.lost() => {
            advance(&phase, ShardPhase::Lost);
            tracing::debug!(shard = lease.name(), "shard_lease_lost");
            return WorkEnd::by_loss(&lease, &env);
        }
        // The `Shard` owns the receiver, so the program has dropped it.
        () = phase.closed() => {}
    }
    // A recalled shard passes at once. One that was dropped without a recall stays held for the pause.
    let mut recall = phase.subscribe();
    let _recalled_or_paused =
        env.within(env.now() + RESTART_PAUSE, recall.wait_for(|now| *now >= ShardPhase::Recalled)).await.map(drop);
    let ended = if *phase.borrow() >= ShardPhase::Recalled { WorkEnd::Released } else { WorkEnd::ByItself };
    if ended == WorkEnd::ByItself {
        tracing::warn!(shard = lease.name(), "shard_dropped");
    }
    // On the heap, so that a held shard does not pay for the memory of its release.
    let _is_answered = Box::pin(releases.release(lease)).await;
    ended
}
