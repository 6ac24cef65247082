//! When the placer lists the seats: once at its start, and again while its map is in doubt.
//!
//! Uses `map`. Tests: in this file, `engine/node/src/tests/seats/placers.rs`, `engine/node/src/tests/seats/counted.rs`.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use coordproto::record::lease::node_of;
use futures_util::future::{TryFutureExt, try_join};

use super::map::{NodeCatalogs, SeatLocation, SeatMap, SeatState};
use super::placer::Placer;
use super::sweep::SWEEP_INTERVAL;
use super::{BackgroundResult, Balancer, Workload};
use crate::backoff::Backoff;
use crate::coordination::{Coordination, Error};
use crate::env::Instant;
use crate::store::Store;

/// The first pause between two listings. It doubles up to a sweep while they do not help.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The least pause after a listing, as a multiple of its duration. It is at most one sweep.
const PAUSE_FACTOR: u32 = 20;

/// How long orders wait for a listing. After that, refused claims are better than none.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How long after the end of a silent holder's lease the placer lists. A sweep has usually freed its seats by then.
const LISTING_DELAY_AFTER_END: Duration = Duration::from_secs(2);

/// After this many failed listings in a row, the placer lets another node try.
const FAILURES_MAX: u32 = 3;

/// The listings of one placer.
pub(super) struct PlacerListings {
    under_way: Option<RunningSeatListing>,
    /// When the next one may begin.
    pub(super) next_at: Instant,
    /// From the last listing.
    lease_ends: LeaseEnds,
    /// How many listings there were since the map was last beyond doubt.
    in_a_row: u32,
    /// How many in a row have failed.
    failures: u32,
}

/// For each holder, when its first lease ends without a renewal. The others may belong to a later process of that name.
type LeaseEnds = HashMap<String, Instant>;

/// The answer of a listing.
pub(super) struct ListedSeats {
    locations: HashMap<String, SeatLocation>,
    lease_ends: LeaseEnds,
}

struct RunningSeatListing {
    began: Instant,
    /// The changes that its result may lack, the oldest first.
    changes: Vec<(String, SeatLocation)>,
}

impl PlacerListings {
    pub(super) fn starting_at(first: Instant) -> PlacerListings {
        PlacerListings { under_way: None, next_at: first, lease_ends: LeaseEnds::new(), in_a_row: 0, failures: 0 }
    }

