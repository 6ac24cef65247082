//! The process of a node, from its first log line to its exit.
//!
//! 1. `run_process` starts the HTTP server, so that the probes answer during all later steps.
//! 2. `boot` waits for the store, the database and the keys.
//! 3. `running` starts the node's roles, serves until a stop is requested, and stops the roles in order.
//!
//! Uses every other part of the node. Tests: `engine/node/tests/node/run.rs`.

mod binding;
mod boot;
mod deadline;
mod duty_roles;
mod earlier;
pub(crate) mod grow;
mod hosting;
mod id_in_use;
mod join;
pub(crate) mod presence;
mod pulse;
mod reload;
mod roll_call;
mod running;
mod seat;
pub(crate) mod supervised;

use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::Duration;

use crewlet_cluster::broker::{NodeBroker, NodeBrokerError};
use crewlet_state::database::DatabaseError;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::metrics::store::Export;
use crewlet_state::support::race::unless;
use engine::broker::BrokerError;
use engine::env::Env;
use engine::tasks::{self, Task};
use futures_util::future::{LocalBoxFuture, join};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

pub use self::id_in_use::IdInUse;
pub(crate) use self::join::FleetJoiner;
use self::running::RunningNode;
use crate::config::{self, Broker, Settings};
use crate::control::{self, Control, Seed};
use crate::http::tls::Certificate;
use crate::http::{self, Api, metrics, server};

/// How long a node waits at its start for the broker and the activation pointer.
pub const BOOT_WITHIN: Duration = Duration::from_secs(30 * 60);

/// The longest wait between two attempts to connect, or to announce the node.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// How long load balancers get to notice that `/ready` answers 503.
pub const DRAIN_MIN: Duration = Duration::from_secs(10);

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
    Broker(#[from] NodeBrokerError),
    /// The fleet's records cannot be used, and waiting does not help.
    #[error(transparent)]
    Coordination(#[from] engine::Error),
    /// The broker was unreachable for too long.
    #[error("no broker for {} s: {last}", waited.as_secs())]
    Away {
        /// How long the node waited.
        waited: Duration,
        /// The last answer.
        last: String,
    },
    /// The node's own database cannot be used.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// Another process serves with the node's id.
    #[error(transparent)]
    IdInUse(#[from] IdInUse),
    /// The control plane cannot start.
    #[error(transparent)]
    Control(#[from] control::BootError),
    /// The system cannot create a thread.
    #[error("cannot start the watchdog: {0}")]
    Watchdog(io::Error),
}

impl From<BrokerError> for RunError {
    fn from(error: BrokerError) -> RunError {
        RunError::Broker(error.into())
    }
}

/// Runs a node until `stop` completes. The output of `stop` is the time that load balancers get to notice the drain.
///
/// The node calls `started` when it begins to serve.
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
    // The generic callbacks stay in this small function, and reach the node through two channels.
    let (started_sender, started_receiver) = oneshot::channel();
    let (stop_sender, stop_receiver) = oneshot::channel();
    let callbacks = async {
        let call_started = async { started_receiver.await.map(|control| started(&control)) };
        let forward_stop = async { stop_sender.send(stop.await) };
        // An error of either channel means that the node has ended.
        let _ended = join(call_started, forward_stop).await;
        std::future::pending::<()>().await;
    };
    unless(callbacks, run_boxed(env, settings, seed, started_sender, stop_receiver))
        .await
        .expect("the callbacks never end")
}

/// The node as a future without type parameters. Otherwise each crate that calls [`run`] would compile the whole node.
#[inline(never)]
fn run_boxed(
    env: Env,
    settings: Settings,
    seed: Option<Seed>,
    started: oneshot::Sender<Control>,
    stop: oneshot::Receiver<Duration>,
) -> LocalBoxFuture<'static, Result<(), RunError>> {
    let started = |control: &Control| drop(started.send(control.clone()));
    let stop = async { stop.await.unwrap_or_default() };
    Box::pin(run_process(env, settings, seed, started, stop))
}

/// Runs [`run_node`] with what only a real process has: the HTTP server, reloads of files, and the service manager.
async fn run_process(
    env: Env,
    mut settings: Settings,
    seed: Option<Seed>,
    started: impl FnOnce(&Control),
    stop: impl Future<Output = Duration>,
) -> Result<(), RunError> {
    notify_manager(&[extend_timeout(BOOT_WITHIN)]);
    let api = new_api(&env, &settings);
    let store_metrics = Export::new(api.sources());
    let _certificate_checks = spawn_certificate_checks(&env, &api, &settings);
    let _reloads = reload::start(&env, &api, &mut settings);
    report_waiting_for(&api, "its coordination store");
    let http_server = match &settings.api {
        Some(address) => Some(HttpServer::start(&env, &api, address, settings.certificate.clone()).await?),
        None => None,
    };
    let _dropped_lines = tasks::spawn(crewlet_state::observe::log::report(env.clone(), api.faults().clone()));

    let join = async |joiner: &FleetJoiner<'_>, broker| {
        Box::pin(joiner.join(broker, &api)).await.inspect(|(_, fleet_store)| store_metrics.joined(fleet_store))
    };
    let result = tokio::select! {
        result = Box::pin(run_node(&env, settings, seed, &api, join, started, stop)) => result,
        never = pulse::run(&env, || api.stall_lag()) => match never {},
    };

    if let Some(http_server) = http_server {
        http_server.stop().await;
    }
    result
}

