//! All that a node waits for before it claims anything: the store, its database, the keys, a restore, and its earlier leases.
//!
//! Uses `join` and `earlier`. Tests: `engine/node/tests/node/run.rs` and `engine/node/tests/node/process.rs`.

use coordproto::members::Listed;
use coordproto::node_file;
use coordproto::presence::Presence;
use engine::broker::NodeBroker;
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use futures_util::FutureExt;

use super::deadline::BootDeadline;
use super::{Fleet, RunError, binding, earlier, presence, wait_for};
use crate::cluster::backup::{Site, gate};
use crate::cluster::members::Members;
use crate::cluster::monitor::{self, Joined, Monitor};
use crate::config::{Additions, Broker, Settings};
use crate::control::Dependencies;
use crate::duties::backups::Schedule;
use crate::http::Api;
use crate::http::services::Services;
use crate::local::Local;
use crate::plane::{Plane, on};
use crate::runtime::Runtime;
use crate::seal::keeper::{self, Keeper};

/// A node that may use its fleet's store.
pub(super) struct Booted {
    pub(super) node: String,
    pub(super) about: node_file::Node,
    pub(super) announced: Presence,
    pub(super) has_api: bool,
    /// When the start gives up.
    pub(super) by: Instant,
    pub(super) deps: Dependencies,
    pub(super) site: Site,
    pub(super) backups: Option<Schedule>,
    pub(super) members: Option<Members>,
    /// Tasks that last as long as the node.
    pub(super) tasks: Vec<Task<()>>,
    pub(super) server: Option<NodeBroker>,
    pub(super) monitor: Monitor,
}

pub(super) async fn boot(
    env: &Env,
    (settings, Additions { joining, local_leases, seat_ttl, backups, .. }): (Settings, Additions),
    api: &Api,
    join: impl AsyncFnOnce(&Fleet<'_>, Broker) -> Result<(Option<NodeBroker>, Plane), RunError>,
) -> Result<Booted, RunError> {
    let deadline = &BootDeadline::new(env);
    let has_api = settings.api.is_some();
    let faults = api.faults();
    let announced = presence::located(&settings);
    let Settings { node, about, broker, replicas, lease_ttl, store, keyring, .. } = settings;
    let is_temporary = broker.is_of_client_node() && store.as_os_str().is_empty();
    keyring.admit(&joining.join_credentials);
    let brokers = broker.members(&node);
    let members = brokers.iter().cloned().collect();
    let options = monitor::Options { env: env.clone(), node: node.clone(), members, lease_ttl, faults: faults.clone() };
    let monitor = Monitor::start(options);
    let fleet =
        Fleet { env, monitor: &monitor, node: &node, replicas, lease_ttl, keyring: &keyring, joining, deadline };
    let (server, plane) = join(&fleet, broker).await?;
    if local_leases {
        forget_leases(&plane).await;
    }

    wait_for(api, "its database");
    let local = if is_temporary { Local::temporary(env.clone())? } else { Local::open(&store, env.clone()).await? };
    let present = api.presence().subscribe();
    let runtime = Runtime::default();
    monitor.joined(Joined { plane: plane.clone(), local: local.clone(), present, runtime: runtime.clone() });
    let site = Site { env: env.clone(), plane: plane.clone(), local: Some(local.clone()), keyring: keyring.clone() };
    let deps = Dependencies { env: env.clone(), plane, local, keyring, runtime };

    wait_for(api, "the fleet's keys");
    let Dependencies { plane, local, keyring, .. } = deps.clone();
    let members = brokers.clone();
    let options = keeper::Options { env: env.clone(), plane, local, keyring, faults: faults.clone(), members };
    let mut keeper = Keeper::new(options);
    Box::pin(keeper.start(deadline.at())).await?;
    let mut tasks = vec![tasks::spawn(keeper.run())];
    if let Some(server) = server.as_ref().filter(|_| brokers.contains(&node)) {
        let directory = server.directory().to_owned();
        let sources = api.sources().clone();
        tasks.push(tasks::spawn(crate::cluster::resources::export(env.clone(), server.system(), directory, sources)));
    }
    let members = server.as_ref().filter(|_| brokers.len() > 1).map(|server| {
        let listed = Listed::new(brokers.clone(), replicas);
        let brokers = server.membership();
        Members {
            env: env.clone(),
            node: node.clone(),
            listed,
            brokers,
            system: server.system(),
            plane: deps.plane.clone(),
        }
    });
    tasks.extend(members.clone().map(|members| tasks::spawn(members.run(faults.clone()))));

    api.serve(Services::for_restore(site.clone(), members.clone()));
    wait_for(api, "the end of any restore");
    let Ok(()) = deadline.excluding(Box::pin(gate::wait(&site, &store, faults)).never_error()).await;
    wait_for(api, "the leases of its earlier process");
    Box::pin(earlier::release(env, &deps.plane, &store)).await;
    // A node without the setting logs the fleet's.
    let seat_ttl = seat_ttl.or_else(|| on!(&deps.plane, store => store.seat_ttl()));
    tasks.extend(seat_ttl.map(|ttl| tasks::spawn(binding::bind_seats(env.clone(), deps.plane.clone(), ttl))));
    let announced = presence::announced(announced, env, &about, &brokers, replicas);
    Ok(Booted {
        node,
        about,
        announced,
        has_api,
        by: deadline.at(),
        deps,
        site,
        backups,
        members,
        tasks,
        server,
        monitor,
    })
}

/// `coordination.type = "local"`: deletes the leases of the earlier process, which the lock of the broker's directory proves
/// ended. Their fencing tokens go on, and the leases of clients stay.
async fn forget_leases(plane: &Plane) {
    tracing::info!("seat_placement_is_process_local");
    if let Plane::Nats(store) = plane
        && let Err(unknown) = store.forget_leases().await
    {
        tracing::warn!(%unknown, "local_leases_not_deleted");
    }
}
