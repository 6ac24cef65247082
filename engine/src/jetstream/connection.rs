//! Connects to the broker, and reconnects. `watermarks` tracks the state of each stream.
//!
//! Uses `async_nats`. Tests: in this file, and `engine/tests/engine/jetstream.rs`.

mod watermarks;

use std::error::Error as _;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::rustls::{self, AlertDescription};
use async_nats::{Client, ClientError, ConnectErrorKind, ConnectOptions, Event, ServerAddr};
use coordproto::jetstream::verdict::StreamWatermark;
use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::counters::ConnectionStats;
use super::flow::{API_REQUESTS_MAX, FlowControl, PUBLISHES_MAX};
use super::lame_duck::{ConnectionMover, HeldRequests};
use super::reply_router::{LinkState, ReplyRouter};
use super::resend::ResendLimit;
use super::roaming::RoamingServers;
use super::traffic::{BucketTraffic, TrafficCounters};
use crate::bursts::Bursts;
use crate::clocks::MemberClocks;
use crate::distance::BrokerDistance;
use crate::env::{Env, Instant};
use crate::tasks::{self, Task};

/// The longest wait between two attempts at the first connection.
const FIRST_CONNECT_RETRY_MAX: Duration = Duration::from_millis(250);
/// When a broker stops, all its clients reconnect. They spread their attempts over this time.
pub(super) const RECONNECT_SPREAD: Duration = Duration::from_millis(500);
/// The same for a move to another server.
const MOVE_SPREAD: Duration = Duration::from_millis(10);
/// How often a silent connection is pinged. Three pings without a reply end it.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long one attempt to connect may take.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of a connection.
#[derive(Clone, Debug)]
pub struct ConnectionOptions {
    /// The client's name, as the server's monitoring shows it.
    pub name: String,
    /// The deadline of requests whose caller sets none.
    pub request_timeout: Duration,
    /// How long the first connection may take.
    pub connect_within: Duration,
}

impl ConnectionOptions {
    /// The defaults: 5 s for a request, 10 s to connect.
    pub fn named(name: impl Into<String>) -> ConnectionOptions {
        ConnectionOptions {
            name: name.into(),
            request_timeout: Duration::from_secs(5),
            connect_within: Duration::from_secs(10),
        }
    }
}

/// The connected broker, as it describes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// Its version.
    pub version: String,
    /// The cluster it belongs to, if any.
    pub cluster: Option<String>,
    /// Whether it stores streams itself.
    pub has_jetstream: bool,
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// An address is invalid.
    #[error("connect: invalid broker address {url:?}: {reason}")]
    BadUrl {
        /// The address.
        url: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The broker refuses this client.
    #[error("connect to {urls}: refused: {source}")]
    Refused {
        /// The addresses.
        urls: String,
        /// The broker's error.
        source: async_nats::ConnectError,
    },
    /// No broker answered in time.
    #[error("connect to {urls}: no broker within {within:?}: {reason}")]
    Unreachable {
        /// The addresses.
        urls: String,
        /// The time limit.
        within: Duration,
        /// The last error.
        reason: String,
    },
}

/// One connection to the broker. Clones share it, and it ends with the last clone.
#[derive(Clone)]
pub struct Jetstream(Arc<JetstreamInner>);

struct JetstreamInner {
    env: Env,
    client: Client,
    /// `$JS.<domain>.API.`, if the streams are in a domain.
    domain_api: Option<Box<str>>,
    bursts: Bursts,
    clocks: MemberClocks,
    router: Arc<ReplyRouter>,
    flow: FlowControl,
    resend_limit: Mutex<ResendLimit>,
    request_timeout: Duration,
    /// The highest known sequence of each stream.
    watermarks: Mutex<HashMap<Box<str>, StreamWatermark>>,
    /// How many streams were reset to an older state.
    restarts: AtomicU64,
    /// The revisions that a stream lost in a reset. The stream assigns them again.
    lost: Mutex<HashMap<Box<str>, Range<u64>>>,
    /// Ends the attempts to reconnect when it is dropped.
    _in_use: Arc<()>,
    _replies: Task<()>,
    _timers: Task<()>,
    _mover: Task<()>,
    _roamer: Option<Task<()>>,
}

impl Jetstream {
    /// Connects to one of `urls`. `base` has the credentials and TLS. This function sets names, timeouts and reconnects. A
    /// lost connection is reconnected without a limit.
    ///
    /// # Errors
    /// [`ConnectError`] if an address is invalid, the broker refuses, or no broker answers in time.
    pub async fn connect(
        env: Env,
        urls: &[String],
        base: ConnectOptions,
        options: ConnectionOptions,
    ) -> Result<Jetstream, ConnectError> {
        Jetstream::connect_in(None, env, urls, base, options).await
    }

