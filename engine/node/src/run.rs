//! The process of a node: builds the parts, starts them, and stops them in one order.
//!
//! Start: the API with its probes, the broker, the buckets, the node's own database, its presence, the control plane, the seats.
//! Stop: the watchdog, the seats, the control plane, the MCP servers, the presence, the broker, the database, the API. The
//! probes answer throughout.
//!
//! Uses every other part. Tests: `engine/node/tests/run.rs` and in this file.

pub(crate) mod presence;
mod seat;

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use coordproto::company;
use coordproto::placement::{self, Node};
use coordproto::record::change::Kind;
use engine::broker::{BrokerError, NodeBroker};
use engine::env::{Env, Instant};
use engine::store::memory::Memory;
use engine::tasks::{self, Task};
use engine::{Coordination, coordination};
use futures_util::future::join;
use sd_notify::NotifyState;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use self::presence::{About, stay_present};
use crate::activity::Activity;
use crate::changes::{Changes, STARTED_AT};
use crate::config::{self, Additions, Broker, Settings};
use crate::control::stage::Part;
use crate::control::{self, BROKERS, COMPANY_VERSION, Control, Dependencies, Seed};
use crate::http::{self, Api, SeatHost, metrics, server};
use crate::inbox::{ingress, maintenance, schedule};
use crate::local::{Local, LocalError};
use crate::mcp::Servers;
use crate::plane::{Plane, on};
use crate::runtime::Runtime;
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
    wait_for(&api, "its coordination store");
    let (end, ended) = oneshot::channel::<()>();
    let serving = match &settings.api {
        Some(address) => {
            let listener = listen(address).await?;
            // An error means that the other end was dropped, which is the signal.
            let serve = server::serve(env.clone(), listener, api.router(), async { drop(ended.await) });
            Some(tasks::spawn(serve))
        }
        None => None,
    };
    let worked = Box::pin(work(&env, (settings, additions), seed, &api, started, pin!(stop))).await;
    drop(end);
    if let Some(serving) = serving {
        serving.join().await;
    }
    worked
}

async fn listen(config::Api { host, port, .. }: &config::Api) -> Result<TcpListener, RunError> {
    let failed = |source| RunError::Listen { host: host.clone(), port: *port, source };
    let listener = TcpListener::bind((&**host, *port)).await.map_err(failed)?;
    tracing::info!(host, port, "http_listening");
    Ok(listener)
}

async fn work(
    env: &Env,
    (settings, additions): (Settings, Additions),
    seed: Option<Seed>,
    api: &Api,
    started: impl FnOnce(&Control),
    mut stop: Pin<&mut impl Future<Output = Duration>>,
) -> Result<(), RunError> {
    let by = env.now() + BOOT_WITHIN;
    let Settings { node, about, broker, replicas, lease_ttl, store, keyring, .. } = settings;
    let fleet = Fleet { env, node: &node, replicas, lease_ttl, by };
    let brokers = broker.members(&node);
    let boot = async {
        let (server, plane) = Box::pin(fleet.join(broker, api)).await?;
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

    let holds_seats = about.roles.iter().any(|role| role == placement::SEATS);
    let (roles, labels) = (about.roles.iter().cloned().collect(), about.labels.clone());
    let (seats, max_concurrent) = (seats::Handle::default(), about.max_concurrent as usize);
    let [takes_webhooks, runs_duties] = ["ingress", "workers"].map(|duty| about.roles.iter().any(|role| role == duty));
    let (turn_within, waits) = (Duration::from_secs(about.drain_seconds), Waits::new(env.clone()));
    let about = json!({
        "roles": about.roles,
        "labels": about.labels,
        "max_concurrent": about.max_concurrent,
        COMPANY_VERSION: company::VERSION,
        "key_ids": keyring.key_ids(),
        BROKERS: brokers,
        STARTED_AT: env.wall(),
    });
    let servers = holds_seats.then(|| Servers::new(env.clone()));

    let options = control::Options {
        boot_within: by.since(env.now()),
        seed,
        starts_servers: holds_seats,
        parts: servers.iter().map(|servers| Box::new(servers.clone()) as Box<dyn Part>).collect(),
        ..control::Options::new(node)
    };
    let deps = Dependencies { env: env.clone(), plane, local: local.clone(), keyring, runtime: Runtime::default() };
    let (reconciler, control) = control::new(deps, options);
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
        ..About::default()
    };
    let (leave, left) = oneshot::channel();
    let store = &control.deps().plane;
    let presence =
        on!(store, store => tasks::spawn(stay_present(env.clone(), store.clone(), about, api.presence(), left)));
    let _recorded = tasks::spawn(record_presence(control.changes().clone(), api.presence().subscribe()));
    let mut hosting = None;
    if let Some(servers) = &servers {
        let about = Node { roles, labels, ..Node::default() };
        let worker =
            seat::worker(&control, servers.clone(), max_concurrent, activity.clone(), seats.status(), waits.clone());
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
    wait_for(api, "its first look at the fleet's configuration");
    let serve = async {
        control.polled().await;
        api.wait_for(None);
        tracing::info!(node = control.node(), "node_started");
        tell(&[NotifyState::Ready, NotifyState::Status("serves")]);
        started(&control);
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
            tell(&[NotifyState::Stopping, extend_timeout(turn_within + lease_ttl / 3 + STOP_WITHIN)]);
            api.drain();
            draining.send_replace(true);
            tracing::info!(linger_s = linger.as_secs(), why, "node_draining");
            control.changes().note_process(Kind::NodeDrains, &why);
            leave_at = env.now() + linger;
            Ok(())
        }
    };

    if let Some((watchdog, hosting, _answering)) = hosting {
        drop(watchdog);
        seats.drain();
        hosting.join().await;
    }
    env.sleep_until(leave_at).await;
    drop(running);
    control.stopped().await;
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
    drop(leave);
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

/// How this node joins its fleet.
struct Fleet<'a> {
    env: &'a Env,
    node: &'a str,
    replicas: Option<u8>,
    lease_ttl: Duration,
    /// When the node gives up.
    by: Instant,
}

