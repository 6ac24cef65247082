//! The node's record in the fleet's list of nodes.
//!
//! Uses a lease of [`engine::Coordination`]. Every value is read from memory, so none is late. Tests: in this file.

use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use coordproto::fault::Fault;
use coordproto::posture::Decision;
use coordproto::presence::Presence;
use coordproto::{company, events, node_file};
use engine::env::{Env, Instant};
use engine::lease::LeaseView;
use engine::store::Store;
use engine::{Acquire, Coordination, Lease};
use serde_json::Value;
use tokio::sync::{oneshot, watch};

use super::RETRY_MAX;
use crate::api::fleet::ServerView;
use crate::config::{Broker, Settings};
use crate::mcp::{Rows, summary};
use crate::observe::activity::Activity;
use crate::observe::faults;
use crate::observe::waits::Waits;
use crate::seal::Keyring;
use crate::seats;
use crate::support::race::unless;

/// How long the release of the presence may take. Without it, the presence ends after a lease TTL.
const RELEASE_WITHIN: Duration = Duration::from_secs(2);

/// The least time between two changes of what a node says about itself.
const DESCRIBE_EVERY: Duration = Duration::from_secs(1);

/// How often the number of turns is brought up to date. It changes too often to be written each time.
const COUNT_EVERY: Duration = Duration::from_secs(15);

/// The least time between two writes for the waits of its seats. A failing provider changes them with each attempt.
const WAITS_EVERY: Duration = Duration::from_secs(5);

/// What a node says about itself in the fleet's list of nodes.
#[derive(Default)]
pub(crate) struct About {
    /// What never changes.
    pub(crate) node: Presence,
    /// How its MCP servers stand. `None` on a node that starts none.
    pub(crate) servers: Option<watch::Receiver<Rows>>,
    /// What its seat host says. `None` on a node without one.
    pub(crate) status: Option<watch::Receiver<seats::Status>>,
    /// The node's posture.
    pub(crate) posture: Option<watch::Receiver<Decision>>,
    /// Whether the node stops.
    pub(crate) draining: Option<watch::Receiver<bool>>,
    /// How many turns run. `None` on a node without seats.
    pub(crate) turns: Option<watch::Receiver<usize>>,
    /// Counts the completed turns. `None` on a node without seats.
    pub(crate) activity: Option<Activity>,
    /// Why its seats wait, and the signal of their changes. `None` on a node without seats.
    pub(crate) waits: Option<Waits>,
    pub(crate) waits_changed: Option<watch::Receiver<()>>,
    /// When the next change of the waits may be written.
    pub(crate) waits_at: Option<Instant>,
    /// The node's keys, and the signal of a new one.
    pub(crate) keyring: Option<Keyring>,
    pub(crate) keys_changed: Option<watch::Receiver<()>>,
    /// The faults that it knows of.
    pub(crate) faults: Option<watch::Receiver<Vec<Fault>>>,
    /// All of that, as it was read last.
    pub(crate) known: Presence,
}

/// A presence with the node's cluster and addresses.
pub(super) fn located(Settings { node, broker, api, .. }: &Settings) -> Presence {
    let mut about = Presence::default();
    let mut own = None;
    let machine = crate::config::host_name();
    let machine = machine.as_deref();
    about.client = broker.is_of_client_node().then_some(true);
    if let Broker::Embedded(settings) = broker
        && let Some(cluster) = &settings.cluster
    {
        let listed = cluster.peers.get(node);
        own = listed.and_then(|listed| listed.rsplit_once(':')).map(|(host, _)| host);
        let listens = || address(&cluster.listen.ip().to_string(), cluster.listen.port(), machine);
        about.cluster = Some(cluster.name.clone());
        about.broker_address = Some(listed.cloned().unwrap_or_else(listens));
    }
    about.api_address = api.as_ref().map(|api| address(&api.host, api.port, own.or(machine)));
    about
}