    /// As [`Jetstream::connect`], to the streams of a JetStream domain. `None` is the domain of the connected server.
    ///
    /// # Errors
    /// As [`Jetstream::connect`].
    pub async fn connect_in(
        domain: Option<&str>,
        env: Env,
        urls: &[String],
        base: ConnectOptions,
        options: ConnectionOptions,
    ) -> Result<Jetstream, ConnectError> {
        Jetstream::open(None, domain, env, urls, base, options).await
    }

    /// With `roaming`, the connection tries the servers in turn, and also leaves one through which no leader answers.
    pub(crate) async fn open(
        roaming: Option<RoamingServers>,
        domain: Option<&str>,
        env: Env,
        urls: &[String],
        base: ConnectOptions,
        options: ConnectionOptions,
    ) -> Result<Jetstream, ConnectError> {
        let addresses = urls
            .iter()
            .map(|url| {
                url.parse::<ServerAddr>()
                    .map_err(|error| ConnectError::BadUrl { url: url.clone(), reason: error.to_string() })
            })
            .collect::<Result<Vec<_>, _>>()?;
        // The client needs its callbacks before it connects, but the router needs the connected client's id.
        let shared_router: Arc<OnceLock<Arc<ReplyRouter>>> = Arc::default();
        let router_for_events = shared_router.clone();
        let in_use = Arc::new(());
        let handles = Arc::downgrade(&in_use);
        let is_dropped = move || handles.strong_count() == 0;
        let delays = dial_delays(env.clone(), addresses.len(), shared_router.clone(), is_dropped.clone());
        let client_name = Arc::<str>::from(&*options.name);
        let without_callbacks = base.name(&options.name).ping_interval(PING_INTERVAL).connection_timeout(DIAL_TIMEOUT);
        let base = without_callbacks.clone().max_reconnects(None).reconnect_delay_callback(delays).event_callback(
            move |event| {
                let router = router_for_events.get().cloned();
                let client = client_name.clone();
                async move { handle_event(router.as_deref(), &client, &event) }
            },
        );
        // With roaming, one server's refusal is not final, because another may accept this client.
        let refusals_max = if roaming.is_some() { addresses.len() } else { 1 };
        let base = match roaming {
            Some(roaming) => roaming.in_turn(base, &env, is_dropped),
            None => base,
        };
        let client = first_connection(&env, &addresses, base, &options, urls, refusals_max).await?;
        // Every request and reply contains this id. The system's randomness makes it unique to this connection.
        let connection_id = RandomState::new().hash_one(client.server_info().client_id) >> 16;
        let prefix = format!("_INBOX.{connection_id:012x}.");
        let router = Arc::new(ReplyRouter::new(env.clone(), &prefix, API_REQUESTS_MAX + PUBLISHES_MAX));
        let router = shared_router.get_or_init(|| router).clone();
        // The connection may have come up before the router could receive the event.
        if client.connection_state() == State::Connected {
            router.first_connected();
        }
        let replies = client.subscribe(format!("{prefix}>")).await.map_err(|error| ConnectError::Unreachable {
            urls: urls.join(","),
            within: options.connect_within,
            reason: error.to_string(),
        })?;
        let reply_reader = router.clone();
        let timer_runner = router.clone();
        let mover = ConnectionMover {
            env: env.clone(),
            client: client.clone(),
            router: router.clone(),
            options: without_callbacks,
        };
        let flow = FlowControl::new(env.clone());
        Ok(Jetstream(Arc::new(JetstreamInner {
            _roamer: roaming
                .map(|roaming| tasks::spawn(roaming.run(env.clone(), client.clone(), addresses, flow.stalled.clone()))),
            domain_api: domain.map(|domain| format!("$JS.{domain}.API.").into()),
            bursts: Bursts::on_wall_clock(env.clone()),
            flow,
            clocks: MemberClocks::default(),
            env,
            client,
            router,
            resend_limit: Mutex::default(),
            request_timeout: options.request_timeout,
            watermarks: Mutex::default(),
            restarts: AtomicU64::new(0),
            lost: Mutex::default(),
            _in_use: in_use,
            _replies: tasks::spawn(async move { reply_reader.route_replies(replies).await }),
            _timers: tasks::spawn(async move { timer_runner.run_timers().await }),
            _mover: tasks::spawn(mover.run()),
        })))
    }

    /// The default deadline of a request that starts now.
    pub fn deadline(&self) -> Instant {
        self.0.env.now() + self.0.request_timeout
    }

    /// Whether the connection is up. Without it, requests fail at once.
    pub fn connected(&self) -> bool {
        self.0.client.connection_state() == State::Connected
    }

