//! How a node joins its fleet: it starts its broker, if it has one, and opens the buckets.
//!
//! Uses [`engine::broker`]. Tests: `engine/node/tests/node/members.rs` and in this file.

use std::time::Duration;

use crewlet_cluster::broker::{Joining, NodeBroker, NodeSettings};
use crewlet_cluster::monitor::Monitor;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::seal::Keyring;
use engine::backoff::Backoff;
use engine::broker::Access;
use engine::env::Env;
use engine::store::Bucket;
use engine::store::memory::MemoryStore;
use engine::store::nats::SettingNames;
use engine::{Connect, coordination};

use super::deadline::BootDeadline;
use super::roll_call::RollCall;
use super::{RETRY_DELAY_MAX, RunError, grow, report_waiting_for};
use crate::config::Broker;
use crate::http::Api;

/// The replicas that a node of an embedded cluster demands at most.
/// [`crewlet_cluster::members`] adds further ones while it runs.
const REPLICAS_AT_START: u8 = 3;

const FILE_KEYS: SettingNames =
    SettingNames { replicas: "stream.replicas", prefix: "stream.prefix", size: "stream.bucket_mib" };

/// What a node needs to start its broker and to open the fleet's store.
pub(crate) struct FleetJoiner<'a> {
    pub(super) env: &'a Env,
    pub(super) node: &'a str,
    pub(super) replicas: Option<u8>,
    pub(super) lease_ttl: Duration,
    pub(super) keyring: &'a Keyring,
    pub(super) monitor: &'a Monitor,
    pub(super) joining: Joining,
    pub(super) deadline: &'a BootDeadline,
}

