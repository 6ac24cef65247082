//! Connects to a running NATS, or starts an embedded broker.
//!
//! Uses [`crate::broker`] and [`crate::jetstream`]. Tests: `engine/examples`, `engine/node/tests/node/lock_cli.rs`.

use std::future::{Future, IntoFuture};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use coordproto::answer::BadArgument;
use coordproto::jetstream::requests::StorageType;
use coordproto::slot::{RetentionSettings, SLOTS, Slot};

use super::open::{LEASE_SLOTS, OpeningOptions};
use super::{Coordination, CoordinationOptions, Error};
use crate::broker::{self, Access, DEFAULT_PREFIX, EmbeddedCluster, Tls};
use crate::env::Env;
use crate::jetstream::{self, ConnectError, Jetstream, RoamingServers};
use crate::slots::buckets::Buckets;
use crate::store::nats::{NatsStore, SettingNames};
use crate::store::{BucketSpec, OpenError, Store};

/// A member that has just started can deny a bucket that exists. So a second denial must follow after this time.
const DENIAL_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of a connection. Await it to connect.
#[must_use = "await it to connect"]
pub struct Connect {
    to: ConnectTarget,
    credentials: Option<PathBuf>,
    tls: Tls,
    replicas: Option<u8>,
    connect_within: Duration,
    /// The slots whose buckets open with the connection.
    slots: &'static [&'static Slot],
    is_on_callers_runtime: bool,
    setting_names: &'static SettingNames,
    options: CoordinationOptions,
}

enum ConnectTarget {
    Url(String),
    Access(Access),
    Embedded(broker::ClusterOptions),
}

/// Connects to a NATS. The URL may contain a user and a password. Separate several URLs by commas, as `crewlet broker`
/// prints them. The connection then also leaves a server that is cut off from the others.
///
/// ```no_run
/// # async fn connected() -> Result<(), engine::Error> {
/// let coordination = engine::connect("nats://127.0.0.1:4222").node("n1").await?;
/// # Ok(())
/// # }
/// ```
pub fn connect(url: impl Into<String>) -> Connect {
    Connect::to(ConnectTarget::Url(url.into()))
}

/// Connects with all settings of an [`Access`]: to an external NATS, or to a node's broker. While the cluster has no
/// quorum, this fails with an error that [`Error::is_retriable`] accepts, and the caller connects again.
pub fn connect_to(access: Access) -> Connect {
    let prefix = access.prefix().to_owned();
    Connect::to(ConnectTarget::Access(access)).prefix(prefix)
}

/// Starts an embedded broker and connects to it. The broker stops with the last handle, and its data is deleted.
pub fn embedded() -> Connect {
    Connect::to(ConnectTarget::Embedded(broker::ClusterOptions::new(1)))
}

impl Connect {
    fn to(to: ConnectTarget) -> Connect {
        let lease_ttl = RetentionSettings::default().lease_ttl;
        let options = CoordinationOptions { node: None, prefix: DEFAULT_PREFIX.to_owned(), replicas: 1, lease_ttl };
        Connect {
            to,
            credentials: None,
            tls: Tls::default(),
            replicas: None,
            connect_within: Duration::from_secs(10),
            slots: LEASE_SLOTS,
            is_on_callers_runtime: false,
            setting_names: &SettingNames::OF_LIBRARY,
            options,
        }
    }

    /// Names this process. The name is in every lease that it holds. Default: a random one.
    pub fn node(mut self, name: impl Into<String>) -> Connect {
        self.options.node = Some(name.into());
        self
    }

    /// Logs in with a credentials file (`.creds`). It replaces the login of an [`Access`]. [`embedded`] ignores it.
    pub fn credentials(mut self, file: impl Into<PathBuf>) -> Connect {
        self.credentials = Some(file.into());
        self
    }

    /// Connects with TLS only. [`embedded`] ignores it.
    pub fn tls(mut self, tls: Tls) -> Connect {
        self.tls = tls;
        self
    }

    /// How many replicas the buckets have: 1, 3 or 5. Default: 3 in a cluster, else 1.
    pub fn replicas(mut self, replicas: u8) -> Connect {
        self.replicas = Some(replicas);
        self
    }

