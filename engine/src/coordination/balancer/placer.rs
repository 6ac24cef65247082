//! The placer: the balancer that the others report to. It offers each free seat to one node with room.
//!
//! It lists the seats once, and follows the reports from then on. It lists again only while a node waits for seats. `docs/internals/shards.md`
//! has the reasons. Uses `map`. Tests: `engine/node/src/seats/tests/placers.rs`, `engine/node/src/seats/tests/counted.rs`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use coordproto::record::lease::node_of;

use crate::backoff::Backoff;
use crate::coordination::{Coordination, Error};
use crate::env::Instant;
use crate::lease::LeaseView;
use crate::store::Store;

use super::map::{Map, Place};
use super::messages::{Demand, Message, Offer, Report};
use super::share::Groups;
use super::sweep::SWEEP_EVERY;
use super::{BackgroundResult, Balancer, Workload};

/// How long a node waits for seats before the placer suspects a lost message. A waiting node reports twice in this time.
const WAIT_MAX: Duration = SWEEP_EVERY.saturating_mul(2);

/// A report that does not name an older offer has missed it. It may have crossed a newer one.
const OFFER_ARRIVES_WITHIN: Duration = Duration::from_secs(3);

/// The first pause between two listings, and the longest. It doubles while they do not help.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The least pause after a listing, as a multiple of its duration. It is at most one sweep.
const PAUSE_FACTOR: u32 = 20;

/// After this many failed listings in a row, the placer lets the next node try.
const FAILURES_MAX: u32 = 3;

/// What a balancer knows as a placer. It is empty on a balancer that gets no reports.
#[derive(Default)]
pub(super) struct Placer {
    map: Option<Map>,
    clients: BTreeMap<String, Client>,
    listing: Option<Listing>,
    /// When the last listing ended, and when the next may begin.
    listed: Option<(Instant, Instant)>,
    /// The listings since no node was waiting, and the failed ones in a row.
    listings: u32,
    failures: u32,
}

/// A node that reports to this placer.
struct Client {
    /// Its last demand. An offer empties the room.
    demand: Demand,
    reported: Instant,
    waits_since: Instant,
    /// The offer that it works on, and its time.
    offer: Option<(Offer, Instant)>,
}

impl Client {
    fn waits(&self) -> bool {
        !self.demand.room.is_empty()
    }
}

/// A listing under way.
struct Listing {
    began: Instant,
    /// The changes that its result may lack, the oldest first.
    changes: Vec<(String, Place)>,
}

impl Placer {
    /// Notes that a node takes these seats, or has returned them.
    pub(super) fn note(&mut self, node: &str, seats: &[String], is_held: bool) {
        for seat in seats {
            match &mut self.map {
                Some(map) if is_held => map.hold(node, seat),
                Some(map) => map.free(node, seat),
                None => {}
            }
            if let Some(listing) = &mut self.listing {
                listing.changes.push((seat.clone(), Place { node: node.to_owned(), is_held }));
            }
        }
    }

    /// Frees the seats of a node whose presence has ended. They were bound to it or renewed before it, so they have ended too.
    pub(super) fn node_gone(&mut self, node: &str) {
        self.clients.remove(node);
        let seats = self.map.as_ref().map(|map| map.held_by(node)).unwrap_or_default();
        self.note(node, &seats, false);
    }

    /// Drops the demand of a node that takes no more seats, and frees its open offer. It may end without another report.
    pub(super) fn node_withdrawn(&mut self, node: &str) {
        if let Some((offer, _)) = self.clients.remove(node).and_then(|client| client.offer) {
            self.note(node, &offer.seats, false);
        }
    }

    pub(super) fn follow_catalog(&mut self, groups: &Arc<Groups>) {
        self.map = self.map.take().map(|map| Map::new(groups.clone(), map.into_places()));
    }

    /// Drops what this balancer knows, because it has missed reports.
    pub(super) fn forget(&mut self) {
        self.map = None;
        self.clients = BTreeMap::new();
    }

