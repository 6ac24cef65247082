//! Watches the node's broker, its links and its fleet, and names what is wrong in [`Faults`].
//!
//! One round runs for each renewal of the leases, and more while something is suspect. `docs/internals/cluster.md` has the reasons. Uses
//! [`engine::broker`] and [`crewlet_state::fleet_store`]. Tests: `engine/node/tests/node/faults.rs`, and in `findings`, `nodes` and `roles`.

mod broker;
mod clocks;
mod findings;
mod fitness;
mod leaders;
pub mod links;
mod mesh;
pub mod nodes;
mod pulse;
mod refill;
mod replicas;
mod roles;
mod store;
mod suspicion;

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crewlet_state::applied::Runtime;
use crewlet_state::database::Database;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::fleet_store::ask::{Topic, json};
use crewlet_state::observe::faults::Faults;
use crewlet_state::support::race::unless;
use engine::broker::BrokerError;
use engine::env::Env;
use engine::tasks::{self, Task};
use nodeproto::cluster::READERS;
use nodeproto::fault::Kind;
use tokio::sync::watch;

use self::findings::{Round, Suspects};
use self::pulse::Pulse;
use self::suspicion::Suspicions;
use crate::broker::{
    Damage, DiskProbe, Joining, Membership, NodeBroker, NodeBrokerError, NodeSettings, RouteCertificates, ServerState,
    System, Troubles,
};

/// The longest time between two rounds.
const ROUND_EVERY: Duration = Duration::from_secs(15);
/// The time between two rounds while something is suspect.
const SUSPECT_EVERY: Duration = Duration::from_secs(2);

/// How long a bucket counts as faulty after it has refused a write.
const REFUSAL_NAMED_FOR: Duration = Duration::from_secs(60);

/// What the monitor needs from the start.
pub struct Options {
    pub env: Env,
    pub node: String,
    /// The nodes whose brokers keep the records. Empty with an external NATS.
    pub members: BTreeSet<String>,
    pub lease_ttl: Duration,
    pub faults: Faults,
}

/// The node's own broker.
#[derive(Clone)]
struct Own {
    system: System,
    membership: Membership,
    state: watch::Receiver<ServerState>,
    troubles: watch::Receiver<Troubles>,
    certificates: Option<RouteCertificates>,
    disk: DiskProbe,
    suspicions: Suspicions,
    started_with: Arc<(NodeSettings, Joining)>,
}

/// What a node has once it has joined its fleet.
#[derive(Clone)]
pub struct Joined {
    pub fleet_store: FleetStore,
    pub local: Database,
    /// Whether the node is in the fleet's list of nodes.
    pub present: watch::Receiver<bool>,
    pub runtime: Runtime,
}

/// The parts that exist so far. The monitor runs from the node's start, because a start can hang on a fault.
#[derive(Clone, Default)]
struct Parts {
    own: Option<Own>,
    joined: Option<Joined>,
}

/// The running monitor. It ends when this is dropped.
pub struct Monitor {
    env: Env,
    faults: Faults,
    parts: watch::Sender<Parts>,
    _task: Task<()>,
}

impl Monitor {
    pub fn start(options: Options) -> Monitor {
        let env = options.env.clone();
        let faults = options.faults.clone();
        let parts = watch::Sender::<Parts>::default();
        let known = parts.subscribe();
        let task = tasks::spawn(async move {
            let can_read = AtomicBool::new(false);
            let rounds = Box::pin(rounds(&options, known.clone(), &can_read));
            let answers = Box::pin(answer(&options, known.clone(), &can_read));
            tokio::join!(rounds, answers, Box::pin(name_troubles(&options, known)));
        });
        Monitor { env, faults, parts, _task: task }
    }

    /// Starts the node's own broker, and watches it. While its store is damaged, this names the damage and waits.
    pub async fn start_broker(
        &self,
        settings: &NodeSettings,
        joining: &Joining,
    ) -> Result<NodeBroker, NodeBrokerError> {
        self.parts.send_modify(|parts| parts.own = None);
        let joining = &mut joining.clone();
        joining.confirms_acceptance = !refill::other_members(settings).is_empty();
        let joining = &*joining;
        loop {
            let start = async {
                clocks::until_confirmed(&self.env, &self.faults, settings, joining).await?;
                NodeBroker::start_joining(settings.clone(), joining.clone(), self.env.clone()).await
            };
            match Box::pin(start).await {
                Err(NodeBrokerError::Damaged(damage)) => {
                    name_damage(&self.faults, Some(&damage));
                    Box::pin(refill::until_repaired(&self.env, (settings, joining), &damage)).await;
                }
                Err(error) => return Err(error),
                Ok(server) => {
                    if settings.cluster.as_ref().is_none_or(|cluster| cluster.peers.contains_key(&settings.name)) {
                        name_unverified_store(&self.faults, &server);
                    }
                    let own = Own {
                        system: server.system(),
                        membership: server.membership(),
                        state: server.state(),
                        troubles: server.troubles(),
                        certificates: server.certificates(),
                        disk: server.disk_probe(),
                        suspicions: Suspicions::new(&settings.name),
                        started_with: Arc::new((settings.clone(), joining.clone())),
                    };
                    self.parts.send_modify(|parts| parts.own = Some(own));
                    return Ok(server);
                }
            }
        }
    }