/// The address of a listener. `0.0.0.0` tells no node from another, so the node's `own` host replaces it.
fn address(host: &str, port: u16, own: Option<&str>) -> String {
    match (host.parse::<IpAddr>(), own) {
        (Ok(ip), Some(own)) if ip.is_unspecified() => format!("{own}:{port}"),
        (Ok(IpAddr::V6(_)), _) => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

/// What a node that starts now says about itself for as long as it runs.
pub(super) fn announced(
    mut about: Presence,
    env: &Env,
    file: &node_file::Node,
    brokers: &[String],
    replicas: Option<u8>,
) -> Presence {
    about.roles = Some(file.roles.clone());
    about.labels = Some(file.labels.clone());
    about.max_concurrent = Some(file.max_concurrent);
    about.started_at = Some(env.wall());
    about.version = Some(env!("CARGO_PKG_VERSION").to_owned());
    about.binds = Some(true);
    about.company_version = Some(company::VERSION);
    about.event_protocol = Some(events::PROTOCOL);
    about.brokers = Some(brokers.iter().cloned().collect());
    about.replicas = replicas;
    about
}

impl About {
    fn now(&mut self) -> Presence {
        let mut about = self.node.clone();
        if let Some(servers) = &mut self.servers {
            about.mcp = Some(summary(&servers.borrow_and_update()).into_iter().map(ServerView::said).collect());
        }
        if let Some(status) = &mut self.status {
            let seats::Status { seats, withdrawn, .. } = *status.borrow_and_update();
            about.seats = Some(seats);
            about.withdrawn = Some(withdrawn);
            about.places = Some(true);
        }
        about.posture = self.posture.as_mut().map(|posture| posture.borrow_and_update().posture);
        about.draining = self.draining.as_mut().map(|draining| *draining.borrow_and_update());
        about.turns = self.turns.as_mut().map(|turns| *turns.borrow_and_update());
        about.turns_per_minute = self.activity.as_ref().map(Activity::turns_per_minute);
        if let Some((waits, changed)) = self.waits.as_ref().zip(self.waits_changed.as_mut()) {
            changed.mark_unchanged();
            about.waits = Some(waits.groups());
        }
        if let Some((keyring, changed)) = self.keyring.as_ref().zip(self.keys_changed.as_mut()) {
            changed.mark_unchanged();
            about.set_opens(keyring.opens());
        }
        about.faults = self.faults.as_mut().map(|all| faults::shared(&all.borrow_and_update()));
        self.known = about.clone();
        about
    }

    /// Whether it differs from what [`now`](About::now) returned last.
    fn differs(&mut self) -> bool {
        std::mem::take(&mut self.known) != self.now()
    }

    /// As [`now`](About::now), in the form for the store.
    fn stored(&mut self) -> Value {
        let mut about = self.now();
        self.keyring.iter().for_each(|keyring| keyring.seal_presence(&mut about));
        about.meta()
    }

    /// Waits until it may differ from what [`now`](About::now) returned last.
    async fn changed(&mut self, env: &Env) {
        let turns = async {
            env.sleep(COUNT_EVERY).await;
            // A rate falls without a signal.
            if matches!(self.known.turns_per_minute, None | Some(0)) {
                change(&mut self.turns).await;
            }
        };
        let waits = async {
            if let Some(at) = self.waits_at {
                env.sleep_until(at).await;
            }
            change(&mut self.waits_changed).await;
            self.waits_at = Some(env.now() + WAITS_EVERY);
        };
        tokio::select! {
            () = change(&mut self.servers) => {}
            () = change(&mut self.status) => {}
            () = change(&mut self.draining) => {}
            () = change(&mut self.posture) => {}
            () = change(&mut self.keys_changed) => {}
            () = change(&mut self.faults) => {}
            () = turns => {}
            () = waits => {}
        }
    }

    /// Keeps the record of a lease up to date.
    async fn follow<S: Store>(&mut self, env: &Env, lease: &Lease<S>) {
        loop {
            self.changed(env).await;
            // A posture is decided more often than it changes.
            if !self.differs() {
                continue;
            }
            while let Err(error) = lease.describe(self.stored()).await {
                tracing::debug!(%error, "presence_not_described");
                env.sleep(RETRY_MAX).await;
            }
            // The servers of a node start together, and one write shows them all.
            env.sleep(DESCRIBE_EVERY).await;
        }
    }
}

/// Waits for a change of a value, if it can change.
async fn change<T>(value: &mut Option<watch::Receiver<T>>) {
    let changed = match value {
        Some(value) => value.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending::<()>().await;
    }
}

/// Keeps the node in the fleet's list of nodes, until `leave`.
pub(crate) async fn stay_present<S: Store>(
    env: Env,
    fleet: Coordination<S>,
    mut about: About,
    present: watch::Sender<bool>,
    leave: oneshot::Receiver<()>,
) {
    let mut leave = pin!(leave);
    loop {
        let Some(lease) = unless(&mut leave, announce(&env, &fleet, &mut about)).await else { return };
        present.send_replace(true);
        tokio::select! {
            () = lease.lost() => {
                present.send_replace(false);
                tracing::warn!("presence_lost");
            }
            () = about.follow(&env, &lease) => unreachable!("it never ends"),
            _ = &mut leave => {
                if !matches!(env.within(env.now() + RELEASE_WITHIN, lease.release()).await, Ok(Ok(_))) {
                    tracing::debug!("presence_not_released");
                }
                return;
            }
        }
    }
}

async fn announce<S: Store>(env: &Env, fleet: &Coordination<S>, about: &mut About) -> Lease<S> {
    let mut look_at = env.now();
    let mut seen = None;
    loop {
        match fleet.announce(about.stored()).await {
            Ok(Acquire::Held(lease)) => {
                tracing::info!(node = fleet.node(), "presence_announced");
                return lease;
            }
            // After a crash, the lease of this node's earlier process has to end first. Only a living process renews it.
            Ok(Acquire::Refused(by)) => {
                if env.now() >= look_at
                    && let Ok(leases) = fleet.list("node").await
                {
                    let own = |lease: &LeaseView| lease.resource.name().strip_prefix("node:") == Some(fleet.node());
                    let deadline = leases.into_iter().find(own).map(|lease| lease.deadline);
                    if seen.is_some() && deadline > seen {
                        tracing::error!(node = fleet.node(), %by, "node_id_in_use");
                    }
                    look_at = env.now() + fleet.lease_ttl() / 2;
                    seen = deadline;
                }
            }
            Err(error) => tracing::warn!(%error, "presence_unknown"),
        }
        env.sleep(RETRY_MAX / 4 + env.jitter(RETRY_MAX / 4)).await;
    }
}

#[cfg(test)]
mod tests {
    use engine::coordination;
    use engine::store::faulty::{Fault, Faulty};
    use engine::store::memory::Memory;
    use engine::tasks;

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
        let mut about = About { activity: Some(activity.clone()), ..About::default() };
        for _ in 0..200 {
            env.sleep(Duration::from_millis(500)).await;
            activity.complete();
        }
        let mut rates = vec![about.now().turns_per_minute];
        while rates.len() < 9 && env.within(env.now() + 9 * COUNT_EVERY, about.changed(&env)).await.is_ok() {
            rates.push(about.now().turns_per_minute);
        }
        assert_eq!(rates, [120, 90, 60, 30, 0].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn presence_that_is_lost_is_announced_again_and_released_at_the_end() {
        let env = Env::seeded(1);
        let store = Faulty::new(Memory::new(env.clone()), env.clone(), |_| Fault::None);
        let options = coordination::Options {
            node: Some("n1".to_owned()),
            prefix: "t".to_owned(),
            replicas: 1,
            lease_ttl: Duration::from_secs(45),
        };
        let fleet = Coordination::open(env.clone(), &store, options).await.unwrap();
        let servers = watch::Sender::<Rows>::default();
        let about = About { servers: Some(servers.subscribe()), ..About::default() };
        let (leave, left) = oneshot::channel();
        let known = watch::Sender::new(false);
        let presence = tasks::spawn(stay_present(env.clone(), fleet.clone(), about, known.clone(), left));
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
        presence.join().await;
        present(0).await;
    }
}
