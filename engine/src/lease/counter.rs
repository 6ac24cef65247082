//! The fencing counters: issues epochs, finds the epoch of a seat whose record has none yet, and raises counters after a restore.
//!
//! Uses [`crate::store::modify`]. Tests: `tests/src/cases/lease_renew.rs` and `lease_two_writes.rs`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::backup::floor;
use coordproto::key::{Class, Key, Resource};
use coordproto::lease::{LeaseRequest, THREE_WRITES_PROTOCOL};
use coordproto::listing::Version;
use coordproto::record::lease::{EpochRecord, LeaseRecord};
use futures_util::stream::{self, StreamExt};
use serde_json::Map;

use super::{Found, Inner, Listed, ROUNDS, contended};
use crate::env::Instant;
use crate::store::modify::{Begin, Step, change};
use crate::store::{Bucket, Last, ReadConsistency, Write};
use crate::tasks;

/// How many counters are raised at once after the store went back.
const RAISED_AT_ONCE: usize = 64;

impl Found {
    /// The epoch that `counter` has issued to this record's claim.
    fn issued(&self, resource: &Resource, counter: Option<&Version>) -> Result<Option<u64>, Cause> {
        let Some(claim) = self.record.as_ref().and_then(|record| record.claim.as_deref()) else { return Ok(None) };
        counter_of(resource, counter)?.issued_to(claim, self.revision)
    }

    /// Completes a record that [awaits its epoch](Inner::awaits_epoch). It stays without one while its claim is under way.
    pub(super) fn take_epoch(&mut self, resource: &Resource, counter: Option<&Version>) -> Result<(), Unknown> {
        let epoch = self.issued(resource, counter).map_err(|cause| Unknown::settled("read", resource.name(), cause))?;
        if let Some(record) = &mut self.record {
            record.epoch = epoch;
        }
        Ok(())
    }
}

impl<B: Bucket> Inner<B> {
    /// A resource's counter, from which the next epoch is issued.
    pub(super) async fn counter(&self, resource: &Resource) -> Result<Option<Last>, Unknown> {
        self.epochs.find(resource.key(), self.epochs.deadline()).await
    }

    /// Whether only the counter can tell if this record is a lease. A handle of an older protocol never asks it.
    pub(super) fn awaits_epoch(&self, found: &Found) -> bool {
        self.gate.protocol > THREE_WRITES_PROTOCOL
            && found.live
            && found.record.as_ref().is_some_and(LeaseRecord::awaits_epoch)
    }

    /// Completes the listed records that await their epoch, with batched reads of their counters.
    pub(super) async fn take_epochs(
        &self,
        class: &Class,
        listed: &mut [Listed],
        certified: &ReadConsistency,
        by: Instant,
    ) -> Result<(), Unknown> {
        let open: Vec<&mut Listed> = listed.iter_mut().filter(|listed| self.awaits_epoch(&listed.found)).collect();
        if open.is_empty() {
            return Ok(());
        }
        // A stale counter would hide a lease, so the counters are certified as the listing is.
        let seq = match certified {
            ReadConsistency::Leader => self.epochs.standing(by).await.map(|state| state.last_seq),
            ReadConsistency::Quorum(_) => self.epochs.barrier(by).await.map(|barrier| barrier.revision),
        };
        let told = |unknown: Unknown| unknown.during("list", class.as_str());
        let keys: Vec<Key> = open.iter().map(|listed| listed.resource.key().clone()).collect();
        let counters = self.epochs.since(&class.filter(), &keys, seq.map_err(told)?, by).await.map_err(told)?;
        let counters: HashMap<Key, Version> = counters.into_iter().collect();
        for Listed { resource, found, .. } in open {
            let taken = found.take_epoch(resource, counters.get(resource.key()));
            taken.map_err(|unknown| unknown.during("list", resource.name()))?;
        }
        Ok(())
    }

    /// Writes the counter again, so that the broker refuses the bump of the claim in `found`. Returns false if that bump came
    /// first. Without this, that claim could succeed after another one replaced its record.
    pub(super) async fn keep_out(&self, resource: &Resource, found: &Found) -> Result<bool, Error> {
        let kept = change(&self.epochs, resource.key(), Begin::Reading, None, |stands| {
            Ok(match found.issued(resource, stands)? {
                Some(_) => Step::Keep(false),
                None => Step::Put(Write::Value(counter_of(resource, stands)?.encode()), true),
            })
        });
        kept.await.map(|(kept_out, _)| kept_out)
    }

    /// The highest epoch that this process knows a holder to have got.
    pub(super) fn given(&self, resource: &Resource, last: Option<u64>) -> u64 {
        last.max(self.tenures.epoch(resource)).unwrap_or_default()
    }

    /// The epoch after `counted`. `last` is an epoch issued before. A lower counter was lost or restored from an older copy,
    /// and must not issue a token twice. After a restore, tokens follow the bucket's revisions: see [`floor`].
    pub(super) fn next_epoch(&self, resource: &Resource, counted: u64, last: Option<u64>) -> Result<u64, Cause> {
        let lowest = floor::token_at(self.epochs.notes().newest());
        counted
            .max(self.given(resource, last))
            .max(lowest)
            .checked_add(1)
            .ok_or_else(|| Cause::Undecodable("the counter is at its end".into()))
    }

