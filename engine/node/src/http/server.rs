//! Accepts connections, with limits that a slow client cannot escape, and ends them gracefully.
//!
//! `axum::serve` has no timeout for headers, so this is hyper's own loop. Uses `hyper` and `tls`. Tests:
//! `engine/node/tests/http/main.rs`, `engine/node/tests/node/access/https.rs`.

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use crewlet_state::support::race::unless;
use engine::env::Env;
use engine::tasks;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use hyper_util::service::TowerToHyperService;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore, watch};

use super::tls::Certificate;

/// The default of [`ServeOptions::headers_within`].
const HEADERS_WITHIN: Duration = Duration::from_secs(15);
/// How long a client may take for the TLS handshake.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// The most headers of a request, in bytes.
const HEADERS_BYTES_MAX: usize = 32 << 10;
/// The most connections at once, if the process may open as many files. Later ones wait in the system's queue.
const CONNECTIONS_MAX: u32 = 4096;
/// The files of the node's other parts: databases, brokers, providers and the pipes of MCP servers.
const OTHER_FILES: u32 = 512;
/// How long requests may take to finish after the end of the service.
const FINISH_WITHIN: Duration = Duration::from_secs(10);
/// The wait after a failed accept, for example without a free file descriptor.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
/// How long a client has for the last bytes of a reply that is cut off.
const LAST_BYTES_WITHIN: Duration = Duration::from_millis(100);

/// The connection of a request. Each request carries it as an extension.
#[derive(Clone)]
pub(super) struct Peer {
    env: Env,
    address: IpAddr,
    /// Its sender is dropped when the server stops.
    accepting: watch::Receiver<()>,
    cut: Arc<Notify>,
}

impl Peer {
    /// Whether the connection comes from this host's loopback.
    pub(super) fn is_loopback(&self) -> bool {
        self.address.to_canonical().is_loopback()
    }

    /// Waits until the server stops.
    pub(super) async fn server_stops(&self) {
        let _dropped = self.accepting.clone().changed().await;
    }

    /// Closes the connection, also if the client reads nothing.
    pub(super) fn cut_off(&self) {
        self.cut.notify_one();
    }
}

/// How a server treats its connections. The default is plain HTTP.
pub struct ServeOptions {
    /// With a certificate, the server speaks only HTTPS.
    pub(crate) certificate: Option<Certificate>,
    /// How long a client may take to send its headers, the wait between two requests included.
    pub headers_within: Duration,
}

impl Default for ServeOptions {
    fn default() -> ServeOptions {
        ServeOptions { certificate: None, headers_within: HEADERS_WITHIN }
    }
}

/// Serves `app` until `stop`, and then finishes the requests that have begun.
pub async fn serve(
    env: Env,
    listener: TcpListener,
    app: Router,
    stop: impl Future<Output = ()>,
    options: ServeOptions,
) {
    let ServeOptions { certificate, headers_within } = options;
    // Dropping the sender ends the handshakes and the streams.
    let accepting = watch::Sender::new(());
    let graceful = GracefulShutdown::new();
    let places = Arc::new(Semaphore::new(connections(raise_files())));
    let mut stop = pin!(stop);
    let mut connections = FuturesUnordered::new();
    loop {
        let accept = async {
            let place = places.clone().acquire_owned().await.expect("the semaphore is never closed");
            (place, listener.accept().await)
        };
        let (place, stream, address) = tokio::select! {
            () = &mut stop => break,
            Some(()) = connections.next() => continue,
            (place, accepted) = accept => match accepted {
                Ok((stream, from)) => (place, stream, from.ip()),
                Err(error) => {
                    tracing::warn!(%error, "http_accept_failed");
                    env.sleep(ACCEPT_AGAIN).await;
                    continue;
                }
            },
        };
        // A delayed small answer is the only cost of a failure.
        let _slower = stream.set_nodelay(true);
        let app = app.clone();
        let watcher = graceful.watcher();
        let peer = Peer { env: env.clone(), address, accepting: accepting.subscribe(), cut: Arc::default() };
        let served = match certificate.as_ref().map(Certificate::acceptor) {
            None => tasks::spawn(async move {
                answer(stream, peer, app, watcher, headers_within).await;
                drop(place);
            }),
            Some(acceptor) => {
                let env = env.clone();
                let mut accepting = accepting.subscribe();
                tasks::spawn(async move {
                    let accept = env.within(env.now() + HANDSHAKE_WITHIN, acceptor.accept(stream));
                    let Some(handshake) = unless(accepting.changed(), accept).await else { return };
                    match handshake.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                        Ok(stream) => answer(Box::new(stream), peer, app, watcher, headers_within).await,
                        Err(error) => tracing::debug!(%error, "http_handshake_failed"),
                    }
                    drop(place);
                })
            }
        };
        connections.push(served.join());
    }
    drop((listener, accepting));
    if env.within(env.now() + FINISH_WITHIN, graceful.shutdown()).await.is_err() {
        tracing::warn!(connections = connections.len(), "http_requests_cut_off");
    }
}

/// Answers the requests of one connection.
async fn answer(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: Peer,
    app: Router,
    graceful: Watcher,
    headers_within: Duration,
) {
    let app = TowerToHyperService::new(app);
    let own = peer.clone();
    let app = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(own.clone());
        app.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(headers_within)
        .max_header_size(HEADERS_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), app);
    let cut = async {
        peer.cut.notified().await;
        peer.env.sleep(LAST_BYTES_WITHIN).await;
    };
    let ended = tokio::select! {
        biased;
        ended = graceful.watch(connection) => ended.map_err(|error| error.to_string()),
        () = cut => Err("the client did not read the end of its stream".to_owned()),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "http_connection_ended");
    }
}

/// Raises the limit on open files to what the service can use. Returns the limit, or `None` without one.
fn raise_files() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let needed = u64::from(CONNECTIONS_MAX + OTHER_FILES);
    let raised = maximum.map_or(needed, |maximum| maximum.min(needed));
    if current.is_none_or(|current| current >= raised) {
        return current;
    }
    match setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }) {
        Ok(()) => Some(raised),
        Err(_) => current,
    }
}

/// How many connections leave the node's other parts enough files.
fn connections(files: Option<u64>) -> usize {
    let files = files.unwrap_or(u64::MAX);
    files.saturating_sub(OTHER_FILES.into()).max(files / 2).min(CONNECTIONS_MAX.into()) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_other_parts() {
        let limits = [None, Some(1 << 20), Some(1024), Some(256)];
        assert_eq!(limits.map(connections), [4096, 4096, 512, 128]);
    }
}
