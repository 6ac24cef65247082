//! One round of questions to the fleet's store, as any client may ask them. An external NATS allows no others.
//!
//! Uses [`crewlet_state::fleet_store`], `nodes` and `roles`. Tests: `engine/node/tests/node/faults.rs`, `engine/node/src/tests/seats/rest.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::jetstream::info::ReplicaState;
use coordproto::key::Key;
use coordproto::record::hints::is_transient;
use coordproto::slot::LEASES;
use crewlet_state::fleet_store::ask::Topic;
use crewlet_state::fleet_store::{FleetStore, NAMES_WITHIN, is_node, node_of};
use crewlet_state::observe::faults::READS;
use engine::Priority;
use engine::store::{Bucket, SendReply, WriteContent};
use futures_util::future::{OptionFuture, join};
use nodeproto::cluster::READERS;
use nodeproto::fault::Kind;

use super::broker::buckets;
use super::findings::{A_CATCH_UP, AN_ELECTION, BRIEFLY, Round};
use super::nodes::Nodes;
use super::pulse::Pulse;
use super::roles::Roles;
use super::{Joined, Options};

/// How many nodes list the others: those with the first ids. Every further one would repeat them.
const WATCHERS: usize = 2;

/// How long only this node fails to read before it acts. The answer of another node is up to one round old. Reads
/// that time out get five times as long, because moving seats would add to an overload.
const ALONE_FOR: Duration = Duration::from_secs(25);

/// What a node remembers between two rounds.
#[derive(Default)]
pub(super) struct Watch {
    was_present: bool,
    /// Whether the last round's read of the nodes failed.
    has_failed: bool,
    nodes: Nodes,
    roles: Roles,
    is_watcher: bool,
    /// Whether each presence that this node has read is a library program's, by id.
    is_program: BTreeMap<String, bool>,
    /// The number of rounds that have read one bucket's replicas.
    turn: usize,
    /// Whether all replicas of an external NATS were current when they were last read together.
    replicas_sound: bool,
}

impl Watch {
    /// Whether this node watches the other nodes.
    pub(super) fn is_watcher(&self) -> bool {
        self.is_watcher
    }

    /// Returns whether the node has read the store.
    pub(super) async fn look(&mut self, options: &Options, joined: &Joined, pulse: &Pulse, round: &mut Round) -> bool {
        let Joined { fleet_store, local, present, runtime } = joined;
        if let Some(fault) = local.fault() {
            round.found(Kind::Database, "", Duration::ZERO, fault.to_string());
        }
        let is_external = options.members.is_empty();
        let mut unknown = vec![Kind::NodeSilent];
        unknown.extend([Kind::MemberUnreachable, Kind::ReplicaBehind].into_iter().filter(|_| is_external));
        if !fleet_store.broadcast().is_connected() {
            let hint = if is_external {
                ". If it logs an authorization violation, its login or join credential is revoked"
            } else {
                ""
            };
            round.found(
                Kind::BrokerDown,
                "",
                BRIEFLY,
                format!("the node has no connection to a broker, and keeps trying{hint}"),
            );
            self.roles.unknown();
            round.unknown(unknown);
            return false;
        }
        let is_present = *present.borrow();
        self.was_present |= is_present;
        // Busy brokers drop these reads first. A write tells them from brokers without a quorum.
        let write = OptionFuture::from(self.has_failed.then(|| Box::pin(write_to_leases(fleet_store))));
        let (looked, written) = join(self.look_at_fleet(options, fleet_store, pulse, round), write).await;
        let cause = match &looked {
            Err(engine::Error::Unknown(Unknown { cause, resource, .. })) if &**resource == "node" => Some(cause),
            Ok(()) | Err(_) => None,
        };
        self.has_failed = cause.is_some();
        let is_overloaded = fleet_store.is_overloaded()
            || cause == Some(&Cause::Timeout) && matches!(written, Some(Ok(SendReply::Stored(_))));
        if is_overloaded {
            let detail = "the brokers answer slowly, so the node takes less new work. Send less, or give them more CPU";
            round.found(Kind::Overloaded, "", BRIEFLY, detail);
        }
        if let Err(error) = &looked {
            // These requests yield to all others. Without a quorum, the node's presence ends too.
            if !is_overloaded {
                round.found(Kind::NoQuorum, "", AN_ELECTION, format!("the brokers do not answer: {error}"));
            }
            if self.has_failed
                && matches!(written, Some(Ok(SendReply::Stored(_))))
                && let Some(reader) = Box::pin(other_reader(options, fleet_store)).await
            {
                let detail = format!(
                    "this node cannot read the store, and {reader} can: {error}. It gives up its seats. Restart it"
                );
                round.found(Kind::BrokerDown, READS, if is_overloaded { ALONE_FOR * 5 } else { ALONE_FOR }, detail);
            }
            self.roles.unknown();
            round.unknown(unknown);
        }
        // The first finding gives the fault its detail, and a failed read names a cause, such as a lost bucket.
        if self.was_present && !is_present {
            round.found(Kind::NoQuorum, "", AN_ELECTION, "the brokers do not store the node's presence");
        }
        let has_integrations = runtime.current().is_some_and(|applied| !applied.company.integrations.is_empty());
        self.roles.raise(has_integrations, &options.faults);
        matches!(looked, Ok(()))
    }