impl Fleet<'_> {
    /// Starts the node's own broker if it has one, and opens the fleet's buckets.
    async fn join(&self, broker: Broker, api: &Api) -> Result<(Option<NodeBroker>, Plane), RunError> {
        let (server, access) = match broker {
            Broker::None => {
                tracing::warn!(note = "leases, budgets and secrets end with this process", "coordination_in_memory");
                let options = coordination::Options {
                    node: Some(self.node.to_owned()),
                    prefix: "crewlet".to_owned(),
                    replicas: 1,
                    lease_ttl: self.lease_ttl,
                };
                let memory = Memory::new(self.env.clone());
                return Ok((None, Coordination::open(self.env.clone(), &memory, options).await?.into()));
            }
            Broker::External(access) => (None, access),
            Broker::Embedded(settings) => {
                wait_for(api, "its broker to start");
                let began = self.env.now();
                let start = Box::pin(NodeBroker::start(*settings, self.env.clone()));
                let away = |_| RunError::Away {
                    waited: self.env.now().since(began),
                    last: "the node's own broker does not answer".to_owned(),
                };
                let server = self.env.within(self.by, start).await.map_err(away)??;
                api.watch_broker(server.state());
                let access = server.access().clone();
                (Some(server), access)
            }
        };
        let connect = async || {
            let connect = engine::connect_to(access.clone()).node(self.node).lease_ttl(self.lease_ttl);
            self.replicas.into_iter().fold(connect, |connect, replicas| connect.replicas(replicas)).await
        };
        wait_for(api, "the fleet's broker");
        let coordination = self.retry(connect, |error| wait_for(api, &format!("the fleet's broker: {error}"))).await?;
        Ok((server, coordination.into()))
    }

    /// Connects again while the broker is away, until the time is over.
    async fn retry<T>(
        &self,
        mut connect: impl AsyncFnMut() -> Result<T, engine::Error>,
        waits: impl Fn(&engine::Error),
    ) -> Result<T, RunError> {
        let (began, mut wait) = (self.env.now(), Duration::from_millis(250));
        loop {
            match connect().await {
                Ok(connected) => return Ok(connected),
                Err(error) if !error.is_retriable() => return Err(error.into()),
                Err(error) => {
                    let waited = self.env.now().since(began);
                    if self.env.now() >= self.by {
                        return Err(RunError::Away { waited, last: error.to_string() });
                    }
                    tracing::warn!(%error, waited_s = waited.as_secs(), "waiting_for_the_broker");
                    waits(&error);
                }
            }
            self.env.sleep(wait / 2 + self.env.jitter(wait / 2)).await;
            wait = (wait * 2).min(RETRY_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use coordproto::answer::{Cause, Unknown};

    use super::*;

    #[test]
    fn restarted_node_does_not_say_that_it_stops() {
        let host = seats::Status { seats: 0, withdrawn: true, posture: coordproto::posture::Posture::Serve };
        assert_eq!(held_back(host, true, 0, 4).as_deref(), Some("it stops"));
        assert!(held_back(host, false, 0, 4).is_some_and(|why| why.contains("earlier process")));
    }

    #[tokio::test(start_paused = true)]
    async fn broker_that_stays_away_ends_the_node_after_half_an_hour() {
        let env = Env::seeded(1);
        let began = env.now();
        let fleet = Fleet {
            env: &env,
            node: "n1",
            replicas: None,
            lease_ttl: Duration::from_secs(45),
            by: began + BOOT_WITHIN,
        };
        let away = async || Err::<(), _>(Unknown::settled("open", "leases", Cause::Timeout).into());
        let error = fleet.retry(away, |_| {}).await.unwrap_err();
        assert!(matches!(&error, RunError::Away { waited, .. } if *waited >= BOOT_WITHIN), "{error}");
        assert!(env.now().since(began) < BOOT_WITHIN + 2 * RETRY_MAX);

        let mut attempts = 0;
        let later = async || {
            attempts += 1;
            if attempts < 5 { away().await } else { Ok(()) }
        };
        let fleet = Fleet { by: env.now() + BOOT_WITHIN, ..fleet };
        assert!(fleet.retry(later, |_| {}).await.is_ok());
    }
}