    /// The first part of every bucket's name. Default: `crewlet`, which is also the prefix of a cluster that [`Access::join`]
    /// reaches.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Connect {
        self.options.prefix = prefix.into();
        self
    }

    /// How long a lease of a seat or a node lasts without a renewal. Default: 45 s. The first node of a fleet sets it for
    /// all.
    pub fn lease_ttl(mut self, ttl: Duration) -> Connect {
        self.options.lease_ttl = ttl;
        self
    }

    /// How long the first connection may take. Default: 10 s.
    pub fn within(mut self, limit: Duration) -> Connect {
        self.connect_within = limit;
        self
    }

    /// Runs the connection and the renewals on the caller's runtime, so that the leases end when that stands still or ends.
    /// It serves the node and loadgen, and is no part of the promised API.
    #[doc(hidden)]
    pub fn on_callers_runtime(mut self) -> Connect {
        self.is_on_callers_runtime = true;
        self
    }

    /// Names the settings in errors as a node's file or a command does. It is no part of the promised API.
    #[doc(hidden)]
    pub fn setting_names(mut self, names: &'static SettingNames) -> Connect {
        self.setting_names = names;
        self
    }

    /// Opens and checks the buckets of all slots with the connection, as a node does.
    #[doc(hidden)]
    pub fn all_buckets(mut self) -> Connect {
        self.slots = &SLOTS;
        self
    }

    /// Connects, and opens a handle over what `wrap` makes of the store.
    #[doc(hidden)]
    pub async fn open_over<S: Store>(self, wrap: fn(NatsStore) -> S) -> Result<Coordination<Buckets<S>>, Error> {
        let Connect {
            to,
            credentials,
            tls,
            replicas,
            connect_within,
            slots,
            is_on_callers_runtime,
            setting_names,
            mut options,
        } = self;
        let env = Env::system();
        let (access, cluster) = match to {
            ConnectTarget::Access(access) => (access.with_settings(credentials, tls), None),
            ConnectTarget::Url(urls) => (Access::external(&urls, credentials, tls)?, None),
            ConnectTarget::Embedded(settings) => {
                let cluster = Box::pin(EmbeddedCluster::start(settings, env.clone())).await?;
                (cluster.access().clone(), Some(cluster))
            }
        };
        let name = options.node.clone().unwrap_or_else(|| "crewlet".to_owned());
        let link = jetstream::ConnectionOptions { connect_within, ..jetstream::ConnectionOptions::named(name) };
        let no_runtime = |error| ConnectError::Unreachable {
            urls: access.urls().join(","),
            within: connect_within,
            reason: format!("the engine cannot start its threads: {error}"),
        };
        let env = if is_on_callers_runtime { env } else { env.on_engine_runtime().map_err(no_runtime)? };
        // The client library starts its tasks on the runtime that connects.
        let jetstream = env.spawn(dial(env.clone(), access.clone(), link)).join().await?;
        let server = jetstream.server();
        // Any other answer than yes is refused: a version that cannot be read proves nothing.
        if broker::is_supported(&server.version) != Some(true) {
            return Err(Error::ServerVersion { version: server.version });
        }
        // The connected server says nothing about streams that other servers store.
        let may_be_cluster = server.cluster.is_some() || !server.has_jetstream || access.domain().is_some();
        // The members choose the settings of their buckets, so a client that joins them demands none.
        options.replicas = replicas.unwrap_or_else(|| if may_be_cluster && !access.is_join() { 3 } else { 1 });
        let mut store = NatsStore::new(jetstream, StorageType::File).sized(access.bucket_bytes()).naming(setting_names);
        if replicas.is_none() {
            store = store.accepting_lone_server();
        }
        if access.is_join() {
            store = store.joining(&options.prefix);
            // A pool that asked for all buckets while it waits would keep the members from starting.
            let last = BucketSpec::of(SLOTS[SLOTS.len() - 1], &options.prefix, options.lease_ttl, 1);
            Box::pin(check_joined_prefix(&store, &options.prefix, &last)).await?;
            // The opening of all buckets reports any other error.
            if let Err(OpenError::Unknown(unknown)) = Box::pin(store.open(&last)).await {
                return Err(unknown.into());
            }
        }
        let opening = OpeningOptions { slots, embedded: cluster };
        Box::pin(Coordination::with(env, &wrap(store), options, opening)).await
    }
}

async fn dial(env: Env, access: Access, link: jetstream::ConnectionOptions) -> Result<Jetstream, Error> {
    let base = access.connect_options().await?;
    let roaming = if access.is_join() {
        Some(RoamingServers::Members)
    } else {
        (access.urls().len() > 1).then_some(RoamingServers::Listed)
    };
    Ok(Box::pin(Jetstream::open(roaming, access.domain(), env, access.urls(), base, link)).await?)
}

/// A client that joins a cluster creates no bucket, and the members create only their own. So it must not wait for others.
async fn check_joined_prefix(store: &NatsStore, prefix: &str, bucket: &BucketSpec) -> Result<(), Error> {
    if prefix == DEFAULT_PREFIX {
        return Ok(());
    }
    bucket.check()?;
    for pause in [Duration::ZERO, DENIAL_INTERVAL] {
        store.jetstream().env().sleep(pause).await;
        if store.open_existing(&bucket.name).await?.is_some() {
            return Ok(());
        }
    }
    let rule = format!("the fleet has the prefix {DEFAULT_PREFIX:?}, and a client that joins it creates no buckets");
    Err(BadArgument::new("prefix", prefix, rule).into())
}

impl IntoFuture for Connect {
    type Output = Result<Coordination, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.open_over(|nats| nats))
    }
}
