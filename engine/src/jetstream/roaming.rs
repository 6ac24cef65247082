//! Moves a connection away from a server that reaches no leader. A server that is cut off from the others still answers pings.
//!
//! Uses `async_nats`. Tests: in this file, `tests/tests/cluster/roaming.rs` and `engine/node/tests/node/client_nodes.rs`.

use std::sync::Arc;
use std::time::Duration;

use async_nats::{Client, ConnectOptions, ReconnectToServer, Server, ServerAddr, ServerInfo};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::connection::RECONNECT_SPREAD;
use crate::env::Env;

/// How long all writes to a bucket, or all reads, fail before a client leaves its server. An election takes up to 9 s.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(10);

/// The wait grows with each round in which all members failed, up to this factor. A revoked pool fails for ever.
const SLOWDOWN_MAX: usize = 8;

/// The library has no event for an announcement. Looking at the last one sends nothing.
const ANNOUNCEMENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a client dials to leave one server. Its addresses may include several names of that server.
const LEAVING_DIALS_MAX: usize = 4;

/// How long a client stays on a stalled server if it reaches no other. Each attempt to leave ends the requests in flight.
const STAY_WITHOUT_OTHERS: Duration = Duration::from_secs(30);

/// How often a leaving client looks whether it has a new connection.
const RECONNECT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The servers among which a connection moves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RoamingServers {
    /// Those that its caller has listed. An announced address may be another name of the server that it leaves.
    Listed,
    /// The members of an embedded cluster, also those that were only announced.
    Members,
}

impl RoamingServers {
    /// Dials the servers in turn, from a random one. The library would prefer the one that it has just left.
    pub(super) fn in_turn(
        self,
        options: ConnectOptions,
        env: &Env,
        is_dropped: impl Fn() -> bool + Send + Sync + 'static,
    ) -> ConnectOptions {
        let dials = Mutex::new(DialCount { next: env.random() as usize, ..DialCount::default() });
        let env = env.clone();
        options.reconnect_to_server_callback(move |mut pool, greeting| {
            pool.retain(|server| self == RoamingServers::Members || !server.is_discovered);
            let dial = dials.lock().choose(pool.len(), greeting).and_then(|DialAttempt { index, failed_rounds }| {
                let delay = match (self, failed_rounds) {
                    // The connection's usual delay applies.
                    (_, 0) => None,
                    // The library's own choice includes the announced servers.
                    (RoamingServers::Listed, _) => return None,
                    (RoamingServers::Members, _) if is_dropped() => Some(Duration::MAX),
                    (RoamingServers::Members, _) => {
                        Some(env.jitter(RECONNECT_SPREAD * failed_rounds.min(SLOWDOWN_MAX) as u32))
                    }
                };
                Some(ReconnectToServer { addr: pool[index].addr.clone(), delay })
            });
            std::future::ready(dial)
        })
    }

    /// Runs beside a connection that was opened with these addresses.
    pub(super) async fn run(self, env: Env, client: Client, addresses: Vec<ServerAddr>, stalled: Arc<Notify>) {
        let leave = leave_stalled(&env, &client, &stalled);
        match self {
            RoamingServers::Listed => leave.await,
            RoamingServers::Members => {
                tokio::join!(leave, remember_members(&env, &client, addresses));
            }
        }
    }
}

/// One attempt to connect.
struct DialAttempt {
    /// The place of its address.
    index: usize,
    /// How often all addresses have failed since the last connection.
    failed_rounds: usize,
}

/// Counts the dials since the last connection. The library's own counts leave out a name that does not resolve.
#[derive(Default)]
struct DialCount {
    next: usize,
    failed: usize,
    /// The ids of the server and the client in the last connection.
    server_id: String,
    client_id: u64,
}

impl DialCount {
    /// The next dial, after the `last` greeting of a server. `None` without addresses.
    fn choose(&mut self, addresses: usize, last: ServerInfo) -> Option<DialAttempt> {
        // Only a successful dial brings a new greeting.
        let has_failed = last.server_id == self.server_id && last.client_id == self.client_id;
        self.failed = if has_failed { self.failed + 1 } else { 0 };
        self.next = self.next.wrapping_add(1);
        self.server_id = last.server_id;
        self.client_id = last.client_id;
        let failed_rounds = self.failed.checked_div(addresses)?;
        Some(DialAttempt { index: self.next % addresses, failed_rounds })
    }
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
        env.sleep(ANNOUNCEMENT_POLL_INTERVAL).await;
    }
}