    /// Leaves out the known programs. It reads each of the first presences once, because a program watches no node.
    async fn without_programs<'a>(
        &mut self,
        ids: BTreeSet<&'a str>,
        is_known_node: impl Fn(&str) -> bool,
        fleet_store: &FleetStore,
    ) -> Result<Vec<&'a str>, engine::Error> {
        self.is_program.retain(|id, _| ids.contains(id.as_str()) && !is_known_node(id));
        let mut nodes = Vec::new();
        // A client node usually has no metrics, and knows no members, so it watches only if no other node does.
        let (transient, named): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| is_transient(id));
        for id in named.into_iter().chain(transient) {
            if nodes.len() < WATCHERS
                && !is_known_node(id)
                && !self.is_program.contains_key(id)
                && let Some(lease) = fleet_store.holder(&format!("node:{id}")).await?
            {
                self.is_program.insert(id.to_owned(), !is_node(&lease));
            }
            if self.is_program.get(id) != Some(&true) {
                nodes.push(id);
            }
        }
        Ok(nodes)
    }

    async fn look_at_fleet(
        &mut self,
        options: &Options,
        fleet_store: &FleetStore,
        pulse: &Pulse,
        round: &mut Round,
    ) -> Result<(), engine::Error> {
        let names = fleet_store.recent_names("node", NAMES_WITHIN).await?;
        let ids = names.iter().filter_map(|name| name.strip_prefix("node:")).collect();
        let is_known_node = |id: &str| id == options.node || options.members.contains(id) || pulse.hears(id);
        let names = self.without_programs(ids, is_known_node, fleet_store).await?;
        self.is_watcher = names.iter().take(WATCHERS).any(|name| *name == options.node);
        let is_in_doubt = names.iter().any(|name| *name != options.node && !pulse.hears(name))
            || options.others().iter().any(|member| !names.contains(&member.as_str()));
        let checks_nodes = self.is_watcher && is_in_doubt || self.nodes.remembers_any();
        let Options { env, node, .. } = options;
        let checks_roles = self.is_watcher && self.roles.needs_listing(&names, |name| pulse.process(name), env.now());
        if checks_nodes || checks_roles {
            let (mut leases, lease_ttl) = (fleet_store.list("node").await?, fleet_store.lease_ttl());
            self.is_program.extend(leases.iter().map(|lease| (node_of(&lease.owner), !is_node(lease))));
            leases.retain(is_node);
            if self.is_watcher {
                self.roles.see(&leases, node, (env.now(), lease_ttl));
            }
            if checks_nodes {
                self.nodes.look(options, fleet_store, &leases, round).await?;
            }
        }
        if !names.contains(&node.as_str()) {
            self.roles.unknown();
        } else if !self.is_watcher {
            self.roles = Roles::default();
        }
        let Some(store) = fleet_store.nats() else { return Ok(()) };
        if !options.members.is_empty() || !self.is_watcher {
            return Ok(());
        }
        self.turn = self.turn.wrapping_add(1);
        let is_sound = |replica: &ReplicaState| replica.current && !replica.offline;
        if self.replicas_sound && store.replicas_in_turn(self.turn).await?.iter().all(is_sound) {
            return Ok(());
        }
        self.replicas_sound = false;
        let states = store.replicas().await?;
        let mut away = BTreeSet::new();
        let mut behind = BTreeMap::<&str, Vec<&str>>::new();
        for (bucket, replica) in states.iter().flat_map(|(bucket, all)| all.iter().map(move |one| (bucket, one))) {
            if replica.offline {
                away.insert(&*replica.name);
            } else if !replica.current {
                behind.entry(&replica.name).or_default().push(bucket);
            }
        }
        self.replicas_sound = away.is_empty() && behind.is_empty();
        for server in &away {
            round.found(Kind::MemberUnreachable, server, BRIEFLY, format!("the NATS server {server} is offline"));
        }
        for (server, streams) in behind.into_iter().filter(|(server, _)| !away.contains(server)) {
            // For minutes, NATS shows a server that has crashed as behind.
            let detail = format!("the NATS server {server} is away, or lacks records of {}", buckets(&streams));
            round.found(Kind::ReplicaBehind, server, A_CATCH_UP, detail);
        }
        Ok(())
    }
}

/// Another node that has read the store in its last round. `None` is unknown.
async fn other_reader(options: &Options, fleet_store: &FleetStore) -> Option<String> {
    Topic(&options.env, fleet_store.broadcast(), READERS).ask_one(Bytes::new(), super::SUSPECT_EVERY).await
}

/// Sends one write without an effect to the bucket of the leases.
async fn write_to_leases(fleet_store: &FleetStore) -> Result<SendReply, coordproto::answer::Error> {
    {
        let leases = fleet_store.bucket(&LEASES);
        Priority::Renewal
            .run(leases.send(&Key::barrier(), WriteContent::Value(Bytes::new()), None, leases.deadline()))
            .await
    }
}
