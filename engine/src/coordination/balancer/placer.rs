//! The placer: the one balancer that the others report to. It offers free seats, and orders recalls.
//!
//! It stores nothing. A new placer gets the nodes from their reports, and the holders from one listing.
//!
//! Uses `members`, `plan` and `listings`. Protocol: `docs/internals/shards.md`. Tests:
//! `engine/node/src/tests/seats/placers.rs`, `engine/node/src/tests/seats/counted.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::catalog::{CatalogDigest, OwnCatalog, PartialCatalog, SeatCatalog};
use super::listings::PlacerListings;
use super::map::{NodeCatalogs, SeatLocation, SeatMap, SeatState};
use super::members::{EXPECTED_NODE_WAIT, ReportingNode, ShortLives, candidates};
use super::messages::{BalancerInbox, BalancerMessage, CatalogPart, NodeReport, PlacerOrder, ReportReceipt};
use super::plan::{PlanRules, plan};
use super::{Balancer, TICK, Workload};
use crate::env::Instant;
use crate::store::Store;

/// One plan serves all reports that arrive within this time.
const PLAN_DELAY: Duration = Duration::from_millis(10);

/// While nodes keep joining, a placer that has just started waits this long after each.
const WAIT_AFTER_JOIN: Duration = Duration::from_secs(1);

/// What a balancer knows while it is the placer.
pub(super) struct Placer {
    pub(super) term: u64,
    pub(super) reports: BalancerInbox,
    pub(super) members: BTreeMap<String, ReportingNode>,
    short_lives: ShortLives,
    /// The catalogs of the members, and those that are on their way.
    catalogs: BTreeMap<CatalogDigest, Arc<dyn SeatCatalog>>,
    requested: BTreeMap<CatalogDigest, RequestedCatalog>,
    /// The time of the last plan for which the nodes had one catalog. There is a plan in each tick.
    catalogs_agreed_at: Option<Instant>,
    /// `None` until the first listing has ended.
    pub(super) map: Option<SeatMap>,
    pub(super) listings: PlacerListings,
    gathering: ReportGathering,
    pub(super) plan_at: Option<Instant>,
    pub(super) announce_at: Option<Instant>,
}

/// The wait of a new placer for the other nodes. It gives no order meanwhile.
pub(super) struct ReportGathering {
    pub(super) ends_at: Instant,
    /// How far joins can delay the end.
    pub(super) ends_by: Instant,
}

impl ReportGathering {
    /// When the placer stopped to expect further nodes. That is long ago for one that has replaced another: the free seats
    /// have waited for it already.
    fn expected_nodes_until(&self) -> Instant {
        self.ends_at.min(self.ends_by)
    }

    fn note_join(&mut self, joined_at: Instant, now: Instant) {
        if now < self.ends_at {
            self.ends_at = (joined_at + WAIT_AFTER_JOIN).min(self.ends_by).max(self.ends_at);
        }
    }
}

struct RequestedCatalog {
    at: Instant,
    parts: PartialCatalog,
}

impl Placer {
    #[inline]
    pub(super) fn new(
        term: u64,
        reports: BalancerInbox,
        listings: PlacerListings,
        gathering: ReportGathering,
    ) -> Placer {
        Placer {
            term,
            reports,
            members: BTreeMap::new(),
            short_lives: ShortLives::default(),
            catalogs: BTreeMap::new(),
            requested: BTreeMap::new(),
            catalogs_agreed_at: None,
            map: None,
            plan_at: Some(listings.next_at),
            listings,
            gathering,
            announce_at: None,
        }
    }

    /// Notes that a node was offered these seats, has recalled them, or has returned them.
    #[inline]
    pub(super) fn note(&mut self, node: &str, seats: &[String], state: SeatState) {
        for seat in seats {
            let location = SeatLocation { node: node.to_owned(), state };
            self.listings.note(seat, &location);
            if let Some(map) = &mut self.map {
                map.note(seat, location);
            }
        }
    }

    /// Plans at this time at the latest.
    pub(super) fn plan_by(&mut self, at: Instant) {
        self.plan_at = Some(self.plan_at.map_or(at, |planned| planned.min(at)));
    }

