//! Names a missing link between two brokers that are no members. No member passes their messages on.
//!
//! It sends no request while the node hears all others. Uses `pulse`. Tests: `engine/node/tests/node/faults/links.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crewlet_state::fleet_store::{FleetStore, NAMES_WITHIN, node_of};
use jiff::Timestamp;
use nodeproto::fault::Kind;
use nodeproto::presence::Presence;

use super::findings::Round;
use super::pulse::Pulse;
use super::{Options, Own, nodes};

/// What a node remembers between two rounds.
#[derive(Default)]
pub(super) struct Mesh {
    /// The deadline of each node's presence when its broker first gave no reply. A later one proves that it runs.
    unreached: BTreeMap<String, Timestamp>,
    /// The unheard presences that name no broker, such as those of library programs.
    without_broker: BTreeSet<String>,
}

impl Mesh {
    pub(super) async fn look(
        &mut self,
        options: &Options,
        own: &Own,
        fleet_store: &FleetStore,
        pulse: &Pulse,
        round: &mut Round,
    ) -> Result<(), engine::Error> {
        let names = fleet_store.recent_names("node", NAMES_WITHIN).await?;
        let ids = names.iter().filter_map(|name| name.strip_prefix("node:")).map(str::to_owned);
        let unheard = BTreeSet::from_iter(
            ids.filter(|id| *id != options.node && !options.members.contains(id) && !pulse.hears(id)),
        );
        self.unreached.retain(|id, _| unheard.contains(id));
        if unheard.is_subset(&self.without_broker) {
            return Ok(());
        }
        let mut leases = BTreeMap::from_iter(
            fleet_store.node_leases().await?.into_iter().map(|lease| (node_of(&lease.owner), lease)),
        );
        leases.retain(|id, lease| unheard.contains(id) && Presence::read(lease.meta.as_ref()).broker_address.is_some());
        let with_broker = leases.keys().cloned().collect();
        self.without_broker = &unheard - &with_broker;
        let lease_ttl = fleet_store.lease_ttl();
        let now = fleet_store.time(&options.env);
        for (id, is_reached) in own.system.reached(&with_broker).await? {
            let lease = &leases[&id];
            if is_reached || nodes::silence(lease, lease_ttl, now).is_some() {
                self.unreached.remove(&id);
            } else if *self.unreached.entry(id.clone()).or_insert(lease.deadline) < lease.deadline {
                let detail = format!(
                    "this broker has no link to {id}, which runs. Open the cluster port between them, or run them as client nodes"
                );
                round.found(Kind::RouteMissing, &id, Duration::ZERO, detail);
            }
        }
        Ok(())
    }
}
