//! Reads lease records, one or a whole class, and decides which of them are live.
//!
//! Uses [`deadlines`](super::deadlines) for a lease that its bucket's age does not end. Tests:
//! `tests/src/cases/lease_*.rs`.

use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::clock::MARGIN;
use coordproto::key::{Key, KeyClass, Resource};
use coordproto::lease::{LeaseExpiry, ends_by_age};
use coordproto::listing::KeyVersion;
use coordproto::record::lease::{BoundPresence, LeaseRecord};
use futures_util::future::try_join;
use jiff::Timestamp;

use super::held::SendTime;
use super::{LeaseView, LeasesInner};
use crate::clocks::ClockReading;
use crate::env::Instant;
use crate::store::{Bucket, ReadConsistency};

/// One version of a lease's record, decoded, with the verdict whether it is live.
pub(super) struct FoundRecord {
    pub(super) revision: u64,
    pub(super) written: Timestamp,
    /// `None` for a removal marker. It reads as absent, but has a revision to write over.
    pub(super) record: Option<LeaseRecord>,
    /// The base of the claim that wrote this version. `None` once a later write has stored the token.
    pub(super) claim_base: Option<u64>,
    /// Whether an owner holds the lease. A bound seat counts as live until its presence has been read.
    pub(super) live: bool,
    /// The deadline of the presence that a bound seat ends with, once it is known.
    pub(super) ends_by: Timestamp,
}

impl FoundRecord {
    /// The version as a record that is not live.
    fn decode(KeyVersion { revision, written, value }: &KeyVersion) -> Result<FoundRecord, Cause> {
        let decoded = value.as_deref().map(|value| LeaseRecord::decode_with_base(value, *revision)).transpose()?;
        let (record, claim_base) = decoded.unzip();
        let claim_base = claim_base.flatten();
        Ok(FoundRecord {
            revision: *revision,
            written: *written,
            record,
            claim_base,
            live: false,
            ends_by: Timestamp::MAX,
        })
    }

    pub(super) fn token(&self) -> Option<u64> {
        self.record.as_ref()?.epoch
    }

    /// The presence that a bound seat ends with.
    pub(super) fn under(&self) -> Option<&BoundPresence> {
        self.record.as_ref()?.under.as_deref()
    }

    /// The lease that readers see. `None` for a released record, and for an older protocol's unfinished claim.
    pub(super) fn view(self, resource: Resource, expiry: LeaseExpiry) -> Option<LeaseView> {
        let record = self.record?;
        let deadline = record.deadline(self.written, expiry).min(self.ends_by);
        Some(LeaseView {
            resource,
            deadline,
            owner: record.owner?,
            epoch: record.epoch?,
            protocol: record.protocol,
            meta: record.meta,
            acquired_at: record.acquired_at,
            revision: self.revision,
        })
    }
}

/// One record of a listing.
pub(super) struct ListedRecord {
    pub(super) resource: Resource,
    pub(super) expiry: LeaseExpiry,
    pub(super) found: FoundRecord,
}

impl<B: Bucket> LeasesInner<B> {
    /// Whether the broker should have deleted a record a while ago, by this machine's clock.
    fn outlives_its_age(&self, resource: &Resource, written: Timestamp) -> bool {
        self.ends_by_age(resource.class())
            && Duration::try_from(written.duration_until(self.env.wall())).is_ok_and(|old| old > self.age() + MARGIN)
    }

    /// Whether a record ends by the rules of [`deadlines`](super::deadlines), which allow for a wrong clock.
    pub(super) fn has_deadline(&self, record: &LeaseRecord, expiry: LeaseExpiry) -> bool {
        record.needs_clock(expiry) && (expiry == LeaseExpiry::ByDeadline || self.seat_ttl().is_some())
    }

    pub(super) fn expiry(&self, resource: &Resource) -> LeaseExpiry {
        if self.ends_by_age(resource.class()) { LeaseExpiry::ByAge(self.age()) } else { LeaseExpiry::ByDeadline }
    }

    /// Reads a resource's record, and the broker's clock if only that can tell whether it is live.
    pub(super) async fn read_record(&self, resource: &Resource) -> Result<Option<FoundRecord>, Unknown> {
        let bucket = self.bucket(resource);
        if self.ends_by_age(resource.class()) {
            let version = bucket.get(resource.key()).await?;
            self.evaluate_record(resource, version, None).await
        } else {
            let (version, clock) = try_join(bucket.get(resource.key()), self.clock_of(resource.class())).await?;
            self.evaluate_record(resource, version, Some(clock)).await
        }
    }

    /// Decides whether a version of a resource's record is live. It reads the clock only if needed and not given.
    pub(super) async fn evaluate_record(
        &self,
        resource: &Resource,
        version: Option<KeyVersion>,
        clock: Option<Timestamp>,
    ) -> Result<Option<FoundRecord>, Unknown> {
        let Some(version) = version else { return Ok(None) };
        let mut found =
            FoundRecord::decode(&version).map_err(|cause| Unknown::settled("read", resource.name(), cause))?;
        let now = match (clock, &found.record) {
            (Some(now), _) => now,
            (None, Some(record)) if record.owner.is_some() => self.clock_for(resource, record, found.written).await?,
            (None, _) => found.written,
        };
        found.live = self.was_live_at(&found, resource.class(), self.expiry(resource), now);
        Ok(Some(found))
    }

