//! Runs the writes of a call in a task of their own, so that a caller that drops its future cannot leave them half done.
//!
//! Uses [`Env`]. Tests: `engine/src/slots/budgets/tests.rs`, `engine/tests/engine/budget/cancelled.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Cause;
use tokio::sync::oneshot;

use super::charge_queue::CallerToken;
use super::{Budgets, CHARGE_TIMEOUT};
use crate::env::Env;
use crate::failover;
use crate::store::Store;

/// How long a process goes on with a charge that has no result: as long as the ledger keeps its id by default.
pub const SETTLE_TIMEOUT: Duration = coordproto::slot::days(7);

/// Runs `work` to its end, even if the caller drops the future. A result that no caller takes is dropped.
///
/// # Errors
/// The process shuts down.
pub(crate) async fn outliving<T: Send + 'static>(
    env: &Env,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Cause> {
    // A new task does not inherit how long its caller waits for a leader.
    let work = failover::wait_until(failover::until(), work);
    let (result_sender, result) = oneshot::channel();
    // The tokens are spent, so the writes must finish without the caller.
    env.detach(async move {
        let _ = result_sender.send(work.await);
    });
    result.await.map_err(|_| Cause::Disconnected)
}

impl<S: Store> Budgets<S> {
    /// As [`outliving`]. `work` can check whether the caller still waits.
    ///
    /// A program cannot complete a call that reached only one record. So a write of its budget that has begun goes on through
    /// an outage, after the caller's wait has ended. A change that still waits in the queue then is dropped, so that a
    /// program's repeats do not pile up.
    pub(super) async fn run_detached<T, F>(&self, work: impl FnOnce(CallerToken) -> F) -> Result<T, Cause>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let caller_alive = Arc::new(());
        let work = work(Arc::downgrade(&caller_alive));
        let env = self.slot.env();
        if self.program.is_none() {
            return outliving(env, work).await;
        }
        let writes_end_at = env.now() + SETTLE_TIMEOUT;
        let caller_waits_until = failover::deadline(env.now() + CHARGE_TIMEOUT);
        let work = failover::wait_until(Some(writes_end_at), work);
        let waited = env.within(caller_waits_until, outliving(env, work)).await;
        waited.unwrap_or(Err(Cause::Timeout))
    }
}
