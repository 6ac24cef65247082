//! One round of questions to the fleet's store, as any client may ask them. An external NATS allows no others.
//!
//! Uses [`crate::plane`] and `nodes`. Tests: `engine/node/tests/faults.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::fault::Kind;
use engine::env::Instant;

use super::broker::buckets;
use super::findings::{A_CATCH_UP, AN_ELECTION, BRIEFLY, Round};
use super::nodes::Nodes;
use super::{Joined, Options};
use crate::plane::{Plane, on};

/// How old the names of the nodes may be. The seat host reads them every 5 s, so they cost no request.
const NAMES_WITHIN: Duration = Duration::from_secs(6);
/// How many nodes list the others: those with the first ids. Every further one would repeat them.
const WATCHERS: usize = 2;
/// How often they read the replicas of an external NATS, in lease TTLs. It costs one request for each bucket.
const REPLICAS_EVERY: u32 = 3;

/// What a node remembers between two rounds.
#[derive(Default)]
pub(super) struct Watch {
    was_present: bool,
    nodes: Nodes,
    /// When all replicas were last seen current, and how often the connection had failed until then.
    replicas_sound: Option<(Instant, u64)>,
}

impl Watch {
    pub(super) async fn look(&mut self, options: &Options, joined: &Joined, round: &mut Round) {
        let Joined { plane, local, present } = joined;
        if let Some(fault) = local.fault() {
            round.found(Kind::Database, "", Duration::ZERO, fault.to_string());
        }
        let is_external = options.members.is_empty();
        let mut unknown = vec![Kind::NodeSilent];
        unknown.extend([Kind::MemberUnreachable, Kind::ReplicaBehind].into_iter().filter(|_| is_external));
        if !plane.broadcast().is_connected() {
            round.found(Kind::BrokerDown, "", BRIEFLY, "the node has no connection to a broker, and keeps trying");
            return round.unknown(unknown);
        }
        let is_present = *present.borrow();
        self.was_present |= is_present;
        if self.was_present && !is_present {
            round.found(Kind::NoQuorum, "", AN_ELECTION, "the brokers do not store the node's presence");
        }
        if let Err(error) = self.look_at_fleet(options, plane, round).await {
            round.found(Kind::NoQuorum, "", AN_ELECTION, format!("the brokers do not answer: {error}"));
            round.unknown(unknown);
        }
    }

    async fn look_at_fleet(
        &mut self,
        options: &Options,
        plane: &Plane,
        round: &mut Round,
    ) -> Result<(), engine::Error> {
        let names = on!(plane, store => store.recent_names("node", NAMES_WITHIN).await)?;
        let own = format!("node:{}", options.node);
        let is_watcher = names.iter().take(WATCHERS).any(|name| *name == own);
        let has_peers = names.len() > 1 || options.members.len() > 1;
        if is_watcher && has_peers || self.nodes.remembers_any() {
            self.nodes.look(options, plane, round).await?;
        }
        let Plane::Nats(store) = plane else { return Ok(()) };
        let (now, failures) = (options.env.now(), plane.broadcast().losses() + plane.broadcast().timeouts());
        let is_recent = |(at, seen)| now.since(at) < store.lease_ttl() * REPLICAS_EVERY && seen == failures;
        if !options.members.is_empty() || !is_watcher || self.replicas_sound.is_some_and(is_recent) {
            return Ok(());
        }
        self.replicas_sound = None;
        let states = store.replicas().await?;
        let (mut away, mut behind) = (BTreeSet::new(), BTreeMap::<&str, Vec<&str>>::new());
        for (bucket, replica) in states.iter().flat_map(|(bucket, all)| all.iter().map(move |one| (bucket, one))) {
            if replica.offline {
                away.insert(&*replica.name);
            } else if !replica.current {
                behind.entry(&replica.name).or_default().push(bucket);
            }
        }
        self.replicas_sound = (away.is_empty() && behind.is_empty()).then_some((now, failures));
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
