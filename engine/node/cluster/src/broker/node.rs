//! The nats-server of one node: alone, a member of the fleet's cluster, or without streams of its own.
//!
//! Members are the nodes in [`ClusterSettings::peers`]. Every other node runs a server without JetStream, which passes its
//! clients' requests on to the members. All servers connect to each other. A server that ends is started again on its own
//! data.
//!
//! Uses `member` and `directory`. Tests: `engine/node/tests/node/node_broker.rs`, and in `node_settings` and `restart`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::BadArgument;
use engine::broker::access::Access;
use engine::broker::config::{SYSTEM_USER, ServerPasswords, TRIAL_USER, USER, USERS_FILE, users};
use engine::broker::directory::BrokerDirectory;
use engine::broker::kept::{client_port, keep, reserve};
use engine::broker::member::{self, ClusterMember};
use engine::broker::process::{ProcessSpawner, ServerProcess};
use engine::broker::resolve::resolve;
use engine::broker::series::{self, ServerSeries};
use engine::broker::trust::CertificateTrust;
use engine::broker::{BinaryLookup, BrokerError, SyncInterval};
use engine::env::Env;
use engine::tasks::{self, Task};
use jiff::Timestamp;
use tokio::sync::watch;

use super::early_election::EarlyElections;
use super::membership::Membership;
use super::node_settings::{ClusterSettings, route_password};
use super::restart::{self, ServerState, Supervisor, Troubles};
use super::server_file::{Joining, ServerFile};
use super::system::System;
use super::{DiskProbe, NodeBrokerError, RouteCertificates, blocks, damage, owner};

/// The settings of a node's server.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The node's id. It is the server's name, and stays the same for ever. Two nodes never share one.
    pub name: String,
    /// Where the data is kept. `None` uses a temporary directory, which is deleted when the node stops.
    pub directory: Option<PathBuf>,
    /// The port for clients, on loopback. 0 chooses one, and keeps it in the directory.
    pub port: u16,
    /// When the server syncs writes to disk. Data in a temporary directory is not synced.
    pub sync: SyncInterval,
    /// Where to find nats-server.
    pub lookup: BinaryLookup,
    /// The cluster of the fleet. `None` for a node that runs alone.
    pub cluster: Option<ClusterSettings>,
}

impl NodeSettings {
    /// A node that runs alone and keeps no data, with the nats-server that the environment selects.
    pub fn new(name: impl Into<String>) -> NodeSettings {
        let sync = SyncInterval::Always;
        let lookup = BinaryLookup::system();
        NodeSettings { name: name.into(), directory: None, port: 0, sync, lookup, cluster: None }
    }

    /// When a server last wrote to this store, by this machine's clock. `None` for an empty store. It blocks.
    ///
    /// # Errors
    /// A store that cannot be read.
    pub fn last_written(&self) -> Result<Option<Timestamp>, BrokerError> {
        let Some(home) = self.directory.as_ref().map(|directory| directory.join("server")) else { return Ok(None) };
        let blocks = blocks::list(&home).map_err(engine::broker::directory::failed("read the store in", &home))?;
        Ok(blocks.iter().map(|block| block.modified).max().map(|time| time.try_into().unwrap_or(Timestamp::MAX)))
    }
}

/// The running nats-server of a node.
///
/// [`stop`](NodeBroker::stop) ends the server in order. A drop kills and reaps it before it returns.
pub struct NodeBroker {
    // Drop order: first the restarts, then the server, then its directory.
    _restarts: Task<()>,
    _file: Task<()>,
    early_elections: Option<Task<()>>,
    brings_data: watch::Sender<bool>,
    server: Arc<ClusterMember>,
    state: watch::Receiver<ServerState>,
    system: System,
    troubles: watch::Receiver<Troubles>,
    knows_format: bool,
    certificates: Option<RouteCertificates>,
    directory: BrokerDirectory,
}

/// How often a start without an answer is logged. A large store takes long to load.
const SLOW_START: Duration = Duration::from_secs(30);

