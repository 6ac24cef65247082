//! The sweep of a balancer: which nodes are live, and which seats it gives up.
//!
//! A sweep reads the names of the live nodes, in one request. It lists the nodes only for a name that it has not heard of. An
//! unknown answer changes nothing. Uses `share`. Tests: `engine/node/src/seats/tests.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::coordination::Error;
use crate::env::Instant;
use crate::lease::LeaseView;
use crate::store::Store;
use coordproto::placement::{Node, SEATS};
use coordproto::presence::Presence;

use super::messages::Message;
use super::share::Plan;
use super::{BackgroundResult, Balancer, Recall, Workload};

/// The longest time between two sweeps.
pub(super) const SWEEP_EVERY: Duration = Duration::from_secs(5);

/// With bound seats, a sweep also follows this long after a presence may have ended. Every ten nodes spread it by as much.
const AFTER_AN_END: Duration = Duration::from_millis(500);

/// How often a node lists the nodes although it knows all their names, on average. A message may be lost.
const LIST_EVERY: Duration = Duration::from_secs(60);

/// How long a node is in the fleet's list before it claims seats. Nodes that start together then know each other, and take their
/// shares at once.
const SETTLE: Duration = Duration::from_secs(2);

/// While more nodes keep joining, it waits this long after each, and in all at most `SETTLE_MAX`.
const SETTLE_AFTER_JOIN: Duration = Duration::from_secs(1);
const SETTLE_MAX: Duration = Duration::from_secs(4);

/// The wait of a node that has entered the fleet's list.
#[derive(Clone, Copy)]
pub(super) struct Settling {
    since: Instant,
    ends: Instant,
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    /// Chooses the second of this node's regular sweeps. Those of a fleet must not all come at once.
    pub(super) fn spread_sweeps(&mut self) {
        let env = &self.env;
        self.regular_sweep_at = env.now() + self.fleet.bursts().align(SWEEP_EVERY - env.jitter(SWEEP_EVERY));
    }

    pub(super) fn may_sweep(&self) -> bool {
        !self.is_sweeping && !self.is_leaving
    }

    /// Starts a sweep if it is time.
    pub(super) fn sweep(&mut self) {
        let now = self.env.now();
        if now < self.sweep_at || !self.may_sweep() {
            return;
        }
        if now >= self.regular_sweep_at {
            self.regular_sweep_at = now + self.fleet.bursts().align(SWEEP_EVERY);
            self.recall_placers();
            self.announce();
        }
        self.sweep_at = self.regular_sweep_at;
        self.resting.retain(|_, until| now < *until);
        self.announced_until.retain(|_, until| now < *until);
        self.is_sweeping = true;
        let fleet = self.fleet.clone();
        self.background.push(Box::pin(async move { BackgroundResult::Names(fleet.names("node").await) }));
    }

    pub(super) fn found_names(&mut self, names: Result<BTreeSet<String>, Error>) {
        self.is_sweeping = false;
        let names = match names {
            Ok(names) => names.iter().filter_map(|name| node_id(name)).collect::<BTreeSet<String>>(),
            Err(error) => return tracing::debug!(%error, "seat_sweep_skipped"),
        };
        let now = self.env.now();
        let silence = now.since(std::mem::replace(&mut self.names_read_at, now));
        if silence > (self.fleet.lease_ttl() / 2).max(2 * SWEEP_EVERY) && self.present_nodes.len() > 1 {
            self.settling = None;
            self.store_was_away = true;
            self.relist_nodes_at = now;
            self.placer.forget();
        }
        let is_present = names.contains(self.fleet.node());
        // After an outage the other nodes enter the list at their next try. This one must not take their seats before.
        let wait = if self.store_was_away { SETTLE_MAX } else { SETTLE };
        self.store_was_away &= !is_present;
        self.settling = is_present.then(|| self.settling.unwrap_or_else(|| Settling { since: now, ends: now + wait }));
        self.keep_nodes(|id, _| names.contains(id));
        self.present_nodes = names;
        if let Some(ends) = self.fleet.first_presence_ends() {
            self.sweep_at = self.sweep_at.min(
                ends.max(now) + AFTER_AN_END + self.env.jitter(AFTER_AN_END / 10 * self.present_nodes.len() as u32),
            );
        }
        if self.knows_all() && now < self.relist_nodes_at {
            return self.balance();
        }
        self.is_sweeping = true;
        let fleet = self.fleet.clone();
        self.background.push(Box::pin(async move { BackgroundResult::Nodes(fleet.list("node").await) }));
    }

    fn knows_all(&self) -> bool {
        self.present_nodes.iter().all(|id| self.nodes.contains_key(id))
    }

    pub(super) fn found_nodes(&mut self, nodes: Result<Vec<LeaseView>, Error>) {
        self.is_sweeping = false;
        // Nodes that started together must not keep listing together.
        let usual = LIST_EVERY * 3 / 4 + self.env.jitter(LIST_EVERY / 2);
        let leases = match nodes {
            Ok(leases) => leases,
            Err(error) => {
                tracing::debug!(%error, "seat_sweep_skipped");
                // The listing was only a check, and the names are enough for this sweep.
                if self.has_listed && self.knows_all() {
                    self.relist_nodes_at = self.env.now() + usual;
                    self.balance();
                }
                return;
            }
        };
        let mut listed = BTreeSet::new();
        let mut has_new = false;
        for lease in leases {
            let Some(id) = node_id(lease.resource.name()) else { continue };
            has_new |= !self.nodes.contains_key(&id);
            if !self.announced_until.contains_key(&id) {
                self.learn(id.clone(), Presence::read(lease.meta.as_ref()).placement());
            }
            listed.insert(id);
        }
        // The index names an ended lease for a TTL. A node that has left in order stays known, or each sweep would list again.
        self.keep_nodes(|id, node| listed.contains(id) || node.withdrawn);
        self.has_listed = true;
        // A new node may say something else a moment later, and its message may have come before this node listened.
        self.relist_nodes_at = self.env.now() + if has_new { SWEEP_EVERY } else { usual };
        self.balance();
    }