    /// Frees the seats of the nodes whose presence has ended. They were bound to it or renewed with it, so they end with it.
    #[inline]
    pub(super) fn follow_presences(&mut self, before: &BTreeSet<String>, present: &BTreeSet<String>) {
        for node in before.difference(present) {
            let seats = self.map.as_ref().map(|map| map.seats_of(node)).unwrap_or_default();
            self.note(node, &seats, SeatState::Free);
        }
        for (id, ended) in self.members.extract_if(.., |id, member| !present.contains(id) && !member.is_live()) {
            self.short_lives.note_end(&id, &ended);
        }
        let named: BTreeSet<CatalogDigest> = self.members.values().filter_map(|member| member.status.catalog).collect();
        self.catalogs.retain(|digest, _| named.contains(digest));
        self.requested.retain(|digest, _| named.contains(digest));
    }

    /// Whether a node should send this catalog. Of many nodes with the same one, only one in each tick does.
    #[inline]
    fn requests_catalog(&mut self, digest: CatalogDigest, own: Option<&OwnCatalog>, now: Instant) -> bool {
        if let Some(own) = own.filter(|own| own.digest == digest) {
            self.catalogs.insert(digest, own.seats.clone());
        }
        if self.catalogs.contains_key(&digest)
            || self.requested.get(&digest).is_some_and(|requested| now < requested.at + TICK)
        {
            return false;
        }
        let parts = self.requested.remove(&digest).map(|requested| requested.parts).unwrap_or_default();
        self.requested.insert(digest, RequestedCatalog { at: now, parts });
        true
    }

    /// The known catalogs of the nodes that may take seats.
    #[inline]
    pub(super) fn live_catalogs(&self) -> NodeCatalogs {
        let mut by_digest = BTreeMap::new();
        let mut newest = None;
        let takers = self.members.values().filter(|member| member.is_live() && !member.status.about.withdrawn);
        for ReportingNode { status, .. } in takers {
            let Some((digest, catalog)) = status.catalog.and_then(|digest| self.catalogs.get_key_value(&digest)) else {
                continue;
            };
            by_digest.insert(*digest, catalog.clone());
            newest = newest.max(status.epoch.map(|epoch| (epoch, *digest)));
        }
        NodeCatalogs { by_digest, newest: newest.map(|(_, digest)| digest) }
    }

    /// Whether some order is open, or a plan is due.
    pub(super) fn is_at_work(&self) -> bool {
        self.plan_at.is_some() || self.members.values().any(|member| member.order.is_some())
    }

    /// The orders for the nodes, as far as the map allows.
    #[inline]
    fn orders(&mut self, now: Instant, rotation: u64) -> BTreeMap<String, PlacerOrder> {
        let catalogs = self.live_catalogs();
        let catalogs_differ = catalogs.by_digest.len() > 1;
        if !catalogs_differ {
            self.catalogs_agreed_at = Some(now);
        }
        let expected_nodes_until = self.gathering.expected_nodes_until();
        let Some(map) = &mut self.map else { return BTreeMap::new() };
        map.follow(catalogs);
        let is_recalling =
            |member: &ReportingNode| member.unconfirmed_order().is_some_and(|open| !open.order.recalls.is_empty());
        let rules = PlanRules {
            awaits_catalogs: catalogs_differ
                && now < self.catalogs_agreed_at.unwrap_or(expected_nodes_until) + EXPECTED_NODE_WAIT,
            // Until then, the map would count seats that are about to move.
            may_recall: !self.listings.is_under_way() && !self.members.values().any(is_recalling),
            rotation,
        };
        plan(map, &candidates(&self.members, now, expected_nodes_until), rules)
    }
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    /// Updates the map from a report, plans if it has news, and sends the receipt.
    pub(super) fn take_report(&mut self, report: NodeReport) {
        let NodeReport { node, status, age, returned, releases, recalled } = report;
        let Some(identity) = self.placer_identity() else { return };
        self.note_releases(releases);
        let now = self.env.now();
        let Some(placer) = &mut self.placer else { return };
        placer.note(&node, &recalled, SeatState::Recalled);
        placer.note(&node, &returned, SeatState::Free);
        let own_catalog = self.catalog.as_ref();
        let wants_catalog = status.catalog.is_some_and(|digest| placer.requests_catalog(digest, own_catalog, now));

        // Another token means another life of the node.
        if placer.members.get(&node).is_none_or(|member| member.status.token != status.token) {
            let joined_at = now.earlier_by(age);
            placer.gathering.note_join(joined_at, now);
            if let Some(ended) = placer.members.remove(&node) {
                placer.short_lives.note_end(&node, &ended);
            }
            let member = ReportingNode::new(joined_at, placer.short_lives.is_crash_loop(&node, now));
            placer.members.insert(node.clone(), member);
        }
        let Some(member) = placer.members.get_mut(&node) else { return };
        let is_news = member.status != status || !member.is_live() || !returned.is_empty();
        member.hear(status, now);
        if is_news {
            placer.plan_by(now + PLAN_DELAY);
        }
        self.send_to(&node, BalancerMessage::Receipt(ReportReceipt { placer: identity, wants_catalog }));
    }

