//! Rolls back the write of a claim that failed or was dropped.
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

use coordproto::answer::{Error, Unknown};
use coordproto::key::Resource;
use coordproto::lease::LeaseRequest;
use coordproto::record::lease::LeaseRecord;

use super::LeasesInner;
use super::leftovers::AbandonedWrite;
use crate::backoff::Backoff;
use crate::env::Instant;
use crate::priority::Priority;
use crate::store::{Bucket, PutAnswer, WriteContent, write_once};

/// The longest wait between two tries while the store does not reply.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// The length of a claim's id. Each further write of the claim appends its number.
const CLAIM_ID_BYTES: usize = 16;

/// Owns a claim's record. If it is dropped while armed, it rolls the claim's write back in the background.
///
/// It copies data only then, so a claim that succeeds pays nothing for it.
pub(super) struct RollbackGuard<'a, B: Bucket> {
    inner: &'a Arc<LeasesInner<B>>,
    terms: &'a LeaseRequest,
    /// The claim's next record.
    pub(super) record: LeaseRecord,
    /// The version that a rollback replaces: that of the write in doubt, or the claim's own. `None` if there is nothing to
    /// roll back.
    armed: Option<ReplacedVersion>,
    writes: u32,
    has_stored: bool,
    is_forbidden: bool,
}

/// The version of the record that a claim replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplacedVersion {
    /// The revision that the claim's write expects, 0 for no record.
    pub(super) revision: u64,
    /// The record's fencing token. A rollback stores at least this one.
    pub(super) token: Option<u64>,
}

impl ReplacedVersion {
    pub(super) const ABSENT: ReplacedVersion = ReplacedVersion { revision: 0, token: None };
}

/// What a rollback needs to recognise a claim's record, and to release it.
pub(super) struct RollbackTarget {
    /// The claim's record, with the token to store.
    record: LeaseRecord,
    /// The revision that the write in doubt expects.
    expected_revision: u64,
}

/// The result of one write of a rollback.
#[derive(PartialEq)]
pub(super) enum RollbackResult {
    Settled,
    /// The claim's write was stored first, and the next try must release it.
    Overtaken,
}

impl RollbackTarget {
    /// The rollback of a record that is known to be stored at this revision.
    pub(super) fn of(record: LeaseRecord, expected_revision: u64) -> RollbackTarget {
        RollbackTarget { record, expected_revision }
    }
}

/// Whether one claim has written both records. It compares the owner too: processes with the same seed draw the same ids.
fn have_one_claim(one: &LeaseRecord, other: &LeaseRecord) -> bool {
    fn id_of(record: &LeaseRecord) -> Option<&str> {
        record.claim.as_deref().map(|id| id.get(..CLAIM_ID_BYTES).unwrap_or(id))
    }
    one.owner.is_some() && one.owner == other.owner && id_of(one) == id_of(other)
}

impl<'a, B: Bucket> RollbackGuard<'a, B> {
    pub(super) fn new(
        inner: &'a Arc<LeasesInner<B>>,
        terms: &'a LeaseRequest,
        record: LeaseRecord,
    ) -> RollbackGuard<'a, B> {
        RollbackGuard { inner, terms, record, armed: None, writes: 0, has_stored: false, is_forbidden: false }
    }

    /// Call it before the claim writes over `predecessor`. Returns the record to write, with an id of its own.
    pub(super) fn begin_write(&mut self, predecessor: ReplacedVersion) -> &mut LeaseRecord {
        self.armed = Some(predecessor);
        if self.writes > 0
            && let Some(id) = &mut self.record.claim
        {
            id.replace_range(CLAIM_ID_BYTES.., &format!("{:x}", self.writes));
        }
        self.writes += 1;
        &mut self.record
    }

    /// The write was stored with this token.
    pub(super) fn note_stored(&mut self, revision: u64, token: u64) {
        let replaced_token = self.armed.and_then(|predecessor| predecessor.token);
        self.armed = Some(ReplacedVersion { revision, token: replaced_token.max(Some(token)) });
        self.has_stored = true;
    }

    /// The write is not stored, and never will be.
    pub(super) fn note_conflict(&mut self) {
        if !self.has_stored {
            self.disarm();
        }
    }

    /// Whether a write of this claim has stored `record`.
    pub(super) fn has_written(&self, record: &LeaseRecord) -> bool {
        self.writes > 0 && have_one_claim(record, &self.record)
    }

    /// No write is left to roll back.
    pub(super) fn disarm(&mut self) {
        self.armed = None;
    }

    /// A write over a live lease of the claim's own owner must not be rolled back.
    pub(super) fn set_forbidden(&mut self, is_forbidden: bool) {
        self.is_forbidden = is_forbidden;
    }
}

impl<B: Bucket> Drop for RollbackGuard<'_, B> {
    fn drop(&mut self) {
        if self.is_forbidden {
            return;
        }
        let Some(predecessor) = self.armed else { return };
        let record = LeaseRecord { epoch: predecessor.token, base: None, meta: None, ..self.record.clone() };
        let target = RollbackTarget::of(record, predecessor.revision);
        let inner = self.inner.clone();
        let resource = self.terms.resource.clone();
        let until = inner.env.now() + self.terms.ttl;
        // The caller may be gone, so this task outlives it. It ends when the record is settled, or after the TTL.
        self.inner.env.detach(async move { Priority::Claim.run(roll_back(&inner, &resource, target, until)).await });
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
        match release(inner, resource, &mut target).await {
            Ok(RollbackResult::Overtaken) => {}
            Ok(RollbackResult::Settled) => {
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
    inner.add_leftover(AbandonedWrite::Claim(resource.clone(), Box::new(target)));
}

/// Writes the release once. If it finds the claim's record instead, it aims `target` at that.
pub(super) async fn release<B: Bucket>(
    inner: &LeasesInner<B>,
    resource: &Resource,
    target: &mut RollbackTarget,
) -> Result<RollbackResult, Error> {
    let write = WriteContent::Value(target.record.clone().released().encode());
    let put = write_once(inner.bucket(resource), resource.key(), write, target.expected_revision).await?;
    // Stored, or refused because there is no record. Either way the write in doubt can never be stored.
    let PutAnswer::Conflict(Some(version)) = put else { return Ok(RollbackResult::Settled) };
    let found = LeaseRecord::of(&version).map_err(|cause| Unknown::settled("give back", resource.name(), cause))?;
    let Some(own) = found.filter(|found| have_one_claim(found, &target.record)) else {
        return Ok(RollbackResult::Settled);
    };
    target.record.epoch = target.record.epoch.max(own.epoch);
    target.expected_revision = version.revision;
    Ok(RollbackResult::Overtaken)
}