    /// Ends the watch of a broker, and stops it.
    pub async fn stop_broker(&self, server: NodeBroker) -> Result<(), BrokerError> {
        self.parts.send_modify(|parts| parts.own = None);
        server.stop().await
    }

    /// Watches the fleet and the node's database too.
    pub fn joined(&self, joined: Joined) {
        self.parts.send_modify(|parts| parts.joined = Some(joined));
    }
}

impl Options {
    /// The members that are not this node.
    fn others(&self) -> BTreeSet<String> {
        self.members.iter().filter(|member| **member != self.node).cloned().collect()
    }

    fn is_member(&self) -> bool {
        self.members.contains(&self.node)
    }
}

async fn rounds(options: &Options, parts: watch::Receiver<Parts>, can_read: &AtomicBool) {
    let mut mesh = mesh::Mesh::default();
    let env = &options.env;
    let mut suspects = Suspects::default();
    let mut store = store::Watch::default();
    let mut pulse = Pulse::default();
    let mut clocks = clocks::Watch::default();
    let mut replicas = replicas::Comparison::default();
    env.sleep(SUSPECT_EVERY).await;
    loop {
        let Parts { own, joined } = parts.borrow().clone();
        let [mut of_broker, mut of_store, mut of_clocks]: [Round; 3] = Default::default();
        let fleet_store = joined.as_ref().map(|joined| &joined.fleet_store);
        let broker = async { broker::look(options, own.as_ref()?, fleet_store, &pulse, &mut of_broker).await };
        let time = async {
            match fleet_store {
                Some(fleet_store) => clocks.look(options, own.as_ref(), fleet_store, &mut of_clocks).await,
                None => of_clocks.unknown([Kind::ClockOffset]),
            }
        };
        let in_mesh = own.as_ref().filter(|_| !options.is_member());
        let fleet = async {
            if let Some(joined) = &joined {
                let has_read = store.look(options, joined, &pulse, &mut of_store).await;
                can_read.store(has_read && !joined.fleet_store.is_overloaded(), Ordering::Relaxed);
                if let Some(own) = in_mesh.filter(|_| has_read)
                    && let Err(unknown) =
                        Box::pin(mesh.look(options, own, &joined.fleet_store, &pulse, &mut of_store)).await
                {
                    tracing::debug!(%unknown, "links_unknown");
                    of_store.unknown([Kind::RouteMissing]);
                }
            }
        };
        let (view, (), ()) = tokio::join!(Box::pin(broker), Box::pin(fleet), Box::pin(time));
        let mut round = of_broker.and(of_store).and(of_clocks);
        if let (Some(own), Some(fleet_store)) = (&own, fleet_store) {
            if options.members.len() > 1
                && options.is_member()
                && let Err(_unknown) = Box::pin(replicas.look(options, own, view.as_ref(), &mut round)).await
            {
                round.unknown([Kind::ReplicaDiffers]);
            }
            if view.is_some() {
                Box::pin(clocks.save_budgets(env, fleet_store)).await;
            }
        }
        if let Some(fleet_store) = fleet_store.filter(|_| options.members.len() > 1) {
            Box::pin(replicas::name_losses(&options.faults, fleet_store)).await;
        }
        // A broker that is down or cannot write explains why the store does not answer.
        if round.has(&Kind::BrokerDown) || own.as_ref().is_some_and(|own| own.troubles.borrow().write_error.is_some()) {
            round.excuse(&Kind::NoQuorum);
        }
        suspects.judge(round, env.now(), &options.faults);
        if let Some(fleet_store) = fleet_store.filter(|_| options.members.is_empty()) {
            name_refusals(&options.faults, fleet_store);
            name_old_server(&options.faults, fleet_store);
        }

        let lease_ttl = fleet_store.map_or(options.lease_ttl, |fleet_store| fleet_store.lease_ttl());
        let usual = ROUND_EVERY.min(lease_ttl / 3);
        // Only the members hurry to see a fault end. They are few.
        let hurries = suspects.has_unconfirmed() || options.is_member() && suspects.has_any();
        let wait = if hurries && !fleet_store.is_some_and(|fleet_store| fleet_store.is_overloaded()) {
            SUSPECT_EVERY.min(usual)
        } else {
            usual
        };
        if let Some(fleet_store) = fleet_store {
            pulse.beat(options, fleet_store, store.is_watcher() || in_mesh.is_some()).await;
        }
        pulse
            .listen(env, env.now() + fleet_store.map_or(wait, |fleet_store| fleet_store.bursts().align(wait)), usual)
            .await;
    }
}