    fn pause(&self, first: Duration, most: Duration) -> Duration {
        Backoff::new(first, most).limit(self.listings.saturating_sub(1))
    }
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    pub(super) fn take_report(&mut self, Report { node, epoch, returned, releases, demand }: Report) {
        self.note_releases(releases);
        let now = self.env.now();
        let placer = &mut self.placer;
        placer.note(&node, &returned, false);
        if let Some(demand) = demand {
            let known = placer.clients.get(&node);
            let open = known.and_then(|client| client.offer.as_ref());
            if open.is_none_or(|(offer, at)| offer.number == demand.offer || now.since(*at) >= OFFER_ARRIVES_WITHIN) {
                let waits_since = known.filter(|client| client.waits()).map_or(now, |client| client.waits_since);
                placer.clients.insert(node.clone(), Client { demand, reported: now, waits_since, offer: None });
            }
        }
        let fails = placer.failures >= FAILURES_MAX && placer.listed.is_some_and(|(_, next)| now < next + PAUSE.1);
        let is_ready = !fails && self.reaches_store() && self.version() >= epoch;
        let answer = Offer { placer: self.fleet.node().to_owned(), is_ready, ..Offer::default() };
        self.send_to(&node, Message::Offer(answer));
        self.place();
    }

    /// Drops demands and offers that their nodes have not confirmed, and serves the others.
    pub(super) fn tick_placer(&mut self) {
        let now = self.env.now();
        let ttl = self.fleet.lease_ttl();
        let is_silent = |client: &Client| now.since(client.reported) > WAIT_MAX + PAUSE.0;
        for client in self.placer.clients.values_mut() {
            client.offer.take_if(|(_, at)| now.since(*at) > ttl);
            if is_silent(client) {
                client.demand.room.clear();
            }
        }
        if !self.placer.clients.values().any(Client::waits) && self.placer.failures == 0 {
            self.placer.listings = 0;
        }
        if self.placer.map.is_some()
            && self.placer.clients.values().all(is_silent)
            && self.placer_id() != self.fleet.node()
        {
            self.placer.forget();
        }
        self.place();
    }

    /// Offers free seats to the nodes that wait, and starts a listing if one is due.
    pub(super) fn place(&mut self) {
        let waiting = self.placer.clients.iter().filter(|(_, client)| client.waits());
        let waiting: Vec<String> = waiting.map(|(node, _)| node.clone()).collect();
        if waiting.is_empty() {
            return;
        }
        if self.is_listing_due() {
            self.list_seats();
        }
        // The replies that free seats also show the clock. The nodes that claim may not have seen it yet.
        if self.fleet.seats_may_expire_early() {
            return;
        }
        // A wrong map costs refused claims. That is better than no claims during a slow listing.
        if self.placer.listing.as_ref().is_none_or(|listing| self.env.now().since(listing.began) >= PAUSE.0) {
            waiting.iter().for_each(|node| self.offer(node));
        }
    }

    fn offer(&mut self, node: &str) {
        let Placer { map: Some(map), clients, .. } = &mut self.placer else { return };
        let Some(client) = clients.get_mut(node) else { return };
        let env = &self.env;
        let seats = map.choose(node, &client.demand, &self.nodes);
        if seats.is_empty() {
            return;
        }
        let offer = Offer {
            placer: self.fleet.node().to_owned(),
            number: env.random(),
            seats,
            is_ready: true,
            ..Offer::default()
        };
        client.demand.room = Vec::new();
        client.offer = Some((offer.clone(), env.now()));
        self.placer.note(node, &offer.seats, true);
        let releases = self.pass_on_releases(&offer.seats);
        self.send_to(node, Message::Offer(Offer { releases, ..offer }));
    }

