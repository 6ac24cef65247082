//! The brokers of a run: an embedded cluster, or an external NATS.

use std::time::Duration;

use async_nats::Client;
use coordproto::jetstream::requests::StorageType;
use engine::broker::{self, Access, BrokerError, ClusterMember, ClusterOptions, EmbeddedCluster, SyncInterval};
use engine::env::{Env, Instant};
use engine::jetstream::{ConnectError, ConnectionOptions, Jetstream};
use engine::store::OpenError;
use engine::store::nats::NatsStore;
use futures_util::future::{BoxFuture, join_all, try_join_all};
use parking_lot::Mutex;
use testbed::Network;

use crate::measure::histogram::nanos;
use crate::measure::sampler::Sampler;
use crate::results::environment::Store as Described;
use crate::results::report::Fault;
use crate::support::exit::Exit;

/// How long connections may take to close at the end.
const CLOSED_WITHIN: Duration = Duration::from_secs(2);

/// Why the store is unavailable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unavailable {
    /// The embedded brokers did not start.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The connection failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// Credentials or certificates cannot be read.
    #[error(transparent)]
    Access(#[from] broker::AccessError),
    /// A bucket cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A raw client, or a client of another library, cannot reach its servers.
    #[error("{0}")]
    Client(String),
    /// The database of a node cannot be opened.
    #[cfg(feature = "rollout")]
    #[error("the database of a node: {0}")]
    Database(String),
    /// A node, or the provider, cannot be started.
    #[cfg(feature = "rollout")]
    #[error("a process or its files: {0}")]
    Node(#[from] std::io::Error),
    /// The slots cannot be opened.
    #[error(transparent)]
    Slots(#[from] engine::coordination::Error),
    /// The brokers are external.
    #[error("this scenario inspects its brokers, and runs only on brokers that it starts itself")]
    NotOurs,
    /// An address is invalid.
    #[error(transparent)]
    BadArgument(#[from] coordproto::answer::BadArgument),
}

impl Unavailable {
    /// The exit code. Invalid arguments and unreadable files are usage errors.
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Unavailable::BadArgument(_)
            | Unavailable::NotOurs
            | Unavailable::Access(_)
            | Unavailable::Connect(ConnectError::BadUrl { .. })
            | Unavailable::Open(OpenError::BadArgument(_))
            | Unavailable::Broker(BrokerError::Settings(_)) => Exit::Usage,
            #[cfg(feature = "rollout")]
            Unavailable::Database(_) | Unavailable::Node(_) => Exit::Failed,
            _ => Exit::Unavailable,
        }
    }
}

/// The brokers of a run.
pub(crate) struct Target {
    env: Env,
    pub(crate) access: Access,
    /// The embedded brokers, and when they sync writes to disk; `None` for an external NATS.
    embedded: Option<(EmbeddedCluster, SyncInterval)>,
    /// Each closes one connection.
    closers: Mutex<Vec<BoxFuture<'static, ()>>>,
}

impl Target {
    /// Starts an embedded cluster of this size.
    ///
    /// # Errors
    /// When a broker does not start.
    pub(crate) async fn embedded(members: u8, env: &Env, network: Option<&Network>) -> Result<Target, Unavailable> {
        let settings =
            ClusterOptions { routes: network.map(Network::routes).unwrap_or_default(), ..ClusterOptions::new(members) };
        let sync = settings.sync;
        let cluster = EmbeddedCluster::start(settings, env.clone()).await?;
        Ok(Target {
            env: env.clone(),
            access: cluster.access().clone(),
            embedded: Some((cluster, sync)),
            closers: Mutex::default(),
        })
    }

    /// A running NATS.
    pub(crate) fn external(access: Access, env: &Env) -> Target {
        tracing::info!(urls = access.urls().join(","), "external_broker_connecting");
        Target { env: env.clone(), access, embedded: None, closers: Mutex::default() }
    }

    /// Opens a separate connection for a client, with a store. `client` is its number.
    ///
    /// # Errors
    /// When no broker can be reached.
    pub(crate) async fn store(&self, client: usize) -> Result<NatsStore, Unavailable> {
        let base = self.access.connect_options().await?;
        // The connection's name in the broker's monitoring.
        let options = ConnectionOptions::named(format!("loadgen-n{client:03}"));
        let connect = Jetstream::connect(self.env.clone(), self.access.urls(), base, options);
        let jetstream = Box::pin(connect).await?;
        self.closers.lock().push(Box::pin(jetstream.closer()));
        Ok(NatsStore::new(jetstream, StorageType::File))
    }

    /// Connects the clients of a scenario, and opens what each needs. `first` is the store of client 0.
    pub(crate) async fn connect<T>(
        &self,
        clients: usize,
        first: &NatsStore,
        open: impl AsyncFn(usize, NatsStore) -> Result<T, Unavailable>,
    ) -> Result<Vec<T>, Unavailable> {
        let opened = first_then_all(clients, async |client| {
            let store = if client == 0 { first.clone() } else { self.store(client).await? };
            open(client, store).await
        });
        Box::pin(opened).await
    }

    /// The replicas for each bucket: three in a cluster, one on a single server.
    pub(crate) fn replicas(&self, store: &NatsStore) -> u8 {
        let clustered = match &self.embedded {
            Some((cluster, _)) => cluster.members().len() > 1,
            None => store.jetstream().server().cluster.is_some(),
        };
        if clustered { 3 } else { 1 }
    }

    /// The brokers' description for the report.
    pub(crate) fn described(&self, store: &NatsStore) -> Described {
        Described {
            nats_server_version: Some(store.jetstream().server().version),
            replicas: Some(usize::from(self.replicas(store))),
            storage: Some("file".into()),
            sync_interval: self.embedded.as_ref().map(|(_, sync)| sync.to_string()),
        }
    }

    /// Registers the processes of the embedded members with a sampler.
    pub(crate) fn sampled_by(&self, sampler: &Sampler) {
        for member in self.embedded.iter().flat_map(|(cluster, _)| cluster.members()) {
            sampler.set_pid(member.name(), member.pid());
        }
    }

    /// Embedded members that ended unexpectedly. `origin` is the start of the report's time axis.
    pub(crate) fn faults(&self, origin: Instant) -> Vec<Fault> {
        let exits = self.embedded.iter().flat_map(|(cluster, _)| cluster.exits());
        exits
            .filter(|exit| !exit.expected)
            .map(|exit| Fault {
                t_ns: nanos(exit.at.since(origin)),
                kind: "exit".into(),
                server: exit.member.to_string(),
                detail: detail(&exit.status),
            })
            .collect()
    }

    /// The embedded members and the access to their system account; `None` for an external NATS.
    pub(crate) fn members(&self) -> Option<(&[ClusterMember], &Access)> {
        self.embedded.as_ref().map(|(cluster, _)| (cluster.members(), cluster.system_access()))
    }

    /// Stops the embedded members. An external NATS stays unchanged.
    ///
    /// # Errors
    /// When a member does not end.
    pub(crate) async fn stop(self) -> Result<(), Unavailable> {
        let Some((cluster, _)) = self.embedded else { return Ok(()) };
        // Background tasks keep their connections open, and would report that the brokers are gone.
        let closed = self.closers.into_inner();
        if self.env.within(self.env.now() + CLOSED_WITHIN, join_all(closed)).await.is_err() {
            tracing::debug!("connections_left_open");
        }
        Ok(cluster.stop().await?)
    }
}

/// Connects a plain client, for requests that the engine does not make.
pub(crate) async fn client(name: &str, access: &Access) -> Result<Client, Unavailable> {
    let options = access.connect_options().await?.name(name);
    Box::pin(options.connect(access.urls()))
        .await
        .map_err(|error| Unavailable::Client(format!("the brokers cannot be reached: {error}")))
}

/// Opens what each client needs: the first one alone, so that only it creates the buckets, then all others at once.
pub(crate) async fn first_then_all<T, E, F>(clients: usize, open: impl Fn(usize) -> F) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut all = vec![open(0).await?];
    all.extend(try_join_all((1..clients).map(&open)).await?);
    Ok(all)
}

/// How a member ended, as a continuation of "n2 was".
fn detail(status: &str) -> String {
    match status.strip_prefix("signal: ") {
        Some(signal) => format!("killed by signal {signal}"),
        None => format!("gone ({status})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_reads_on() {
        assert_eq!(detail("signal: 9 (SIGKILL)"), "killed by signal 9 (SIGKILL)");
        assert_eq!(detail("exit status: 1"), "gone (exit status: 1)");
    }
}
