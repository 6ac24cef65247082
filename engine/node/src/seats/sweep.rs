//! The sweep of a seat host: which nodes are live, which seats are free, and which it gives up.
//!
//! A sweep reads the names of the live nodes, in one request. It lists the nodes only if a name is new or gone, and the seats only
//! if this node lacks some of its share, and one may be free. An unknown answer changes nothing. Uses
//! [`coordproto::placement`]. Tests: `seats/tests.rs`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use coordproto::placement::{Fleet, Node, Own, Plan, SEATS};
use coordproto::presence::Presence;
use engine::Error;
use engine::env::Instant;
use engine::lease::LeaseView;
use engine::store::Store;

use super::End;
use super::host::{Event, Host, seat_of};
use super::work::{Confirmation, Message};

/// The longest time between two sweeps.
pub(super) const SWEEP_EVERY: Duration = Duration::from_secs(5);

/// How often a node lists the nodes although their names are the same, and the seats although the nodes' counts say that none is
/// free. A message may be lost.
const LIST_EVERY: Duration = Duration::from_secs(60);

/// The wait after a listing of the seats, as a multiple of its duration. Busy brokers then have time for claims and renewals.
const LISTING_WAIT: u32 = 20;
const LISTING_WAIT_MAX: Duration = Duration::from_secs(10);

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

/// How long a node collects the seats that others give up, for each node of the fleet. It then chooses among many, and few nodes
/// want the same one.
pub(super) const COLLECT: Duration = Duration::from_millis(10);
const COLLECT_MAX: Duration = Duration::from_millis(500);

/// The wait of a node that has entered the fleet's list.
#[derive(Clone, Copy)]
pub(super) struct Settling {
    since: Instant,
    ends: Instant,
}

