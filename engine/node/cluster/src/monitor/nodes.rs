//! Which nodes have stopped renewing their presence.
//!
//! Times are on the broker's clock, which also ends the leases. Uses [`crewlet_state::fleet_store`]. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::record::hints::is_transient;
use crewlet_state::fleet_store::{FleetStore, node_of, nodes_of};
use engine::env::Instant;
use engine::lease::LeaseView;
use jiff::Timestamp;
use nodeproto::fault::Kind;

use super::Options;
use super::findings::Round;

/// How long a silent node that is no member stays named after its presence has ended. An operator may have removed it.
const REMEMBERED: Duration = Duration::from_secs(10 * 60);

/// How long a node has not renewed its presence, if it has missed a renewal. One is due after each third of the TTL.
pub fn silence(lease: &LeaseView, lease_ttl: Duration, clock: Timestamp) -> Option<Duration> {
    let left = Duration::try_from(clock.duration_until(lease.deadline)).unwrap_or_default();
    Some(lease_ttl.saturating_sub(left)).filter(|silence| *silence > lease_ttl / 2)
}

/// What a node remembers between two listings.
#[derive(Default)]
pub(super) struct Nodes {
    /// When each silent node outside this node's list of members was last listed, and whether other nodes had it as a member.
    silent: BTreeMap<String, (Instant, bool)>,
}

impl Nodes {
    pub(super) fn remembers_any(&self) -> bool {
        !self.silent.is_empty()
    }

    pub(super) async fn look(
        &mut self,
        options: &Options,
        fleet_store: &FleetStore,
        leases: &[LeaseView],
        round: &mut Round,
    ) -> Result<(), engine::Error> {
        let env = &options.env;
        let lease_ttl = fleet_store.lease_ttl();
        // The broker's clock costs another listing, so an estimate comes first. It is never before the newest renewal.
        let renewed = leases.iter().filter_map(|lease| lease.deadline.checked_sub(lease_ttl).ok()).max();
        let mut clock = env.wall().max(renewed.unwrap_or(Timestamp::MIN));
        if leases.iter().any(|lease| silence(lease, lease_ttl, clock).is_some()) {
            let asked = env.now();
            let later = fleet_store.status().fleet().await?.clock;
            clock = later.checked_sub(env.now().since(asked)).unwrap_or(later);
        }

        // A client node has no list of members. It learns from the others that one was retired.
        let members = BTreeSet::from_iter(nodes_of(leases).into_values().flat_map(|about| about.brokers).flatten());
        let mut present = BTreeSet::new();
        for lease in leases {
            let node = node_of(&lease.owner);
            self.silent.remove(&node);
            if node != options.node && silence(lease, lease_ttl, clock).is_some() {
                let detail = format!("{node} has stopped renewing its presence. Check its process and its host");
                round.found(Kind::NodeSilent, &node, Duration::ZERO, detail);
                // A transient id never returns.
                if !options.members.contains(&node) && !is_transient(&node) {
                    self.silent.insert(node.clone(), (env.now(), members.contains(&node)));
                }
            }
            present.insert(node);
        }
        self.silent.retain(|node, (listed, was_member)| {
            env.now().since(*listed) < REMEMBERED && (!*was_member || members.contains(node))
        });
        let detail = |node: &str| format!("{node} is not in the fleet's list of nodes. Check its process and its host");
        for node in self.silent.keys().filter(|node| !present.contains(*node)) {
            round.found(Kind::NodeSilent, node, Duration::ZERO, detail(node));
        }
        for member in options.others().difference(&present) {
            round.found(Kind::NodeSilent, member, lease_ttl / 2, detail(member));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use coordproto::key::Resource;

    use super::*;

    #[test]
    fn node_is_silent_after_half_a_lease_ttl() {
        let lease = LeaseView {
            resource: Resource::parse("node:n1").unwrap(),
            owner: "n1".to_owned(),
            epoch: 1,
            deadline: Timestamp::from_second(45).unwrap(),
            protocol: 1,
            meta: None,
            acquired_at: None,
            revision: 1,
        };
        let at = |second| silence(&lease, Duration::from_secs(45), Timestamp::from_second(second).unwrap());
        assert_eq!([-5, 15, 22, 33].map(at), [None, None, None, Some(Duration::from_secs(33))]);
    }
}
