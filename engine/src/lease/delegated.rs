//! Leases that a process claims, renews and releases for another holder. The record is their only state.
//!
//! Any process can continue a tenure that another one began. None renews it by itself, or releases it after a failed renewal.
//!
//! Protocol: "Leases of HTTP clients" in `docs/internals/leases.md`. Tests: `tests/src/cases/lease_delegated.rs`.

use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::key::{KeyFilter, Resource};
use coordproto::lease::{KnownVersion, LeaseExpiry, LeaseRequest, ends_by_age};
use coordproto::listing::KeyVersion;
use coordproto::record::lease::LeaseRecord;

use super::expected::ExpectedRecord;
use super::held::{SendTime, lasts};
use super::operation::LeaseOperation;
use super::{CONFLICTS_MAX, LeaseClaim, Leases, LeasesInner, Refusal, Tenure, contended};
use crate::env::Instant;
use crate::priority::Priority;
use crate::store::{Bucket, ExpectedRevision, PutAnswer, Store, WriteContent};

/// The leases of holders outside this process. Seats and presence cannot be held in this way.
pub struct DelegatedLeases<'a, S: Store>(pub(super) &'a Leases<S>);

/// A stored write of a tenure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegatedGrant {
    /// The holder.
    pub owner: String,
    /// The fencing token.
    pub epoch: u64,
    /// When the write was sent.
    pub sent: Instant,
    /// For how long after `sent` the holder may work, unless the write was a release.
    pub lasts: Duration,
    /// The tenure's TTL.
    pub(crate) ttl: Duration,
    /// The write, for an offer to the first waiter.
    pub(crate) version: KnownVersion,
}

impl DelegatedGrant {
    pub(super) fn of(lease: &Tenure, terms: &LeaseRequest) -> DelegatedGrant {
        DelegatedGrant {
            owner: lease.owner().to_owned(),
            epoch: lease.token(),
            sent: lease.confirmed(),
            lasts: lasts(terms.ttl),
            ttl: terms.ttl,
            version: lease.last_version(),
        }
    }
}

/// Who has a resource in place of the caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CurrentHolder {
    /// The holder. `None` if the resource is free.
    pub owner: Option<String>,
    /// Its fencing token.
    pub epoch: Option<u64>,
}

impl LeaseClaim {
    /// The answer for a holder outside this process.
    pub(crate) fn delegated(self, terms: &LeaseRequest) -> Result<DelegatedGrant, CurrentHolder> {
        match self {
            LeaseClaim::Held(lease) => Ok(DelegatedGrant::of(&lease, terms)),
            LeaseClaim::Refused(Refusal::Held { by, epoch }) => Err(CurrentHolder { owner: Some(by), epoch }),
        }
    }
}

/// What a holder or an operator does with a tenure.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum TenureAction {
    Renew,
    Release,
    Bar,
}

impl<S: Store> Leases<S> {
    /// The same leases, for holders outside this process.
    pub fn delegated(&self) -> DelegatedLeases<'_, S> {
        DelegatedLeases(self)
    }
}