impl<S: Store> Host<S> {
    /// Chooses the second of this node's regular sweeps. After a node has died, the others must not all list the seats at once.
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
        }
        self.sweep_at = self.regular_sweep_at;
        self.resting.retain(|_, until| now < *until);
        self.heard.retain(|_, (_, until)| now < *until);
        self.is_sweeping = true;
        let fleet = self.fleet.clone();
        self.work.push(Box::pin(async move { Event::Names(fleet.names("node").await) }));
    }

    pub(super) fn found_names(&mut self, names: Result<BTreeSet<String>, Error>) {
        self.is_sweeping = false;
        let names = match names {
            Ok(names) => names,
            Err(error) => return tracing::debug!(%error, "seat_sweep_skipped"),
        };
        let now = self.deps.env.now();
        let silence = now.since(std::mem::replace(&mut self.named_at, now));
        if silence > (self.fleet.lease_ttl() / 2).max(2 * SWEEP_EVERY) && self.names.len() > 1 {
            (self.settling, self.was_away) = (None, true);
        }
        let is_present = names.contains(&format!("node:{}", self.fleet.node()));
        // After an outage the other nodes enter the list at their next try. This one must not take their seats before.
        let wait = if self.was_away { SETTLE_MAX } else { SETTLE };
        self.was_away &= !is_present;
        self.settling = is_present.then(|| self.settling.unwrap_or_else(|| Settling { since: now, ends: now + wait }));
        if names == self.names && now < self.nodes_at {
            return self.balance();
        }
        self.is_sweeping = true;
        let fleet = self.fleet.clone();
        self.work.push(Box::pin(async move { Event::Nodes(fleet.list("node").await) }));
    }

    pub(super) fn found_nodes(&mut self, nodes: Result<Vec<LeaseView>, Error>) {
        self.is_sweeping = false;
        let leases = match nodes {
            Ok(leases) => leases,
            Err(error) => return tracing::debug!(%error, "seat_sweep_skipped"),
        };
        // The index also names claims under way and ended leases. While it has one, each sweep lists the nodes.
        let names = leases.iter().map(|lease| lease.resource.name().to_owned()).collect();
        let node = |lease: LeaseView| {
            let id = lease.resource.name().strip_prefix("node:")?.to_owned();
            let listed = Presence::read(lease.meta.as_ref()).placement();
            let node = self.heard.get(&id).map_or(listed, |(heard, _)| heard.clone());
            Some((id, node))
        };
        let nodes: BTreeMap<String, Node> = leases.into_iter().filter_map(node).collect();
        let now = self.deps.env.now();
        if nodes.iter().any(|(id, node)| self.joins(id, node)) {
            self.give_at = now + SETTLE;
            self.claims.forget_plan();
        }
        // A new node may say something else a moment later, and its message may have come before this node listened.
        let next = if names == self.names { LIST_EVERY } else { SWEEP_EVERY };
        if !self.names.is_subset(&names) {
            // The seats of a node that is gone must not wait.
            self.may_list_at = now;
        }
        (self.nodes, self.names, self.nodes_at) = (Some(nodes), names, now + next);
        self.balance();
    }

    /// Gives up seats above this node's share, or looks for free ones.
    fn balance(&mut self) {
        let now = self.deps.env.now();
        let may_give = now >= self.give_at;
        let room = self.give_up(if may_give { GIVE_BACKS } else { 0 });
        if !may_give {
            self.sweep_at = self.sweep_at.min(self.give_at);
        }
        if !self.has_settled() {
            let ends = self.settling.map(|settling| settling.ends);
            self.sweep_at = self.sweep_at.min(ends.unwrap_or(self.tick_at));
            // A node that started a moment earlier was listed as withdrawn. The shares need its current presence.
            self.nodes_at = self.nodes_at.min(ends.unwrap_or(self.nodes_at));
            return;
        }
        self.align_watches();
        // First it claims what the last listing found. In a large fleet, a listing costs more than many claims.
        if room == 0 || !self.claims.under_way.is_empty() || now < self.may_list_at || self.is_draining() {
            return;
        }
        if now >= self.list_at || self.with_fleet(|fleet, _| fleet.may_have_free()) == Some(true) {
            (self.listed_at, self.list_at) = (now, now + LIST_EVERY);
            self.is_sweeping = true;
            // Seats that are released from now on are added.
            self.free.clear();
            let fleet = self.fleet.clone();
            self.work.push(Box::pin(async move { Event::Seats(fleet.list("seat").await) }));
        }
    }

    /// In a large fleet, the first node that takes seats aligns the heartbeats of all watches of the pauses.
    fn align_watches(&mut self) {
        let (now, Some(nodes)) = (self.deps.env.now(), &self.nodes) else { return };
        let first = nodes.iter().find(|(_, node)| node.roles.contains(SEATS) && !node.withdrawn);
        if now < self.align_at || nodes.len() < ALIGN_FROM || first.is_none_or(|(id, _)| id != self.fleet.node()) {
            return;
        }
        self.align_at = now + ALIGN_EVERY;
        let fleet = self.fleet.clone();
        self.work
            .push(Box::pin(async move { Event::Aligned(fleet.pauses().align_watches().await.map_err(Error::from)) }));
    }

    /// Whether another node takes seats from now on. One that restarts quickly stays in the list, and only withdraws meanwhile.
    fn joins(&self, id: &str, node: &Node) -> bool {
        let is_withdrawn = |nodes: &BTreeMap<String, Node>| nodes.get(id).is_none_or(|known| known.withdrawn);
        id != self.fleet.node() && !node.withdrawn && self.nodes.as_ref().is_none_or(is_withdrawn)
    }

    pub(super) fn has_settled(&self) -> bool {
        self.settling.is_some_and(|settling| self.deps.env.now() >= settling.ends)
    }

    pub(super) fn found_seats(&mut self, seats: Result<Vec<LeaseView>, Error>) {
        self.is_sweeping = false;
        let now = self.deps.env.now();
        let factor = if seats.is_ok() { LISTING_WAIT } else { 1 };
        self.may_list_at = now + (now.since(self.listed_at) * factor).min(LISTING_WAIT_MAX);
        let Some(applied) = self.deps.runtime.current() else { return };
        match seats {
            Ok(leases) => {
                let held: HashSet<String> = leases.iter().filter_map(|lease| seat_of(lease.resource.name())).collect();
                self.free.extend(applied.company.roles.keys().filter(|seat| !held.contains(*seat)).cloned());
                self.claim();
            }
            Err(error) => tracing::debug!(%error, "seat_sweep_skipped"),
        }
    }

    /// What this node says about itself.
    pub(super) fn own_node(&self) -> Node {
        Node { withdrawn: self.is_withdrawn(), seats: Some(self.seats_and_claims()), ..self.options.about.clone() }
    }

    /// Calls `decide` with the fleet as this node knows it. `None` while the company or the nodes are unknown.
    pub(super) fn with_fleet<T>(&self, decide: impl FnOnce(&Fleet<'_>, Own<'_>) -> T) -> Option<T> {
        let (applied, mut nodes) = (self.deps.runtime.current()?, self.nodes.clone()?);
        // This node counts also while its presence is missing.
        let id = self.fleet.node();
        nodes.insert(id.to_owned(), self.own_node());
        let roles = applied.company.roles.iter().map(|(seat, role)| (seat.as_str(), &role.placement));
        let held = self.handles();
        let own = Own { node: id, held: &held, free: &self.free, hinted: &self.hinted };
        Some(decide(&Fleet::new(roles, &nodes), own))
    }

    /// Ends the seats that this node may not hold, and some above its share. Returns how many more it may claim.
    pub(super) fn give_up(&mut self, surplus: usize) -> usize {
        let plan = self.with_fleet(|fleet, own| fleet.plan(own));
        let Some(Plan { room, leave, surplus: above, .. }) = plan else { return 0 };
        // A node that cannot apply the company stops its turns: they follow the old one.
        let end = if self.admits_work() { End::Voluntary } else { End::Fenced };
        let ends = leave.into_iter().map(|seat| (seat, end));
        let above: Vec<String> = above.into_iter().take(surplus).collect();
        for seat in &above {
            self.hinted.remove(seat);
        }
        let ends: BTreeMap<String, End> = ends.chain(above.into_iter().map(|seat| (seat, End::Moved))).collect();
        for (handle, end) in ends {
            if let Some(held) = self.seats.get(&handle) {
                held.seat.0.end(end);
            }
        }
        room
    }

    /// Takes note of a message, and returns the answer to a question.
    pub(super) fn hear(&mut self, message: Message) -> Option<Confirmation> {
        match message {
            Message::Node { id, .. } if id == self.fleet.node() => None,
            Message::Node { id, node } => {
                self.hear_of(id, node);
                None
            }
            Message::Released { node, .. } if node == self.fleet.node() => None,
            Message::Released { node, seat, withdrawn } => {
                let known = self.nodes.as_ref().and_then(|nodes| nodes.get(&node)).cloned();
                if let Some(known) = known.filter(|known| withdrawn && !known.withdrawn) {
                    self.hear_of(node, Node { withdrawn, ..known });
                }
                // The node that took over a lost seat gives it back.
                self.resting.remove(&seat);
                let nodes = u32::try_from(self.names.len()).unwrap_or(u32::MAX);
                let most = COLLECT.saturating_mul(nodes).min(COLLECT_MAX);
                self.collect(seat, self.deps.env.jitter(most));
                None
            }
            Message::Paused { seat, turn_stopped } => {
                let (held, _) = &self.seats.get(&seat)?.seat;
                let confirmation = Confirmation { node: self.fleet.node().to_owned(), has_turn: held.state().has_turn };
                self.pauses.follow_one(&seat, turn_stopped).then_some(confirmation)
            }
        }
    }

    /// Takes note of what a node says about itself. It may change the shares, so the next tick sweeps.
    fn hear_of(&mut self, id: String, node: Node) {
        let now = self.deps.env.now();
        if self.joins(&id, &node) {
            self.give_at = now + SETTLE;
            self.claims.forget_plan();
            if let Some(Settling { since, ends }) = self.settling.as_mut().filter(|settling| now < settling.ends) {
                *ends = (now + SETTLE_AFTER_JOIN).clamp(*ends, *since + SETTLE_MAX);
            }
        }
        self.heard.insert(id.clone(), (node.clone(), now + SWEEP_EVERY));
        if let Some(nodes) = &mut self.nodes {
            nodes.insert(id, node);
        }
        self.sweep_at = self.sweep_at.min(self.tick_at);
    }
}
