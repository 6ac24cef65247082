//! An embedded cluster of NATS servers.
//!
//! Uses `member`, `ready` and `directory`. Tests: `engine/tests/engine/broker.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::BadArgument;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::access::Access;
use super::config::{RouteConfig, SYSTEM_USER, ServerConfig, ServerPasswords, TRIAL_USER, USER};
use super::directory::{self, BrokerDirectory};
use super::member::{self, ClusterMember};
use super::ports::ReservedPort;
use super::process::{ProcessSpawner, ServerExit, ServerProcess};
use super::ready::ReadinessProber;
use super::resolve::resolve;
use super::routes::Routes;
use super::{BrokerError, ClusterOptions, DataLocation, StreamStorage, SyncInterval, kept, series};
use crate::env::Env;

/// How long a slow member may delay the start of the next one. Later members dial the earlier ones (see `routes`), and
/// retry only after a second.
const MEMBER_START_TIMEOUT: Duration = Duration::from_secs(1);

/// An embedded NATS with one, three or five servers on loopback.
///
/// [`stop`](EmbeddedCluster::stop) ends the servers in order. A drop kills and reaps them before it returns. On Linux, the servers
/// also die with this process. A member that fails is reported and stays down.
pub struct EmbeddedCluster {
    // Drop order: first the servers, then their directory.
    members: Vec<ClusterMember>,
    directory: BrokerDirectory,
    access: Access,
    system: Access,
    storage: StreamStorage,
    exits: watch::Receiver<Vec<ServerExit>>,
    /// An unused port that members advertise when tests provide the routes.
    _refusing_port: Option<ReservedPort>,
    env: Env,
}

