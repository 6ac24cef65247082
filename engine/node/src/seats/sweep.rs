//! The sweep of a seat host: which nodes are live, and which seats it gives up.
//!
//! A sweep reads the names of the live nodes, in one request. It lists the nodes only for a name that it has not heard of. An
//! unknown answer changes nothing. Uses `share`. Tests: `seats/tests.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use coordproto::placement::{Node, SEATS};
use coordproto::presence::Presence;
use engine::Error;
use engine::env::Instant;
use engine::lease::LeaseView;
use engine::store::Store;

use super::End;
use super::host::{Event, Host};
use super::messages::{Confirmation, Message};
use super::share::Plan;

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

/// From how many nodes on the heartbeats of their watches cost more than the write that aligns them, and how often it is made.
const ALIGN_FROM: usize = 8;
const ALIGN_EVERY: Duration = Duration::from_secs(14);

/// How many seats above its share a node gives up in one sweep. Their turns end first.
const GIVE_BACKS: usize = 50;

/// The wait of a node that has entered the fleet's list.
#[derive(Clone, Copy)]
pub(super) struct Settling {
    since: Instant,
    ends: Instant,
}

impl<S: Store> Host<S> {
    /// Chooses the second of this node's regular sweeps. Those of a fleet must not all come at once.
    pub(super) fn spread_sweeps(&mut self) {
        let env = &self.deps.env;
        self.regular_sweep_at = env.now() + self.fleet.bursts().align(SWEEP_EVERY - env.jitter(SWEEP_EVERY));
    }

    pub(super) fn may_sweep(&self) -> bool {
        !self.is_sweeping && !self.is_draining()
    }

    /// Starts a sweep if it is time.
    pub(super) fn sweep(&mut self) {
        let now = self.deps.env.now();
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
        self.heard.retain(|_, until| now < *until);
        self.is_sweeping = true;
        let fleet = self.fleet.clone();
        self.work.push(Box::pin(async move { Event::Names(fleet.names("node").await) }));
    }

    pub(super) fn found_names(&mut self, names: Result<BTreeSet<String>, Error>) {
        self.is_sweeping = false;
        let names = match names {
            Ok(names) => names.iter().filter_map(|name| node_id(name)).collect::<BTreeSet<String>>(),
            Err(error) => return tracing::debug!(%error, "seat_sweep_skipped"),
        };
        let now = self.deps.env.now();
        let silence = now.since(std::mem::replace(&mut self.named_at, now));
        if silence > (self.fleet.lease_ttl() / 2).max(2 * SWEEP_EVERY) && self.names.len() > 1 {
            (self.settling, self.was_away) = (None, true);
            self.nodes_at = now;
            self.placer.forget();
        }
        let is_present = names.contains(self.fleet.node());
        // After an outage the other nodes enter the list at their next try. This one must not take their seats before.
        let wait = if self.was_away { SETTLE_MAX } else { SETTLE };
        self.was_away &= !is_present;
        self.settling = is_present.then(|| self.settling.unwrap_or_else(|| Settling { since: now, ends: now + wait }));
        self.keep_nodes(|id, _| names.contains(id));
        self.names = names;
        if let Some(ends) = self.fleet.first_presence_ends() {
            self.sweep_at = self
                .sweep_at
                .min(ends.max(now) + AFTER_AN_END + self.deps.env.jitter(AFTER_AN_END / 10 * self.names.len() as u32));
        }
        if self.knows_all() && now < self.nodes_at {
            return self.balance();
        }
        self.is_sweeping = true;
        let fleet = self.fleet.clone();
        self.work.push(Box::pin(async move { Event::Nodes(fleet.list("node").await) }));
    }

    fn knows_all(&self) -> bool {
        self.names.iter().all(|id| self.nodes.contains_key(id))
    }

