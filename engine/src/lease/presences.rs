//! Reads the presences that seats are bound to, and closes one that has expired.
//!
//! A group's ended presences would stay for three hours, and each read of the names would pay for them. So they are
//! purged, and in a group a missing presence has ended.
//!
//! Uses [`coordproto::lease::BindingState`]. Proof: `docs/internals/leases.md`. Tests: `tests/src/cases/lease_bound.rs`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Key, KeyClass, KeyFilter, Resource};
use coordproto::lease::{BindingState, LeaseExpiry};
use coordproto::listing::KeyIndex;
use coordproto::record::lease::BoundPresence;
use futures_util::future::try_join;
use jiff::Timestamp;
use parking_lot::Mutex;

use super::records::{FoundRecord, ListedRecord};
use super::{CONFLICTS_MAX, Leases, LeasesInner, contended};
use crate::env::Instant;
use crate::shared_check::SharedCheck;
use crate::store::replace::purge_revision;
use crate::store::{Bucket, ExpectedRevision, PutAnswer, ReadConsistency, Store, WriteContent};
use crate::tasks;

/// For how many tenures a process remembers a check. At the limit it forgets them all.
const CHECKS_MAX: usize = 4096;

/// How many presences one read of the names closes. After an outage, every node finds all of them expired.
const CLOSES_MAX: usize = 2;

/// How many ended presences of a group one read of the names purges. A process in a crash loop adds five in that time.
const PURGES_MAX: usize = 16;

/// Whether a tenure has ended.
type PresenceCheck = Arc<SharedCheck<Result<bool, Error>>>;

/// What a process knows about the presences of its fleet.
#[derive(Default)]
pub(super) struct KnownPresences {
    /// By owner and fencing token.
    checks: Mutex<HashMap<(String, u64), PresenceCheck>>,
    /// The live ones, each with the instant at which it may have ended.
    live: Mutex<BTreeMap<Key, Instant>>,
}

/// What the record of a bound seat says about its presence.
#[derive(Clone, Copy)]
struct SeatBinding<'a> {
    under: &'a BoundPresence,
    owner: &'a str,
}

impl FoundRecord {
    /// `None` unless this is a bound seat with an owner.
    fn seat_binding(&self) -> Option<SeatBinding<'_>> {
        let under = self.under()?;
        let owner = self.record.as_ref()?.owner.as_deref()?;
        Some(SeatBinding { under, owner })
    }

    /// What this version of a presence says about a seat.
    fn judge_seat(&self, seat: SeatBinding<'_>) -> BindingState {
        seat.under.judge(seat.owner, self.revision, self.record.as_ref(), self.live)
    }

    fn own_deadline(&self) -> Timestamp {
        self.record.as_ref().map_or(self.written, |record| record.deadline(self.written, LeaseExpiry::ByDeadline))
    }

    /// Lets a bound seat end with its presence.
    fn follow(&mut self, presence: &FoundRecord) {
        match self.seat_binding().map(|seat| presence.judge_seat(seat)) {
            Some(BindingState::Held) => self.ends_by = presence.own_deadline(),
            Some(BindingState::Expired | BindingState::Ended) => self.live = false,
            _ => {}
        }
    }
}

impl<S: Store> Leases<S> {
    pub(crate) fn first_presence_ends(&self) -> Option<Instant> {
        let first = self.inner.presences.live.lock().values().min().copied();
        first.filter(|_| self.inner.presences_outlast_their_ttl())
    }
}

impl<B: Bucket> LeasesInner<B> {
    fn resource_of(&self, under: &BoundPresence) -> Result<Resource, Unknown> {
        let name = format!("node:{}", under.node);
        self.resource(&name).map_err(|error| Unknown::settled("read", name, Cause::undecodable(error)))
    }

    /// The reading of the clock also shows a process that seats have been bound since it opened the bucket.
    async fn presence(&self, resource: &Resource, under: &BoundPresence) -> Result<Option<FoundRecord>, Unknown> {
        let key = resource.key();
        let (mut version, clock) = try_join(self.leases.get(key), self.clock_of(resource.class())).await?;
        if version.is_none() && self.group.is_some() {
            // A leader that was deposed before the presence began has no record either.
            let only = KeyFilter::only(key);
            let found =
                self.leases.since(&only, std::slice::from_ref(key), under.since, self.leases.deadline()).await?;
            version = found.into_iter().next().map(|(_, version)| version);
        }
        self.evaluate_record(resource, version, Some(clock)).await
    }

    /// Judges a bound seat for a reader.
    pub(super) async fn follow_presence(&self, seat: &mut FoundRecord) -> Result<(), Unknown> {
        if let Some(under) = seat.under() {
            match self.presence(&self.resource_of(under)?, under).await? {
                Some(presence) => seat.follow(&presence),
                None => seat.live = self.group.is_none(),
            }
        }
        Ok(())
    }

