//! The process of a node: builds the parts, starts them, and stops them in one order.
//!
//! `boot` waits for the store, and `running` starts and stops the roles. The API's probes answer throughout.
//! Uses every other part. Tests: `engine/node/tests/node/run.rs`.

mod binding;
mod boot;
mod deadline;
mod earlier;
mod grow;
mod hosting;
mod join;
pub(crate) mod presence;
mod pulse;
mod reload;
mod running;
mod seat;
pub(crate) mod supervised;

use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::Duration;

use engine::broker::{BrokerError, NodeBroker};
use engine::env::Env;
use engine::tasks;
use futures_util::future::{LocalBoxFuture, join};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

pub(crate) use self::join::Fleet;
use self::running::Running;
use crate::config::{self, Additions, Broker, Settings};
use crate::control::{self, Control, Seed};
use crate::http::{self, Api, metrics, server};
use crate::local::LocalError;
use crate::observe::metrics::store::Export;
use crate::plane::Plane;
use crate::support::race::unless;

/// How long a node waits at its start for the broker and the activation pointer.
pub const BOOT_WITHIN: Duration = Duration::from_secs(30 * 60);

/// The longest wait between two attempts to connect, or to announce the node.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// How long the rest of a stop may take after the seats are given up.
const STOP_WITHIN: Duration = Duration::from_secs(60);

/// How long load balancers get to notice that `/ready` answers 503.
pub const DRAIN_MIN: Duration = Duration::from_secs(10);

/// How long a node that stops may write its last changes.
const LAST_WRITE_WITHIN: Duration = Duration::from_secs(2);

/// Why a node did not start, or ended by itself.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The API cannot listen.
    #[error("api.port = {port}: cannot listen on {host}: {source}. Set another api.port in the node file")]
    Listen {
        /// The host.
        host: String,
        /// The port.
        port: u16,
        /// The cause.
        source: io::Error,
    },
    /// The node's own broker did not start.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The fleet's records cannot be used, and waiting does not help.
    #[error(transparent)]
    Coordination(#[from] engine::Error),
    /// The broker was away for too long.
    #[error("no broker for {} s: {last}", waited.as_secs())]
    Away {
        /// How long the node waited.
        waited: Duration,
        /// The last answer.
        last: String,
    },
    /// The node's own database cannot be used.
    #[error(transparent)]
    Local(#[from] LocalError),
    /// The control plane cannot start.
    #[error(transparent)]
    Control(#[from] control::BootError),
    /// The system cannot create a thread.
    #[error("cannot start the watchdog: {0}")]
    Watchdog(io::Error),
}

/// Runs a node until `stop`, which returns how long load balancers get to notice it. `started` is called when the node serves.
///
/// # Errors
/// Why the node did not start, or ended by itself.
pub async fn run(
    env: Env,
    settings: Settings,
    seed: Option<Seed>,
    started: impl FnOnce(&Control),
    stop: impl Future<Output = Duration>,
) -> Result<(), RunError> {
    run_with(env, (settings, Additions::default()), seed, started, stop).await
}

/// As [`run`], with every key of the node file.
pub(crate) async fn run_with(
    env: Env,
    settings: (Settings, Additions),
    seed: Option<Seed>,
    started: impl FnOnce(&Control),
    stop: impl Future<Output = Duration>,
) -> Result<(), RunError> {
    let (serves, served) = oneshot::channel();
    let (stops, stopped) = oneshot::channel();
    let callbacks = async {
        // An error of either channel means that the node has ended.
        let _ended =
            join(async { served.await.map(|control| started(&control)) }, async { stops.send(stop.await) }).await;
        std::future::pending::<()>().await;
    };
    unless(callbacks, erased(env, settings, seed, serves, stopped)).await.expect("the callbacks never end")
}

/// The node without type parameters, so only this crate compiles its body.
#[inline(never)]
fn erased(
    env: Env,
    settings: (Settings, Additions),
    seed: Option<Seed>,
    serves: oneshot::Sender<Control>,
    stopped: oneshot::Receiver<Duration>,
) -> LocalBoxFuture<'static, Result<(), RunError>> {
    let started = |control: &Control| drop(serves.send(control.clone()));
    Box::pin(serve(env, settings, seed, started, async { stopped.await.unwrap_or_default() }))
}

async fn serve(
    env: Env,
    (settings, mut additions): (Settings, Additions),
    seed: Option<Seed>,
    started: impl FnOnce(&Control),
    stop: impl Future<Output = Duration>,
) -> Result<(), RunError> {
    tell(&[extend_timeout(BOOT_WITHIN)]);
    let tokens = settings.api.as_ref().map(|api| (api.tokens.clone(), api.anonymous_read));
    let (tokens, anonymous_read) = tokens.unwrap_or_default();
    let ingress = settings.about.roles.iter().any(|role| role == "ingress");
    let options = http::Options { node: settings.node.clone(), tokens, anonymous_read, ingress };
    let api = Api::new(env.clone(), options, metrics::install());
    let counts = Export::new(api.sources());
    let files = additions.certificates.clone();
    let faults = api.faults().clone();
    let sources = api.sources().clone();
    let _certificates = tasks::spawn(api.certificates().clone().watch(env.clone(), files, faults, sources));
    let _reloads = reload::start(&env, &api, &settings, &mut additions);
    wait_for(&api, "its coordination store");
    let (end, ended) = oneshot::channel::<()>();
    let serving = match &settings.api {
        Some(address) => {
            let certificate = additions.certificate.clone();
            let listener = (listen(address, certificate.is_some()).await?, certificate);
            // An error means that the other end was dropped, which is the signal.
            let serve = server::serve_as(env.clone(), listener, api.router(), async { drop(ended.await) });
            Some(tasks::spawn(serve))
        }
        None => None,
    };
    let _dropped_lines = tasks::spawn(crate::observe::log::report(env.clone(), api.faults().clone()));
    let join = async |fleet: &Fleet<'_>, broker| {
        Box::pin(fleet.join(broker, &api)).await.inspect(|(_, plane)| counts.joined(plane))
    };
    let worked = tokio::select! {
        worked = Box::pin(work(&env, (settings, additions), seed, &api, join, started, stop)) => worked,
        never = pulse::run(&env, || api.stall_lag()) => match never {},
    };
    drop(end);
    if let Some(serving) = serving {
        serving.join().await;
    }
    worked
}

