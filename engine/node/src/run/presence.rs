//! The node's presence: its record in the fleet's list of nodes.
//!
//! The presence is a lease whose metadata describes the node. One task holds the lease, and rewrites the metadata when
//! a source changes. All sources are in memory, so none can delay a write.
//!
//! Uses [`engine::Coordination::announce`]. Tests: in this file.

use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use crewlet_agents::mcp::{Rows, Servers, summary};
use crewlet_agents::seats;
use crewlet_state::fleet_store::{FleetStore, NodeStore};
use crewlet_state::observe::activity::Activity;
use crewlet_state::observe::faults;
use crewlet_state::observe::waits::Waits;
use crewlet_state::seal::Keyring;
use crewlet_state::support::race::unless;
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use engine::{Acquire, Lease};
use futures_util::FutureExt;
use nodeproto::api::fleet::ServerView;
use nodeproto::fault::Fault;
use nodeproto::posture::Decision;
use nodeproto::presence::Presence;
use nodeproto::{company, node_file};
use serde_json::Value;
use tokio::sync::{oneshot, watch};

use super::RETRY_DELAY_MAX;
use super::boot::BootedNode;
use super::id_in_use::{IdInUse, IdQuestion};
use crate::config::{Broker, Settings};
use crate::control::Control;
use crate::http::Api;

/// How long the release of the presence may take. Without it, the presence ends after a lease TTL.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time between two writes of the presence.
const WRITE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// How often the node updates its number of turns, which changes too often to write each change.
const TURN_COUNT_INTERVAL: Duration = Duration::from_secs(15);

/// The least time between two writes for the waits of its seats. A failing provider changes them with each attempt.
const WAITS_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// The task that keeps the node in the fleet's list of nodes.
pub(super) struct PresenceTask {
    /// Dropping it asks the task to release the lease and end.
    leave_signal: oneshot::Sender<()>,
    task: Task<()>,
    in_use: oneshot::Receiver<IdInUse>,
}

impl PresenceTask {
    pub(super) fn start(booted: &BootedNode, api: &Api, sources: PresenceSources) -> PresenceTask {
        let env = booted.deps.env.clone();
        let (leave_signal, leave) = oneshot::channel();
        let stay = stay_present(env, booted.deps.fleet_store.clone(), sources, api.presence(), leave).boxed();
        let (report, in_use) = oneshot::channel();
        let task = tasks::spawn(async move {
            if let Err(in_use) = stay.await {
                // An error means that the node stops already.
                let _stops = report.send(in_use);
            }
        });
        PresenceTask { leave_signal, task, in_use }
    }

    /// Completes if another process turns out to serve with this node's id.
    pub(super) async fn id_in_use(&mut self) -> IdInUse {
        match (&mut self.in_use).await {
            Ok(in_use) => in_use,
            Err(_task_ended) => std::future::pending().await,
        }
    }

    /// Takes the node out of the list.
    pub(super) async fn stop(self) {
        drop(self.leave_signal);
        self.task.join().await;
    }
}

/// Where the fields of the presence come from. A source that is `None` leaves its fields out.
#[derive(Default)]
pub(crate) struct PresenceSources {
    /// The fields that never change.
    pub(crate) fixed: Presence,
    /// The states of the MCP servers. `None` on a node without seats, as are the turns, the activity and the waits.
    pub(crate) servers: Option<watch::Receiver<Rows>>,
    /// The status of the seat host.
    pub(crate) status: Option<watch::Receiver<seats::Status>>,
    pub(crate) posture: Option<watch::Receiver<Decision>>,
    pub(crate) draining: Option<watch::Receiver<bool>>,
    /// The number of running turns.
    pub(crate) turns: Option<watch::Receiver<usize>>,
    /// Counts the completed turns.
    pub(crate) activity: Option<Activity>,
    /// Why the node's seats wait.
    pub(crate) waits: Option<Waits>,
    pub(crate) waits_changed: Option<watch::Receiver<()>>,
    /// The earliest time at which a change of the waits causes another write.
    pub(crate) next_waits_write: Option<Instant>,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) keys_changed: Option<watch::Receiver<()>>,
    pub(crate) faults: Option<watch::Receiver<Vec<Fault>>>,
    /// The last result of [`PresenceSources::read`].
    pub(crate) last_read: Presence,
}

