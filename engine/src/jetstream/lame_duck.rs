//! Moves the connection to another server when its server announces a stop (lame duck mode).
//!
//! A reconnect ends every pending request. So the move holds new scans and requests back, waits for the open ones, and
//! reconnects while the connection is idle. Held requests are sent afterwards. Without another server, the connection stays.
//!
//! Uses `reply_router`. Tests: `engine/node/tests/node/external.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, ConnectOptions};
use coordproto::answer::Cause;
use tokio::sync::Notify;

use super::connection::Jetstream;
use super::reply_router::ReplyRouter;
use crate::env::{Env, Instant};

/// How long one round holds new work back while it waits for open scans, and again for pending requests.
const HOLD_TIMEOUT: Duration = Duration::from_millis(400);
/// The longest pause between two rounds, and between two searches for another server.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// After this time, the move ends the scans that are still open.
const OPEN_SCANS_TIMEOUT: Duration = Duration::from_secs(3);
/// After this time, the move ends the requests that are still pending. By default, a server closes its clients after 10 s.
const PENDING_REQUESTS_TIMEOUT: Duration = Duration::from_secs(7);
/// How long new work waits for the reconnect. Later requests fail at once, as after any lost connection.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a move checks the condition that it waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// What a move holds back. Each value includes those before it.
#[derive(Clone, Copy)]
pub(super) enum HeldRequests {
    Nothing,
    Scans,
    Requests,
}

/// The state of a connection's moves.
#[derive(Default)]
pub(super) struct MoveState {
    held: AtomicU8,
    released: Notify,
    warned: Notify,
    /// How often the connection had been lost at the last warning. After another loss, the warning is void.
    losses_at_warning: AtomicU64,
    scans: AtomicUsize,
}

impl MoveState {
    /// The server has announced its stop.
    pub(super) fn warn(&self, losses: u64) {
        self.losses_at_warning.store(losses, SeqCst);
        self.warned.notify_one();
    }

    /// Whether such work must wait. Register the work first: the move then sees the work, or the work sees the move.
    pub(super) fn holds(&self, work: HeldRequests) -> bool {
        self.held.load(SeqCst) >= work as u8
    }

    fn hold(&self, work: HeldRequests) {
        self.held.store(work as u8, SeqCst);
        self.released.notify_waiters();
    }
}

/// Counts a scan as open until it is dropped.
pub(super) struct OpenScan(Jetstream);

impl Drop for OpenScan {
    fn drop(&mut self) {
        self.0.router().moves.scans.fetch_sub(1, SeqCst);
    }
}

impl Jetstream {
    /// Waits until no move holds such work back. The future is boxed, so that it does not enlarge every request.
    pub(super) fn released(&self, work: HeldRequests, by: Instant) -> impl Future<Output = Result<(), Cause>> {
        Box::pin(async move {
            let moves = &self.router().moves;
            loop {
                let released = moves.released.notified();
                if !moves.holds(work) {
                    return Ok(());
                }
                self.env().within(by, released).await.map_err(|_| Cause::Timeout)?;
            }
        })
    }

    /// Whether the connection is up, after a move that is under way. For messages without a reply.
    pub(crate) async fn connected_after_move(&self) -> bool {
        if self.router().moves.holds(HeldRequests::Requests)
            && self.released(HeldRequests::Requests, self.deadline()).await.is_err()
        {
            return false;
        }
        self.connected()
    }

    /// Opens a scan, after a move that is under way.
    pub(super) async fn open_scan(&self, by: Instant) -> Result<OpenScan, Cause> {
        loop {
            self.router().moves.scans.fetch_add(1, SeqCst);
            let scan = OpenScan(self.clone());
            if !self.router().moves.holds(HeldRequests::Scans) {
                return Ok(scan);
            }
            drop(scan);
            self.released(HeldRequests::Scans, by).await?;
        }
    }
}

/// Moves one connection at each warning.
pub(super) struct ConnectionMover {
    pub(super) env: Env,
    pub(super) client: Client,
    pub(super) router: Arc<ReplyRouter>,
    /// The connection's credentials and TLS settings, without its callbacks.
    pub(super) options: ConnectOptions,
}

impl ConnectionMover {
    pub(super) async fn run(self) {
        loop {
            self.router.moves.warned.notified().await;
            let mut link = self.router.link.subscribe();
            let losses = self.router.moves.losses_at_warning.load(SeqCst);
            let prepare = async {
                self.find_another_server().await;
                self.become_idle().await;
            };
            tokio::select! {
                biased;
                _ = link.wait_for(|link| link.losses != losses) => {
                    self.router.moves.hold(HeldRequests::Nothing);
                    continue;
                }
                () = prepare => {}
            }
            let from = self.client.server_info().server_name;
            let cut = self.router.pending_count();
            let has_moved = || {
                let link = *self.router.link.borrow();
                link.up && link.losses != losses && self.client.connection_state() == State::Connected
            };
            if self.client.force_reconnect().await.is_ok() && self.poll_until(RECONNECT_TIMEOUT, has_moved).await {
                tracing::info!(from, requests_cut = cut, "broker_moved");
            }
            self.router.moves.hold(HeldRequests::Nothing);
        }
    }

    /// Returns when a server accepts a second connection. A server in lame duck mode accepts none, so that is another
    /// server, also behind a load balancer.
    async fn find_another_server(&self) {
        loop {
            if let Ok(pool) = self.client.server_pool().await {
                let addresses: Vec<_> = pool.into_iter().map(|server| server.addr).collect();
                if Box::pin(self.options.clone().connect(addresses)).await.is_ok() {
                    return;
                }
            }
            self.pause().await;
        }
    }

    /// Holds new work back until no scan is open and no request is pending. A request that gets no reply would hold all
    /// others back until its deadline, so each round is short.
    async fn become_idle(&self) {
        let moves = &self.router.moves;
        let began = self.env.now();
        let has_taken = |limit| self.env.now().since(began) >= limit;
        loop {
            moves.hold(HeldRequests::Scans);
            if self.poll_until(HOLD_TIMEOUT, || moves.scans.load(SeqCst) == 0).await || has_taken(OPEN_SCANS_TIMEOUT) {
                moves.hold(HeldRequests::Requests);
                if self.poll_until(HOLD_TIMEOUT, || self.router.pending_count() == 0).await
                    || has_taken(PENDING_REQUESTS_TIMEOUT)
                {
                    return;
                }
            }
            moves.hold(HeldRequests::Nothing);
            self.pause().await;
        }
    }

    async fn pause(&self) {
        self.env.sleep(PAUSE_MAX / 2 + self.env.jitter(PAUSE_MAX / 2)).await;
    }

    /// Whether the condition came true in time.
    async fn poll_until(&self, within: Duration, condition: impl Fn() -> bool) -> bool {
        let by = self.env.now() + within;
        while !condition() {
            if self.env.now() >= by {
                return false;
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
        true
    }
}