    fn is_listing_due(&self) -> bool {
        let now = self.env.now();
        let placer = &self.placer;
        if placer.listing.is_some() || placer.listed.is_some_and(|(_, next)| now < next) {
            return false;
        }
        let (Some(map), Some((listed, _))) = (&placer.map, placer.listed) else { return true };
        // A claim was refused, a lease was lost, or a process that is no live node holds a seat.
        let is_contradicted = map.counts().into_iter().any(|(node, held)| match placer.clients.get(node) {
            Some(client) => client.offer.is_none() && client.demand.held < held,
            None => held > 0 && !self.nodes.contains_key(node),
        });
        let starves = |client: &Client| client.waits() && now.since(client.waits_since) >= WAIT_MAX;
        is_contradicted || now >= listed + placer.pause(WAIT_MAX, PAUSE.1) && placer.clients.values().any(starves)
    }

    fn list_seats(&mut self) {
        let Some(groups) = self.groups.clone() else { return };
        let mut changes = Vec::new();
        for (node, client) in &self.placer.clients {
            let offered = client.offer.iter().flat_map(|(offer, _)| &offer.seats);
            changes.extend(offered.map(|seat| (seat.clone(), Place { node: node.clone(), is_held: true })));
        }
        self.placer.listing = Some(Listing { began: self.env.now(), changes });
        let fleet = self.fleet.clone();
        let unhinted = self.placer.map.is_none().then_some(groups);
        self.background
            .push(Box::pin(async move { BackgroundResult::Seats(read_places(&fleet, unhinted.as_deref()).await) }));
    }

    pub(super) fn found_seats(&mut self, listed: Result<HashMap<String, Place>, Error>) {
        let now = self.env.now();
        let placer = &mut self.placer;
        let (Some(Listing { began, changes }), Some(groups)) = (placer.listing.take(), &self.groups) else { return };
        placer.listings += 1;
        let mut pause = placer.pause(PAUSE.0, SWEEP_EVERY).max((now.since(began) * PAUSE_FACTOR).min(SWEEP_EVERY));
        match listed {
            Ok(listed) => {
                let mut places = placer.map.take().map(Map::into_places).unwrap_or_default();
                places.values_mut().for_each(|place| place.is_held = false);
                places.extend(listed);
                // Their counts are older than the listing, and they may have got seats from another placer.
                placer.clients.retain(|_, client| client.waits() || client.offer.is_some() || client.reported >= began);
                placer.map = Some(Map::new(groups.clone(), places));
                placer.failures = 0;
                changes.into_iter().for_each(|(seat, place)| placer.note(&place.node, &[seat], place.is_held));
            }
            Err(error) => {
                tracing::debug!(%error, "seat_sweep_skipped");
                placer.failures += 1;
                pause *= 1 + placer.failures.min(FAILURES_MAX);
            }
        }
        placer.listed = Some((now, now + pause));
        self.place();
    }
}

/// Lists the held seats. Also reads the hints of the other seats of `unhinted`.
async fn read_places<S: Store>(
    fleet: &Coordination<S>,
    unhinted: Option<&Groups>,
) -> Result<HashMap<String, Place>, Error> {
    let place_of = |lease: LeaseView| {
        let seat = lease.resource.name().strip_prefix("seat:")?.to_owned();
        Some((seat, Place { node: node_of(&lease.owner).to_owned(), is_held: true }))
    };
    let mut places: HashMap<_, _> = fleet.list("seat").await?.into_iter().filter_map(place_of).collect();
    let Some(groups) = unhinted else { return Ok(places) };
    let seats = Vec::from_iter(groups.catalog.seats().map(|(seat, _)| seat));
    if seats.iter().all(|seat| places.contains_key(*seat)) {
        return Ok(places);
    }
    match fleet.0.leases.hints(&seats).await {
        Ok(hints) => {
            for (seat, node) in hints {
                places.entry(seat.to_owned()).or_insert(Place { node, is_held: false });
            }
        }
        // Without hints the seats may go to other nodes than before.
        Err(error) => tracing::debug!(%error, "placement_hints_unread"),
    }
    Ok(places)
}
