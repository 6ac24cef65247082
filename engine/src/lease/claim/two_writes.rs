//! Claims a seat in two writes: win the record, then bump the counter.
//!
//! Nodes claim thousands of seats at once, so the commit is worth saving. Simply leaving it out would hide the token
//! from readers, because they find it in the record.
//!
//! So the bump also stores which claim got the token, and readers look there until the first renewal copies it into the
//! record. The bump expects the counter's revision from before the win, so a late bump cannot overwrite a later claim's entry.
//!
//! The claim falls back to [three writes](super::three_writes) if the gate finds a build that reads only the record, if
//! the counter is not the expected one, if a restore has raised the lowest valid token, or if the bump ends after half the TTL.
//!
//! Uses [`guess`](crate::lease::guess) to skip reads. Proof: "A seat in two writes" in `docs/internals/leases.md`.
//! Tests: `tests/src/cases/lease_two_writes.rs`.

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::attempt::Trail;
use coordproto::backup::floor;
use coordproto::key::Resource;
use coordproto::lease::THREE_WRITES_PROTOCOL;
use coordproto::listing::Version;
use coordproto::record::lease::{EpochRecord, LeaseRecord};
use futures_util::future::try_join3;

use super::admission::{Admission, CounterRead, RoundReads};
use super::{ClaimAttempt, RoundOutcome};
use crate::lease::counter::{IssuedToken, decode_counter, warn_if_counter_went_back};
use crate::lease::guess::SeatGuess;
use crate::lease::held::SendTime;
use crate::lease::records::FoundRecord;
use crate::lease::version_gate::ProtocolCheck;
use crate::store::{Bucket, Last, Put, Write, write_over};