async fn listen(config::Api { host, port, .. }: &config::Api, tls: bool) -> Result<TcpListener, RunError> {
    let failed = |source| RunError::Listen { host: host.clone(), port: *port, source };
    let listener = TcpListener::bind((&**host, *port)).await.map_err(failed)?;
    tracing::info!(host, port, tls, "http_listening");
    if http::tls::is_exposed(listener.local_addr().map_err(failed)?.ip(), tls) {
        tracing::warn!(host, note = "tokens cross the network in plain text; set api.tls", "api_without_tls");
    }
    Ok(listener)
}

/// The life of a node behind its API. `join` opens the fleet's store.
pub(crate) async fn work(
    env: &Env,
    settings: (Settings, Additions),
    seed: Option<Seed>,
    api: &Api,
    join: impl AsyncFnOnce(&Fleet<'_>, Broker) -> Result<(Option<NodeBroker>, Plane), RunError>,
    started: impl FnOnce(&Control),
    stop: impl Future<Output = Duration>,
) -> Result<(), RunError> {
    let mut stop = pin!(stop);
    let Some(booted) = unless(&mut stop, Box::pin(boot::boot(env, settings, api, join))).await else {
        // The node has served nothing, so no client has to notice its end.
        api.drain();
        api.disconnect();
        return Ok(());
    };
    let mut running = Running::start(booted?, seed, api)?;
    let served = Box::pin(running.serve(started, stop)).await;
    Box::pin(running.stop(served)).await
}

/// Says what the node waits for, in `/health` and to the service manager.
fn wait_for(api: &Api, what: &str) {
    tell(&[NotifyState::Status(&format!("waits for {what}"))]);
    api.wait_for(Some(what.to_owned()));
}

/// Asks the service manager for this much time, also beyond the timeouts of its unit.
fn extend_timeout(time: Duration) -> NotifyState<'static> {
    NotifyState::ExtendTimeoutUsec(u32::try_from(time.as_micros()).unwrap_or(u32::MAX))
}

/// Tells the service manager, if there is one.
fn tell(state: &[NotifyState<'_>]) {
    if let Err(error) = supervised::tell(state).unwrap_or_else(|| sd_notify::notify(state)) {
        tracing::debug!(%error, "service_manager_unreachable");
    }
}