impl FleetJoiner<'_> {
    /// Starts the node's own broker if it has one, and opens the fleet's buckets.
    pub(super) async fn join(&self, broker: Broker, api: &Api) -> Result<(Option<NodeBroker>, FleetStore), RunError> {
        let members = broker.members(self.node);
        let settings = match broker {
            Broker::None => {
                tracing::warn!(note = "leases, budgets and secrets end with this process", "coordination_in_memory");
                let options = coordination::CoordinationOptions {
                    node: Some(self.node.to_owned()),
                    prefix: "crewlet".to_owned(),
                    replicas: 1,
                    lease_ttl: self.lease_ttl,
                };
                let memory = MemoryStore::new(self.env.clone());
                return Ok((None, FleetStore::open(self.env.clone(), &memory, options).await?));
            }
            Broker::External(access) if access.is_join() => return Ok((None, self.connect(&access, None, api).await?)),
            Broker::External(access) => {
                let note = "a client cannot see whether an external NATS has `sync_interval: always`. Without it, \
                    a power failure loses acknowledged writes";
                tracing::info!(note, "broker_sync_not_verified");
                api.name_unverified(note);
                return Ok((None, self.connect(&access, self.replicas, api).await?));
            }
            Broker::Embedded(settings) => *settings,
        };
        let export = Box::pin(self.pack(&settings, api)).await?;
        let in_cluster = settings.cluster.is_some();
        let mut joining = self.joining.clone();
        joining.brings_data = export.is_some();
        let roll_call = RollCall::new(self, &members, export.as_deref(), api);
        if in_cluster && members.contains(&settings.name) {
            Box::pin(roll_call.before_first_store(&settings, &joining)).await.map_err(grow::name_unfinished)?;
        }
        let server = self.start(settings, joining, api).await.map_err(grow::name_unfinished)?;
        api.watch_broker(server.state());
        if !server.verifies_store() {
            api.name_unverified("the node verifies no checksums, because it does not know this nats-server's files");
        }
        let mut replicas = self.replicas;
        if in_cluster {
            report_waiting_for(api, "the fleet's broker");
            Box::pin(roll_call.before_buckets(&server.membership())).await?;
            replicas = replicas.map(|replicas| if replicas == 5 { REPLICAS_AT_START } else { replicas });
        }
        let fleet_store = self.connect(server.access(), replicas, api).await?;
        if let Some(export) = export {
            Box::pin(self.unpack(&export, &server, fleet_store.clone(), api)).await?;
        }
        Ok((Some(server), fleet_store))
    }

    /// Starts the node's own broker.
    pub(super) async fn start(
        &self,
        settings: NodeSettings,
        mut joining: Joining,
        api: &Api,
    ) -> Result<NodeBroker, RunError> {
        // An operator may have revoked a credential while an earlier broker of this process ran.
        if let Some(credentials) = api.certificates().join_credentials() {
            joining.join_credentials = credentials;
        }
        report_waiting_for(api, "its broker to start");
        let began = self.env.now();
        let start = Box::pin(self.monitor.start_broker(&settings, &joining));
        let away = |_| RunError::Away {
            waited: self.env.now().since(began),
            last: "the node's own broker does not answer".to_owned(),
        };
        let server = self.env.within(self.deadline.at(), start).await.map_err(away)??;
        api.certificates().set_broker(server.certificates());
        Ok(server)
    }

    /// Opens the buckets.
    pub(super) async fn connect(
        &self,
        access: &Access,
        replicas: Option<u8>,
        api: &Api,
    ) -> Result<FleetStore, RunError> {
        let connect = async || {
            // A node that stands still must lose its duties, and only one with seats has a watchdog.
            let connect = engine::connect_to(access.clone()).on_callers_runtime();
            let connect = connect.setting_names(&FILE_KEYS).node(self.node).lease_ttl(self.lease_ttl);
            FleetStore::connect(replicas.into_iter().fold(connect, Connect::replicas)).await
        };
        report_waiting_for(api, "the fleet's broker");
        let fleet_store =
            self.retry(connect, |error| report_waiting_for(api, &format!("the fleet's broker: {error}"))).await?;
        crewlet_state::support::test_clock::follow(fleet_store.buckets()[0].1.env());
        Ok(fleet_store)
    }

    /// Retries `connect` while the broker is unreachable, until the boot deadline.
    /// It calls `on_retry` before each wait.
    pub(crate) async fn retry<T>(
        &self,
        mut connect: impl AsyncFnMut() -> Result<T, engine::Error>,
        on_retry: impl Fn(&engine::Error),
    ) -> Result<T, RunError> {
        let began = self.env.now();
        let mut retry = Backoff::new(Duration::from_millis(250), RETRY_DELAY_MAX);
        loop {
            match connect().await {
                Ok(connected) => return Ok(connected),
                Err(error) if !error.is_retriable() => return Err(error.into()),
                Err(error) => {
                    let waited = self.env.now().since(began);
                    if self.deadline.is_over() {
                        return Err(RunError::Away { waited, last: error.to_string() });
                    }
                    tracing::warn!(%error, waited_s = waited.as_secs(), "waiting_for_the_broker");
                    on_retry(&error);
                }
            }
            retry.wait(self.env).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use coordproto::answer::{Cause, Unknown};

    use super::super::BOOT_WITHIN;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn broker_that_stays_away_ends_the_node_after_half_an_hour() {
        let env = Env::seeded(1);
        let (began, keyring) = (env.now(), Keyring::default());
        let monitor = Monitor::start(crewlet_cluster::monitor::Options {
            env: env.clone(),
            node: "n1".to_owned(),
            members: Default::default(),
            lease_ttl: Duration::from_secs(45),
            faults: crewlet_state::observe::faults::Faults::new(env.clone()),
        });
        let fleet = FleetJoiner {
            env: &env,
            node: "n1",
            replicas: None,
            lease_ttl: Duration::from_secs(45),
            keyring: &keyring,
            monitor: &monitor,
            joining: Joining::default(),
            deadline: &BootDeadline::new(&env),
        };
        let away = async || Err::<(), _>(Unknown::settled("open", "leases", Cause::Timeout).into());
        let error = fleet.retry(away, |_| {}).await.unwrap_err();
        assert!(matches!(&error, RunError::Away { waited, .. } if *waited >= BOOT_WITHIN), "{error}");
        assert!(env.now().since(began) < BOOT_WITHIN + 2 * RETRY_DELAY_MAX);

        let mut attempts = 0;
        let later = async || {
            attempts += 1;
            if attempts < 5 { away().await } else { Ok(()) }
        };
        let fleet = FleetJoiner { deadline: &BootDeadline::new(&env), ..fleet };
        assert!(fleet.retry(later, |_| {}).await.is_ok());
    }
}
