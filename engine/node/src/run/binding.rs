//! `coordination.seat_ttl_seconds`: binds the fleet's seats in the background.
//!
//! Uses [`engine::Coordination::bind_seats`]. Tests: in this file.

use std::time::Duration;

use crewlet_state::fleet_store::FleetStore;
use engine::backoff::Backoff;
use engine::env::Env;

/// Ends when the seats are bound, or the fleet's lease TTL forbids it.
pub(super) async fn bind_seats(env: Env, fleet_store: FleetStore, seat_ttl: Duration) {
    let mut retry = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
    let in_force = || fleet_store.seat_ttl();
    while in_force() < Some(seat_ttl) {
        match Box::pin(fleet_store.bind_seats(seat_ttl)).await {
            Ok(()) if in_force() >= Some(seat_ttl) => break,
            Ok(()) => {}
            Err(error) => {
                tracing::warn!(%error, "seats_not_bound");
                if !error.is_retriable() {
                    return;
                }
            }
        }
        retry.wait(&env).await;
    }
    tracing::info!(seat_ttl_s = in_force().map(|ttl| ttl.as_secs()), "seats_bound");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, TTL};

    #[tokio::test(start_paused = true)]
    async fn seats_are_bound_unless_their_ttl_is_too_short() {
        let fleet = testing::fleet(1);
        let fleet_store = fleet.join("n1").await;
        for (seat_ttl, in_force) in [(TTL * 2, None), (TTL * 20, Some(TTL * 20))] {
            bind_seats(fleet.env.clone(), fleet_store.clone(), seat_ttl).await;
            assert_eq!(fleet_store.seat_ttl(), in_force);
        }
    }
}