impl<B: Bucket> ClaimAttempt<'_, B> {
    pub(super) async fn claim_in_two_writes(&mut self) -> Result<RoundOutcome, Error> {
        let mut reads = if self.protocol_check.is_some() {
            Box::pin(self.read_record()).await?
        } else if let Some(version) = self.inner.take_prefetched(&self.terms.resource)
            && let Some(found) = self.accept_prefetched(version).await?
        {
            self.protocol_check = Some(ProtocolCheck::TwoWrites);
            RoundReads { found: Some(found), counter: CounterRead::Skipped }
        } else {
            self.read_record_and_protocol().await?
        };
        if let Admission::EndsRound(outcome) = self.admit(&mut reads).await? {
            return Ok(outcome);
        }
        if self.protocol_check == Some(ProtocolCheck::TwoWrites) {
            self.win_and_bump(&mut reads).await
        } else {
            Box::pin(self.win_bump_and_commit(reads)).await
        }
    }

    /// Accepts a prefetched record if it is free, and the gate allows two writes.
    ///
    /// The record may be stale. If it wrongly looks free, the win conflicts. If it wrongly looks held, nothing would
    /// correct the refusal, so the claim reads such a record again.
    async fn accept_prefetched(&self, version: Version) -> Result<Option<FoundRecord>, Error> {
        let inner = self.inner;
        let written = version.written;
        let Some(mut found) = inner.evaluate_record(&self.terms.resource, Some(version), Some(written)).await? else {
            return Ok(None);
        };
        found.live = found.live && !Box::pin(inner.presence_has_ended(&found)).await?;
        let is_usable = !found.live && inner.check_protocol().await? == ProtocolCheck::TwoWrites;
        Ok(is_usable.then_some(found))
    }

    /// The reads of a seat's first round: the protocol gate, and the record and the counter unless the guess skips
    /// them.
    async fn read_record_and_protocol(&mut self) -> Result<RoundReads, Unknown> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        // A seat that this process has seen before has a counter, and probably a record. After the leader's clock has
        // jumped, only a record can prove that a seat is free. In both cases a guess would not help.
        let may_guess = inner.gate.protocol > THREE_WRITES_PROTOCOL
            && inner.tenures.epoch(resource).is_none()
            && !inner.may_expire_early();
        let mut early_check = None;
        if may_guess {
            if inner.guesses.is_first_guess_pending() {
                // Check the gate before guessing. Meanwhile the first claim of a burst learns whether records and counters
                // exist, and the other claims can use that as their guess.
                early_check = Some(inner.check_protocol().await?);
            }
            self.guess = inner.guesses.next();
        }

        let guess = self.guess;
        let check_protocol = async {
            match early_check {
                Some(check) => Ok(check),
                None => inner.check_protocol().await,
            }
        };
        let read_record =
            async { if guess.reads_record() { Box::pin(inner.leases.get(resource.key())).await } else { Ok(None) } };
        let read_counter = async {
            if guess.reads_counter() {
                Box::pin(inner.read_counter(resource)).await.map(CounterRead::Done)
            } else {
                Ok(CounterRead::Skipped)
            }
        };
        let (check, version, counter) = try_join3(check_protocol, read_record, read_counter).await?;

        let allows_two_writes = check == ProtocolCheck::TwoWrites;
        self.protocol_check = Some(check);
        let found = if allows_two_writes || guess.reads_record() {
            inner.evaluate_record(resource, version, None).await?
        } else {
            // The skipped read is needed after all: even behind a closed gate, a refusal names the holder.
            self.guess = SeatGuess::HasRecord;
            Box::pin(inner.read_record(resource)).await?
        };
        if !allows_two_writes {
            inner.guesses.learn(SeatGuess::HasRecord);
        }
        Ok(RoundReads { found, counter })
    }

    /// The two writes, for a claim that was admitted.
    async fn win_and_bump(&mut self, reads: &mut RoundReads) -> Result<RoundOutcome, Error> {
        let inner = self.inner;
        let terms = self.terms;
        let resource = &terms.resource;
        let unreadable = |cause| Unknown::settled("mint epoch", resource.name(), cause);

        // The counter that the bump will expect. It must be known before the win is sent.
        let mut named = None;
        let old_counter = match (reads.counter.take(), reads.found.as_ref()) {
            (CounterRead::Done(counter), _) => counter,
            (CounterRead::Skipped, None) if self.guess == SeatGuess::NeverClaimed => None,
            (CounterRead::Skipped, None) => Box::pin(inner.read_counter(resource)).await?,
            (CounterRead::Skipped, Some(found)) => match counter_named_by(resource, found).map_err(unreadable)? {
                Some((counter, version)) => {
                    named = Some(counter);
                    Some(version)
                }
                None => Box::pin(inner.read_counter(resource)).await?,
            },
        };
        if reads.found.is_none() && self.guess != SeatGuess::NeverClaimed {
            inner.guesses.learn(if old_counter.is_some() { SeatGuess::CounterOnly } else { SeatGuess::NeverClaimed });
        }

        let mut counter = match named {
            Some(counter) => counter,
            None => decode_counter(resource, old_counter.as_ref().map(|last| &last.version)).map_err(unreadable)?,
        };
        let predecessor = self.prepare_record(reads.found.take());
        let old_epoch = counter.epoch;
        let highest_granted = inner.highest_granted(resource, predecessor.epoch);
        let epoch = inner.next_epoch(resource, old_epoch, predecessor.epoch).map_err(unreadable)?;
        counter.epoch = epoch;
        counter.preferred = terms.preferred.clone().or(counter.preferred);
        // Other nodes must be able to see this build's protocol before it holds a seat. A claim in three writes declares it
        // before the commit. This claim usually has no commit, so it declares it before the win.
        inner.declare_protocol().await?;

        // The win. The lease's deadline counts from here, however late the bump is.
        let sent = SendTime::now(&inner.env);
        let record = &mut self.rollback.record;
        record.acquired_at = Some(sent.wall);
        record.preferred.clone_from(&counter.preferred);
        let value = record.encode();
        self.rollback.arm(predecessor);
        let win = self.put_record(value, predecessor.revision).await;
        self.note_win(&win);
        let won_revision = match win? {
            Put::Stored(revision) => revision,
            Put::Conflict(known_version) => return Ok(RoundOutcome::Retry(known_version)),
        };
        let restarts = inner.leases.notes().restarts();

        // The bump. A plain counter has no fields of newer builds, so the next claim can rebuild it from the record.
        let is_plain = counter.is_plain();
        let value = counter.encode_issued_to(self.rollback.record.claim.as_deref().unwrap_or_default(), won_revision);
        let bump = write_over(&inner.epochs, resource.key(), Write::Value(value), old_counter.as_ref());
        let token = match bump.await?.inspect(|_| warn_if_counter_went_back(resource, old_epoch, highest_granted)) {
            // A restore has raised the lowest valid token since this process last wrote to the bucket.
            Ok(counter_revision) if !floor::clears(epoch, counter_revision) => {
                let counter = Box::pin(inner.read_counter(resource)).await?;
                Box::pin(inner.issue_token(terms, counter, predecessor.epoch)).await?
            }
            Ok(counter_revision) if inner.env.now() < sent.at + terms.ttl / 2 => {
                self.rollback.record.epoch = Some(epoch);
                let mut write = self.last_write(self.rollback.record.encode(), won_revision, sent);
                write.restarts = restarts;
                write.counter_revision = if is_plain { counter_revision } else { 0 };
                return Ok(self.grant(epoch, write));
            }
            // Half of the TTL has passed. A commit gives the lease a new deadline, if the record is unchanged.
            Ok(_) => IssuedToken { epoch, preferred: counter.preferred },
            // The counter is not the expected one: the guess was wrong, or another claim has written it.
            Err(current_counter) => {
                if self.guess == SeatGuess::NeverClaimed {
                    inner.guesses.learn(SeatGuess::CounterOnly);
                }
                Box::pin(inner.issue_token(terms, current_counter, predecessor.epoch)).await?
            }
        };
        Box::pin(self.commit(won_revision, token)).await
    }
}

/// Rebuilds the counter as the last holder left it, which saves a read. `None` unless the record names the counter's
/// revision, as a released or a bound record may.
///
/// The version beside it has no value, and serves only as the bump's condition.
fn counter_named_by<'a>(resource: &'a Resource, found: &FoundRecord) -> Result<Option<(EpochRecord<'a>, Last)>, Cause> {
    let (Some(record), Some(value)) = (&found.record, &found.value) else { return Ok(None) };
    let Some(epoch) = record.epoch else { return Ok(None) };
    let Some(revision) = LeaseRecord::counter_in(value)? else { return Ok(None) };
    let counter = EpochRecord {
        resource: resource.name().into(),
        epoch,
        preferred: record.preferred.clone(),
        newer: serde_json::Map::new(),
    };
    let version = Version { revision, written: found.written, value: None };
    Ok(Some((counter, Last { version, trail: Trail::unknown(revision) })))
}