    /// The time at which to judge a record that has an owner.
    async fn clock_for(
        &self,
        resource: &Resource,
        record: &LeaseRecord,
        written: Timestamp,
    ) -> Result<Timestamp, Unknown> {
        if self.outlives_its_age(resource, written) {
            // The reply shows whether another process has raised the age.
            Box::pin(self.clock_of(resource.class())).await?;
        }
        let expiry = self.expiry(resource);
        if self.has_deadline(record, expiry) {
            Box::pin(self.clock_of(resource.class())).await
        } else if record.needs_clock(expiry) {
            Box::pin(self.bucket(resource).clock()).await
        } else {
            // The bucket's age ends it, so no clock changes the result.
            Ok(written)
        }
    }

    fn was_live_at(&self, found: &FoundRecord, class: &str, expiry: LeaseExpiry, now: Timestamp) -> bool {
        let Some(record) = &found.record else { return false };
        if record.owner.is_some() && self.has_deadline(record, expiry) {
            !self.deadlines_of(class).has_ended((found.revision, found.written), record.ttl(), now)
        } else {
            record.is_live(found.written, expiry, now)
        }
    }

    /// Every live record of a class in key order. A bound seat counts as live.
    pub(super) async fn list(
        &self,
        class: &KeyClass,
        consistency: &ReadConsistency,
        by: Instant,
    ) -> Result<Vec<ListedRecord>, Unknown> {
        let mut crowded = None;
        if !ends_by_age(class.as_str()) {
            let listed = Box::pin(self.list_crowded(&class.filter(), consistency, by)).await;
            crowded = listed.map_err(|unknown| unknown.during("list", class.as_str()))?;
        }
        let mut listed = match crowded {
            Some(listing) => self.evaluate_records(class, listing.entries, listing.clock).await?,
            None => self.list_all(class, consistency, by).await?,
        };
        listed.retain(|listed| listed.found.live);
        Ok(listed)
    }

    /// Every record of a class in key order, live or not.
    pub(super) async fn list_all(
        &self,
        class: &KeyClass,
        consistency: &ReadConsistency,
        by: Instant,
    ) -> Result<Vec<ListedRecord>, Unknown> {
        let asked = SendTime::now(&self.env);
        let listing = self.bucket_of(class.as_str()).list(&self.filter(class.filter()), consistency, by).await;
        let listing = listing.map_err(|unknown: Unknown| unknown.during("list", class.as_str()))?;
        self.clock.read(listing.clock, asked);
        if self.ends_by_age(class.as_str()) {
            let written = listing.entries.iter().map(|(_, version)| version.written).max();
            self.follow_ages(ClockReading::new(listing.clock, asked.at, &self.env), listing.last_seq, written);
        }
        self.evaluate_records(class, listing.entries, listing.clock).await
    }

    /// Decides which of these versions were live at `clock`.
    pub(super) async fn evaluate_records(
        &self,
        class: &KeyClass,
        entries: Vec<(Key, KeyVersion)>,
        clock: Timestamp,
    ) -> Result<Vec<ListedRecord>, Unknown> {
        let mut listed = Vec::with_capacity(entries.len());
        for (key, version) in entries {
            // A key that names no resource belongs to another writer's record.
            let Some(resource) = self.resource_at(&key) else { continue };
            // An unreadable record makes the whole listing unknown, so the error names it for the operator.
            let mut found =
                FoundRecord::decode(&version).map_err(|cause| Unknown::settled("list", resource.name(), cause))?;
            let expiry = self.expiry(&resource);
            found.live = self.was_live_at(&found, class.as_str(), expiry, clock);
            listed.push(ListedRecord { resource, expiry, found });
        }
        if !self.ends_by_age(class.as_str()) || self.seat_ttl().is_some() {
            Box::pin(self.mark_ended(class.as_str(), &mut listed, clock))
                .await
                .map_err(|unknown| unknown.during("list", class.as_str()))?;
        }
        Ok(listed)
    }

    /// Marks the listed leases whose deadlines have provably passed. The proof needs the leader's state, which is read
    /// only if a lease may have ended at `clock`.
    async fn mark_ended(&self, class: &str, listed: &mut [ListedRecord], clock: Timestamp) -> Result<(), Unknown> {
        let ttl = |ListedRecord { found, expiry, .. }: &ListedRecord| {
            found
                .record
                .as_ref()
                .filter(|record| found.live && self.has_deadline(record, *expiry))
                .map(LeaseRecord::ttl)
        };
        let is_due = |listed: &ListedRecord| {
            ttl(listed).is_some_and(|ttl| listed.found.written.duration_until(clock).unsigned_abs() >= ttl)
        };
        if listed.iter().any(is_due) {
            self.clock_of(class).await?;
            for listed in listed {
                let version = (listed.found.revision, listed.found.written);
                if let Some(ttl) = ttl(listed)
                    && self.deadlines_of(class).has_ended(version, ttl, clock)
                {
                    listed.found.live = false;
                }
            }
        }
        Ok(())
    }
}
