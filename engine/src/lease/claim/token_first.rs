//! Claims a lock in two writes: bump the counter, then commit that token.
//!
//! The caller waits for every write of its claim. It cannot skip the commit as a seat does, because any node may renew
//! a client's lease, and reads only the record for that.
//!
//! So this protocol skips the win. It commits over the revision that it read before the bump. If that succeeds, every
//! earlier grant was committed before the read, and so has a lower token.
//!
//! The claim falls back to [three writes](super::three_writes) if it must replace a live record of its own owner.
//!
//! Uses [`admission`](super::admission) and [`writes`](super::writes). Proof: "An acquire in two writes" in
//! `docs/internals/leases.md`. Tests: `engine/node/src/http/services/leases/tests/acquiring.rs`.

use std::pin::pin;

use coordproto::answer::{Error, Unknown};
use coordproto::backup::floor;
use coordproto::record::lease::LeaseRecord;
use coordproto::slot::DUTY_TTL_MAX;
use futures_util::future::{Either, select, try_join};
use jiff::Timestamp;

use super::admission::{Admission, CounterRead, RoundReads};
use super::{ClaimAttempt, ClaimMode, RoundOutcome};
use crate::lease::counter::{IssuedToken, decode_counter, warn_if_counter_went_back};
use crate::lease::held::SendTime;
use crate::lease::records::FoundRecord;
use crate::lease::rollback::Predecessor;
use crate::store::{Bucket, Last, Put, Write, write_over};

impl<B: Bucket> ClaimAttempt<'_, B> {
    pub(super) async fn claim_token_first(&mut self) -> Result<RoundOutcome, Error> {
        let Some(mut reads) = Box::pin(self.read_record_and_counter()).await? else {
            return Ok(RoundOutcome::Retry(None));
        };
        if let Admission::EndsRound(outcome) = self.admit(&mut reads).await? {
            return Ok(outcome);
        }
        match reads.counter {
            CounterRead::Done(counter) => Box::pin(self.bump_and_commit(reads.found, counter)).await,
            CounterRead::Skipped => self.win_bump_and_commit(reads).await,
        }
    }

    /// Reads the record, the clock and the counter together. `None` while another claim is between its two writes.
    async fn read_record_and_counter(&mut self) -> Result<Option<RoundReads>, Unknown> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        let read_record = pin!(async {
            let (version, clock) = try_join(inner.duties.get(resource.key()), inner.clock_of(resource.class())).await?;
            let found = inner.evaluate_record(resource, version, Some(clock)).await?;
            Ok::<_, Unknown>((found, clock))
        });
        let read_counter = pin!(inner.read_counter(resource));
        // Waits only for the record, so that a refusal does not depend on the counter's bucket.
        let ((found, clock), read_counter) = match select(read_counter, read_record).await {
            Either::Left((counter, read_record)) => (read_record.await?, Either::Left(std::future::ready(counter))),
            Either::Right((record, read_counter)) => (record?, Either::Right(read_counter)),
        };
        if found.as_ref().is_some_and(|found| found.live) {
            return Ok(Some(RoundReads { found, counter: CounterRead::Skipped }));
        }
        let counter = read_counter.await?;
        // A task is often cancelled between its two writes, and the next one must not wait for that commit.
        if self.options.mode == ClaimMode::Delegated
            && let Some(counter) = &counter
            && self.waits_for_recent_bump(counter, found.as_ref(), clock)
        {
            return Ok(None);
        }
        Ok(Some(RoundReads { found, counter: CounterRead::Done(counter) }))
    }

    /// Whether to wait for the commit of another claim that has just bumped. A second bump would be safe, but would
    /// skip a token.
    fn waits_for_recent_bump(&mut self, counter: &Last, found: Option<&FoundRecord>, clock: Timestamp) -> bool {
        let bump = &counter.version;
        let lacks_commit = match found {
            // A placeholder has a TTL of 0, and is no commit.
            Some(FoundRecord { record: Some(record), written, .. }) if record.ttl_ms > 0 => {
                let decoded = decode_counter(&self.terms.resource, Some(bump));
                *written < bump.written && matches!(decoded, Ok(counter) if Some(counter.epoch) > record.epoch)
            }
            _ => true,
        };
        lacks_commit
            && bump.written.duration_until(clock).unsigned_abs() < self.stalled_claim_timeout()
            && self.waits_for_unfinished_claim(bump.revision)
    }

    /// The two writes, for a claim that was admitted.
    async fn bump_and_commit(
        &mut self,
        found: Option<FoundRecord>,
        old_counter: Option<Last>,
    ) -> Result<RoundOutcome, Error> {
        let inner = self.inner;
        let terms = self.terms;
        let resource = &terms.resource;
        let unreadable = |cause| Unknown::settled("mint epoch", resource.name(), cause);
        let old_version = old_counter.as_ref().map(|last| &last.version);
        let mut counter = decode_counter(resource, old_version).map_err(unreadable)?;
        let predecessor = self.prepare_record(found);
        let old_epoch = counter.epoch;
        let highest_granted = inner.highest_granted(resource, predecessor.epoch);
        let bump_sent = SendTime::now(&inner.env);
        counter.epoch = inner.next_epoch(resource, old_epoch, predecessor.epoch).map_err(unreadable)?;

        let bump = write_over(&inner.epochs, resource.key(), Write::Value(counter.encode()), old_counter.as_ref());
        // The commit must not expect "no record". That state returns after the bucket's age, so a delayed commit could
        // be stored after later tenures. A placeholder gives the commit a revision to expect.
        let ensure_record = async {
            match predecessor.revision {
                0 => self.put_record(self.placeholder().encode(), 0).await,
                revision => Ok(Put::Stored(revision)),
            }
        };
        let (Ok(counter_revision), Put::Stored(revision)) = try_join(bump, ensure_record).await? else {
            return Ok(RoundOutcome::Retry(None));
        };
        warn_if_counter_went_back(resource, old_epoch, highest_granted);

        // The token may be too low after a restore, or if this process was suspended during the bump.
        let is_token_current =
            floor::clears(counter.epoch, counter_revision) && bump_sent.elapsed(&inner.env) < DUTY_TTL_MAX / 2;
        let token = if is_token_current {
            IssuedToken { epoch: counter.epoch, preferred: counter.preferred }
        } else {
            Box::pin(inner.issue_token(terms, inner.read_counter(resource).await?, predecessor.epoch)).await?
        };
        self.commit_without_win(Predecessor { revision, ..predecessor }, token).await
    }

    /// A free record that is the same for all claims, so that rivals do not conflict over it.
    fn placeholder(&self) -> LeaseRecord {
        let released = self.rollback.record.clone().released();
        LeaseRecord { epoch: None, ttl_ms: 0, preferred: None, meta: None, ..released }
    }
}
