//! Rolls back the writes of an unfinished claim.
//!
//! A late write of such a claim would block the resource for a TTL. So a release is written at the revision that the late write
//! expects, and only one of the two can be stored. If the late write wins, its record has this claim's id and is released next.
//!
//! Cases: "How a claim works" in `docs/internals/leases.md`. Tests: `tests/src/cases/lease_faults.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Error, Unknown};
use coordproto::key::Resource;
use coordproto::lease::LeaseRequest;
use coordproto::listing::Version;
use coordproto::record::lease::LeaseRecord;

use super::Inner;
use super::leftovers::Leftover;
use crate::backoff::Backoff;
use crate::env::Instant;
use crate::priority::Priority;
use crate::store::{Bucket, Put, Write, write_once};
use crate::tasks;

/// The longest wait between two tries while the store does not reply.
const PATIENCE: Duration = Duration::from_secs(1);

/// A claim's writes under way. Dropped while armed, it rolls them back in the background. Only then does it copy any data.
pub(super) struct Pending<'a, B: Bucket> {
    inner: &'a Arc<Inner<B>>,
    terms: &'a LeaseRequest,
    /// The claim's next record.
    pub(super) record: LeaseRecord,
    armed: Option<Armed>,
}

struct Armed {
    /// The last tenure's epoch, which a release keeps.
    last: Option<u64>,
    /// The revision that the write in doubt expects.
    stands: u64,
}

/// The writes to roll back.
pub(super) struct Written {
    owner: Option<String>,
    claim: Option<String>,
    release: Bytes,
    /// The revision that the write in doubt expects.
    pub(super) stands: u64,
}

impl Written {
    /// The writes of the tenure whose record has the revision `stands`.
    pub(super) fn of(record: LeaseRecord, stands: u64) -> Written {
        Written {
            owner: record.owner.clone(),
            claim: record.claim.clone(),
            release: record.released().encode(),
            stands,
        }
    }
}

impl<'a, B: Bucket> Pending<'a, B> {
    pub(super) fn new(inner: &'a Arc<Inner<B>>, terms: &'a LeaseRequest, record: LeaseRecord) -> Pending<'a, B> {
        Pending { inner, terms, record, armed: None }
    }

    /// Call before writing the record over revision `stands`. A later release keeps `last`, the last tenure's epoch.
    pub(super) fn arm(&mut self, last: Option<u64>, stands: u64) {
        self.armed = Some(Armed { last, stands });
    }

    /// The record was stored at revision `won`, and the claim's next write replaces that.
    pub(super) fn won(&mut self, won: u64) {
        if let Some(armed) = &mut self.armed {
            armed.stands = won;
        }
    }

    /// No write is left to roll back.
    pub(super) fn disarm(&mut self) {
        self.armed = None;
    }
}

impl<B: Bucket> Drop for Pending<'_, B> {
    fn drop(&mut self) {
        let Some(Armed { last, stands }) = self.armed else { return };
        // Use the requested hint: the recorded one may have made the record too large.
        let released = self.record.clone().released();
        let preferred = self.terms.preferred.clone();
        let release = LeaseRecord { epoch: last, preferred, ..released }.encode();
        let owner = self.record.owner.take();
        let claim = self.record.claim.take();
        let written = Written { owner, claim, release, stands };
        let inner = self.inner.clone();
        let resource = self.terms.resource.clone();
        let until = inner.env.now() + self.terms.ttl;
        // The caller may be gone, so this task outlives it. It ends when the record is settled, or after the TTL.
        tasks::detach(async move { Priority::Claim.run(roll_back(&inner, &resource, written, until)).await });
    }
}

async fn roll_back<B: Bucket>(inner: &Arc<Inner<B>>, resource: &Resource, mut written: Written, until: Instant) {
    let mut round = 0;
    while inner.env.now() < until {
        match release(inner, resource, &written).await {
            Ok(Some(stands)) => written.stands = stands,
            Ok(None) => {
                tracing::debug!(%resource, "lease_given_back");
                return;
            }
            Err(error) => {
                tracing::debug!(%resource, %error, "lease_give_back_unknown");
                let waits = Backoff::new(Duration::from_millis(20), PATIENCE);
                inner.env.sleep(waits.after(round.min(6), &inner.env)).await;
            }
        }
        round += 1;
    }
    tracing::warn!(%resource, "lease_give_back_abandoned");
    // A leader without a quorum may still have the write in its log.
    inner.leave(Leftover::Claim(resource.clone(), written));
}

/// One try. Returns the revision for the next try, or `None` when it is settled.
pub(super) async fn release<B: Bucket>(
    inner: &Inner<B>,
    resource: &Resource,
    written: &Written,
) -> Result<Option<u64>, Error> {
    let write = Write::Value(written.release.clone());
    let put = write_once(inner.bucket(resource), resource.key(), write, written.stands).await?;
    // Stored, or refused because there is no record. Either way the write in doubt can never be stored.
    let Put::Conflict(Some(Version { revision, value: Some(value), .. })) = put else { return Ok(None) };
    let record = LeaseRecord::decode(&value).map_err(|cause| Unknown::settled("give back", resource.name(), cause))?;
    // Compare the owner too: processes with the same seed draw the same ids.
    let is_own_record = record.owner.is_some() && (&record.owner, &record.claim) == (&written.owner, &written.claim);
    Ok(is_own_record.then_some(revision))
}