    /// Drops the nodes that are gone. One that has just spoken may be newer than the store's answer.
    fn keep_nodes(&mut self, stays: impl Fn(&str, &Node) -> bool) {
        let is_gone = |id: &String, node: &mut Node| {
            id != self.fleet.node() && !stays(id, node) && !self.announced_until.contains_key(id)
        };
        for (id, _) in self.nodes.extract_if(.., is_gone) {
            self.placer.node_gone(&id);
            self.reports.passed.remove(&id);
        }
        self.place();
    }

    /// Notes what a node says about itself. Returns whether it takes seats from now on.
    fn learn(&mut self, id: String, node: Node) -> bool {
        let takes_seats = id != self.fleet.node() && !node.withdrawn;
        if node.withdrawn && id != self.fleet.node() {
            self.placer.node_withdrawn(&id);
        }
        // One that restarts quickly stays in the list, and only withdraws meanwhile.
        let joins = self.nodes.insert(id, node).is_none_or(|known| known.withdrawn) && takes_seats;
        if joins {
            self.give_surplus_at = self.env.now() + SETTLE;
            self.forget_plan();
        }
        joins
    }

    /// Whether one of the last two sweeps had an answer.
    pub(super) fn reaches_store(&self) -> bool {
        self.env.now().since(self.names_read_at) <= 2 * SWEEP_EVERY && self.fleet.broadcast().is_connected()
    }

    /// Gives up seats above this node's share, or asks for more.
    fn balance(&mut self) {
        let now = self.env.now();
        let may_give = now >= self.give_surplus_at;
        self.give_up(if may_give { self.options.recalls_per_sweep } else { 0 });
        if !may_give {
            self.sweep_at = self.sweep_at.min(self.give_surplus_at);
        }
        if !self.has_settled() {
            self.forget_plan();
            let ends = self.settling.map(|settling| settling.ends);
            self.sweep_at = self.sweep_at.min(ends.unwrap_or(self.tick_at));
            // A node that started a moment earlier was listed as withdrawn. The shares need its current presence.
            self.relist_nodes_at = self.relist_nodes_at.min(ends.unwrap_or(self.relist_nodes_at));
            return;
        }
        let first = self.nodes.iter().find(|(_, node)| node.roles.contains(SEATS) && !node.withdrawn);
        if first.is_some_and(|(id, _)| id == self.fleet.node()) {
            self.workload.swept_as_first(self.nodes.len());
        }
        self.resume_claims();
        self.report();
    }

    pub(super) fn has_settled(&self) -> bool {
        self.settling.is_some_and(|settling| self.env.now() >= settling.ends)
    }

    /// What this node says about itself.
    pub(super) fn own_node(&self) -> Node {
        Node { withdrawn: self.is_withdrawn, seats: Some(self.seats_and_claims()), ..self.options.about.clone() }
    }

    /// What this node lacks and gives up. Nothing while the catalog or the nodes are unknown.
    pub(super) fn plan(&mut self) -> Plan {
        // This node counts also while its presence is missing.
        self.nodes.insert(self.fleet.node().to_owned(), self.own_node());
        let groups = self.groups.as_ref().filter(|_| self.has_listed);
        groups.map(|groups| groups.plan(&self.nodes, self.fleet.node(), &self.handles())).unwrap_or_default()
    }

    /// Ends the seats that this node may not hold, and some above its share.
    pub(super) fn give_up(&mut self, surplus: usize) {
        let Plan { leave, surplus: above, .. } = self.plan();
        let excluded = leave.into_iter().map(|seat| (seat, Recall::Excluded));
        for (handle, why) in excluded.chain(above.into_iter().take(surplus).map(|seat| (seat, Recall::Surplus))) {
            if let Some(held) = self.seats.get(&handle) {
                self.workload.recall(&held.state, why);
            }
        }
    }

    /// Takes note of a message.
    pub(super) fn hear(&mut self, message: Message) {
        match message {
            Message::Node { id, .. } if id == self.fleet.node() => {}
            Message::Node { id, node } => self.hear_of(id, node),
            Message::Report(report) => self.take_report(report),
            Message::Offer(offer) => self.take_offer(offer),
        }
    }

    /// Takes note of a node's message about itself. It may change the shares and the placer.
    fn hear_of(&mut self, id: String, node: Node) {
        let now = self.env.now();
        let is_same = |known: &Node| *known == Node { seats: known.seats, ..node.clone() };
        if self.nodes.get(&id).is_some_and(is_same) {
            return;
        }
        self.announced_until.insert(id.clone(), now + SWEEP_EVERY);
        self.reports.passed.remove(&id);
        if self.learn(id, node) {
            self.sweep_at = self.sweep_at.min(if self.is_withdrawn { self.tick_at } else { self.give_surplus_at });
            if let Some(Settling { since, ends }) = self.settling.as_mut().filter(|settling| now < settling.ends) {
                *ends = (now + SETTLE_AFTER_JOIN).clamp(*ends, *since + SETTLE_MAX);
            }
        }
        self.report_at(now);
    }
}

/// The id of a node, from the name of its lease.
fn node_id(lease: &str) -> Option<String> {
    lease.strip_prefix("node:").map(str::to_owned)
}
