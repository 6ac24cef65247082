//! Names each role that no live node has, once that has lasted a lease TTL. A start or a restart takes less.
//!
//! The roles of a process never change, so one listing serves until the processes do. A fleet that lacks a role for good
//! therefore costs no request. Uses [`nodeproto::presence`]. Tests: in this file, and `engine/node/tests/node/together/roles.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use crewlet_state::fleet_store::{node_of, nodes_of};
use crewlet_state::observe::faults::Faults;
use engine::env::Instant;
use engine::lease::LeaseView;
use nodeproto::fault::Kind;
use nodeproto::presence::missing_roles;

/// What a watching node remembers between two listings.
#[derive(Default)]
pub(super) struct Roles {
    /// The process of each node in the last listing.
    processes: BTreeMap<String, String>,
    /// The missing roles that are no faults yet, and when each becomes one.
    suspects: BTreeMap<String, Instant>,
    /// The roles that have been missing for a lease TTL, each with its consequence.
    lasting: BTreeMap<String, String>,
}

impl Roles {
    /// Whether the last listing may be out of date, or has to be confirmed. `heard` gives the process that speaks for a node.
    pub(super) fn needs_listing<'a>(
        &self,
        names: &[&str],
        heard: impl Fn(&str) -> Option<&'a str>,
        now: Instant,
    ) -> bool {
        let is_same = |name: &&str| {
            self.processes.get(*name).is_some_and(|listed| heard(name).is_none_or(|process| process == listed))
        };
        names.len() != self.processes.len() || !names.iter().all(is_same) || self.suspects.values().any(|at| *at <= now)
    }

    /// Judges a complete listing of the nodes, as the node `own` sees it.
    pub(super) fn see(&mut self, leases: &[LeaseView], own: &str, (now, grace): (Instant, Duration)) {
        let nodes = nodes_of(leases);
        // After an outage of the store, the nodes return one after another.
        if !nodes.contains_key(own) {
            return self.unknown();
        }
        self.processes = leases.iter().map(|lease| (node_of(&lease.owner), lease.owner.clone())).collect();
        let Some(missing) = missing_roles(nodes.values()) else { return self.suspects.clear() };
        let earlier = std::mem::take(&mut self.suspects);
        let mut lasting = BTreeMap::new();
        for missing in missing {
            let due = earlier.get(&missing.role).copied().unwrap_or_else(|| now + grace);
            if self.lasting.contains_key(&missing.role) {
                lasting.insert(missing.role, missing.detail);
            } else if due <= now {
                tracing::info!(role = missing.role, "role_without_node");
                lasting.insert(missing.role, missing.detail);
            } else {
                self.suspects.insert(missing.role, due);
            }
        }
        self.lasting = lasting;
    }

    /// Raises a fault for each missing role that the fleet needs. A company without integrations needs no `ingress`.
    pub(super) fn raise(&self, has_integrations: bool, faults: &Faults) {
        let needed = self.lasting.iter().filter(|(role, _)| *role != "ingress" || has_integrations);
        faults.set(Kind::RoleMissing, needed.map(|(role, detail)| (role.clone(), detail.clone())));
    }

    /// The nodes are unknown. Faults stay, and a suspicion begins anew.
    pub(super) fn unknown(&mut self) {
        self.processes.clear();
        self.suspects.clear();
    }
}

#[cfg(test)]
mod tests {
    use coordproto::key::Resource;
    use engine::env::Env;
    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;

    const GRACE: Duration = Duration::from_secs(45);

    fn lease(process: &str, roles: Value) -> LeaseView {
        LeaseView {
            resource: Resource::parse(&format!("node:{}", node_of(process))).unwrap(),
            owner: process.to_owned(),
            epoch: 1,
            deadline: Timestamp::UNIX_EPOCH,
            protocol: 1,
            meta: Some(Value::from_iter([("roles", roles), ("company_version", json!(1))])),
            acquired_at: None,
            revision: 1,
        }
    }

    fn fleet() -> [LeaseView; 2] {
        [lease("n1:1", json!(["seats", "ingress", "data"])), lease("n2:1", json!(["workers"]))]
    }

    #[tokio::test(start_paused = true)]
    async fn role_is_named_only_after_it_was_known_to_be_missing_for_the_whole_grace() {
        let env = Env::seeded(1);
        let (faults, mut roles, began) = (Faults::new(env.clone()), Roles::default(), env.now());
        let mut named = |second: u64, leases: Option<&[LeaseView]>| {
            match leases {
                Some(leases) => roles.see(leases, "n1", (began + Duration::from_secs(second), GRACE)),
                None => roles.unknown(),
            }
            roles.raise(true, &faults);
            faults.all().into_iter().map(|fault| fault.subject).collect::<Vec<_>>().join(",")
        };
        let both = fleet();
        let (alone, without_own) = both.split_at(1);
        let unreadable = [both[0].clone(), lease("n2:2", json!({"workers": true}))];
        assert_eq!([named(0, Some(alone)), named(44, Some(alone)), named(45, Some(&both))], [""; 3], "a restart");
        assert_eq!([named(50, Some(alone)), named(60, None), named(95, Some(alone))], [""; 3], "an outage");
        assert_eq!([named(140, Some(without_own)), named(200, Some(without_own))], [""; 2]);
        assert_eq!([named(210, Some(&unreadable)), named(300, Some(&unreadable))], [""; 2]);
        assert_eq!([named(300, Some(alone)), named(345, Some(alone))], ["", "workers"]);
        assert_eq!([named(350, None), named(360, Some(alone))], ["workers"; 2], "unknown ends no fault");
        assert_eq!(named(370, Some(&both)), "");
    }

    #[tokio::test(start_paused = true)]
    async fn listing_is_needed_only_for_another_process_or_to_confirm() {
        let env = Env::seeded(1);
        let (faults, mut roles, now) = (Faults::new(env.clone()), Roles::default(), env.now());
        let same = |_: &str| Some("n1:1");
        assert!(roles.needs_listing(&["n1"], same, now));
        roles.see(&fleet()[..1], "n1", (now, GRACE));
        assert!(!roles.needs_listing(&["n1"], same, now + GRACE / 2));
        assert!(roles.needs_listing(&["n1"], same, now + GRACE));
        roles.see(&fleet()[..1], "n1", (now + GRACE, GRACE));
        roles.raise(true, &faults);
        assert_eq!(faults.all().len(), 1);
        assert!(!roles.needs_listing(&["n1"], same, now + GRACE * 100), "a lasting fault costs no request");
        assert!(roles.needs_listing(&["n1"], |_| Some("n1:2"), now), "a restart may change the roles");
        assert!(roles.needs_listing(&["n1", "n2"], |_| None, now));
    }

    #[tokio::test(start_paused = true)]
    async fn missing_ingress_is_a_fault_only_with_integrations() {
        let env = Env::seeded(1);
        let (faults, mut roles) = (Faults::new(env.clone()), Roles::default());
        roles.see(&[lease("n1:1", json!(["seats", "data"]))], "n1", (env.now(), Duration::ZERO));
        let raised = |has_integrations| {
            roles.raise(has_integrations, &faults);
            faults.all().into_iter().map(|fault| fault.subject).collect::<Vec<_>>().join(",")
        };
        assert_eq!([false, true, false].map(raised), ["workers", "ingress,workers", "workers"]);
    }
}