impl EmbeddedCluster {
    /// Starts the servers, and waits until the cluster is ready.
    ///
    /// # Errors
    /// An invalid setting, no usable nats-server or directory, a server that ends, or a cluster that is not ready in time.
    /// No process is left behind.
    pub async fn start(settings: ClusterOptions, env: Env) -> Result<EmbeddedCluster, BrokerError> {
        let began = env.now();
        settings.check()?;
        let within = settings.ready_within;
        let sync = settings.sync;
        let cluster = Box::pin(EmbeddedCluster::assemble(settings, env)).await?;
        for member in &cluster.members {
            member.launch()?;
            let only_member = std::slice::from_ref(member);
            match ReadinessProber::new(only_member, &cluster.env, 0).until_answering(MEMBER_START_TIMEOUT).await {
                // Wait for a slow member together with the others. The error then describes all of them.
                Ok(()) | Err(BrokerError::NotReady { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        cluster.wait_until_serving(0, within).await?;
        let took_ms = u64::try_from(cluster.env.now().since(began).as_millis()).unwrap_or(u64::MAX);
        let members = cluster.members.len();
        let directory = cluster.directory.path();
        let storage = cluster.storage;
        let sync_interval = sync;
        tracing::info!(members, took_ms, %storage, %sync_interval, directory = %directory.display(), "broker_ready");
        Ok(cluster)
    }

    /// Prepares everything except the processes.
    async fn assemble(settings: ClusterOptions, env: Env) -> Result<EmbeddedCluster, BrokerError> {
        let ClusterOptions { members: count, store, sync, ready_within, lookup, routes: routing } = settings;
        let binary = resolve(&lookup, &env).await?;
        let (directory, storage) = match &store {
            DataLocation::Kept(path) => (BrokerDirectory::kept(path, count, &env).await?, StreamStorage::File),
            DataLocation::Temporary => (BrokerDirectory::temporary(&env).await?, StreamStorage::File),
            DataLocation::Memory => {
                tracing::warn!(note = "the contents are gone when the servers end", "broker_storage_memory");
                (BrokerDirectory::temporary(&env).await?, StreamStorage::Memory)
            }
        };
        if let SyncInterval::Every(interval) = sync {
            let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
            let note = "a power failure may undo acknowledged writes that recent";
            tracing::warn!(interval_ms, note, "broker_sync_interval");
        }
        let system_error = |attempt| move |source| BrokerError::System { attempt, source };
        let reserve = || ReservedPort::reserve().map_err(system_error("reserve a loopback port"));
        let passwords = match &store {
            DataLocation::Kept(_) => kept::passwords(directory.path())?,
            DataLocation::Temporary | DataLocation::Memory => {
                ServerPasswords::random().map_err(system_error("draw a password"))?
            }
        };
        let mut client_ports = Vec::new();
        for index in 0..usize::from(count) {
            client_ports.push(match &store {
                DataLocation::Kept(_) => kept::client_port(&directory.member(&member_name(index))?, 0)?,
                DataLocation::Temporary | DataLocation::Memory => reserve()?,
            });
        }
        let mut routes = Vec::new();
        if count > 1 {
            for _ in 0..count {
                routes.push(reserve()?);
            }
        }
        let refusing_port = match routing {
            Routes::Direct => None,
            Routes::Through(_) => Some(reserve()?),
        };
        let listening: Vec<_> = routes.iter().map(ReservedPort::address).collect();
        let urls: Vec<String> = client_ports.iter().map(|port| member::url(port.address())).collect();

        let (exit_sender, exits) = watch::channel(Vec::new());
        let hands_over = false;
        let spawner =
            ProcessSpawner::start(directory.lock().clone(), hands_over).map_err(system_error("start a thread"))?;
        let spawner = Arc::new(spawner);
        let mut members = Vec::with_capacity(client_ports.len());
        let mut routes = routes.into_iter();
        for (index, client) in client_ports.into_iter().enumerate() {
            let name = member_name(index);
            let home = directory.member(&name)?;
            if matches!(store, DataLocation::Kept(_)) {
                series::claim(&home, &binary)?;
            }
            let config = home.join("nats.conf");
            let route = routes.next();
            // Members tell each other their routes, and then dial them directly. If tests provide the routes, members
            // advertise a port that refuses, and hide each other from clients, so that a client stays with its member.
            let routes = route.as_ref().map(|route| RouteConfig {
                cluster: "crewlet",
                listen: route.address(),
                members: listening.len(),
                dialled: routing.dialled(index, &listening),
                advertised: refusing_port.as_ref().map(|port| port.address().to_string()),
                clients_roam: refusing_port.is_none(),
                clients_at: None,
                instead: std::collections::BTreeMap::new(),
                redials: 0,
                tls: None,
            });
            let server_config = ServerConfig {
                name: &name,
                client: client.address(),
                jetstream: true,
                routes,
                sync,
                passwords: &passwords,
            };
            server_config.write(&config).map_err(directory::failed("write", &config))?;
            let access_as = |user, password| Access::embedded(vec![urls[index].clone()], user, password);
            members.push(ClusterMember {
                index,
                user: access_as(USER, &passwords.user),
                trial: access_as(TRIAL_USER, &passwords.trial),
                system: access_as(SYSTEM_USER, &passwords.system),
                slot: ServerProcess::new(&name, &env, exit_sender.clone()),
                name,
                binary: binary.path.clone(),
                config,
                directory: home,
                client,
                _route: route,
                spawner: spawner.clone(),
                ready_within,
                env: env.clone(),
            });
        }
        let access = Access::embedded(urls.clone(), USER, &passwords.user);
        let system = Access::embedded(urls, SYSTEM_USER, &passwords.system);
        Ok(EmbeddedCluster { members, directory, access, system, storage, exits, _refusing_port: refusing_port, env })
    }

    /// The servers, in order of their names.
    pub fn members(&self) -> &[ClusterMember] {
        &self.members
    }

    /// How clients connect to the account with the streams.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// How to reach the system account, which reports on every server: `$SYS.REQ.SERVER.PING.VARZ`, `JSZ` and others.
    pub fn system_access(&self) -> &Access {
        &self.system
    }

    /// The storage type for new streams.
    pub fn storage(&self) -> StreamStorage {
        self.storage
    }

    /// The directory with the configuration and data of all members.
    pub fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    /// The server exits so far, in order.
    pub fn exits(&self) -> Vec<ServerExit> {
        self.exits.borrow().clone()
    }

    /// Like [`EmbeddedCluster::exits`], as a channel. The list only grows.
    pub fn exit_feed(&self) -> watch::Receiver<Vec<ServerExit>> {
        self.exits.clone()
    }

    /// Waits until the cluster is ready. All members are present and agree on a meta leader. A write through each of them,
    /// to a stream with a replica on each, was acknowledged. Call this after stopping and starting a member.
    ///
    /// # Errors
    /// If it takes longer than `within`, with the progress so far; or if a server ends meanwhile.
    pub async fn ready(&self, within: Duration) -> Result<(), BrokerError> {
        let earlier_exits = self.exits.borrow().len();
        self.wait_until_serving(earlier_exits, within).await
    }

    /// `earlier_exits` is the number of exits before the wait. A later unexpected exit ends the wait.
    async fn wait_until_serving(&self, earlier_exits: usize, within: Duration) -> Result<(), BrokerError> {
        ReadinessProber::new(&self.members, &self.env, earlier_exits).until_serving(self.storage, within).await
    }

    /// Stops every server (SIGTERM, and SIGKILL after 10 s), and deletes a temporary directory.
    ///
    /// # Errors
    /// If the system refuses a signal. The servers are gone anyway.
    pub async fn stop(self) -> Result<(), BrokerError> {
        let stopped = join_all(self.members.iter().map(ClusterMember::terminate)).await;
        stopped.into_iter().collect()
    }
}

fn member_name(index: usize) -> String {
    format!("n{}", index + 1)
}

impl ClusterOptions {
    /// Checks the settings.
    fn check(&self) -> Result<(), BadArgument> {
        let refused = |rule| Err(BadArgument::new("members", self.members.to_string(), rule));
        match self.members {
            1 | 3 | 5 => {}
            0 => return refused("a broker has at least one member: 1, 3 or 5"),
            2 => return refused("two members have no majority to lose: 1, 3 or 5"),
            n if n % 2 == 0 => return refused("an even number survives no more than the odd one below it: 1, 3 or 5"),
            _ => return refused("a stream has at most five replicas: 1, 3 or 5"),
        }
        self.sync.check()
    }
}
