//! When the placer lists the seats: once at its start, and again while its map is in doubt.
//!
//! Uses `map`. Tests: `engine/node/src/seats/tests/placers.rs`, `engine/node/src/seats/tests/counted.rs`.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use coordproto::record::lease::node_of;

use super::map::{Catalogs, Place, SeatMap, SeatState};
use super::placer::Placer;
use super::sweep::SWEEP_INTERVAL;
use super::{BackgroundResult, Balancer, Workload};
use crate::backoff::Backoff;
use crate::coordination::{Coordination, Error};
use crate::env::Instant;
use crate::lease::LeaseView;
use crate::store::Store;

/// The first pause between two listings. It doubles up to a sweep while they do not help.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The least pause after a listing, as a multiple of its duration. It is at most one sweep.
const PAUSE_FACTOR: u32 = 20;

/// How long orders wait for a listing. After that, refused claims are better than none.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// After this many failed listings in a row, the placer lets another node try.
const FAILURES_MAX: u32 = 3;

/// The listings of one placer.
pub(super) struct Listings {
    under_way: Option<RunningListing>,
    /// When the last one ended, and when the next may begin.
    ended_at: Instant,
    pub(super) next_at: Instant,
    /// How many there were since the map was last beyond doubt, and how many in a row have failed.
    in_a_row: u32,
    failures: u32,
}

struct RunningListing {
    began: Instant,
    /// The changes that its result may lack, the oldest first.
    changes: Vec<(String, Place)>,
}

impl Listings {
    pub(super) fn starting_at(first: Instant) -> Listings {
        Listings { under_way: None, ended_at: first, next_at: first, in_a_row: 0, failures: 0 }
    }

    pub(super) fn note(&mut self, seat: &str, place: &Place) {
        if let Some(listing) = &mut self.under_way {
            listing.changes.push((seat.to_owned(), place.clone()));
        }
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.under_way.is_some()
    }

    pub(super) fn is_worth_waiting_for(&self, now: Instant) -> bool {
        self.under_way.as_ref().is_some_and(|listing| now < listing.began + WAIT_MAX)
    }
}

impl Placer {
    /// Whether the map may show a holder for a seat that is free.
    fn is_in_doubt(&self, present: &BTreeSet<String>, ttl: Duration, now: Instant) -> bool {
        let Some(map) = &self.map else { return true };
        // The presence of a dead node ends before this. So that node lives, but its messages are lost.
        let is_long_ago = |at: Instant| now.since(at.max(self.listings.ended_at)) >= ttl + 2 * SWEEP_INTERVAL;
        map.holders().into_iter().any(|(node, held)| match self.members.get(node) {
            // A claim was refused, or a report was lost.
            Some(member) if member.is_live() => member.order.is_none() && member.status.held < held,
            Some(member) => member.status.about.withdrawn || is_long_ago(member.heard_at),
            None => !present.contains(node) || is_long_ago(self.listings.ended_at),
        })
    }
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    pub(super) fn list_seats_if_due(&mut self) {
        let now = self.env.now();
        let Some(placer) = self.placer.as_mut().filter(|placer| !placer.listings.is_under_way()) else { return };
        if now < placer.listings.next_at {
            return;
        }
        if !placer.is_in_doubt(&self.present_nodes, self.fleet.lease_ttl(), now) {
            placer.listings.in_a_row = 0;
            return;
        }
        let catalogs = placer.live_catalogs();
        if catalogs.by_digest.is_empty() {
            return;
        }
        let mut changes = Vec::new();
        for (node, member) in &placer.members {
            let offered = member.order.iter().flat_map(|open| &open.order.offer);
            changes.extend(offered.map(|seat| (seat.clone(), Place { node: node.clone(), state: SeatState::Held })));
        }
        placer.listings.under_way = Some(RunningListing { began: now, changes });
        let term = placer.term;
        let unhinted = placer.map.is_none().then_some(catalogs);
        let fleet = self.fleet.clone();
        self.background.push(Box::pin(async move {
            BackgroundResult::Seats { term, places: Box::pin(read_places(&fleet, unhinted)).await }
        }));
    }

    pub(super) fn found_seats(&mut self, term: u64, places: Result<HashMap<String, Place>, Error>) {
        let now = self.env.now();
        let Some(placer) = self.placer.as_mut().filter(|placer| placer.term == term) else { return };
        let Some(RunningListing { began, changes }) = placer.listings.under_way.take() else { return };
        let backoff = Backoff::new(FIRST_PAUSE, SWEEP_INTERVAL).limit(placer.listings.in_a_row);
        let mut pause = backoff.max(now.since(began) * PAUSE_FACTOR).min(SWEEP_INTERVAL);
        placer.listings.in_a_row += 1;
        match places {
            Ok(places) => {
                let catalogs = placer.live_catalogs();
                let map = match &mut placer.map {
                    Some(map) => {
                        map.replace_holders(places);
                        map
                    }
                    None => placer.map.insert(SeatMap::new(catalogs, places)),
                };
                for (seat, place) in changes {
                    map.note(&seat, place);
                }
                placer.listings.failures = 0;
            }
            Err(error) => {
                tracing::debug!(%error, "seat_sweep_skipped");
                placer.listings.failures += 1;
                pause *= placer.listings.failures;
            }
        }
        placer.listings.ended_at = now;
        placer.listings.next_at = now + pause;
        if placer.listings.failures >= FAILURES_MAX {
            return self.resign_as_unfit();
        }
        self.place();
    }
}

/// Lists the held seats. Also reads the hints of the other seats of `unhinted`.
async fn read_places<S: Store>(
    fleet: &Coordination<S>,
    unhinted: Option<Catalogs>,
) -> Result<HashMap<String, Place>, Error> {
    let place_of = |lease: LeaseView| {
        let seat = lease.resource.name().strip_prefix("seat:")?.to_owned();
        Some((seat, Place { node: node_of(&lease.owner).to_owned(), state: SeatState::Held }))
    };
    let mut places: HashMap<_, _> = fleet.list("seat").await?.into_iter().filter_map(place_of).collect();
    let Some(catalogs) = unhinted else { return Ok(places) };
    let seats: Vec<&str> = catalogs.by_digest.values().flat_map(|it| it.seats()).map(|(seat, _)| seat).collect();
    if seats.iter().all(|seat| places.contains_key(*seat)) {
        return Ok(places);
    }
    match fleet.0.leases.hints(&seats).await {
        Ok(hints) => {
            for (seat, node) in hints {
                places.entry(seat.to_owned()).or_insert(Place { node, state: SeatState::Free });
            }
        }
        // Without hints the seats may go to other nodes than before.
        Err(error) => tracing::debug!(%error, "placement_hints_unread"),
    }
    Ok(places)
}
