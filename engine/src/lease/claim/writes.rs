//! The writes to a lease's record that all claim protocols share: the win, the commit, and a holder's repeated claim.
//!
//! Uses [`rollback`](crate::lease::rollback). Tests: `tests/src/cases/lease_claim.rs` and `lease_faults.rs`.

use bytes::Bytes;
use coordproto::answer::{Error, Landing};
use coordproto::lease::{LeaseRequest, ends_by_age};
use coordproto::record::lease::{LeaseRecord, TenureValue};

use super::{Claim, ClaimAttempt, ClaimMode, RoundOutcome, ttl_ms};
use crate::lease::Lease;
use crate::lease::counter::IssuedToken;
use crate::lease::held::{LastWrite, SendTime};
use crate::lease::records::FoundRecord;
use crate::lease::rollback::Predecessor;
use crate::store::modify::Begin;
use crate::store::{Bucket, Expect, Put, Write};

impl<B: Bucket> ClaimAttempt<'_, B> {
    /// Prepares this claim's record to replace `found`.
    pub(in crate::lease) fn prepare_record(&mut self, found: Option<FoundRecord>) -> Predecessor {
        let revision = found.as_ref().map_or(0, |found| found.revision);
        let old_record = found.and_then(|found| found.record);
        let epoch = old_record.as_ref().and_then(|old| old.epoch);
        let record = &mut self.rollback.record;
        // An earlier round may have set these.
        record.epoch = None;
        record.acquired_at = None;
        if self.terms.meta.is_none() && self.options.inherits_meta {
            record.meta = old_record.and_then(|old| old.meta).filter(|meta| !TenureValue::is(meta));
        }
        Predecessor { revision, epoch }
    }

    /// Tells the rollback the result of the write that was to win the record.
    pub(super) fn note_win(&mut self, win: &Result<Put, Error>) {
        match win {
            Ok(Put::Stored(revision)) => self.rollback.note_win(*revision),
            // Data inherited from the last tenure made the record too large, so it was not sent.
            Err(Error::BadArgument(_)) => self.rollback.disarm(),
            Ok(Put::Conflict(_)) | Err(Error::Unknown(_)) => {}
        }
    }

    /// Writes the record with its token, which grants the lease.
    pub(super) async fn commit(&mut self, expected_revision: u64, token: IssuedToken) -> Result<RoundOutcome, Error> {
        let record = &mut self.rollback.record;
        record.acquired_at.get_or_insert_with(|| self.inner.env.wall());
        record.epoch = Some(token.epoch);
        record.preferred = token.preferred;
        let value = record.encode();
        self.put_and_grant(value, expected_revision, token.epoch).await
    }

    /// Commits directly over the predecessor's record, for a claim that has its token before its first write there.
    pub(in crate::lease) async fn commit_without_win(
        &mut self,
        predecessor: Predecessor,
        token: IssuedToken,
    ) -> Result<RoundOutcome, Error> {
        self.rollback.arm(predecessor);
        let outcome = self.commit(predecessor.revision, token).await;
        if matches!(outcome, Err(Error::BadArgument(_))) {
            // The record was too large, so it was not sent.
            self.rollback.disarm();
        }
        outcome
    }

    /// Gives a new deadline to the lease that this claim's owner already holds.
    pub(super) async fn extend(&mut self, found: Option<FoundRecord>, epoch: u64) -> Result<RoundOutcome, Error> {
        let Some(FoundRecord { revision, record: Some(record), .. }) = found else {
            return Ok(RoundOutcome::Retry(None));
        };
        let terms = self.terms;
        // A tenure that another claim began must survive a failure of this one. Only this claim's own commit is rolled
        // back.
        if record.claim != self.rollback.record.claim {
            self.rollback.disarm();
        }
        if terms.preferred.is_some() && terms.preferred != record.preferred {
            let keep_epoch = |stored: u64| Ok(stored.max(epoch));
            self.inner.update_counter(&terms.resource, Begin::Reading, terms.preferred.as_deref(), keep_epoch).await?;
        }
        let meta = if self.options.mode == ClaimMode::Own && !self.options.inherits_meta {
            // `Coordination` never claims a lease that one of its tasks holds. So a cancelled claim left this record,
            // and its `meta` is not the caller's.
            terms.meta.clone()
        } else {
            terms.meta.clone().filter(|meta| !TenureValue::is(meta)).or(record.meta)
        };
        let record = LeaseRecord {
            claim: self.rollback.record.claim.clone(),
            ttl_ms: ttl_ms(terms),
            protocol: self.inner.gate.protocol,
            preferred: terms.preferred.clone().or(record.preferred),
            meta,
            ..record
        };
        self.put_and_grant(record.encode(), revision, epoch).await
    }

    /// Writes a record that has its token, and grants the lease if the reply comes in time.
    async fn put_and_grant(&mut self, value: Bytes, expected_revision: u64, epoch: u64) -> Result<RoundOutcome, Error> {
        let inner = self.inner;
        let terms = self.terms;
        if ends_by_age(terms.resource.class()) {
            inner.declare_protocol().await?;
        }
        let sent = SendTime::now(&inner.env);
        match self.put_record(value.clone(), expected_revision).await? {
            // The reply took a whole TTL, so the lease may have expired already.
            Put::Stored(_) if inner.env.now() >= sent.at + terms.ttl => {
                self.landing = Landing::InFlight;
                Ok(RoundOutcome::Retry(None))
            }
            Put::Stored(revision) => Ok(self.grant(epoch, self.last_write(value, revision, sent))),
            Put::Conflict(known_version) => Ok(RoundOutcome::Retry(known_version)),
        }
    }

    /// One compare-and-set of the record.
    ///
    /// A deposed leader can refuse a write that the new leader stores. So a conflict that shows these very bytes counts
    /// as stored: the claim id in them rules out another writer.
    pub(super) async fn put_record(&self, value: Bytes, expected_revision: u64) -> Result<Put, Error> {
        let bucket = self.inner.bucket(&self.terms.resource);
        let key = self.terms.resource.key();
        Ok(match bucket.put(key, Write::Value(value.clone()), Expect::At(expected_revision)).await? {
            Put::Conflict(Some(version)) if version.value.as_ref() == Some(&value) => Put::Stored(version.revision),
            put => put,
        })
    }

    /// What the holder remembers of a stored write, for its first renewal.
    pub(super) fn last_write(&self, value: Bytes, revision: u64, sent: SendTime) -> LastWrite {
        let restarts = self.inner.bucket(&self.terms.resource).notes().restarts();
        LastWrite { ttl: self.terms.ttl, restarts, revision, value, sent, next_sent: None, counter_revision: 0 }
    }

    /// Ends the claim with a held lease.
    pub(super) fn grant(&self, epoch: u64, write: LastWrite) -> RoundOutcome {
        let LeaseRequest { resource, owner, .. } = self.terms;
        let lease = match self.options.mode {
            ClaimMode::Own => self.inner.tenures.hold(resource, owner, epoch, write),
            ClaimMode::Delegated => {
                self.inner.tenures.note_epoch(resource, epoch);
                Lease::new(resource, owner, epoch, write)
            }
        };
        RoundOutcome::Done(Claim::Held(lease))
    }
}