    /// Issues the next epoch of a resource, and returns it with the current placement hint. It keeps `issued`, which may
    /// belong to a later tenure.
    pub(super) async fn mint(
        &self,
        terms: &LeaseRequest,
        counter: Option<Last>,
        last: Option<u64>,
    ) -> Result<(u64, Option<String>), Error> {
        let given = self.given(&terms.resource, last);
        let replaced = AtomicU64::new(0);
        let next = |counted| {
            replaced.store(counted, Ordering::Relaxed);
            self.next_epoch(&terms.resource, counted, last)
        };
        let mut begin = Begin::Found(counter);
        for _ in 0..ROUNDS {
            let (epoch, preferred, revision) =
                self.count(&terms.resource, begin, terms.preferred.as_deref(), &next).await?;
            note_replaced(&terms.resource, replaced.load(Ordering::Relaxed), given);
            if floor::clears(epoch, revision) {
                return Ok((epoch, preferred));
            }
            // This write has shown the process how far a restore lifted the bucket.
            begin = Begin::Reading;
        }
        Err(contended("mint epoch", &terms.resource).into())
    }

    /// Sets a resource's counter to the result of `next`, and stores a new placement hint if there is one. Returns both,
    /// and the counter's revision.
    pub(super) async fn count(
        &self,
        resource: &Resource,
        begin: Begin,
        preferred: Option<&str>,
        next: impl Fn(u64) -> Result<u64, Cause>,
    ) -> Result<(u64, Option<String>, u64), Error> {
        let counted = change(&self.epochs, resource.key(), begin, None, |stands| {
            let record = counter_of(resource, stands)?;
            let epoch = next(record.epoch)?;
            let preferred = preferred.map(str::to_owned).or(record.preferred);
            let record = EpochRecord { epoch, preferred, ..record };
            Ok(Step::Put(Write::Value(record.encode()), (epoch, record.preferred)))
        });
        let ((epoch, preferred), left) = counted.await.map_err(|error| error.during("mint epoch", resource.name()))?;
        Ok((epoch, preferred, left.revision()))
    }

    /// Raises the counters after the store went back to an older copy, so that no token is given twice. It runs in the
    /// background, and uses the epochs that this process remembers.
    pub(super) fn raise_counters(self: &Arc<Self>) {
        let restarts = self.epochs.notes().restarts();
        if self.raised.swap(restarts, Ordering::AcqRel) == restarts {
            return;
        }
        let inner = self.clone();
        tasks::detach(async move {
            let epochs = inner.tenures.epochs();
            let known = epochs.len();
            let mut raised = 0;
            let mut failed = 0;
            let raise = |(name, epoch): (Arc<str>, u64)| {
                let inner = &inner;
                async move { (inner.raise(&name, epoch).await, name) }
            };
            let mut raises = stream::iter(epochs.into_iter().map(raise)).buffer_unordered(RAISED_AT_ONCE);
            while let Some((answer, name)) = raises.next().await {
                match answer {
                    Ok(was_lower) => raised += u64::from(was_lower),
                    Err(error) => {
                        failed += 1;
                        tracing::debug!(%name, %error, "lease_counter_not_raised");
                    }
                }
            }
            if failed > 0 {
                // The next heartbeat begins again.
                let _newer = inner.raised.compare_exchange(restarts, 0, Ordering::AcqRel, Ordering::Acquire);
            }
            tracing::warn!(known, raised, failed, "lease_counters_raised");
        });
    }

    async fn raise(&self, name: &str, epoch: u64) -> Result<bool, Error> {
        let resource = Resource::parse(name)?;
        let raised = change(&self.epochs, resource.key(), Begin::Reading, None, |stands| {
            let record = counter_of(&resource, stands)?;
            if record.epoch >= epoch {
                return Ok(Step::Keep(false));
            }
            Ok(Step::Put(Write::Value(EpochRecord { epoch, ..record }.encode()), true))
        });
        raised.await.map(|(raised, _)| raised)
    }
}

/// Warns of a counter below a given epoch. Call it after the bump is stored: before that, `counted` may be a guess or stale.
pub(super) fn note_replaced(resource: &Resource, counted: u64, given: u64) {
    if counted < given {
        tracing::warn!(%resource, counted, given, "lease_counter_went_back");
    }
}

/// A resource's current counter; 0 if it was never leased.
pub(super) fn counter_of<'a>(resource: &'a Resource, stands: Option<&'a Version>) -> Result<EpochRecord<'a>, Cause> {
    let Some(version) = stands else {
        return Ok(EpochRecord { resource: resource.name().into(), epoch: 0, preferred: None, newer: Map::new() });
    };
    // A counter is never removed. A removal marker means that the number is lost which every new token must exceed.
    let value = version.value.as_ref().ok_or_else(|| Cause::Undecodable("the counter was removed".into()))?;
    EpochRecord::decode(value)
}