/// Answers the questions about this node's reads and links. A member also compares its fitness.
async fn answer(options: &Options, mut parts: watch::Receiver<Parts>, can_read: &AtomicBool) {
    let parts = parts.wait_for(|parts| parts.joined.is_some()).await.map(|parts| parts.clone());
    let Ok(Parts { own, joined: Some(joined) }) = parts else { return };
    let broadcast = joined.fleet_store.broadcast();
    let links = async {
        if let Some(own) = own.filter(|_| options.is_member() && options.members.len() > 1) {
            tokio::join!(
                links::answer(options, &own.system, broadcast),
                Box::pin(fitness::run(options, &own, &joined.fleet_store))
            );
        }
    };
    let reader = |_| std::future::ready(can_read.load(Ordering::Relaxed).then(|| json(&options.node)));
    let reads =
        Topic(&options.env, broadcast, READERS).serve(reader, |unknown| tracing::debug!(%unknown, "links_unknown"));
    tokio::join!(links, reads, links::signal_losses(options, broadcast));
}

/// Names a write error or damage as soon as the broker's supervisor reports it. A damaged member is refilled.
async fn name_troubles(Options { env, faults, .. }: &Options, mut parts: watch::Receiver<Parts>) {
    loop {
        let own = parts.borrow_and_update().own.clone();
        let follow = async {
            if let Some(Own { mut troubles, started_with, .. }) = own {
                troubles.mark_changed();
                while troubles.changed().await.is_ok() {
                    let Troubles { write_error, damage, .. } = troubles.borrow_and_update().clone();
                    let advice = "Free space on its disk, or repair the disk. The node then restarts the broker";
                    let detail = |error| (String::new(), format!("the broker cannot write: {error}. {advice}"));
                    faults.set(Kind::Disk, write_error.map(detail));
                    name_damage(faults, damage.as_ref());
                    if let Some(damage) = &damage {
                        let repair = refill::until_repaired(env, (&started_with.0, &started_with.1), damage);
                        unless(troubles.clone().changed(), Box::pin(repair)).await;
                    }
                }
            }
            pending::<()>().await;
        };
        tokio::select! {
            () = follow => {}
            changed = parts.changed() => if changed.is_err() { return },
        }
    }
}

/// Names the buckets of an external NATS that refuse writes. An embedded broker has no limits, and reports its disk itself.
fn name_refusals(faults: &Faults, fleet_store: &FleetStore) {
    let advice = "Raise its size in stream.bucket_mib or the account's storage, or check the server's disk";
    let refused = fleet_store.broadcast().refused_writes(REFUSAL_NAMED_FOR).into_iter();
    faults.set(Kind::WriteRefused, refused.map(|(bucket, words)| (bucket, format!("{words}. {advice}"))));
}

/// Only the first connection refuses an old server. A reconnect can reach any other.
fn name_old_server(faults: &Faults, fleet_store: &FleetStore) {
    let old =
        fleet_store.broadcast().server_version().filter(|version| engine::broker::is_supported(version) != Some(true));
    let least = engine::broker::VERSION_MIN;
    let detail = || format!("the connected nats-server can lose acknowledged writes. Upgrade it to {least} or newer");
    faults.set(Kind::BrokerVersion, old.map(|version| (version, detail())));
}

fn name_unverified_store(faults: &Faults, server: &NodeBroker) {
    let detail = "the node does not know the files of this version of nats-server, so damage to them goes unseen, and a \
        cluster may not start after a power failure. Use nats-server 2.15, or upgrade Crewlet";
    faults.set(Kind::StoreUnverified, (!server.verifies_store()).then(|| (String::new(), detail.to_owned())));
}

fn name_damage(faults: &Faults, damage: Option<&Damage>) {
    let files = damage.into_iter().flat_map(|damage| {
        damage.files.iter().map(|(file, what)| (file.display().to_string(), format!("{what}. {}", damage.advice())))
    });
    faults.set(Kind::StoreDamaged, files);
}