    pub(super) fn take_catalog_part(&mut self, part: CatalogPart) {
        let Some(placer) = &mut self.placer else { return };
        let digest = part.digest;
        if let Some(catalog) = placer.requested.get_mut(&digest).and_then(|requested| requested.parts.add(part)) {
            placer.requested.remove(&digest);
            placer.catalogs.insert(digest, catalog);
            placer.plan_by(self.env.now() + PLAN_DELAY);
        }
    }

    /// Repeats the orders that seem lost, and takes those of silent nodes back.
    pub(super) fn tick_placer(&mut self) {
        let Some(placer) = &mut self.placer else { return };
        let newest_join = placer.members.values().map(|member| member.joined_at).max();
        let mut abandoned = Vec::new();
        let mut repeated = Vec::new();
        let mut unheard = Vec::new();
        for (id, member) in &mut placer.members {
            if let Some(order) = member.tick() {
                abandoned.push((id.clone(), order));
            }
            if let Some(open) = member.unconfirmed_order().filter(|open| open.is_overdue()) {
                repeated.push((id.clone(), open.order.clone()));
            }
            // The newest node is on probation until these have shown that they live.
            let is_unheard = member.is_new_taker() && Some(member.heard_at) < newest_join;
            let lacks_catalog = member.status.catalog.is_some_and(|digest| !placer.catalogs.contains_key(&digest));
            if (is_unheard || lacks_catalog) && member.is_live() && member.order.is_none() {
                unheard.push(id.clone());
            }
        }
        for (node, order) in abandoned {
            placer.note(&node, &order.offer, SeatState::Free);
        }
        for (node, order) in repeated {
            self.send_to(&node, BalancerMessage::Order(order));
        }
        self.place();
        // An empty order makes a node report at once.
        for node in unheard {
            self.send_order(&node, PlacerOrder::default());
        }
    }

    /// Gives the orders that are due, and starts a listing if the map is in doubt.
    pub(super) fn place(&mut self) {
        let now = self.env.now();
        self.list_seats_if_due();
        let Some(placer) = &mut self.placer else { return };
        let gathering_ends_at = placer.gathering.ends_at;
        if now < gathering_ends_at {
            let first_listing_at = Some(placer.listings.next_at).filter(|at| now < *at);
            placer.plan_at = Some(first_listing_at.map_or(gathering_ends_at, |at| at.min(gathering_ends_at)));
            return;
        }
        placer.plan_at = None;
        // The replies that free seats also show the clock. The nodes that claim may not have seen it yet.
        if self.fleet.seats_may_expire_early() || placer.listings.is_worth_waiting_for(now) {
            return;
        }
        for (node, order) in placer.orders(now, self.options.rotation) {
            self.send_order(&node, order);
        }
    }

    /// Sends an order, unless the node works on one.
    fn send_order(&mut self, node: &str, mut order: PlacerOrder) {
        order.number = self.env.random();
        order.releases = self.pass_on_releases(&order.offer);
        let Some(placer) = &mut self.placer else { return };
        let Some(member) = placer.members.get_mut(node).filter(|member| member.order.is_none()) else { return };
        member.begin_order(order.clone());
        // An offered seat counts as held, so that no later plan offers it to another node.
        placer.note(node, &order.offer, SeatState::Held);
        self.send_to(node, BalancerMessage::Order(order));
    }
}