    pub(super) fn found_nodes(&mut self, nodes: Result<Vec<LeaseView>, Error>) {
        self.is_sweeping = false;
        // Nodes that started together must not keep listing together.
        let usual = LIST_EVERY * 3 / 4 + self.deps.env.jitter(LIST_EVERY / 2);
        let leases = match nodes {
            Ok(leases) => leases,
            Err(error) => {
                tracing::debug!(%error, "seat_sweep_skipped");
                // The listing was only a check, and the names are enough for this sweep.
                if self.has_listed && self.knows_all() {
                    self.nodes_at = self.deps.env.now() + usual;
                    self.balance();
                }
                return;
            }
        };
        let (mut listed, mut has_new) = (BTreeSet::new(), false);
        for lease in leases {
            let Some(id) = node_id(lease.resource.name()) else { continue };
            has_new |= !self.nodes.contains_key(&id);
            if !self.heard.contains_key(&id) {
                let about = Presence::read(lease.meta.as_ref());
                self.learn(id.clone(), about.placement(), about.places == Some(true));
            }
            listed.insert(id);
        }
        // The index names an ended lease for a TTL. A node that has left in order stays known, or each sweep would list again.
        self.keep_nodes(|id, node| listed.contains(id) || node.withdrawn);
        self.has_listed = true;
        // A new node may say something else a moment later, and its message may have come before this node listened.
        self.nodes_at = self.deps.env.now() + if has_new { SWEEP_EVERY } else { usual };
        self.balance();
    }

    /// Drops the nodes that are gone. One that has just spoken may be newer than the store's answer.
    fn keep_nodes(&mut self, stays: impl Fn(&str, &Node) -> bool) {
        let is_gone =
            |id: &String, node: &mut Node| id != self.fleet.node() && !stays(id, node) && !self.heard.contains_key(id);
        for (id, _) in self.nodes.extract_if(.., is_gone) {
            self.placer.node_gone(&id);
            self.placers.remove(&id);
            self.reports.passed.remove(&id);
        }
        self.place();
    }

    /// Notes what a node says about itself. Returns whether it takes seats from now on.
    fn learn(&mut self, id: String, node: Node, places: bool) -> bool {
        let takes_seats = id != self.fleet.node() && !node.withdrawn;
        if node.withdrawn && id != self.fleet.node() {
            self.placer.node_withdrawn(&id);
        }
        if places {
            self.placers.insert(id.clone());
        } else {
            self.placers.remove(&id);
        }
        // One that restarts quickly stays in the list, and only withdraws meanwhile.
        let joins = self.nodes.insert(id, node).is_none_or(|known| known.withdrawn) && takes_seats;
        if joins {
            self.give_at = self.deps.env.now() + SETTLE;
            self.forget_plan();
        }
        joins
    }

    /// Whether one of the last two sweeps had an answer.
    pub(super) fn reaches_store(&self) -> bool {
        self.deps.env.now().since(self.named_at) <= 2 * SWEEP_EVERY && self.fleet.broadcast().is_connected()
    }

    /// Gives up seats above this node's share, or asks for more.
    fn balance(&mut self) {
        let now = self.deps.env.now();
        let may_give = now >= self.give_at;
        self.give_up(if may_give { GIVE_BACKS } else { 0 });
        if !may_give {
            self.sweep_at = self.sweep_at.min(self.give_at);
        }
        if !self.has_settled() {
            self.forget_plan();
            let ends = self.settling.map(|settling| settling.ends);
            self.sweep_at = self.sweep_at.min(ends.unwrap_or(self.tick_at));
            // A node that started a moment earlier was listed as withdrawn. The shares need its current presence.
            self.nodes_at = self.nodes_at.min(ends.unwrap_or(self.nodes_at));
            return;
        }
        self.align_watches();
        self.resume_claims();
        self.report();
    }