impl<S: Store> DelegatedLeases<'_, S> {
    /// Whether the leader's record names the owner of `terms`, live or not. It is a hint, from one request.
    ///
    /// # Errors
    /// Unknown.
    pub(crate) async fn names_owner(&self, terms: &LeaseRequest) -> Result<bool, Unknown> {
        let found = self.0.inner.duties.get(terms.resource.key()).await?;
        let Some(KeyVersion { revision, value: Some(value), .. }) = found else { return Ok(false) };
        let record = LeaseRecord::decode(&value, revision)
            .map_err(|cause| Unknown::settled("read", terms.resource.name(), cause))?;
        Ok(record.owner.as_deref() == Some(&*terms.owner))
    }

    /// Gives the tenure with this `token` a new deadline, if `is_holder` accepts its owner and its TTL. An expired one
    /// is over.
    ///
    /// It takes two requests. It also reads the broker's clock near the deadline, or without a recent listing or
    /// [`Leases::names`].
    ///
    /// # Errors
    /// A seat or a presence; or unknown. The holder's last grant then stays good.
    pub async fn renew(
        &self,
        resource: &Resource,
        token: u64,
        is_holder: impl Fn(&str, Duration) -> bool,
    ) -> Result<Result<DelegatedGrant, CurrentHolder>, Error> {
        let renewed = async {
            let renewed = Box::pin(self.0.inner.act(TenureAction::Renew, resource, token, is_holder)).await;
            renewed.map_err(|error| error.during("renew", resource.name()))
        };
        self.0.counted(LeaseOperation::Renew, Priority::Renewal.run(renewed)).no_if(Result::is_err).await
    }

    /// Ends the tenure with this `token`, if `is_holder` accepts its owner and its TTL.
    ///
    /// # Errors
    /// A seat or a presence; or unknown. The lease then ends at its deadline.
    pub async fn release(
        &self,
        resource: &Resource,
        token: u64,
        is_holder: impl Fn(&str, Duration) -> bool,
    ) -> Result<Result<DelegatedGrant, CurrentHolder>, Error> {
        let released = async {
            let released = Box::pin(self.0.inner.act(TenureAction::Release, resource, token, is_holder)).await;
            released.map_err(|error| error.during("release", resource.name()))
        };
        self.0.counted(LeaseOperation::Release, released).no_if(Result::is_err).await
    }

    /// Bars the renewals of the tenure with this `token`, and returns about how long it still lasts. Its last grant
    /// stays good.
    ///
    /// # Errors
    /// A seat or a presence; or unknown. A repeat is safe.
    pub async fn bar(&self, resource: &Resource, token: u64) -> Result<Result<Duration, CurrentHolder>, Error> {
        let barred = Box::pin(self.0.inner.act(TenureAction::Bar, resource, token, |_, _| true)).await;
        Ok(barred.map_err(|error| error.during("bar", resource.name()))?.map(|grant| grant.lasts))
    }
}

pub(crate) fn check(resource: &Resource) -> Result<(), BadArgument> {
    if ends_by_age(resource.class()) {
        return Err(BadArgument::new("resource", resource.name(), "only a node can hold a seat or a presence"));
    }
    Ok(())
}