    /// Lists the presences, and drops the seats that have ended with theirs.
    pub(super) async fn follow_presences(
        &self,
        seats: &mut Vec<ListedRecord>,
        consistency: &ReadConsistency,
        by: Instant,
    ) -> Result<(), Unknown> {
        let listed = self.list_all(&KeyClass::node(), consistency, by).await?;
        let by_node = listed
            .iter()
            .filter_map(|presence| Some((presence.resource.name().strip_prefix("node:")?, &presence.found)));
        let presences: HashMap<&str, &FoundRecord> = by_node.collect();
        seats.retain_mut(|ListedRecord { found, .. }| {
            match found.under().map(|under| presences.get(&*under.node)) {
                Some(Some(presence)) => found.follow(presence),
                Some(None) => found.live = self.group.is_none(),
                None => {}
            }
            found.live
        });
        Ok(())
    }

    /// Whether the presence of a bound seat has ended for good. Concurrent calls share one check, which begins after them.
    pub(super) async fn presence_has_ended(&self, seat: &FoundRecord) -> Result<bool, Error> {
        let Some(binding) = seat.seat_binding() else { return Ok(false) };
        let check = {
            let mut checks = self.presences.checks.lock();
            if checks.len() >= CHECKS_MAX {
                checks.clear();
            }
            checks.entry((binding.owner.to_owned(), binding.under.epoch)).or_default().clone()
        };
        check.run(|has_ended| matches!(has_ended, Ok(true)), || self.close(binding)).await
    }

    /// Writes a release over the presence if it has expired. A late renewal expects the same revision, so only one is stored.
    async fn close(&self, seat: SeatBinding<'_>) -> Result<bool, Error> {
        let resource = self.resource_of(seat.under)?;
        let mut found = self.presence(&resource, seat.under).await?;
        for _ in 0..CONFLICTS_MAX {
            let Some(presence) = found else { return Ok(self.group.is_some()) };
            let state = presence.judge_seat(seat);
            let Some(record) = presence.record.filter(|_| state == BindingState::Expired) else {
                return Ok(state == BindingState::Ended);
            };
            let release = WriteContent::Value(record.released().encode());
            found = match self.leases.put(resource.key(), release, ExpectedRevision::At(presence.revision)).await? {
                PutAnswer::Stored(_) => return Ok(true),
                PutAnswer::Conflict(other) => self.evaluate_record(&resource, other, None).await?,
            };
        }
        Err(contended("close", &resource).into())
    }

    /// Closes expired presences in the background. After an election, a new process would take them as live for another TTL.
    fn close_some(&self, listed: &[ListedRecord]) {
        let expired = listed
            .iter()
            .filter(|presence| !presence.found.live)
            .filter_map(|presence| Some((presence, presence.found.record.clone()?)));
        for (ListedRecord { resource, found, .. }, record) in
            expired.filter(|(_, record)| record.owner.is_some()).take(CLOSES_MAX)
        {
            let leases = self.leases.clone();
            let resource = resource.clone();
            let over = ExpectedRevision::At(found.revision);
            tasks::detach(async move {
                if let Err(error) =
                    leases.put(resource.key(), WriteContent::Value(record.released().encode()), over).await
                {
                    tracing::debug!(%resource, %error, "lapsed_lease_not_released");
                }
            });
        }
    }

    /// Purges a group's ended presences in the background. A late renewal is either spared or refused.
    fn purge_some(&self, listed: &[ListedRecord]) {
        for ListedRecord { resource, found, .. } in
            listed.iter().filter(|presence| !presence.found.live).take(PURGES_MAX)
        {
            let leases = self.leases.clone();
            let resource = resource.clone();
            let revision = found.revision;
            tasks::detach(async move {
                if let Err(error) = purge_revision(&leases, resource.key(), revision).await {
                    tracing::debug!(%resource, %error, "lapsed_lease_not_released");
                }
            });
        }
    }

    /// The names of the live presences in an index. It reads the records that were not live, and all once one may have ended.
    pub(super) async fn live_names(&self, index: &KeyIndex) -> Result<BTreeSet<String>, Unknown> {
        let class = KeyClass::node();
        let now = self.env.now();
        let mut known = self.presences.live.lock().clone();
        self.deadlines_of(class.as_str()).reached(index.last_seq, index.clock, self.resets(), now);
        if known.values().min().is_none_or(|first| *first <= now) {
            known.clear();
            self.clock_of(class.as_str()).await?;
        }
        let mut live = BTreeMap::new();
        let mut to_read = Vec::new();
        for key in index.keys() {
            match known.get(&key) {
                Some(until) => {
                    live.insert(key, *until);
                }
                None => to_read.push(key),
            }
        }
        let read =
            self.leases.since(&self.filter(class.filter()), &to_read, index.last_seq, self.leases.deadline()).await?;
        let listed = self.evaluate_records(&class, read, index.clock).await?;
        if self.group.is_some() {
            self.purge_some(&listed);
        } else {
            self.close_some(&listed);
        }
        for ListedRecord { resource, found, .. } in listed {
            if found.live {
                let left = index.clock.duration_until(found.own_deadline()).try_into().unwrap_or_default();
                live.insert(resource.key().clone(), now + self.lease_ttl.min(left));
            }
        }
        let names =
            live.keys().filter_map(|key| self.resource_at(key)).map(|resource| resource.name().to_owned()).collect();
        *self.presences.live.lock() = live;
        Ok(names)
    }
}
