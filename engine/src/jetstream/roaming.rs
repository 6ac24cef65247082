//! Moves a client between the members of an embedded cluster. A member that is cut off from the others still answers pings.
//!
//! Uses `async_nats`. Tests: `engine/node/tests/node/client_nodes.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_nats::{Client, ConnectOptions, ReconnectToServer, Server};
use tokio::sync::Notify;

use super::connection::SPREAD;
use crate::backoff::Backoff;
use crate::env::Env;

/// How long all writes to a bucket fail before a client leaves its member. An election takes up to 9 s.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(10);

/// The wait grows with each round in which all members failed, up to this factor. A revoked pool fails for ever.
const SLOWDOWN_MAX: usize = 8;

const MEMBERS_MIN: usize = 3;

/// Dials the members in turn, from a random one. The library would prefer the one that it has just left.
pub(super) fn in_turn(options: ConnectOptions, env: &Env) -> ConnectOptions {
    let (env, next) = (env.clone(), AtomicUsize::new(env.random() as usize));
    options.reconnect_to_server_callback(move |pool, _| {
        let rounds = pool.iter().map(|server| server.failed_attempts).min().unwrap_or_default();
        let delay = Some(env.jitter(SPREAD * rounds.clamp(1, SLOWDOWN_MAX) as u32));
        let index = next.fetch_add(1, Ordering::Relaxed).checked_rem(pool.len());
        std::future::ready(index.map(|index| ReconnectToServer { addr: pool[index].addr.clone(), delay }))
    })
}

/// Runs beside a connection. `options` are its credentials and TLS settings, without its callbacks.
pub(super) async fn run(env: Env, client: Client, options: ConnectOptions, stalled: Arc<Notify>) {
    tokio::join!(learn_members(&env, &client, options), leave_stalled(&env, &client, &stalled));
}

/// The library learns addresses only from a greeting, and a member that has just started names no others yet.
async fn learn_members(env: &Env, client: &Client, options: ConnectOptions) {
    let addresses = |pool: Vec<Server>| Vec::from_iter(pool.into_iter().map(|server| server.addr));
    let mut retry = Backoff::default();
    while let Ok(known) = client.server_pool().await
        && known.len() < MEMBERS_MIN
    {
        retry.wait(env).await;
        if let Ok(second) = Box::pin(options.clone().connect(addresses(known))).await
            && let Ok(pool) = second.server_pool().await
        {
            // The next round sees whether it worked.
            let _set = client.set_server_pool(addresses(pool)).await;
        }
    }
}

/// Reconnects at each signal, until the connection is closed.
async fn leave_stalled(env: &Env, client: &Client, stalled: &Notify) {
    loop {
        stalled.notified().await;
        tracing::warn!(member = client.server_info().server_name, "broker_stalled");
        if client.force_reconnect().await.is_err() {
            return;
        }
        env.sleep(STALLED_AFTER).await;
    }
}
