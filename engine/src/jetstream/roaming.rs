//! Moves a client between the members of an embedded cluster. A member that is cut off from the others still answers pings.
//!
//! Uses `async_nats`. Tests: in this file, and `engine/node/tests/node/client_nodes.rs`.

use std::sync::Arc;
use std::time::Duration;

use async_nats::{Client, ConnectOptions, ReconnectToServer, ServerAddr, ServerInfo};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::connection::SPREAD;
use crate::env::Env;

/// How long all writes to a bucket fail before a client leaves its member. An election takes up to 9 s.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(10);

/// The wait grows with each round in which all members failed, up to this factor. A revoked pool fails for ever.
const SLOWDOWN_MAX: usize = 8;

/// The library has no event for an announcement. Looking at the last one sends nothing.
const REMEMBER_EVERY: Duration = Duration::from_secs(1);

/// Dials the members in turn, from a random one. The library would prefer the one that it has just left.
pub(super) fn in_turn(
    options: ConnectOptions,
    env: &Env,
    is_dropped: impl Fn() -> bool + Send + Sync + 'static,
) -> ConnectOptions {
    let dials = Mutex::new(Dials { next: env.random() as usize, ..Dials::default() });
    let env = env.clone();
    options.reconnect_to_server_callback(move |pool, greeting| {
        let dial = |(index, wait): (usize, Duration)| ReconnectToServer {
            addr: pool[index].addr.clone(),
            delay: Some(if is_dropped() { Duration::MAX } else { env.jitter(wait) }),
        };
        std::future::ready(dials.lock().choose(pool.len(), greeting).map(dial))
    })
}

/// Counts the dials since the last connection. The library's own counts leave out a name that does not resolve.
#[derive(Default)]
struct Dials {
    next: usize,
    failed: usize,
    /// The ids of the server and the client in the last connection.
    connection: (String, u64),
}

impl Dials {
    /// Which of the addresses to dial, and the longest wait before that.
    fn choose(&mut self, addresses: usize, last: ServerInfo) -> Option<(usize, Duration)> {
        let connection = (last.server_id, last.client_id);
        self.failed = if connection == self.connection { self.failed + 1 } else { 0 };
        self.next = self.next.wrapping_add(1);
        self.connection = connection;
        let rounds = self.failed.checked_div(addresses)?.clamp(1, SLOWDOWN_MAX);
        Some((self.next % addresses, SPREAD * rounds as u32))
    }
}

/// Runs beside a connection that was opened with the addresses `members`.
pub(super) async fn run(env: Env, client: Client, members: Vec<ServerAddr>, stalled: Arc<Notify>) {
    tokio::join!(remember_members(&env, &client, members), leave_stalled(&env, &client, &stalled));
}

/// Keeps each announced member among the addresses to dial. The library forgets those that its server no longer announces,
/// and a member that is cut off announces only itself.
async fn remember_members(env: &Env, client: &Client, mut members: Vec<ServerAddr>) {
    loop {
        let announced = client.server_info().connect_urls;
        let addresses = announced.iter().flat_map(|address| address.parse::<ServerAddr>());
        let new = Vec::from_iter(addresses.filter(|address| !members.contains(address)));
        if !new.is_empty() {
            members.extend(new);
            if client.set_server_pool(members.clone()).await.is_err() {
                return;
            }
        }
        env.sleep(REMEMBER_EVERY).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dials_go_round_and_slow_down_until_a_connection_succeeds() {
        let mut dials = Dials::default();
        let mut after = |client_id| dials.choose(2, ServerInfo { client_id, ..ServerInfo::default() }).unwrap();
        let expected = [(1, 1), (0, 1), (1, 1), (0, 1), (1, 2), (0, 2), (1, 3), (0, 1)];
        assert_eq!([7, 7, 7, 7, 7, 7, 7, 8].map(&mut after), expected.map(|(index, factor)| (index, SPREAD * factor)));
        assert_eq!([8; 99].map(after)[98].1, SPREAD * 8);
    }
}
