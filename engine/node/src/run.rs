//! The process of a node: builds the parts, starts them, and stops them in one order.
//!
//! Start: the API with its probes, the broker, the buckets, the node's own database, its presence, the control plane, the seats.
//! Stop: the watchdog, the seats, the control plane, the MCP servers, the presence, the broker, the database, the API. The
//! probes answer throughout.
//!
//! Uses every other part. Tests: `engine/node/tests/node/run.rs` and in this file.

mod custody;
mod earlier;
mod gauges;
mod grow;
mod integrations;
mod join;
mod local_leases;
pub(crate) mod presence;
mod pulse;
mod seat;
mod worker_gauges;

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use coordproto::members::Listed;
use coordproto::placement::{self, Node};
use coordproto::record::change::Kind;
use engine::broker::BrokerError;
use engine::env::Env;
use engine::tasks::{self, Task};
use futures_util::future::{LocalBoxFuture, join};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use self::join::Fleet;
use self::presence::{About, stay_present};
use crate::activity::Activity;
use crate::backup::{Site, gate};
use crate::changes::Changes;
use crate::config::{self, Additions, Settings};
use crate::control::stage::Part;
use crate::control::{self, Control, Dependencies, Seed};
use crate::http::{self, Api, SeatHost, metrics, server};
use crate::inbox::{ingress, maintenance, schedule};
use crate::local::{Local, LocalError};
use crate::mcp::Servers;
use crate::members::Members;
use crate::metrics::store::Export;
use crate::monitor::{self, Joined, Monitor};
use crate::plane::on;
use crate::runtime::Runtime;
use crate::seal::keeper::{self, Keeper};
use crate::seats::watchdog::{Beat, Watchdog};
use crate::seats::{self, Host};
use crate::waits::{Waits, holder};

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
    let ((serves, served), (stops, stopped)) = (oneshot::channel(), oneshot::channel());
    let callbacks = async {
        // An error of either channel means that the node has ended.
        let _ended =
            join(async { served.await.map(|control| started(&control)) }, async { stops.send(stop.await) }).await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        ended = callbacks => ended,
        ended = erased(env, settings, seed, serves, stopped) => ended,
    }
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
    (settings, additions): (Settings, Additions),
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
    let _dropped_lines = tasks::spawn(crate::log::report(env.clone(), api.faults().clone()));
    let stop = pin!(stop);
    let worked = tokio::select! {
        worked = Box::pin(work(&env, (settings, additions), seed, (&api, &counts), started, stop)) => worked,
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

async fn work(
    env: &Env,
    (settings, additions): (Settings, Additions),
    seed: Option<Seed>,
    (api, counts): (&Api, &Export),
    started: impl FnOnce(&Control),
    mut stop: Pin<&mut impl Future<Output = Duration>>,
) -> Result<(), RunError> {
    let by = env.now() + BOOT_WITHIN;
    let serves_metrics = settings.api.is_some();
    let Settings { node, about, broker, replicas, lease_ttl, store, keyring, .. } = settings;
    let previous_secret = additions.previous_secret.clone();
    let brokers = broker.members(&node);
    let monitor = Monitor::start(monitor::Options {
        env: env.clone(),
        node: node.clone(),
        members: brokers.iter().cloned().collect(),
        lease_ttl,
        faults: api.faults().clone(),
    });
    let fleet =
        Fleet { env, monitor: &monitor, node: &node, replicas, lease_ttl, keyring: &keyring, previous_secret, by };
    let boot = async {
        let (server, plane) = Box::pin(fleet.join(broker, api)).await?;
        counts.joined(&plane);
        if additions.local_leases {
            local_leases::begin(&plane).await;
        }
        wait_for(api, "its database");
        Ok::<_, RunError>((server, plane, Local::open(&store, env.clone()).await?))
    };
    let (server, plane, local) = tokio::select! {
        booted = boot => booted?,
        // The node has served nothing, so no client has to notice its end.
        _ = &mut stop => {
            api.drain();
            return Ok(());
        }
    };

    let (present, runtime) = (api.presence().subscribe(), Runtime::default());
    monitor.joined(Joined { plane: plane.clone(), local: local.clone(), present, runtime: runtime.clone() });

    let mut keeper = Keeper::new(keeper::Options {
        env: env.clone(),
        plane: plane.clone(),
        local: local.clone(),
        keyring: keyring.clone(),
        faults: api.faults().clone(),
        members: brokers.clone(),
    });
    wait_for(api, "the fleet's keys");
    tokio::select! {
        started = Box::pin(keeper.start(by)) => started?,
        _ = &mut stop => {
            api.drain();
            return Ok(());
        }
    }
    let _keeping = tasks::spawn(keeper.run());

    let _surveys = server.as_ref().filter(|_| brokers.len() > 1).map(|server| {
        let (listed, brokers) = (Listed::new(brokers.clone(), replicas), server.membership());
        let members = Members { env: env.clone(), node: node.clone(), listed, brokers, plane: plane.clone() };
        api.offer_members(members.clone());
        tasks::spawn(members.run(api.faults().clone()))
    });

    let site = Site { env: env.clone(), plane: plane.clone(), local: Some(local.clone()), keyring: keyring.clone() };
    api.serve_backups(Some(site.clone()));
    wait_for(api, "the end of any restore");
    let may_claim = async {
        gate::wait(&site, &store, api.faults()).await;
        wait_for(api, "the leases of its earlier process");
        earlier::release(env, &plane, &store).await;
    };
    tokio::select! {
        () = Box::pin(may_claim) => {}
        _ = &mut stop => {
            api.drain();
            api.disconnect();
            return Ok(());
        }
    }

    let holds_seats = about.roles.iter().any(|role| role == placement::SEATS);
    let (roles, labels) = (about.roles.iter().cloned().collect(), about.labels.clone());
    let (seats, max_concurrent) = (seats::Handle::default(), about.max_concurrent as usize);
    let [takes_webhooks, runs_duties] = ["ingress", "workers"].map(|duty| about.roles.iter().any(|role| role == duty));
    let (turn_within, waits) = (Duration::from_secs(about.drain_seconds), Waits::new(env.clone()));
    let role_names = about.roles.clone();
    let about = presence::announced(env, &about, &brokers, replicas);
    let servers = holds_seats.then(|| Servers::new(env.clone()));

    let options = control::Options {
        boot_within: by.since(env.now()),
        seed,
        starts_servers: holds_seats,
        parts: servers.iter().map(|servers| Box::new(servers.clone()) as Box<dyn Part>).collect(),
        ..control::Options::new(node)
    };
    let deps = Dependencies { env: env.clone(), plane, local: local.clone(), keyring, runtime };
    let (reconciler, control) = control::new(deps, options);
    let custody = custody::start(&control, api, &role_names);
    let (activity, draining) = (Activity::new(env.clone()), watch::Sender::new(false));
    let about = About {
        node: about,
        servers: servers.as_ref().map(Servers::rows),
        status: holds_seats.then(|| seats.status()),
        posture: Some(control.watch()),
        draining: Some(draining.subscribe()),
        turns: holds_seats.then(|| activity.turns()),
        waits: holds_seats.then(|| waits.clone()),
        waits_changed: holds_seats.then(|| waits.changes()),
        keyring: Some(control.deps().keyring.clone()),
        keys_changed: Some(control.deps().keyring.changes()),
        faults: Some(api.faults().watch()),
        ..About::default()
    };
    let (leave, left) = oneshot::channel();
    let store = &control.deps().plane;
    let runs = crate::runs::answer(env.clone(), store.broadcast().clone(), local.clone(), control.node().to_owned());
    let _answering_runs = tasks::spawn(runs);
    let presence =
        on!(store, store => tasks::spawn(stay_present(env.clone(), store.clone(), about, api.presence(), left)));
    let _recorded = tasks::spawn(record_presence(control.changes().clone(), api.presence().subscribe()));
    let mut hosting = None;
    if let Some(servers) = &servers {
        let about = Node { roles, labels, ..Node::default() };
        let (status, sources) = (seats.status(), api.sources());
        let worker =
            seat::worker(&control, servers.clone(), max_concurrent, activity.clone(), status, waits.clone(), sources);
        let (status, turns, drains) = (seats.status(), activity.turns(), draining.subscribe());
        let held_back = move || held_back(*status.borrow(), *drains.borrow(), *turns.borrow(), max_concurrent);
        let (broadcast, node) = (store.broadcast().clone(), control.node().to_owned());
        api.watch_waits(waits.clone());
        let answering = tasks::spawn(holder::answer(waits, broadcast, node, held_back));
        let options = seats::Options { about, worker, turn_within };
        let (watchdog, host) =
            host_seats(&control, options, api, (seats.clone(), activity)).map_err(RunError::Watchdog)?;
        hosting = Some((watchdog, host, answering));
    }
    let running: Task<_> = tasks::spawn(reconciler.run());
    let mut running = Box::pin(running.join());
    api.connect(control.clone());
    let (hand_over, handed_over) = oneshot::channel();
    let exporting = serves_metrics.then(|| gauges::start(&control, api, handed_over));
    let integrating = integrations::start(runs_duties, &control, api);
    wait_for(api, "its first look at the fleet's configuration");
    let serve = async {
        control.polled().await;
        api.wait_for(None);
        tracing::info!(node = control.node(), "node_started");
        tell(&[NotifyState::Ready, NotifyState::Status("serves")]);
        started(&control);
        // Until a company is applied, a restore may begin. A duty would keep its fencing token from before that.
        let mut company = control.deps().runtime.watch();
        tokio::select! {
            () = async { drop(company.wait_for(Option::is_some).await) } => {}
            () = Box::pin(gate::watch(&site, api.faults())) => {}
        }
        drop(site);
        let webhooks = async {
            if takes_webhooks {
                ingress::run(&control).await;
            }
        };
        let duties = async {
            if runs_duties {
                join(schedule::run(&control), maintenance::run(&control)).await;
            }
        };
        Box::pin(join(webhooks, duties)).await;
        std::future::pending::<()>().await;
    };
    let mut leave_at = env.now();
    let asked = async {
        tokio::select! {
            linger = &mut stop => (linger, "it got a signal".to_owned()),
            by = control.asked_to_drain() => (DRAIN_MIN, format!("{by} asked for it")),
        }
    };
    let outcome = tokio::select! {
        ended = &mut running => ended,
        () = serve => unreachable!("it never ends"),
        (linger, why) = asked => {
            let ttl_in_force = on!(store, store => store.lease_ttl());
            tell(&[NotifyState::Stopping, extend_timeout(turn_within + ttl_in_force / 3 + STOP_WITHIN)]);
            api.drain();
            draining.send_replace(true);
            tracing::info!(linger_s = linger.as_secs(), why, "node_draining");
            control.changes().note_process(Kind::NodeDrains, &why);
            leave_at = env.now() + linger;
            Ok(())
        }
    };

    drop(hand_over);
    if let Some((watchdog, hosting, _answering)) = hosting {
        drop(watchdog);
        seats.drain();
        hosting.join().await;
    }
    integrating.stop().await;
    if let Some(exporting) = exporting {
        exporting.join().await;
    }
    env.sleep_until(leave_at).await;
    drop(running);
    control.stopped().await;
    custody.stop().await;
    if outcome.is_ok() {
        control.changes().note_process(Kind::NodeLeft, "");
    }
    if !matches!(env.within(env.now() + LAST_WRITE_WITHIN, control.changes().write()).await, Ok(Ok(()))) {
        tracing::debug!("changes_not_written");
    }
    api.disconnect();
    drop(control);
    if let Some(servers) = servers {
        servers.stop().await;
    }
    drop((monitor, leave));
    presence.join().await;
    let stopped = match server {
        Some(server) => server.stop().await,
        None => Ok(()),
    };
    local.close().await;
    tracing::info!("node_stopped");
    outcome?;
    Ok(stopped?)
}

/// Starts the seat host and its watchdog. It claims seats once the node has a company and is in the list of nodes.
fn host_seats(
    control: &Control,
    options: seats::Options,
    api: &Api,
    (handle, activity): (seats::Handle, Activity),
) -> io::Result<(Watchdog, Task<()>)> {
    let Dependencies { env, plane, runtime, .. } = control.deps();
    let beat = Beat::new(env.clone());
    api.watch_seats(SeatHost { host: handle.clone(), beat: beat.clone(), activity });
    let deps = seats::Dependencies {
        env: env.clone(),
        runtime: runtime.clone(),
        posture: control.watch(),
        beat: beat.clone(),
    };
    let control = control.clone();
    let (mut company, mut present) = (runtime.watch(), api.presence().subscribe());
    let may_start = async move {
        control.polled().await;
        // Without a company or a presence, this node would take a share that it cannot work.
        drop(company.wait_for(Option::is_some).await);
        drop(present.wait_for(|present| *present).await);
    };
    Ok(on!(plane, store => {
        let watchdog = Watchdog::start(beat, store.lease_ttl())?;
        (watchdog, tasks::spawn(Host::new(store.clone(), deps, options, handle).run(may_start)))
    }))
}

/// Why a node starts no turn now.
fn held_back(host: seats::Status, drains: bool, turns: usize, max_concurrent: usize) -> Option<String> {
    if !host.posture.admits_work() {
        Some(format!("it cannot apply the company, and has the posture {}", host.posture.name()))
    } else if drains {
        Some("it stops".to_owned())
    } else if host.withdrawn {
        Some("it has just started, and waits until the leases of its earlier process end".to_owned())
    } else {
        (turns >= max_concurrent).then(|| format!("it has reached its node.max_concurrent of {max_concurrent}"))
    }
}

/// Records each time when the node enters the fleet's list of nodes.
async fn record_presence(changes: Changes, mut present: watch::Receiver<bool>) {
    while present.wait_for(|present| *present).await.is_ok() {
        changes.note_process(Kind::NodeJoined, "");
        if present.wait_for(|present| !*present).await.is_err() {
            return;
        }
    }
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
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "service_manager_unreachable");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_node_does_not_say_that_it_stops() {
        let host = seats::Status { seats: 0, withdrawn: true, posture: coordproto::posture::Posture::Serve };
        assert_eq!(held_back(host, true, 0, 4).as_deref(), Some("it stops"));
        assert!(held_back(host, false, 0, 4).is_some_and(|why| why.contains("earlier process")));
    }
}
