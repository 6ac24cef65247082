//! `coordination.seat_ttl_seconds`: binds the fleet's seats, once every live node knows bound seats.
//!
//! Uses [`engine::Coordination::bind_seats`]. Tests: in this file, and `engine/node/tests/node/upgrade/rolling.rs`.

use std::time::Duration;

use coordproto::presence::Presence;
use engine::Error;
use engine::backoff::Backoff;
use engine::env::Env;

use crate::plane::{Plane, node_of, on};

/// Ends when the seats are bound, or the fleet's lease TTL forbids it.
pub(super) async fn bind_seats(env: Env, plane: Plane, seat_ttl: Duration) {
    let mut retry = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
    let mut logged = Vec::new();
    let in_force = || on!(&plane, store => store.seat_ttl());
    while in_force() < Some(seat_ttl) {
        match Box::pin(try_bind(&plane, seat_ttl)).await {
            Ok(_) if in_force() >= Some(seat_ttl) => break,
            Ok(nodes) if nodes.is_empty() || nodes == logged => {}
            Ok(nodes) => {
                tracing::warn!(?nodes, error = "these nodes run a release without bound seats", "seats_not_bound");
                logged = nodes;
            }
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

/// Binds the seats, unless a live node runs a release without bound seats. Returns those nodes.
async fn try_bind(plane: &Plane, seat_ttl: Duration) -> Result<Vec<String>, Error> {
    let mut older = plane.node_leases().await?;
    older.retain(|lease| Presence::read(lease.meta.as_ref()).binds != Some(true));
    if older.is_empty() {
        on!(plane, store => store.bind_seats(seat_ttl).await)?;
    }
    Ok(older.iter().map(|lease| node_of(&lease.owner)).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{self, TTL};

    #[tokio::test(start_paused = true)]
    async fn seats_are_bound_once_the_last_older_node_has_left() {
        let fleet = testing::fleet(1);
        let (env, [new, old]) = (&fleet.env, [fleet.plane("n1").await, fleet.plane("n2").await]);
        let _program = testing::announce(&fleet.join("app").await, json!("ready")).await;
        on!(&old, store => {
            let _present = store.announce(json!({"roles": ["seats"]})).await.unwrap();
            engine::tasks::detach(bind_seats(env.clone(), new.clone(), TTL * 20));
            env.sleep(TTL * 4).await;
        });
        assert_eq!(on!(&new, store => store.seat_ttl()), None);
        env.sleep(TTL * 2).await;
        assert_eq!(on!(&new, store => store.seat_ttl()), Some(TTL * 20));
    }
}
