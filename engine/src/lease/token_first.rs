//! Claims a client's lease in two writes: bump the counter, then commit that token over the record that was read before.
//!
//! Proof: "Leases of HTTP clients" in `docs/internals/leases.md`. Tests: `engine/node/src/http/services/leases/tests/acquiring.rs`.

use std::pin::pin;

use coordproto::answer::{Error, Unknown};
use coordproto::backup::floor;
use coordproto::record::lease::LeaseRecord;
use coordproto::slot::DUTY_TTL_MAX;
use futures_util::future::{Either, select, try_join};
use jiff::Timestamp;

use super::Found;
use super::claim::{Attempt, Round, Seen};
use super::counter::{counter_of, note_replaced};
use super::held::Sent;
use crate::store::{Bucket, Last, Write, write_over};

impl<B: Bucket> Attempt<'_, B> {
    /// Reads the record, the clock and the counter together. `None` while another claim is between its two writes.
    pub(super) async fn look_beside_the_counter(&mut self) -> Result<Option<Seen>, Unknown> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        let look = async {
            let (version, clock) = try_join(inner.duties.get(resource.key()), inner.clock_of(resource.class())).await?;
            Ok::<_, Unknown>((inner.judge(resource, version, Some(clock)).await?, clock))
        };
        let look = pin!(look);
        let counter = pin!(inner.counter(resource));
        let ((found, clock), counter) = match select(counter, look).await {
            Either::Left((counter, look)) => (look.await?, Either::Left(std::future::ready(counter))),
            Either::Right((look, counter)) => (look?, Either::Right(counter)),
        };
        // A refusal does not depend on the counter's bucket.
        if found.as_ref().is_some_and(|found| found.live) {
            return Ok(Some(Seen { found, counter: None }));
        }
        let counter = counter.await?;
        let defers = counter.as_ref().is_some_and(|counter| self.defers_to(counter, found.as_ref(), clock));
        Ok((!defers).then_some(Seen { found, counter: Some(counter) }))
    }

    /// Whether a recent bump still lacks its commit. A second bump would be safe, but would skip a token.
    fn defers_to(&mut self, Last { version, .. }: &Last, found: Option<&Found>, clock: Timestamp) -> bool {
        let record = found.and_then(|found| Some((found.record.as_ref()?, found.written)));
        let is_later = record.filter(|(record, _)| record.ttl_ms > 0).is_none_or(|(record, written)| {
            let counter = counter_of(&self.terms.resource, Some(version));
            written < version.written && matches!(counter, Ok(counter) if Some(counter.epoch) > record.epoch)
        });
        is_later
            && version.written.duration_until(clock).unsigned_abs() < self.patience()
            && self.waits_for(version.revision)
    }

    pub(super) async fn token_first(&mut self, found: Option<Found>, before: Option<Last>) -> Result<Round, Error> {
        let inner = self.inner;
        let terms = self.terms;
        let resource = &terms.resource;
        let unreadable = |cause| Unknown::settled("mint epoch", resource.name(), cause);
        let mut counter = counter_of(resource, before.as_ref().map(|last| &last.version)).map_err(unreadable)?;
        let (stands, last) = self.prepare(found);
        let counted = counter.epoch;
        let given = inner.given(resource, last);
        let began = Sent::now(&inner.env);
        counter.epoch = inner.next_epoch(resource, counted, last).map_err(unreadable)?;
        let bump = write_over(&inner.epochs, resource.key(), Write::Value(counter.encode()), before.as_ref());
        // "No record" recurs after the bucket's age. A commit that expected it could be stored after later tenures.
        let base = async { if stands == 0 { self.put(self.placeholder().encode(), 0).await } else { Ok(Ok(stands)) } };
        let (Ok(bumped), Ok(stands)) = try_join(bump, base).await? else { return Ok(Round::Again(None)) };
        note_replaced(resource, counted, given);
        // A restore has lifted the bucket, or this process slept between the two writes.
        let (epoch, preferred) = if floor::clears(counter.epoch, bumped) && began.passed(&inner.env) < DUTY_TTL_MAX / 2
        {
            (counter.epoch, counter.preferred)
        } else {
            Box::pin(inner.mint(terms, inner.counter(resource).await?, last)).await?
        };
        self.commit_over((stands, last), epoch, preferred).await
    }

    /// A free record that is equal for all claims, and replaces no other record.
    fn placeholder(&self) -> LeaseRecord {
        LeaseRecord { epoch: None, ttl_ms: 0, preferred: None, meta: None, ..self.pending.record.clone().released() }
    }

    /// Commits a token without a win. The first argument is the result of [`Attempt::prepare`].
    pub(super) async fn commit_over(
        &mut self,
        (stands, last): (u64, Option<u64>),
        epoch: u64,
        preferred: Option<String>,
    ) -> Result<Round, Error> {
        self.pending.arm(last, stands);
        let round = self.commit(stands, epoch, preferred).await;
        if matches!(round, Err(Error::BadArgument(_))) {
            // The record was too large, and was not sent.
            self.pending.disarm();
        }
        round
    }
}
