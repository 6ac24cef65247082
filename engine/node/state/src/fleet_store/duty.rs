//! The one loop of every duty: work that one node of the fleet does at a time, under a lease.
//!
//! Uses [`engine::Coordination`]. Tests: those of the duties.

use std::time::Duration;

use engine::Acquire;
use engine::env::{Elapsed, Env};
use tokio::sync::watch;

use crate::fleet_store::FleetStore;
use crate::support::race::unless;

/// How long a release may take. Without it, the duty ends after its TTL.
const RELEASE_WITHIN: Duration = Duration::from_secs(2);

/// When a node claims a duty, and what it does with it.
#[expect(async_fn_in_trait, reason = "each caller knows the implementing type, and so whether the futures are `Send`")]
pub trait Rule {
    /// The lease's name, and how long the other nodes wait after its holder died.
    fn lease(&self) -> (&'static str, Duration);

    /// Waits until this node should claim.
    async fn wanted(&mut self) {}

    /// The holder's work. It is dropped when the lease is lost, and its end hands the duty over.
    async fn work(&mut self);

    /// Follows every end of the lease.
    async fn released(&mut self) {}

    /// Waits until the duty may be free.
    async fn rest(&mut self);

    /// Logs a claim without an answer.
    fn unknown(&self, error: &engine::Error) {
        tracing::warn!(duty = self.lease().0, %error, "duty_unknown");
    }
}

/// Takes the duty whenever it is wanted and free. When the sender of `stop` is dropped, it hands the duty over and ends.
pub async fn take(env: &Env, store: &FleetStore, mut rule: impl Rule, mut stop: watch::Receiver<()>) {
    let (duty, ttl) = rule.lease();
    while unless(stop.changed(), rule.wanted()).await.is_some() {
        // A claim that is cut off could block the duty for its TTL, so it runs to its end.
        match Box::pin(store.acquire(duty, ttl)).await {
            Ok(Acquire::Held(lease)) => {
                unless(stop.changed(), unless(lease.lost(), Box::pin(rule.work()))).await;
                match env.within(env.now() + RELEASE_WITHIN, Box::pin(lease.release())).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(unknown)) => tracing::debug!(duty, %unknown, "duty_not_released"),
                    Err(Elapsed) => tracing::debug!(duty, "duty_not_released"),
                }
                rule.released().await;
            }
            Ok(Acquire::Refused(_)) => {}
            Err(error) => rule.unknown(&error),
        }
        unless(stop.changed(), rule.rest()).await;
    }
}