    /// In a large fleet, the first node that takes seats aligns the heartbeats of all watches of the pauses.
    fn align_watches(&mut self) {
        let (now, nodes) = (self.deps.env.now(), &self.nodes);
        let first = nodes.iter().find(|(_, node)| node.roles.contains(SEATS) && !node.withdrawn);
        if now < self.align_at || nodes.len() < ALIGN_FROM || first.is_none_or(|(id, _)| id != self.fleet.node()) {
            return;
        }
        self.align_at = now + ALIGN_EVERY;
        let fleet = self.fleet.clone();
        self.work
            .push(Box::pin(async move { Event::Aligned(fleet.pauses().align_watches().await.map_err(Error::from)) }));
    }

    pub(super) fn has_settled(&self) -> bool {
        self.settling.is_some_and(|settling| self.deps.env.now() >= settling.ends)
    }

    /// What this node says about itself.
    pub(super) fn own_node(&self) -> Node {
        Node { withdrawn: self.is_withdrawn(), seats: Some(self.seats_and_claims()), ..self.options.about.clone() }
    }

    /// What this node lacks and gives up. Nothing while the company or the nodes are unknown.
    pub(super) fn plan(&mut self) -> Plan {
        // This node counts also while its presence is missing.
        self.nodes.insert(self.fleet.node().to_owned(), self.own_node());
        let groups = self.groups.as_ref().filter(|_| self.has_listed);
        groups.map(|groups| groups.plan(&self.nodes, self.fleet.node(), &self.handles())).unwrap_or_default()
    }

    /// Ends the seats that this node may not hold, and some above its share.
    pub(super) fn give_up(&mut self, surplus: usize) {
        let Plan { leave, surplus: above, .. } = self.plan();
        // A node that cannot apply the company stops its turns: they follow the old one.
        let end = if self.admits_work() { End::Voluntary } else { End::Fenced };
        let ends = leave.into_iter().map(|seat| (seat, end));
        for (handle, end) in ends.chain(above.into_iter().take(surplus).map(|seat| (seat, End::Moved))) {
            if let Some(held) = self.seats.get(&handle) {
                held.seat.0.end(end);
            }
        }
    }

    /// Takes note of a message, and returns the answer to a question.
    pub(super) fn hear(&mut self, message: Message) -> Option<Confirmation> {
        match message {
            Message::Node { id, .. } if id == self.fleet.node() => {}
            Message::Node { id, node, places } => self.hear_of(id, node, places),
            // These nodes also report it.
            Message::Released { node, .. } if node == self.fleet.node() || self.placers.contains(&node) => {}
            Message::Released { node, seat, withdrawn } => {
                self.placer.note(&node, &[seat], false);
                self.place();
                if let Some(known) = self.nodes.get(&node).filter(|known| withdrawn && !known.withdrawn).cloned() {
                    self.hear_of(node, Node { withdrawn, ..known }, false);
                }
            }
            Message::Report(report) => self.take_report(report),
            Message::Offer(offer) => self.take_offer(offer),
            Message::Paused { seat, turn_stopped } => {
                let (held, _) = &self.seats.get(&seat)?.seat;
                let confirmation = Confirmation { node: self.fleet.node().to_owned(), has_turn: held.state().has_turn };
                return self.pauses.follow_one(&seat, turn_stopped).then_some(confirmation);
            }
        }
        None
    }

    /// Takes note of a node's message about itself. It may change the shares and the placer.
    fn hear_of(&mut self, id: String, node: Node, places: bool) {
        let now = self.deps.env.now();
        let is_same = |known: &Node| *known == Node { seats: known.seats, ..node.clone() };
        if self.nodes.get(&id).is_some_and(is_same) && self.placers.contains(&id) == places {
            return;
        }
        self.heard.insert(id.clone(), now + SWEEP_EVERY);
        self.reports.passed.remove(&id);
        if self.learn(id, node, places) {
            self.sweep_at = self.sweep_at.min(if self.is_withdrawn() { self.tick_at } else { self.give_at });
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