    pub(super) fn note(&mut self, seat: &str, location: &SeatLocation) {
        if let Some(listing) = &mut self.under_way {
            listing.changes.push((seat.to_owned(), location.clone()));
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
    /// The nodes that may not hold all the seats that the map shows for them.
    #[inline]
    fn doubted_holders(&self, present: &BTreeSet<String>, ttl: Duration, now: Instant) -> Vec<&str> {
        let is_doubted = |node: &str, held: usize| {
            // A presence can go on without its seats: the next process has the same name, or a report of a release is lost.
            let listed_end = self.listings.lease_ends.get(node);
            let has_listed_lease = listed_end.is_some_and(|end| now < *end + LISTING_DELAY_AFTER_END);
            match self.members.get(node) {
                // A claim was refused, or a report was lost.
                Some(member) if member.is_live() => !member.has_open_offer() && member.status.held < held,
                Some(member) => {
                    // It may have renewed its seats until its next report was due.
                    let has_reported_lease = member.status.held >= held && now < member.heard_at + SWEEP_INTERVAL + ttl;
                    member.status.about.withdrawn || !(has_reported_lease || has_listed_lease)
                }
                None => !present.contains(node) || !has_listed_lease,
            }
        };
        let holders = self.map.iter().flat_map(SeatMap::holders);
        holders.filter(|(node, held)| is_doubted(node, *held)).map(|(node, _)| node).collect()
    }

    /// The time until the next listing can find that a lease of a doubted holder has ended. A lease that was listed at its very
    /// end gets the shortest pause.
    #[inline]
    fn time_to_next_end(&self, present: &BTreeSet<String>, ttl: Duration, now: Instant) -> Option<Duration> {
        let doubted = self.doubted_holders(present, ttl, now);
        let ends = doubted.into_iter().filter_map(|node| self.listings.lease_ends.get(node));
        ends.map(|end| if now < *end { end.since(now) } else { FIRST_PAUSE }).min()
    }
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    pub(super) fn list_seats_if_due(&mut self) {
        let now = self.env.now();
        let Some(placer) = self.placer.as_mut().filter(|placer| !placer.listings.is_under_way()) else { return };
        if now < placer.listings.next_at {
            return;
        }
        if placer.map.is_some() && placer.doubted_holders(&self.present_nodes, self.fleet.lease_ttl(), now).is_empty() {
            placer.listings.in_a_row = 0;
            return;
        }
        let catalogs = placer.live_catalogs();
        if catalogs.by_digest.is_empty() {
            return;
        }
        // The claims of open offers may be stored after the listing, which must not free their seats.
        let mut changes = Vec::new();
        for (node, member) in &placer.members {
            let offered = member.order.iter().flat_map(|open| &open.order.offer);
            changes.extend(
                offered.map(|seat| (seat.clone(), SeatLocation { node: node.clone(), state: SeatState::Held })),
            );
        }
        placer.listings.under_way = Some(RunningSeatListing { began: now, changes });
        let term = placer.term;
        // Only the first listing needs the hints. Later, the map knows the last holders.
        let unhinted = placer.map.is_none().then_some(catalogs);
        let fleet = self.fleet.clone();
        self.background.push(Box::pin(async move {
            BackgroundResult::Seats { term, listed: Box::pin(list_seats(&fleet, unhinted)).await }
        }));
    }

    pub(super) fn take_listed_seats(&mut self, term: u64, listed: Result<ListedSeats, Error>) {
        let now = self.env.now();
        let Some(placer) = self.placer.as_mut().filter(|placer| placer.term == term) else { return };
        let Some(RunningSeatListing { began, changes }) = placer.listings.under_way.take() else { return };
        let backoff = Backoff::new(FIRST_PAUSE, SWEEP_INTERVAL).limit(placer.listings.in_a_row);
        let least_pause = (now.since(began) * PAUSE_FACTOR).min(SWEEP_INTERVAL);
        placer.listings.in_a_row += 1;
        let pause = match listed {
            Ok(ListedSeats { locations, lease_ends }) => {
                placer.listings.lease_ends = lease_ends;
                let catalogs = placer.live_catalogs();
                let map = match &mut placer.map {
                    Some(map) => {
                        map.replace_holders(locations);
                        map
                    }
                    None => placer.map.insert(SeatMap::new(catalogs, locations)),
                };
                for (seat, location) in changes {
                    map.note(&seat, location);
                }
                placer.listings.failures = 0;
                let next_end = placer.time_to_next_end(&self.present_nodes, self.fleet.lease_ttl(), now);
                next_end.map_or(backoff, |next_end| next_end.min(backoff)).max(least_pause)
            }
            Err(error) => {
                tracing::debug!(%error, "seat_sweep_skipped");
                placer.listings.failures += 1;
                backoff.max(least_pause) * placer.listings.failures
            }
        };
        placer.listings.next_at = now + pause;
        if placer.listings.failures >= FAILURES_MAX {
            self.resign_as_unfit();
            return;
        }
        self.place();
    }
}

/// Lists the held seats. Also reads the hints of the other seats of `unhinted`.
async fn list_seats<S: Store>(fleet: &Coordination<S>, unhinted: Option<NodeCatalogs>) -> Result<ListedSeats, Error> {
    let broker_time = fleet.0.leases.broker_time("seat").map_err(Error::from);
    let (leases, broker_time) = try_join(fleet.list("seat"), broker_time).await?;
    let now = fleet.env().now();
    let mut locations = HashMap::with_capacity(leases.len());
    let mut lease_ends = LeaseEnds::new();
    for lease in &leases {
        let Some(seat) = lease.resource.name().strip_prefix("seat:") else { continue };
        let node = node_of(&lease.owner);
        let time_left = Duration::try_from(broker_time.duration_until(lease.deadline)).unwrap_or_default();
        // The limit keeps a wrong clock from delaying the next listing.
        let end = now + time_left.min(fleet.lease_ttl());
        lease_ends.entry(node.to_owned()).and_modify(|first| *first = end.min(*first)).or_insert(end);
        locations.insert(seat.to_owned(), SeatLocation { node: node.to_owned(), state: SeatState::Held });
    }
    if let Some(catalogs) = unhinted {
        add_hints(fleet, &catalogs, &mut locations).await;
    }
    Ok(ListedSeats { locations, lease_ends })
}

/// Adds the last holders of the seats that `locations` lacks.
async fn add_hints<S: Store>(
    fleet: &Coordination<S>,
    catalogs: &NodeCatalogs,
    locations: &mut HashMap<String, SeatLocation>,
) {
    let seats: Vec<&str> =
        catalogs.by_digest.values().flat_map(|catalog| catalog.seats()).map(|(seat, _)| seat).collect();
    if seats.iter().all(|seat| locations.contains_key(*seat)) {
        return;
    }
    match fleet.0.leases.hints(&seats).await {
        Ok(hints) => {
            for (seat, node) in hints {
                locations.entry(seat.to_owned()).or_insert(SeatLocation { node, state: SeatState::Free });
            }
        }
        // Without hints the seats may go to other nodes than before.
        Err(error) => tracing::debug!(%error, "placement_hints_unread"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use coordproto::placement::Placement;

    use super::super::SeatCatalog;
    use super::super::messages::{BalancerInbox, PLACER_SUBJECT};
    use super::super::placer::ReportGathering;
    use super::*;
    use crate::env::Env;
    use crate::store::memory::MemoryStore;

    #[tokio::test(start_paused = true)]
    async fn lease_that_is_listed_at_its_end_is_listed_again_after_the_first_pause() {
        let env = Env::seeded(1);
        let now = env.now();
        let reports = BalancerInbox::new(MemoryStore::new(env).broadcast(), PLACER_SUBJECT.to_owned());
        let mut placer =
            Placer::new(1, reports, PlacerListings::starting_at(now), ReportGathering { ends_at: now, ends_by: now });
        let catalog: Arc<dyn SeatCatalog> = Arc::new(BTreeMap::from([("s".to_owned(), Placement::default())]));
        let catalogs = NodeCatalogs { by_digest: BTreeMap::from([(1, catalog)]), newest: None };
        let location = SeatLocation { node: "dead".to_owned(), state: SeatState::Held };
        placer.map = Some(SeatMap::new(catalogs, HashMap::from([("s".to_owned(), location)])));

        let three_seconds = Duration::from_secs(3);
        for (end, pause) in [(now + three_seconds, three_seconds), (now, FIRST_PAUSE)] {
            placer.listings.lease_ends = HashMap::from([("dead".to_owned(), end)]);
            assert_eq!(placer.time_to_next_end(&BTreeSet::new(), Duration::from_secs(45), now), Some(pause));
        }
    }
}