/// Boots a node, serves, and stops it. The simulation enters here, with a `join` that opens a simulated store.
pub(crate) async fn run_node(
    env: &Env,
    settings: Settings,
    seed: Option<Seed>,
    api: &Api,
    join: impl AsyncFnOnce(&FleetJoiner<'_>, Broker) -> Result<(Option<NodeBroker>, FleetStore), RunError>,
    started: impl FnOnce(&Control),
    stop: impl Future<Output = Duration>,
) -> Result<(), RunError> {
    let mut stop = pin!(stop);
    let Some(booted) = unless(&mut stop, Box::pin(boot::boot(env, settings, api, join))).await else {
        // The node has served nothing, so it need not wait for load balancers.
        api.drain();
        api.disconnect();
        return Ok(());
    };
    let mut node = RunningNode::start(booted?, seed, api)?;
    let served = Box::pin(node.serve(started, stop)).await;
    Box::pin(node.stop(served)).await
}

/// A node without an HTTP server has an [`Api`] too, because it holds the node's faults and metrics.
fn new_api(env: &Env, settings: &Settings) -> Api {
    let options = http::Options {
        node: settings.node.clone(),
        tokens: settings.api.as_ref().map(|api| api.tokens.clone()).unwrap_or_default(),
        anonymous_read: settings.api.as_ref().is_some_and(|api| api.anonymous_read),
        ingress: settings.about.roles.iter().any(|role| role == "ingress"),
    };
    Api::new(env.clone(), options, metrics::install())
}

fn spawn_certificate_checks(env: &Env, api: &Api, settings: &Settings) -> Task<()> {
    let files = settings.certificates.clone();
    let faults = api.faults().clone();
    let sources = api.sources().clone();
    tasks::spawn(api.certificates().clone().watch(env.clone(), files, faults, sources))
}

/// The task that serves the API.
struct HttpServer {
    task: Task<()>,
    /// Dropping it asks the task to end.
    stop_signal: oneshot::Sender<()>,
}

impl HttpServer {
    async fn start(
        env: &Env,
        api: &Api,
        address: &config::Api,
        certificate: Option<Certificate>,
    ) -> Result<HttpServer, RunError> {
        let listener = listen(address, certificate.is_some()).await?;
        let (stop_signal, stop_receiver) = oneshot::channel::<()>();
        let stop_requested = async { drop(stop_receiver.await) };
        let options = server::ServeOptions { certificate, ..server::ServeOptions::default() };
        let task = tasks::spawn(server::serve(env.clone(), listener, api.router(), stop_requested, options));
        Ok(HttpServer { task, stop_signal })
    }

    async fn stop(self) {
        drop(self.stop_signal);
        self.task.join().await;
    }
}

async fn listen(config::Api { host, port, .. }: &config::Api, tls: bool) -> Result<TcpListener, RunError> {
    let failed = |source| RunError::Listen { host: host.clone(), port: *port, source };
    let listener = TcpListener::bind((&**host, *port)).await.map_err(failed)?;
    tracing::info!(host, port, tls, "http_listening");
    Ok(listener)
}

/// Shows what the node waits for, in `/health` and in the service manager's status.
fn report_waiting_for(api: &Api, what: &str) {
    notify_manager(&[NotifyState::Status(&format!("waits for {what}"))]);
    api.wait_for(Some(what.to_owned()));
}

/// Asks the service manager for this much time, also beyond the timeouts of its unit.
fn extend_timeout(time: Duration) -> NotifyState<'static> {
    NotifyState::ExtendTimeoutUsec(u32::try_from(time.as_micros()).unwrap_or(u32::MAX))
}

/// Notifies the service manager, if there is one. Under `--supervise`, the parent process relays the notification.
fn notify_manager(state: &[NotifyState<'_>]) {
    if let Err(error) = supervised::notify_parent(state).unwrap_or_else(|| sd_notify::notify(state)) {
        tracing::debug!(%error, "service_manager_unreachable");
    }
}