    /// The connection's state as it changes.
    pub fn link(&self) -> watch::Receiver<LinkState> {
        self.0.router.link.subscribe()
    }

    /// How often the connection was lost. The count rises before the pending requests end.
    pub(crate) fn losses(&self) -> u64 {
        self.0.router.counters.disconnects.load(Ordering::Relaxed)
    }

    /// Returns a future that closes the connection for all its handles. The future itself does not keep the connection open.
    pub fn closer(&self) -> impl Future<Output = ()> + Send + use<> {
        let inner = Arc::downgrade(&self.0);
        let mut link = self.link();
        async move {
            // Both errors mean that the connection has ended.
            if let Some(inner) = inner.upgrade() {
                let _ended = inner.client.drain().await;
            }
            let _ended = link.wait_for(|link| !link.up).await;
        }
    }

    /// The counters of this connection.
    pub fn stats(&self) -> ConnectionStats {
        self.0.router.counters.snapshot(self.0.router.pending_count())
    }

    /// The requests and bytes of this connection by bucket and kind, in no order.
    pub fn traffic(&self) -> Vec<BucketTraffic> {
        self.0.flow.traffic()
    }

    pub(crate) fn tally(&self, bucket: &str) -> Arc<TrafficCounters> {
        self.0.flow.tally(bucket)
    }

    /// The largest payload that the broker accepts, in bytes, headers included.
    pub fn max_payload(&self) -> usize {
        self.0.client.max_payload()
    }

    /// The connected broker, as it describes itself.
    pub fn server(&self) -> ServerInfo {
        let info = self.0.client.server_info();
        ServerInfo { version: info.version, cluster: info.cluster, has_jetstream: info.jetstream }
    }

    /// The clock and randomness of this connection.
    pub fn env(&self) -> &Env {
        &self.0.env
    }

    /// Gathers the requests of this connection that no caller waits for.
    pub fn bursts(&self) -> &Bursts {
        &self.0.bursts
    }

    pub(crate) fn distance(&self) -> &BrokerDistance {
        &self.0.flow.distance
    }

    pub(crate) fn clocks(&self) -> &MemberClocks {
        &self.0.clocks
    }

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    /// The buckets that have refused a write within this time, each with the server's words.
    pub(crate) fn refused_writes(&self, within: Duration) -> Vec<(String, String)> {
        self.0.router.refusals.recent(self.0.env.now(), within)
    }

    pub(super) fn domain_api(&self) -> Option<&str> {
        self.0.domain_api.as_deref()
    }

    pub(super) fn router(&self) -> &ReplyRouter {
        &self.0.router
    }

    pub(super) fn flow(&self) -> &FlowControl {
        &self.0.flow
    }

    /// Whether the brokers answer, but have been slow for some seconds.
    pub fn is_overloaded(&self) -> bool {
        self.0.flow.is_overloaded()
    }

    /// The time of a try whose late reply is dropped. It grows up to threefold while requests are slow or time out.
    pub(crate) fn try_timeout(&self, usual: Duration) -> Duration {
        let usual = self.distance().allow(usual, 1);
        usual + usual * self.0.flow.level() / 2
    }

    /// Whether a request about `stream` may be sent again now. If so, it counts against the limit.
    pub(super) fn take_resend(&self, stream: &str) -> bool {
        self.connected() && self.0.resend_limit.lock().take(stream, self.0.env.now())
    }

    /// Records a usable reply to a repeatable request that was last sent at `sent`.
    pub(super) fn record_reply(&self, stream: &str, sent: Instant) {
        let mut limit = self.0.resend_limit.lock();
        let time_at_broker = self.0.env.now().since(sent).saturating_sub(self.distance().transit());
        limit.record_reply(stream, time_at_broker);
    }
}

/// How long the library waits before each dial. It also asks for a new connection, which tries each address at once.
fn dial_delays(
    env: Env,
    addresses: usize,
    router: Arc<OnceLock<Arc<ReplyRouter>>>,
    is_dropped: impl Fn() -> bool,
) -> impl Fn(usize) -> Duration {
    let first_dials = AtomicUsize::new(0);
    move |_attempts| {
        let is_new = router.get().is_none();
        if is_new && first_dials.fetch_add(1, Ordering::Relaxed) < addresses {
            return Duration::ZERO;
        }
        // While the library reconnects, it does not notice that its client was dropped.
        if is_dropped() {
            return Duration::MAX;
        }
        // During a move, requests wait for the connection.
        let is_move = router.get().is_some_and(|router| router.moves.holds(HeldRequests::Requests));
        env.jitter(if is_move { MOVE_SPREAD } else { RECONNECT_SPREAD })
    }
}