impl<B: Bucket> LeasesInner<B> {
    /// Reads the record, and writes the action over it if it belongs to this tenure and this holder.
    pub(super) async fn act(
        &self,
        action: TenureAction,
        resource: &Resource,
        token: u64,
        is_holder: impl Fn(&str, Duration) -> bool,
    ) -> Result<Result<DelegatedGrant, CurrentHolder>, Error> {
        check(resource)?;
        let base = self.base(resource).last_known();
        let mut found = self.duties.get(resource.key()).await?;
        // Whether `found` is known not to be a stale read. Only then may the holder hear that it has lost the lease.
        let mut is_current = false;
        for round in 0..CONFLICTS_MAX {
            let record = found.as_ref().map(LeaseRecord::of).transpose();
            let record = record.map_err(|cause| Unknown::settled("read", resource.name(), cause))?.flatten();
            // Tokens only grow, so a record that has reached this one is not from before the tenure.
            is_current |= record.as_ref().is_some_and(|record| record.epoch >= Some(token));
            let own = record.filter(|record| record.epoch == Some(token)).and_then(|record| {
                let owner = record.owner.clone().filter(|owner| is_holder(owner, record.ttl()))?;
                // An `is_holder` that compares only a part of the owner must not renew past a bar.
                (action != TenureAction::Renew || !record.is_barred()).then_some((owner, record))
            });
            let (Some((owner, record)), Some(&KeyVersion { revision, written, .. })) = (own, found.as_ref()) else {
                if is_current {
                    return Ok(Err(self.current_holder(resource, found).await?));
                }
                found = self.by_quorum(resource).await?;
                is_current = true;
                continue;
            };
            let is_live = self.may_be_live(resource.class(), &record, revision, written).await?;
            let ttl = record.ttl();
            let mut lasts = lasts(ttl);
            let version_at = |revision| KnownVersion { revision, token, base };
            let next = if is_live && action == TenureAction::Renew {
                // A new claim id marks this write, and keeps the rollback of any claim away from the record.
                LeaseRecord { claim: Some(format!("{:016x}", self.env.random())), ..record }
            } else if is_live && action == TenureAction::Bar {
                let was_barred = record.is_barred();
                let clock = self.clock_of(resource.class()).await?;
                let barred = record.barred(self.deadlines_of(resource.class()).age_ms((revision, written), clock));
                lasts = barred.ttl();
                if was_barred {
                    return Ok(Ok(DelegatedGrant {
                        owner,
                        epoch: token,
                        sent: self.env.now(),
                        lasts,
                        ttl,
                        version: version_at(revision),
                    }));
                }
                barred
            } else {
                // An expired record may be stale. A stored release proves it current, and shuts out a late renewal.
                record.released()
            };
            let value = next.encode();
            let sent = self.env.now();
            let write = WriteContent::Value(value.clone());
            let stored = match self.duties.put(resource.key(), write, ExpectedRevision::At(revision)).await? {
                PutAnswer::Stored(stored) => stored,
                // A deposed leader can refuse a write that the new leader stores.
                PutAnswer::Conflict(Some(other)) if other.value.as_ref() == Some(&value) => other.revision,
                PutAnswer::Conflict(other) => {
                    is_current = other.is_some();
                    found = other;
                    self.back_off(round).await;
                    continue;
                }
            };
            let version = version_at(stored);
            if next.owner.is_none() {
                self.expect(resource, ExpectedRecord::Free(version));
            }
            return Ok(if is_live {
                Ok(DelegatedGrant { owner, epoch: token, sent, lasts, ttl, version })
            } else {
                Err(CurrentHolder::default())
            });
        }
        Err(contended("write", resource).into())
    }

    /// Whether a record may still be live. It asks only if the last reading of the broker's clock leaves a doubt.
    pub(super) async fn may_be_live(
        &self,
        class: &str,
        record: &LeaseRecord,
        revision: u64,
        written: jiff::Timestamp,
    ) -> Result<bool, Unknown> {
        if self.clock.is_before(record.deadline(written, LeaseExpiry::ByDeadline), &self.env) {
            return Ok(true);
        }
        let asked = SendTime::now(&self.env);
        let clock = self.clock_of(class).await?;
        self.clock.read(clock, asked);
        Ok(!self.deadlines_of(class).has_ended((revision, written), record.ttl(), clock))
    }

    /// The record's version after a barrier. A deposed leader cannot supply it.
    pub(super) async fn by_quorum(&self, resource: &Resource) -> Result<Option<KeyVersion>, Unknown> {
        let key = resource.key();
        let by = self.duties.deadline();
        // The barrier changes nothing, so no write of the holder is in doubt.
        let settled = |unknown: Unknown| Unknown::settled("read", resource.name(), unknown.cause);
        let barrier = self.duties.barrier(by).await.map_err(settled)?;
        let found = self.duties.since(&KeyFilter::only(key), std::slice::from_ref(key), barrier.revision, by).await?;
        Ok(found.into_iter().next().map(|(_, version)| version))
    }

    async fn current_holder(&self, resource: &Resource, found: Option<KeyVersion>) -> Result<CurrentHolder, Unknown> {
        let found = self.evaluate_record(resource, found, None).await?;
        let live_record = found.filter(|found| found.live).and_then(|found| found.record);
        Ok(match live_record {
            Some(record) => CurrentHolder { owner: record.owner, epoch: record.epoch },
            None => CurrentHolder::default(),
        })
    }
}
