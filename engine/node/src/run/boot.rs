//! The steps that a node waits for before it claims any lease.
//!
//! It joins the fleet's store, opens its database, waits until its id is free, reads the fleet's keys, waits for the end of
//! any restore, and frees the leases of its earlier process. `/health` names the current step.
//!
//! Uses `join` and `earlier`. Tests: `engine/node/tests/node/run.rs` and `engine/node/tests/node/process.rs`.

use crewlet_cluster::backup::{Site, gate};
use crewlet_cluster::broker::NodeBroker;
use crewlet_cluster::members::Members;
use crewlet_cluster::monitor::{self, Joined, Monitor};
use crewlet_state::applied::Runtime;
use crewlet_state::database::Database;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::faults::Faults;
use crewlet_state::seal::keeper::{self, Keeper};
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use futures_util::FutureExt;
use nodeproto::members::Listed;
use nodeproto::node_file;
use nodeproto::presence::Presence;

use super::deadline::BootDeadline;
use super::id_in_use::IdQuestion;
use super::{FleetJoiner, RunError, binding, earlier, presence, report_waiting_for};
use crate::config::{Broker, Settings};
use crate::control::Dependencies;
use crate::duties::backups::Schedule;
use crate::http::Api;
use crate::http::services::Services;

/// A node that may use its fleet's store, and has started no role yet.
pub(super) struct BootedNode {
    /// The node's id.
    pub(super) node: String,
    /// The section `node` of the node file.
    pub(super) node_settings: node_file::Node,
    /// The fields of the node's presence that never change.
    pub(super) fixed_presence: Presence,
    pub(super) has_api: bool,
    /// When the node gives up its start. The control plane gets the time that is left.
    pub(super) boot_deadline: Instant,
    pub(super) deps: Dependencies,
    /// What a backup reads, and a restore writes.
    pub(super) site: Site,
    pub(super) backups: Option<Schedule>,
    /// `None` unless the node runs a broker in a cluster.
    pub(super) members: Option<Members>,
    /// Tasks that need no orderly stop. They end when the node is dropped.
    pub(super) tasks: Vec<Task<()>>,
    /// The node's own broker, if it runs one.
    pub(super) broker: Option<NodeBroker>,
    pub(super) monitor: Monitor,
}

impl BootedNode {
    pub(super) fn has_role(&self, role: &str) -> bool {
        self.node_settings.roles.iter().any(|own| own == role)
    }

    /// Whether the fleet has members, and this node is not one of them.
    pub(super) fn is_non_member(&self) -> bool {
        let is_client = self.fixed_presence.client == Some(true);
        let members = self.fixed_presence.brokers.as_ref();
        is_client || members.is_some_and(|members| !members.is_empty() && !members.contains(&self.node))
    }
}

