//! Work that one node of the fleet does at a time. Uses [`crate::control`] for the posture. Tests: `inbox/tests.rs`.

use std::time::Duration;

use coordproto::posture::Decision;
use coordproto::posture::gate::{Admission, Work};
use engine::store::Store;
use engine::{Acquire, Coordination};

use crate::control::Control;
use crate::plane::on;

/// Work for one node of the fleet.
pub(super) struct Duty {
    /// The lease of the node that does it.
    pub(super) lease: &'static str,
    /// How long the others wait after that node died. They ask once or twice in that time.
    pub(super) ttl: Duration,
    /// Which postures allow it.
    pub(super) kind: Work,
}

impl Duty {
    /// Runs `work` while this node's posture admits it and no other node has the lease. It never ends.
    pub(super) async fn take<F: Future<Output = ()>>(&self, control: &Control, work: impl Fn() -> F) {
        on!(&control.deps().plane, store => self.take_from(store, control, work).await);
    }

    async fn take_from<S: Store, F: Future<Output = ()>>(
        &self,
        store: &Coordination<S>,
        control: &Control,
        work: impl Fn() -> F,
    ) {
        let (env, Duty { lease: duty, ttl, kind }) = (&control.deps().env, self);
        let mut posture = control.watch();
        let admits =
            |admitted| move |decision: &Decision| (decision.posture.admission(*kind) == Admission::Admit) == admitted;
        loop {
            // The sender lives as long as the handle.
            drop(posture.wait_for(admits(true)).await);
            match store.acquire(duty, *ttl).await {
                Ok(Acquire::Held(lease)) => {
                    tokio::select! {
                        () = lease.lost() => {}
                        _ = posture.wait_for(admits(false)) => {}
                        () = work() => {}
                    }
                    if let Err(unknown) = lease.release().await {
                        tracing::debug!(duty, %unknown, "duty_not_released");
                    }
                }
                Ok(Acquire::Refused(_)) => {}
                Err(error) => tracing::warn!(duty, %error, "duty_unknown"),
            }
            env.sleep(store.bursts().align(*ttl / 2 + env.jitter(*ttl / 2))).await;
        }
    }
}
