//! Claims a seat in two writes: win the record, then bump the counter and store there whose epoch it is.
//!
//! The bump expects a revision from before the win. So it fails after any other claim's bump, and the claim ends in three writes.
//!
//! Proof: "A seat in two writes" in `docs/internals/leases.md`. Tests: `tests/src/cases/lease_two_writes.rs`.

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::attempt::Trail;
use coordproto::backup::floor;
use coordproto::listing::Version;
use coordproto::record::lease::{EpochRecord, LeaseRecord};

use super::Found;
use super::claim::{Attempt, Round, Seen};
use super::counter::{counter_of, note_replaced};
use super::guess::Guess;
use super::held::Sent;
use crate::store::{Bucket, Last, Write, write_over};

impl<B: Bucket> Attempt<'_, B> {
    pub(super) async fn in_two_writes(&mut self, seen: Seen) -> Result<Round, Error> {
        let inner = self.inner;
        let terms = self.terms;
        let resource = &terms.resource;
        let unreadable = |cause| Unknown::settled("mint epoch", resource.name(), cause);
        let before = match (seen.counter, seen.found.as_ref()) {
            (Some(read), _) => read,
            (None, None) if self.guess == Guess::Fresh => None,
            (None, found) => match found.map_or(Ok(None), named_counter).map_err(unreadable)? {
                Some(named) => Some(named),
                None => inner.counter(resource).await?,
            },
        };
        if seen.found.is_none() && self.guess != Guess::Fresh {
            inner.guesses.learn(if before.is_some() { Guess::Lapsed } else { Guess::Fresh });
        }
        let mut counter = counter_of(resource, before.as_ref().map(|last| &last.version)).map_err(unreadable)?;
        let (stands, last) = self.prepare(seen.found);
        let counted = counter.epoch;
        let given = inner.given(resource, last);
        counter.epoch = inner.next_epoch(resource, counted, last).map_err(unreadable)?;
        counter.preferred = terms.preferred.clone().or(counter.preferred);
        let epoch = counter.epoch;
        // No commit follows, so the gate's rule for a commit applies to the win.
        inner.declare_protocol().await?;

        // The record ends a TTL after the win, however late the bump is.
        let sent = Sent::now(&inner.env);
        let record = &mut self.pending.record;
        record.acquired_at = Some(sent.wall);
        record.preferred.clone_from(&counter.preferred);
        let value = record.encode();
        self.pending.arm(last, stands);
        let won = self.put(value, stands).await;
        let won = match self.won(won)? {
            Ok(won) => won,
            Err(found) => return Ok(Round::Again(found)),
        };
        let restarts = inner.leases.notes().restarts();

        let is_plain = counter.issue_to(self.pending.record.claim.as_deref().unwrap_or_default(), won);
        let bump = write_over(&inner.epochs, resource.key(), Write::Value(counter.encode()), before.as_ref());
        let (epoch, preferred) = match bump.await?.inspect(|_| note_replaced(resource, counted, given)) {
            // A restore lifted the bucket since this process last wrote to it.
            Ok(bumped) if !floor::clears(epoch, bumped) => {
                Box::pin(inner.mint(terms, inner.counter(resource).await?, last)).await?
            }
            Ok(bumped) if inner.env.now() < sent.at + terms.ttl / 2 => {
                self.pending.record.epoch = Some(epoch);
                let mut write = self.written(self.pending.record.encode(), won, sent);
                write.restarts = restarts;
                write.counter = if is_plain { bumped } else { 0 };
                return Ok(self.held(epoch, write));
            }
            // Little or nothing is left of the lease. The commit gives it a new deadline, if the record still stands.
            Ok(_) => (epoch, counter.preferred),
            Err(found) => {
                if self.guess == Guess::Fresh {
                    inner.guesses.learn(Guess::Lapsed);
                }
                Box::pin(inner.mint(terms, found, last)).await?
            }
        };
        Box::pin(self.commit(won, epoch, preferred)).await
    }
}

/// The counter as the last holder left it, if its release or its bound record names the revision.
fn named_counter(found: &Found) -> Result<Option<Last>, Cause> {
    let (Some(record), Some(value)) = (&found.record, &found.value) else { return Ok(None) };
    let Some(epoch) = record.epoch else { return Ok(None) };
    Ok(LeaseRecord::counter_in(value)?.map(|revision| {
        let resource = record.resource.as_str().into();
        let preferred = record.preferred.clone();
        let value = Some(EpochRecord { resource, epoch, preferred, newer: serde_json::Map::new() }.encode());
        Last { version: Version { revision, written: found.written, value }, trail: Trail::unknown(revision) }
    }))
}