/// A presence with the node's cluster and addresses.
pub(super) fn with_addresses(Settings { node, broker, api, .. }: &Settings) -> Presence {
    let mut presence = Presence::default();
    let mut listed_host = None;
    let machine = crate::config::host_name();
    let machine = machine.as_deref();
    presence.client = broker.is_of_client_node().then_some(true);
    if let Broker::Embedded(settings) = broker
        && let Some(cluster) = &settings.cluster
    {
        let listed = cluster.peers.get(node);
        listed_host = listed.and_then(|listed| listed.rsplit_once(':')).map(|(host, _)| host);
        let listen_address = || address(&cluster.listen.ip().to_string(), cluster.listen.port(), machine);
        presence.cluster = Some(cluster.name.clone());
        presence.broker_address = Some(listed.cloned().unwrap_or_else(listen_address));
    }
    presence.api_address = api.as_ref().map(|api| address(&api.host, api.port, listed_host.or(machine)));
    presence
}

/// The address of a listener. `0.0.0.0` would be the same on all nodes, so the node's `own` host replaces it.
fn address(host: &str, port: u16, own: Option<&str>) -> String {
    match (host.parse::<IpAddr>(), own) {
        (Ok(ip), Some(own)) if ip.is_unspecified() => format!("{own}:{port}"),
        (Ok(IpAddr::V6(_)), _) => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

/// Adds the other fields that stay the same for as long as this process runs.
pub(super) fn with_fixed_fields(
    mut presence: Presence,
    env: &Env,
    file: &node_file::Node,
    brokers: &[String],
    replicas: Option<u8>,
) -> Presence {
    presence.roles = Some(file.roles.clone());
    presence.labels = Some(file.labels.clone());
    presence.max_concurrent = Some(file.max_concurrent);
    presence.started_at = Some(env.wall());
    presence.version = Some(env!("CARGO_PKG_VERSION").to_owned());
    presence.company_version = Some(company::VERSION);
    presence.brokers = Some(brokers.iter().cloned().collect());
    presence.replicas = replicas;
    presence
}

impl PresenceSources {
    /// The sources that every node has.
    pub(super) fn new(
        booted: &BootedNode,
        control: &Control,
        api: &Api,
        draining: watch::Receiver<bool>,
    ) -> PresenceSources {
        let keyring = &booted.deps.keyring;
        PresenceSources {
            fixed: booted.fixed_presence.clone(),
            posture: Some(control.watch()),
            draining: Some(draining),
            keyring: Some(keyring.clone()),
            keys_changed: Some(keyring.changes()),
            faults: Some(api.faults().watch()),
            ..PresenceSources::default()
        }
    }

    /// Adds the sources of the role `seats`.
    pub(super) fn add_seats(
        &mut self,
        host: &seats::Handle,
        mcp_servers: &Servers,
        activity: &Activity,
        waits: &Waits,
    ) {
        self.servers = Some(mcp_servers.rows());
        self.status = Some(host.status());
        self.turns = Some(activity.turns());
        self.waits = Some(waits.clone());
        self.waits_changed = Some(waits.changes());
        self.activity = Some(activity.clone());
    }

    /// Reads all sources, and marks their changes as seen.
    fn read(&mut self) -> Presence {
        let mut presence = self.fixed.clone();
        if let Some(servers) = &mut self.servers {
            presence.mcp = Some(summary(&servers.borrow_and_update()).into_iter().map(ServerView::said).collect());
        }
        if let Some(status) = &mut self.status {
            let seats::Status { seats, withdrawn, .. } = *status.borrow_and_update();
            presence.seats = Some(seats);
            presence.withdrawn = Some(withdrawn);
        }
        presence.posture = self.posture.as_mut().map(|posture| posture.borrow_and_update().posture);
        presence.draining = self.draining.as_mut().map(|draining| *draining.borrow_and_update());
        presence.turns = self.turns.as_mut().map(|turns| *turns.borrow_and_update());
        presence.turns_per_minute = self.activity.as_ref().map(Activity::turns_per_minute);
        if let Some((waits, changed)) = self.waits.as_ref().zip(self.waits_changed.as_mut()) {
            changed.mark_unchanged();
            presence.waits = Some(waits.groups());
        }
        if let Some((keyring, changed)) = self.keyring.as_ref().zip(self.keys_changed.as_mut()) {
            changed.mark_unchanged();
            presence.set_opens(keyring.opens());
        }
        presence.faults = self.faults.as_mut().map(|all| faults::shared(&all.borrow_and_update()));
        self.last_read = presence.clone();
        presence
    }

    /// Reads all sources, and returns whether the presence differs from the last read.
    fn has_changed(&mut self) -> bool {
        std::mem::take(&mut self.last_read) != self.read()
    }

    /// Reads all sources, and returns the metadata for the lease.
    fn read_as_metadata(&mut self) -> Value {
        let mut presence = self.read();
        if let Some(keyring) = &self.keyring {
            keyring.seal_presence(&mut presence);
        }
        presence.meta()
    }

    /// Waits until the presence may differ from the last read.
    async fn changed(&mut self, env: &Env) {
        let turns = async {
            env.sleep(TURN_COUNT_INTERVAL).await;
            // A rate above zero falls with time alone, so it is read again without a change.
            if matches!(self.last_read.turns_per_minute, None | Some(0)) {
                next_change(&mut self.turns).await;
            }
        };
        let waits = async {
            if let Some(at) = self.next_waits_write {
                env.sleep_until(at).await;
            }
            next_change(&mut self.waits_changed).await;
            self.next_waits_write = Some(env.now() + WAITS_INTERVAL_MIN);
        };
        tokio::select! {
            () = next_change(&mut self.servers) => {}
            () = next_change(&mut self.status) => {}
            () = next_change(&mut self.draining) => {}
            () = next_change(&mut self.posture) => {}
            () = next_change(&mut self.keys_changed) => {}
            () = next_change(&mut self.faults) => {}
            () = turns => {}
            () = waits => {}
        }
    }

    /// Rewrites the metadata of the lease after each change. It never returns.
    async fn write_changes(&mut self, env: &Env, lease: &Lease<NodeStore>) {
        loop {
            self.changed(env).await;
            // A posture is decided more often than it changes.
            if !self.has_changed() {
                continue;
            }
            while let Err(error) = lease.describe(self.read_as_metadata()).await {
                tracing::debug!(%error, "presence_not_described");
                env.sleep(RETRY_DELAY_MAX).await;
            }
            // Changes come in bursts, as when all MCP servers start. One write then covers the rest of the burst.
            env.sleep(WRITE_INTERVAL_MIN).await;
        }
    }
}

/// Waits for a change of a source. A source that is absent or closed never changes.
async fn next_change<T>(value: &mut Option<watch::Receiver<T>>) {
    let changed = match value {
        Some(value) => value.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending::<()>().await;
    }
}

/// Keeps the node in the fleet's list of nodes until `leave` completes. `present` shows whether it is in the list.
///
/// # Errors
/// Another process holds the presence, and serves.
pub(crate) async fn stay_present(
    env: Env,
    fleet: FleetStore,
    mut sources: PresenceSources,
    present: watch::Sender<bool>,
    leave: oneshot::Receiver<()>,
) -> Result<(), IdInUse> {
    let mut leave = pin!(leave);
    let question = IdQuestion { env: &env, broadcast: fleet.broadcast(), node: fleet.node() };
    loop {
        let Some(announced) = unless(&mut leave, announce(question, &fleet, &mut sources)).await else { return Ok(()) };
        let lease = announced?;
        present.send_replace(true);
        let draining = sources.draining.clone();
        tokio::select! {
            () = lease.lost() => {
                present.send_replace(false);
                tracing::warn!("presence_lost");
            }
            () = sources.write_changes(&env, &lease) => unreachable!("it never ends"),
            () = answer_until_drain(question, fleet.owner(), draining) => unreachable!("it never ends"),
            _ = &mut leave => {
                if !matches!(env.within(env.now() + RELEASE_TIMEOUT, lease.release()).await, Ok(Ok(_))) {
                    tracing::debug!("presence_not_released");
                }
                return Ok(());
            }
        }
    }
}

/// Answers for the node's id. A draining node is silent, so that its replacement can start. It never returns.
async fn answer_until_drain(question: IdQuestion<'_>, owner: &str, mut draining: Option<watch::Receiver<bool>>) {
    let drain_begins = async {
        while !draining.as_ref().is_some_and(|draining| *draining.borrow()) {
            next_change(&mut draining).await;
        }
    };
    unless(drain_begins, question.answer(owner)).await;
    std::future::pending().await
}

/// Claims the presence lease, and retries until this process holds it, or its holder answers.
async fn announce(
    question: IdQuestion<'_>,
    fleet: &FleetStore,
    sources: &mut PresenceSources,
) -> Result<Lease<NodeStore>, IdInUse> {
    let env = question.env;
    let retry_delay = || RETRY_DELAY_MAX / 4 + env.jitter(RETRY_DELAY_MAX / 4);
    // The presence of a crashed process has expired by then.
    let mut warn_at = Some(env.now() + 2 * fleet.lease_ttl());
    loop {
        match fleet.announce(sources.read_as_metadata()).await {
            Ok(Acquire::Held(lease)) => {
                tracing::info!(node = fleet.node(), "presence_announced");
                return Ok(lease);
            }
            // Two processes have started together, or another one took the id while this one was cut off.
            Ok(Acquire::Refused(by)) => {
                let retry_at = env.now() + retry_delay();
                if let Some(in_use) = question.ask(retry_at.since(env.now())).await {
                    tracing::error!(node = fleet.node(), %by, "node_id_in_use");
                    return Err(in_use);
                }
                if warn_at.take_if(|at| env.now() >= *at).is_some() {
                    tracing::warn!(node = fleet.node(), %by, "presence_held_elsewhere");
                }
                env.sleep_until(retry_at).await;
            }
            Err(error) => {
                tracing::warn!(%error, "presence_unknown");
                env.sleep(retry_delay()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::coordination;
    use engine::store::faulty::{Fault, FaultyStore};
    use engine::store::memory::MemoryStore;

    use super::*;

    #[test]
    fn address_of_a_wildcard_listener_names_the_host() {
        let shown = ["0.0.0.0", "::", "::1", "127.0.0.1", "api.example"].map(|host| address(host, 80, Some("own")));
        assert_eq!(shown, ["own:80", "own:80", "[::1]:80", "127.0.0.1:80", "api.example:80"]);
    }

    #[tokio::test(start_paused = true)]
    async fn rate_of_turns_falls_to_zero_and_then_wakes_nothing() {
        let env = Env::seeded(1);
        let activity = Activity::new(env.clone());
        let mut sources = PresenceSources { activity: Some(activity.clone()), ..PresenceSources::default() };
        for _ in 0..200 {
            env.sleep(Duration::from_millis(500)).await;
            activity.complete();
        }
        let mut rates = vec![sources.read().turns_per_minute];
        while rates.len() < 9 && env.within(env.now() + 9 * TURN_COUNT_INTERVAL, sources.changed(&env)).await.is_ok() {
            rates.push(sources.read().turns_per_minute);
        }
        assert_eq!(rates, [120, 90, 60, 30, 0].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn presence_that_is_lost_is_announced_again_and_released_at_the_end() {
        let env = Env::seeded(1);
        let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
        let options = coordination::CoordinationOptions {
            node: Some("n1".to_owned()),
            prefix: "t".to_owned(),
            replicas: 1,
            lease_ttl: Duration::from_secs(45),
        };
        let fleet = FleetStore::open(env.clone(), &store, options).await.unwrap();
        let servers = watch::Sender::<Rows>::default();
        let sources = PresenceSources { servers: Some(servers.subscribe()), ..PresenceSources::default() };
        let (leave, left) = oneshot::channel();
        let known = watch::Sender::new(false);
        let presence = tasks::spawn(stay_present(env.clone(), fleet.clone(), sources, known.clone(), left));
        let present = async |count: usize| {
            let by = env.now() + Duration::from_secs(10);
            while fleet.list("node").await.unwrap().len() != count {
                assert!(env.now() < by, "not {count} nodes");
                env.sleep(Duration::from_millis(100)).await;
            }
        };
        present(1).await;
        let first = fleet.list("node").await.unwrap()[0].epoch;
        store.choose(|_| Fault::DropRequest);
        known.subscribe().wait_for(|known| *known).await.unwrap();
        env.sleep(Duration::from_secs(60)).await;
        assert!(!*known.borrow());
        store.choose(|_| Fault::None);
        present(1).await;
        assert!(fleet.list("node").await.unwrap()[0].epoch > first, "it is another lease");
        drop(leave);
        presence.join().await.unwrap();
        present(0).await;
    }

    #[tokio::test(start_paused = true)]
    async fn second_process_with_an_id_ends_only_while_the_first_serves() {
        let fleet = crate::testing::fleet(1);
        let start = async |draining: &watch::Sender<bool>| {
            let sources = PresenceSources { draining: Some(draining.subscribe()), ..PresenceSources::default() };
            let (leave, left) = oneshot::channel();
            let (known, present) = watch::channel(false);
            let store = fleet.join("n1").await;
            (tasks::spawn(stay_present(fleet.env.clone(), store, sources, known, left)), present, leave)
        };
        let first_drains = watch::Sender::new(false);
        let never_drains = watch::Sender::new(false);
        let (_first, mut present, first_leave) = start(&first_drains).await;
        present.wait_for(|present| *present).await.unwrap();

        let (duplicate, _, _leave) = start(&never_drains).await;
        let ended = fleet.env.within(fleet.env.now() + RETRY_DELAY_MAX * 2, duplicate.join()).await;
        assert!(ended.unwrap().unwrap_err().to_string().contains("serves with the id n1"));

        first_drains.send_replace(true);
        fleet.env.sleep(WRITE_INTERVAL_MIN).await;
        let (_replacement, mut present, _leave) = start(&never_drains).await;
        fleet.env.sleep(Duration::from_secs(300)).await;
        assert!(!*present.borrow());
        drop(first_leave);
        present.wait_for(|present| *present).await.unwrap();
    }
}