async fn first_connection(
    env: &Env,
    addresses: &[ServerAddr],
    base: ConnectOptions,
    options: &ConnectionOptions,
    urls: &[String],
    mut refusals_left: usize,
) -> Result<Client, ConnectError> {
    let urls = urls.join(",");
    let within = options.connect_within;
    let by = env.now() + within;
    let mut reason = "not tried".to_owned();
    let mut failures = 0;
    while env.now() < by {
        match env.within(by, Box::pin(base.clone().connect(addresses))).await {
            Ok(Ok(client)) => return Ok(client),
            Ok(Err(source)) if is_refusal(&source) => {
                if refusals_left <= 1 {
                    return Err(ConnectError::Refused { urls, source });
                }
                reason = source.to_string();
                refusals_left -= 1;
            }
            Ok(Err(source)) => reason = source.to_string(),
            Err(_) => break,
        }
        // A refused connection fails within microseconds. Wait, so that the loop does not spin.
        failures += 1;
        if failures >= addresses.len() {
            env.sleep(env.jitter(FIRST_CONNECT_RETRY_MAX)).await;
        }
    }
    Err(ConnectError::Unreachable { urls, within, reason })
}

/// Whether the next attempt would fail in the same way: a login or a certificate is not accepted.
fn is_refusal(error: &async_nats::ConnectError) -> bool {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateRequired, UnknownCA};
    use ConnectErrorKind::{Authentication, AuthorizationViolation, Tls};
    // The library reports most failed handshakes as I/O errors.
    let handshake =
        error.source().and_then(|source| source.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref());
    matches!(error.kind(), Authentication | AuthorizationViolation | Tls)
        || matches!(
            handshake,
            Some(
                rustls::Error::InvalidCertificate(_)
                    | rustls::Error::AlertReceived(
                        BadCertificate | CertificateExpired | CertificateRequired | UnknownCA
                    )
            )
        )
}

/// Logs an event of the client, and passes it to the router. Before the first connection, there is no router.
fn handle_event(router: Option<&ReplyRouter>, client: &str, event: &Event) {
    let Some(router) = router else { return };
    match event {
        Event::Connected => {
            // The caller logs the first connection. Log only reconnects here.
            if router.link.borrow().losses > 0 {
                tracing::info!(client, "broker_reconnected");
            }
            router.connected();
        }
        Event::Disconnected => {
            if !router.moves.holds(HeldRequests::Requests) {
                tracing::warn!(client, "broker_disconnected");
            }
            router.lost();
        }
        // Reconnects have no limit, so only this process closes a connection.
        Event::Closed => {
            tracing::debug!("broker_connection_closed");
            router.lost();
        }
        Event::LameDuckMode => {
            tracing::info!(%event, "broker_leaving");
            router.moves.warn(router.link.borrow().losses);
        }
        Event::Draining => tracing::info!(%event, "broker_leaving"),
        // The client reports each attempt to reconnect. `broker_disconnected` has announced the outage.
        Event::ClientError(ClientError::Other(reason)) if is_unreachable(reason) => {
            tracing::debug!(%event, "broker_reconnect_failed");
        }
        Event::SlowConsumer(_) | Event::ServerError(_) | Event::ClientError(_) => {
            // A full subscription drops messages, and the client reports each. The gap in the numbering shows it to the reader.
            let trouble = if matches!(event, Event::SlowConsumer(_)) { String::new() } else { event.to_string() };
            if router.should_log_trouble(trouble) {
                tracing::warn!(%event, "broker_connection_trouble");
            }
        }
    }
}

/// Whether an attempt to connect has reached no server. The client passes on only the text of the error's kind.
fn is_unreachable(reason: &str) -> bool {
    [ConnectErrorKind::Io, ConnectErrorKind::TimedOut, ConnectErrorKind::Dns]
        .iter()
        .any(|kind| kind.to_string() == reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_first_dial_of_each_address_has_no_delay() {
        let env = Env::seeded(1);
        let is_spread = |delay: &Duration| !delay.is_zero() && *delay <= RECONNECT_SPREAD;
        // The library counts its attempts from 1 again after each connection, so that number says nothing.
        let delays = [1; 10].map(dial_delays(env.clone(), 3, Arc::default(), || false));
        assert_eq!(delays[..3], [Duration::ZERO; 3]);
        assert!(delays[3..].iter().all(is_spread), "{delays:?}");

        let connected = OnceLock::from(Arc::new(ReplyRouter::new(env.clone(), "_INBOX.a.", API_REQUESTS_MAX)));
        let delays = [1; 10].map(dial_delays(env, 3, Arc::new(connected), || false));
        assert!(delays.iter().all(is_spread), "{delays:?}");
    }
}