/// Boots a node. `join` opens the fleet's store, and returns it with the node's own broker.
pub(super) async fn boot(
    env: &Env,
    settings: Settings,
    api: &Api,
    join: impl AsyncFnOnce(&FleetJoiner<'_>, Broker) -> Result<(Option<NodeBroker>, FleetStore), RunError>,
) -> Result<BootedNode, RunError> {
    let deadline = &BootDeadline::new(env);
    let has_api = settings.api.is_some();
    let faults = api.faults();
    let addresses = presence::with_addresses(&settings);
    let Settings {
        node,
        about: node_settings,
        broker: broker_settings,
        replicas,
        lease_ttl,
        store: database_path,
        keyring,
        joining,
        local_leases,
        seat_ttl,
        backups,
        ..
    } = settings;
    let is_database_temporary = broker_settings.is_of_client_node() && database_path.as_os_str().is_empty();
    keyring.admit(&joining.join_credentials);
    let member_names = broker_settings.members(&node);

    // 1. Join the fleet's store.
    let monitor = Monitor::start(monitor::Options {
        env: env.clone(),
        node: node.clone(),
        members: member_names.iter().cloned().collect(),
        lease_ttl,
        faults: faults.clone(),
    });
    let joiner =
        FleetJoiner { env, monitor: &monitor, node: &node, replicas, lease_ttl, keyring: &keyring, joining, deadline };
    let (broker, fleet_store) = join(&joiner, broker_settings).await?;
    if local_leases {
        forget_leases(&fleet_store).await;
    }

    // 2. Open the node's own database, and wait while another process serves with its id. A lone node has no others.
    report_waiting_for(api, "its database");
    let local = if is_database_temporary {
        Database::temporary(env.clone())?
    } else {
        Database::open(&database_path, env.clone()).await?
    };
    if member_names != std::slice::from_ref(&node) {
        let question = IdQuestion { env, broadcast: fleet_store.broadcast(), node: &node };
        Box::pin(question.wait_until_free(api, deadline)).await?;
    }
    let present = api.presence().subscribe();
    let runtime = Runtime::default();
    monitor.joined(Joined {
        fleet_store: fleet_store.clone(),
        local: local.clone(),
        present,
        runtime: runtime.clone(),
    });
    let site = Site {
        env: env.clone(),
        fleet_store: fleet_store.clone(),
        local: Some(local.clone()),
        keyring: keyring.clone(),
    };
    let deps = Dependencies { env: env.clone(), fleet_store, local, keyring, runtime };

    // 3. Read the fleet's keys.
    report_waiting_for(api, "the fleet's keys");
    let mut key_keeper = new_key_keeper(&deps, faults, &member_names);
    Box::pin(key_keeper.start(deadline.at())).await?;
    let mut tasks = vec![tasks::spawn(key_keeper.run())];

    // 4. Watch the node's own broker, and the members of its cluster.
    if let Some(broker) = broker.as_ref().filter(|_| member_names.contains(&node)) {
        tasks.push(spawn_broker_metrics(env, broker, api));
    }
    let members = broker.as_ref().filter(|_| member_names.len() > 1).map(|broker| Members {
        env: env.clone(),
        node: node.clone(),
        listed: Listed::new(member_names.clone(), replicas),
        brokers: broker.membership(),
        system: broker.system(),
        fleet_store: deps.fleet_store.clone(),
    });
    if let Some(members) = members.clone() {
        tasks.push(tasks::spawn(members.run(faults.clone())));
    }

    // 5. Wait for the end of any restore. The API already serves the routes that a restore needs.
    api.serve(Services::for_restore(site.clone(), members.clone()));
    report_waiting_for(api, "the end of any restore");
    let Ok(()) = deadline.excluding(Box::pin(gate::wait(&site, &database_path, faults)).never_error()).await;

    // 6. Free the leases that a crashed process of this node has left.
    report_waiting_for(api, "the leases of its earlier process");
    Box::pin(earlier::release(env, &deps.fleet_store, &database_path)).await;

    // 7. Bind the fleet's seats. On a node without the setting, the task only logs the fleet's value.
    if let Some(seat_ttl) = seat_ttl.or_else(|| deps.fleet_store.seat_ttl()) {
        tasks.push(tasks::spawn(binding::bind_seats(env.clone(), deps.fleet_store.clone(), seat_ttl)));
    }

    let fixed_presence = presence::with_fixed_fields(addresses, env, &node_settings, &member_names, replicas);
    Ok(BootedNode {
        node,
        node_settings,
        fixed_presence,
        has_api,
        boot_deadline: deadline.at(),
        deps,
        site,
        backups,
        members,
        tasks,
        broker,
        monitor,
    })
}

fn new_key_keeper(deps: &Dependencies, faults: &Faults, member_names: &[String]) -> Keeper {
    let Dependencies { env, fleet_store, local, keyring, .. } = deps.clone();
    Keeper::new(keeper::Options {
        env,
        fleet_store,
        local,
        keyring,
        faults: faults.clone(),
        members: member_names.to_vec(),
    })
}

fn spawn_broker_metrics(env: &Env, broker: &NodeBroker, api: &Api) -> Task<()> {
    let directory = broker.directory().to_owned();
    tasks::spawn(crewlet_cluster::resources::export(env.clone(), broker.system(), directory, api.sources().clone()))
}

/// Deletes the leases of the earlier process, for `coordination.type = "local"`.
///
/// This process holds the lock of the broker's directory, which proves that the earlier one has ended. The
/// leases of clients stay, and fencing tokens go on rising.
async fn forget_leases(fleet_store: &FleetStore) {
    tracing::info!("seat_placement_is_process_local");
    if let Some(store) = fleet_store.nats()
        && let Err(unknown) = store.forget_leases().await
    {
        tracing::warn!(%unknown, "local_leases_not_deleted");
    }
}
