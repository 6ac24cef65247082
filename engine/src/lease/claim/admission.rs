//! The step between the reads and the writes of a claim: decides whether it may replace the record that it found.
//!
//! A claim that may not is refused, waits for an unfinished claim, or extends the lease that its owner already holds.
//!
//! Uses [`coordproto::lease::step`]. Tests: `tests/src/cases/lease_claim.rs`, `lease_bound.rs` and `version_gate.rs`.

use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::lease::{Step, step};

use super::{Claim, ClaimAttempt, Refusal, RoundOutcome};
use crate::env::Instant;
use crate::lease::guess::SeatGuess;
use crate::lease::records::FoundRecord;
use crate::lease::version_gate::ProtocolCheck;
use crate::store::{Bucket, Last};

/// How long a claim waits for the next write of an unfinished claim. A busy broker delays that write.
const STALLED_CLAIM_TIMEOUT: Duration = Duration::from_millis(500);

/// What a round has read before it writes.
pub(super) struct RoundReads {
    /// The lease's record. `None` if there is no record, or if the round guesses that.
    pub(super) found: Option<FoundRecord>,
    pub(super) counter: CounterRead,
}

/// What a round knows about the fencing counter.
pub(super) enum CounterRead {
    Skipped,
    /// The counter, or `None` if the resource was never claimed.
    Done(Option<Last>),
}

impl CounterRead {
    pub(super) fn take(&mut self) -> CounterRead {
        std::mem::replace(self, CounterRead::Skipped)
    }
}

/// Whether a round goes on to its writes.
pub(super) enum Admission {
    /// The claim may begin a new tenure.
    Admitted,
    EndsRound(RoundOutcome),
}

impl Admission {
    fn refused(refusal: Refusal) -> Admission {
        Admission::EndsRound(RoundOutcome::Done(Claim::Refused(refusal)))
    }
}

/// The last write of an unfinished claim that this claim waits for.
#[derive(Clone, Copy)]
pub(super) struct AwaitedWrite {
    revision: u64,
    first_seen: Instant,
}

impl<B: Bucket> ClaimAttempt<'_, B> {
    /// Reads the record, unless the last round's conflict has returned it.
    pub(super) async fn read_record(&mut self) -> Result<RoundReads, Unknown> {
        let resource = &self.terms.resource;
        self.guess = SeatGuess::HasRecord;
        let found = match self.known_version.take() {
            Some(version) => self.inner.evaluate_record(resource, Some(version), None).await?,
            None => self.inner.read_record(resource).await?,
        };
        Ok(RoundReads { found, counter: CounterRead::Skipped })
    }

    /// Decides whether this claim may begin a new tenure. If not, it finishes the round.
    pub(super) async fn admit(&mut self, reads: &mut RoundReads) -> Result<Admission, Error> {
        let inner = self.inner;
        let resource = &self.terms.resource;

        // A seat's record may not tell everything: its token can be in the counter, and it can end with a presence.
        if let Some(found) = &mut reads.found {
            if self.is_seat {
                inner.guesses.learn(SeatGuess::HasRecord);
            }
            if inner.awaits_epoch(found) {
                let counter = match reads.counter.take() {
                    CounterRead::Done(counter) => counter,
                    CounterRead::Skipped => Box::pin(inner.read_counter(resource)).await?,
                };
                found.fill_epoch(resource, counter.as_ref().map(|last| &last.version))?;
            }
            if found.live && found.under.is_some() {
                found.live = !Box::pin(inner.presence_has_ended(found)).await?;
            }
        }

        let found = reads.found.as_ref();
        let record = found.and_then(|found| found.record.as_ref());
        let next_step = step(record, found.is_some_and(|found| found.live), &self.terms.owner);
        self.expects_progress = matches!(next_step, Step::Extend { .. } | Step::ConcurrentOwnClaim);
        match next_step {
            Step::Refuse { by, epoch } => {
                if let Some(epoch) = epoch {
                    inner.tenures.note_epoch(resource, epoch);
                }
                return Ok(Admission::refused(Refusal::Held { by: by.to_owned(), epoch }));
            }
            // The holder has stopped, but the broker has not removed the record yet. A new tenure needs a new token.
            Step::Extend { epoch } if inner.tenures.is_over(resource, epoch, &inner.env) => {}
            // Extending a bound seat would shorten its TTL. If the reply were lost, the holder would still trust the
            // long one.
            Step::Extend { epoch } if found.is_some_and(|found| found.under.is_some()) => {
                let by = self.terms.owner.to_string();
                return Ok(Admission::refused(Refusal::Held { by, epoch: Some(epoch) }));
            }
            Step::Extend { epoch } => {
                return Box::pin(self.extend(reads.found.take(), epoch)).await.map(Admission::EndsRound);
            }
            Step::ConcurrentOwnClaim => {
                if self.waits_for_unfinished_claim(found.map_or(0, |found| found.revision)) {
                    return Ok(Admission::EndsRound(RoundOutcome::Retry(None)));
                }
            }
            Step::Win
                if self.is_seat && found.is_none_or(|found| found.value.is_none()) && inner.may_expire_early() =>
            {
                let cause = Cause::Garbage("the leader's clock has jumped ahead, so the seat may still be held".into());
                return Err(Unknown::settled("claim", resource.name(), cause).into());
            }
            Step::Win => {}
        }

        if let Some(ProtocolCheck::Closed(older)) = &self.protocol_check {
            return Ok(Admission::refused(Refusal::OlderProtocol { older: older.clone() }));
        }
        // The record belongs to a stalled claim in two writes. Its bump alone would grant the seat, so it must fail.
        if let Some(found) = found.filter(|found| inner.awaits_epoch(found))
            && !Box::pin(inner.block_bump(resource, found)).await?
        {
            return Ok(Admission::EndsRound(RoundOutcome::Retry(None)));
        }
        Ok(Admission::Admitted)
    }

    /// How long another claim may take for its next write, at the measured distance to the brokers.
    pub(super) fn stalled_claim_timeout(&self) -> Duration {
        self.inner.leases.notes().distance.allow(STALLED_CLAIM_TIMEOUT, 3)
    }

    /// Whether to keep waiting for the unfinished claim whose last write has this revision.
    pub(super) fn waits_for_unfinished_claim(&mut self, revision: u64) -> bool {
        let now = self.inner.env.now();
        let first_seen = match self.awaited_write {
            Some(awaited) if awaited.revision == revision => awaited.first_seen,
            _ => now,
        };
        self.awaited_write = Some(AwaitedWrite { revision, first_seen });
        self.expects_progress = true;
        now.since(first_seen) < self.stalled_claim_timeout()
    }
}
