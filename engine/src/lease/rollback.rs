//! Rolls back the writes of a claim that failed or was dropped.
//!
//! Such a claim may have left a record in its name, which would block the resource for a TTL. Reading the record and
//! releasing it is not enough: a write in doubt can be stored after the read.
//!
//! So the rollback writes a release that expects the same revision as the write in doubt, and only one of the two can
//! be stored. If the broker stores the write in doubt, the record has this claim's id, and the rollback releases it next.
//!
//! Uses [`leftovers`](super::leftovers) when the store stays away. Proof: "A failed claim" in
//! `docs/internals/leases.md`. Tests: `tests/src/cases/lease_faults.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Error, Unknown};
use coordproto::key::Resource;
use coordproto::lease::LeaseRequest;
use coordproto::listing::Version;
use coordproto::record::lease::LeaseRecord;

use super::LeasesInner;
use super::leftovers::Leftover;
use crate::backoff::Backoff;
use crate::env::Instant;
use crate::priority::Priority;
use crate::store::{Bucket, Put, Write, write_once};
use crate::tasks;

/// The longest wait between two tries while the store does not reply.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// Owns a claim's record. If it is dropped while armed, it rolls the claim's writes back in the background.
///
/// It copies data only then, so a claim that succeeds pays nothing for it.
pub(super) struct RollbackGuard<'a, B: Bucket> {
    inner: &'a Arc<LeasesInner<B>>,
    terms: &'a LeaseRequest,
    /// The claim's next record.
    pub(super) record: LeaseRecord,
    /// The version that the claim's next or unanswered write replaces. `None` while there is nothing to roll back.
    armed: Option<Predecessor>,
}

/// The version of the record that a claim replaces.
#[derive(Clone, Copy)]
pub(super) struct Predecessor {
    /// The revision that the claim's write expects, 0 for no record.
    pub(super) revision: u64,
    /// The last tenure's epoch, if it is known. A rollback keeps it in the record.
    pub(super) epoch: Option<u64>,
}

/// What a rollback needs to recognise a claim's record, and to release it.
pub(super) struct RollbackTarget {
    owner: Option<String>,
    claim: Option<String>,
    release: Bytes,
    /// The revision that the write in doubt expects.
    pub(super) expected_revision: u64,
}

impl RollbackTarget {
    /// The rollback of a record that is known to be stored at this revision.
    pub(super) fn of(record: LeaseRecord, expected_revision: u64) -> RollbackTarget {
        RollbackTarget {
            owner: record.owner.clone(),
            claim: record.claim.clone(),
            release: record.released().encode(),
            expected_revision,
        }
    }
}

impl<'a, B: Bucket> RollbackGuard<'a, B> {
    pub(super) fn new(
        inner: &'a Arc<LeasesInner<B>>,
        terms: &'a LeaseRequest,
        record: LeaseRecord,
    ) -> RollbackGuard<'a, B> {
        RollbackGuard { inner, terms, record, armed: None }
    }

    /// Call it before the claim writes over `predecessor`.
    pub(super) fn arm(&mut self, predecessor: Predecessor) {
        self.armed = Some(predecessor);
    }

    /// The win was stored, so the claim's next write expects its revision.
    pub(super) fn note_win(&mut self, won_revision: u64) {
        if let Some(armed) = &mut self.armed {
            armed.revision = won_revision;
        }
    }

    /// No write is left to roll back.
    pub(super) fn disarm(&mut self) {
        self.armed = None;
    }
}

impl<B: Bucket> Drop for RollbackGuard<'_, B> {
    fn drop(&mut self) {
        let Some(predecessor) = self.armed else { return };
        // Use the requested hint: the recorded one may have made the record too large.
        let released = self.record.clone().released();
        let preferred = self.terms.preferred.clone();
        let release = LeaseRecord { epoch: predecessor.epoch, preferred, ..released }.encode();
        let owner = self.record.owner.take();
        let claim = self.record.claim.take();
        let target = RollbackTarget { owner, claim, release, expected_revision: predecessor.revision };
        let inner = self.inner.clone();
        let resource = self.terms.resource.clone();
        let until = inner.env.now() + self.terms.ttl;
        // The caller may be gone, so this task outlives it. It ends when the record is settled, or after the TTL.
        tasks::detach(async move { Priority::Claim.run(roll_back(&inner, &resource, target, until)).await });
    }
}

/// Tries until the record is settled. At `until`, it hands the claim to [`leftovers`](super::leftovers) for a later release.
async fn roll_back<B: Bucket>(
    inner: &Arc<LeasesInner<B>>,
    resource: &Resource,
    mut target: RollbackTarget,
    until: Instant,
) {
    let mut round = 0;
    while inner.env.now() < until {
        match release(inner, resource, &target).await {
            Ok(Some(expected_revision)) => target.expected_revision = expected_revision,
            Ok(None) => {
                tracing::debug!(%resource, "lease_given_back");
                return;
            }
            Err(error) => {
                tracing::debug!(%resource, %error, "lease_give_back_unknown");
                let backoff = Backoff::new(Duration::from_millis(20), RETRY_DELAY_MAX);
                inner.env.sleep(backoff.after(round.min(6), &inner.env)).await;
            }
        }
        round += 1;
    }
    tracing::warn!(%resource, "lease_give_back_abandoned");
    // A leader without a quorum may still have the write in its log.
    inner.leave(Leftover::Claim(resource.clone(), target));
}

/// Writes the release once. Returns `None` when the record is settled, or the revision of this claim's record, which
/// the next try must release.
pub(super) async fn release<B: Bucket>(
    inner: &LeasesInner<B>,
    resource: &Resource,
    target: &RollbackTarget,
) -> Result<Option<u64>, Error> {
    let write = Write::Value(target.release.clone());
    let put = write_once(inner.bucket(resource), resource.key(), write, target.expected_revision).await?;
    // Stored, or refused because there is no record. Either way the write in doubt can never be stored.
    let Put::Conflict(Some(Version { revision, value: Some(value), .. })) = put else { return Ok(None) };
    let record = LeaseRecord::decode(&value).map_err(|cause| Unknown::settled("give back", resource.name(), cause))?;
    // Compare the owner too: processes with the same seed draw the same ids.
    let is_own_record = record.owner.is_some() && (&record.owner, &record.claim) == (&target.owner, &target.claim);
    Ok(is_own_record.then_some(revision))
}