impl NodeBroker {
    /// Starts the server, and waits until it answers clients. A quorum of the cluster may still be missing. There is no time
    /// limit, because a large store takes long to load. To stop waiting, drop the future.
    ///
    /// # Errors
    /// An invalid setting, no usable nats-server or directory, a damaged store, a port in use, or a server that ends. No
    /// process is left behind.
    pub async fn start(settings: NodeSettings, env: Env) -> Result<NodeBroker, NodeBrokerError> {
        NodeBroker::start_joining(settings, Joining::default(), env).await
    }

    /// As [`start`](Self::start), during a rotation of the secret or the growth of a lone node.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_joining(
        settings: NodeSettings,
        joining: Joining,
        env: Env,
    ) -> Result<NodeBroker, NodeBrokerError> {
        let began = env.now();
        settings.check()?;
        let NodeSettings { name, directory, port, sync, lookup, mut cluster } = settings;
        let binary = resolve(&lookup, &env).await?;
        let knows_format = binary.series() == ServerSeries::verified();
        if !knows_format {
            tracing::warn!(version = binary.version, "broker_store_not_verified");
        }
        let (directory, sync) = match &directory {
            Some(path) => (BrokerDirectory::kept(path, 1, &env).await?, sync),
            None => {
                tracing::warn!(note = "the records are gone when this node stops", "broker_storage_temporary");
                (BrokerDirectory::temporary(&env).await?, SyncInterval::Every(Duration::from_secs(120)))
            }
        };
        owner::claim(directory.path(), &owner::of(&name, cluster.as_ref()))?;
        let listener = |port: u16| {
            let found = cluster.as_ref().and_then(|cluster| cluster.client_listener(&name, port));
            found.ok_or_else(|| {
                BadArgument::new("client port", port.to_string(), "a fixed port, on a member with certificates")
            })
        };
        let (listen, clients_at) = joining.client_port.map(listener).transpose()?.unzip();
        let client = listen.map_or_else(|| client_port(directory.path(), port), |at| reserve(at, "clients", None))?;
        let route = cluster.as_ref().map(|cluster| reserve(cluster.listen, "routes", None)).transpose()?;

        let system_error = |attempt| move |source| BrokerError::System { attempt, source };
        let mut passwords = ServerPasswords::random().map_err(system_error("draw a password"))?;
        if let Some(cluster) = &cluster {
            cluster.readable().await?;
            passwords.route = route_password(&cluster.secret);
        }
        let home = directory.member("server")?;
        series::claim(&home, &binary)?;
        let mut files = None;
        if let Some(tls) = cluster.as_mut().and_then(|cluster| cluster.tls.as_mut()) {
            let given = tls.clone();
            // With copies, a bad certificate file cannot keep a revoked credential valid.
            engine::broker::pem::for_server(tls, &home, listen.is_some())?;
            files = Some((given, tls.clone()));
        }
        let is_new = !home.join("data").exists();
        let Joining { previous_secret, brings_data, without_store, join_credentials, confirms_acceptance, .. } =
            joining;
        let password = passwords.user.clone();
        if listen.is_some() {
            tasks::blocking(engine::broker::trust::check_system_cas)
                .await
                .map_err(system_error("read the system's CA certificates"))?;
            keep(&home, &home.join(USERS_FILE), &users(&password, &join_credentials))?;
        }
        let file = ServerFile {
            home: home.clone(),
            name: name.clone(),
            client: client.address(),
            clients_at,
            sync,
            passwords,
            previous_secret: previous_secret.filter(|_| cluster.is_some()),
            without_store,
            has_empty_store: joining.has_empty_store,
            cluster,
        };
        let config = file.path();
        let jetstream = file.has_jetstream();
        let passwords = &file.passwords;
        let choices = file.create(brings_data)?;

        let is_member = jetstream && file.cluster.is_some();
        let spawner =
            ProcessSpawner::start(directory.lock().clone(), is_member).map_err(system_error("start a thread"))?;
        let (exits, _) = watch::channel(Vec::new());
        let url = member::url(client.address());
        let through = |user, password| {
            let mut access = Access::embedded(vec![url.clone()], user, password);
            access.account.trust = listen.map(|_| CertificateTrust::OwnServer);
            access
        };
        let server = Arc::new(ClusterMember {
            index: 0,
            user: through(USER, &passwords.user),
            trial: through(TRIAL_USER, &passwords.trial),
            system: through(SYSTEM_USER, &passwords.system),
            slot: ServerProcess::new(&name, &env, exits.clone()),
            name,
            binary: binary.path.clone(),
            config,
            directory: home,
            client,
            _route: route,
            spawner: Arc::new(spawner),
            ready_within: SLOW_START,
            env: env.clone(),
        });
        let (sender, state) = watch::channel(ServerState::Running);
        let is_synced = sync == SyncInterval::Always;
        let checks = damage::Checks { knows_format, is_synced, is_member, confirms_acceptance, is_restart: false };
        restart::start(&server, checks).await?;
        let took_ms = u64::try_from(env.now().since(began).as_millis()).unwrap_or(u64::MAX);
        let path = directory.path().display();
        tracing::info!(server = server.name(), took_ms, jetstream, directory = %path, "broker_server_ready");
        let system = System::new(&server);
        let (reports, troubles) = watch::channel(Troubles::default());
        let supervisor = Supervisor {
            server: server.clone(),
            system: system.clone(),
            binary,
            checks: damage::Checks { is_restart: true, ..checks },
            exits,
            state: sender,
            troubles: reports,
        };
        let restarts = tasks::spawn(supervisor.run());
        // The request's format is private, and the fencing tokens assume that a bucket which loses writes is away for long.
        let cluster = file.cluster.as_ref().filter(|_| is_member && knows_format && is_synced);
        let early_elections = cluster.map(|cluster| {
            let watch = EarlyElections {
                env: env.clone(),
                system: server.system.clone(),
                state: state.clone(),
                own: server.name.clone(),
                members: cluster.peers.keys().cloned().collect(),
            };
            tasks::spawn(watch.run())
        });
        let (brings_data, delivered) = watch::channel(brings_data);
        let file =
            tasks::spawn(file.follow((choices, is_new), delivered, Membership::new(&server), system.clone(), env));
        let home = server.directory.clone();
        let slot = server.slot.clone();
        let certificates =
            files.map(|files| RouteCertificates { files, home, server: Membership::new(&server), slot, password });
        Ok(NodeBroker {
            _restarts: restarts,
            _file: file,
            early_elections,
            brings_data,
            server,
            state,
            system,
            troubles,
            knows_format,
            certificates,
            directory,
        })
    }

    /// How clients on this host connect. It stays the same when the server is started again.
    pub fn access(&self) -> &Access {
        &self.server.user
    }

    /// The requests about the members of its cluster.
    pub fn membership(&self) -> Membership {
        Membership::new(&self.server)
    }

    /// Ends [`Joining::brings_data`]: the other members go on.
    pub fn data_delivered(&self) {
        self.brings_data.send_replace(false);
    }

    /// Whether the server runs, or is being started again.
    pub fn state(&self) -> watch::Receiver<ServerState> {
        self.state.clone()
    }

    /// What is wrong with the server's store.
    pub fn troubles(&self) -> watch::Receiver<Troubles> {
        self.troubles.clone()
    }

    /// Whether the node knows the record format of the server's version. If not, damage can stay unseen.
    pub fn verifies_store(&self) -> bool {
        self.knows_format
    }

    /// The certificates of its routes. `None` without TLS.
    pub fn certificates(&self) -> Option<RouteCertificates> {
        self.certificates.clone()
    }

    /// The server's system account.
    pub fn system(&self) -> System {
        self.system.clone()
    }

    /// Measures the disk of a member.
    pub fn disk_probe(&self) -> DiskProbe {
        DiskProbe::new(&self.server)
    }

    /// The process id of the server. `None` if it does not run.
    pub fn pid(&self) -> Option<u32> {
        self.server.pid()
    }

    /// The directory with the configuration and the data.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Stops the server (SIGTERM, and SIGKILL after 10 s), and deletes a temporary directory.
    ///
    /// # Errors
    /// If the system refuses a signal. The server is gone anyway.
    pub async fn stop(mut self) -> Result<(), BrokerError> {
        self.early_elections = None;
        self.system.close().await;
        self.server.slot.close();
        self.server.terminate().await?;
        let home = self.server.directory.clone();
        tasks::blocking(move || damage::note_stop(&home)).await;
        Ok(())
    }
}

impl Drop for NodeBroker {
    fn drop(&mut self) {
        self.server.slot.clear();
    }
}