/// Reconnects at each signal, until the connection is closed.
async fn leave_stalled(env: &Env, client: &Client, stalled: &Notify) {
    loop {
        stalled.notified().await;
        tracing::warn!(member = client.server_info().server_name, "broker_stalled");
        let began = env.now();
        let pause = match env.within(began + STALLED_AFTER, leave_server(env, client)).await {
            Ok(None) => return,
            Ok(Some(ServerDeparture::Stayed)) => STAY_WITHOUT_OTHERS,
            // After the deadline, the connection goes on dialling.
            Ok(Some(ServerDeparture::Moved)) | Err(_) => STALLED_AFTER,
        };
        env.sleep_until(began + pause).await;
    }
}

#[derive(Debug, PartialEq, Eq)]
enum ServerDeparture {
    Moved,
    Stayed,
}

/// Reconnects until another server greets, or an address has failed. `None` if the connection is closed.
async fn leave_server(env: &Env, client: &Client) -> Option<ServerDeparture> {
    let failed_dials = |pool: &[Server]| pool.iter().map(|server| server.failed_attempts).sum::<usize>();
    let stalled_id = client.server_info().server_id;
    let pool = client.server_pool().await.ok()?;
    for _ in 0..pool.len().min(LEAVING_DIALS_MAX) {
        let left_id = client.server_info().client_id;
        client.force_reconnect().await.ok()?;
        loop {
            env.sleep(RECONNECT_POLL_INTERVAL).await;
            let greeting = client.server_info();
            if greeting.server_id != stalled_id {
                return Some(ServerDeparture::Moved);
            }
            if greeting.client_id != left_id {
                break;
            }
        }
        if failed_dials(&client.server_pool().await.ok()?) > failed_dials(&pool) {
            break;
        }
    }
    Some(ServerDeparture::Stayed)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::tasks::{self, Task};

    /// A server on loopback that only greets, and answers pings. It serves one client at a time.
    async fn server(id: &'static str, first_client_id: u64) -> (ServerAddr, Task<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let serving = tasks::spawn(async move {
            for client_id in first_client_id..first_client_id + 100 {
                let (reader, mut writer) = listener.accept().await.unwrap().0.into_split();
                let greeting = format!("INFO {{\"server_id\":\"{id}\",\"client_id\":{client_id}}}\r\n");
                writer.write_all(greeting.as_bytes()).await.unwrap();
                let mut lines = BufReader::new(reader).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    if line == "PING" {
                        let _is_sent = writer.write_all(b"PONG\r\n").await;
                    }
                }
            }
        });
        (address, serving)
    }

    #[tokio::test]
    async fn client_reconnects_only_once_if_the_other_servers_are_down() {
        let env = Env::seeded(1);
        let (address, _serving) = server("a", 100).await;
        let ((down, serving), (also_down, also_serving)) = tokio::join!(server("b", 200), server("c", 300));
        drop((serving, also_serving));
        tokio::task::yield_now().await;
        let options = RoamingServers::Listed.in_turn(ConnectOptions::new().retry_on_initial_connect(), &env, || false);
        let client = options.connect(&[address, down, also_down][..]).await.unwrap();
        client.flush().await.unwrap();
        let departure = env.within(env.now() + STALLED_AFTER * 6, leave_server(&env, &client)).await.unwrap();
        assert_eq!((departure, client.server_info().client_id), (Some(ServerDeparture::Stayed), 101));
    }

    #[tokio::test]
    async fn client_leaves_a_server_that_has_three_addresses() {
        let env = Env::seeded(1);
        let servers = tokio::join!(server("a", 100), server("a", 200), server("a", 300), server("b", 400));
        let addresses = [&servers.0, &servers.1, &servers.2, &servers.3].map(|(address, _)| address.clone());
        let options = RoamingServers::Listed.in_turn(ConnectOptions::new().retain_servers_order(), &env, || false);
        let client = options.connect(&addresses[..]).await.unwrap();
        for _ in 0..4 {
            let left = client.server_info().server_id;
            env.within(env.now() + STALLED_AFTER * 6, leave_server(&env, &client)).await.unwrap().unwrap();
            assert_ne!(client.server_info().server_id, left);
        }
    }

    #[test]
    fn dials_go_round_and_count_the_failed_rounds_until_a_connection_succeeds() {
        let mut dials = DialCount::default();
        let after = |client_id| {
            let dial = dials.choose(2, ServerInfo { client_id, ..ServerInfo::default() }).unwrap();
            (dial.index, dial.failed_rounds)
        };
        let expected = [(1, 0), (0, 0), (1, 1), (0, 1), (1, 2), (0, 2), (1, 3), (0, 0)];
        assert_eq!([7, 7, 7, 7, 7, 7, 7, 8].map(after), expected);
    }
}
