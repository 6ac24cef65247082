//! The fencing counters: issues tokens, finds the token of a seat whose record has none yet, and raises counters after
//! a restore.
//!
//! A token must never be given twice, but a record expires. So each resource has a counter in `epochs`, which does not.
//! A restore can still set a counter back, so a new token also exceeds every token that this process has seen.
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

use super::records::{FoundRecord, ListedRecord};
use super::{LeasesInner, ROUNDS, contended};
use crate::env::Instant;
use crate::store::modify::{Begin, Step, change};
use crate::store::{Bucket, Last, ReadConsistency, Write};
use crate::tasks;

/// How many counters are raised at once after the store went back.
const CONCURRENT_RAISES: usize = 64;

/// A fencing token whose bump is stored.
pub(super) struct IssuedToken {
    pub(super) epoch: u64,
    /// The counter's placement hint, which the commit copies into the record.
    pub(super) preferred: Option<String>,
}

/// A counter as a write has left it.
pub(super) struct StoredCounter {
    epoch: u64,
    preferred: Option<String>,
    revision: u64,
}

impl FoundRecord {
    /// The epoch that `counter` has issued to this record's claim.
    fn issued_epoch(&self, resource: &Resource, counter: Option<&Version>) -> Result<Option<u64>, Cause> {
        let Some(claim) = self.record.as_ref().and_then(|record| record.claim.as_deref()) else { return Ok(None) };
        decode_counter(resource, counter)?.issued_to(claim, self.revision)
    }

    /// Copies the epoch from the counter into a record that [awaits it](LeasesInner::awaits_epoch). If the record's
    /// claim has not bumped yet, it stays without one.
    pub(super) fn fill_epoch(&mut self, resource: &Resource, counter: Option<&Version>) -> Result<(), Unknown> {
        let epoch =
            self.issued_epoch(resource, counter).map_err(|cause| Unknown::settled("read", resource.name(), cause))?;
        if let Some(record) = &mut self.record {
            record.epoch = epoch;
        }
        Ok(())
    }
}

impl<B: Bucket> LeasesInner<B> {
    /// A resource's counter, from which the next epoch is issued.
    pub(super) async fn read_counter(&self, resource: &Resource) -> Result<Option<Last>, Unknown> {
        self.epochs.find(resource.key(), self.epochs.deadline()).await
    }

    /// Whether this is a live seat whose epoch, if it has one, is still only in the counter. A handle of an older
    /// protocol never looks there.
    pub(super) fn awaits_epoch(&self, found: &FoundRecord) -> bool {
        self.gate.protocol > THREE_WRITES_PROTOCOL
            && found.live
            && found.record.as_ref().is_some_and(LeaseRecord::awaits_epoch)
    }

    /// Completes the listed records that await their epoch, with batched reads of their counters.
    pub(super) async fn fill_epochs(
        &self,
        class: &Class,
        listed: &mut [ListedRecord],
        consistency: &ReadConsistency,
        by: Instant,
    ) -> Result<(), Unknown> {
        let incomplete: Vec<&mut ListedRecord> =
            listed.iter_mut().filter(|listed| self.awaits_epoch(&listed.found)).collect();
        if incomplete.is_empty() {
            return Ok(());
        }
        // A stale counter would hide a lease, so the counters are read with the listing's consistency.
        let seq = match consistency {
            ReadConsistency::Leader => self.epochs.standing(by).await.map(|state| state.last_seq),
            ReadConsistency::Quorum(_) => self.epochs.barrier(by).await.map(|barrier| barrier.revision),
        };
        let with_context = |unknown: Unknown| unknown.during("list", class.as_str());
        let keys: Vec<Key> = incomplete.iter().map(|listed| listed.resource.key().clone()).collect();
        let counters =
            self.epochs.since(&class.filter(), &keys, seq.map_err(with_context)?, by).await.map_err(with_context)?;
        let counters: HashMap<Key, Version> = counters.into_iter().collect();
        for ListedRecord { resource, found, .. } in incomplete {
            let taken = found.fill_epoch(resource, counters.get(resource.key()));
            taken.map_err(|unknown| unknown.during("list", resource.name()))?;
        }
        Ok(())
    }

    /// Makes the bump of the claim in `found` fail, by rewriting the counter unchanged. Returns false if that bump came
    /// first.
    ///
    /// Otherwise that claim could still succeed after another one has replaced its record.
    pub(super) async fn block_bump(&self, resource: &Resource, found: &FoundRecord) -> Result<bool, Error> {
        let rewrite = change(&self.epochs, resource.key(), Begin::Reading, None, |current| {
            Ok(match found.issued_epoch(resource, current)? {
                Some(_) => Step::Keep(false),
                None => Step::Put(Write::Value(decode_counter(resource, current)?.encode()), true),
            })
        });
        rewrite.await.map(|(is_blocked, _)| is_blocked)
    }

    /// The highest epoch that a holder is known to have got: by the replaced record, or by this process's memory.
    pub(super) fn highest_granted(&self, resource: &Resource, last_epoch: Option<u64>) -> u64 {
        last_epoch.max(self.tenures.epoch(resource)).unwrap_or_default()
    }

    /// The epoch that follows the counter's value `stored`.
    ///
    /// The counter may have been lost or restored from an older copy. So the result also exceeds every epoch known to
    /// be granted, and the [`floor`] that a restore sets.
    pub(super) fn next_epoch(&self, resource: &Resource, stored: u64, last_epoch: Option<u64>) -> Result<u64, Cause> {
        let lowest = floor::token_at(self.epochs.notes().newest());
        stored
            .max(self.highest_granted(resource, last_epoch))
            .max(lowest)
            .checked_add(1)
            .ok_or_else(|| Cause::Undecodable("the counter is at its end".into()))
    }

    /// Bumps the counter until it has a valid token. The counter's field `issued` stays as it is, because it may belong
    /// to a later tenure.
    pub(super) async fn issue_token(
        &self,
        terms: &LeaseRequest,
        counter: Option<Last>,
        last_epoch: Option<u64>,
    ) -> Result<IssuedToken, Error> {
        let highest_granted = self.highest_granted(&terms.resource, last_epoch);
        let old_epoch = AtomicU64::new(0);
        let next = |stored| {
            old_epoch.store(stored, Ordering::Relaxed);
            self.next_epoch(&terms.resource, stored, last_epoch)
        };
        let mut begin = Begin::Found(counter);
        for _ in 0..ROUNDS {
            let StoredCounter { epoch, preferred, revision } =
                self.update_counter(&terms.resource, begin, terms.preferred.as_deref(), &next).await?;
            warn_if_counter_went_back(&terms.resource, old_epoch.load(Ordering::Relaxed), highest_granted);
            if floor::clears(epoch, revision) {
                return Ok(IssuedToken { epoch, preferred });
            }
            // The token is below the floor of a restore. The write's revision has revealed that floor, so the next try
            // clears it.
            begin = Begin::Reading;
        }
        Err(contended("mint epoch", &terms.resource).into())
    }

    /// Sets a resource's counter to the result of `next`, and stores a new placement hint if there is one.
    pub(super) async fn update_counter(
        &self,
        resource: &Resource,
        begin: Begin,
        preferred: Option<&str>,
        next: impl Fn(u64) -> Result<u64, Cause>,
    ) -> Result<StoredCounter, Error> {
        let update = change(&self.epochs, resource.key(), begin, None, |current| {
            let record = decode_counter(resource, current)?;
            let epoch = next(record.epoch)?;
            let preferred = preferred.map(str::to_owned).or(record.preferred);
            let record = EpochRecord { epoch, preferred, ..record };
            Ok(Step::Put(Write::Value(record.encode()), (epoch, record.preferred)))
        });
        let ((epoch, preferred), stored) = update.await.map_err(|error| error.during("mint epoch", resource.name()))?;
        Ok(StoredCounter { epoch, preferred, revision: stored.revision() })
    }

    /// Raises the counters after the store went back to an older copy, so that no token is given twice. It runs in the
    /// background, and uses the epochs that this process remembers.
    pub(super) fn raise_counters(self: &Arc<Self>) {
        let restarts = self.epochs.notes().restarts();
        if self.counters_raised_at_restarts.swap(restarts, Ordering::AcqRel) == restarts {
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
                async move { (inner.raise_counter(&name, epoch).await, name) }
            };
            let mut raises = stream::iter(epochs.into_iter().map(raise)).buffer_unordered(CONCURRENT_RAISES);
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
                // Makes the next burst of renewals try again.
                let _newer = inner.counters_raised_at_restarts.compare_exchange(
                    restarts,
                    0,
                    Ordering::AcqRel,
                    Ordering::Acquire,
                );
            }
            tracing::warn!(known, raised, failed, "lease_counters_raised");
        });
    }

    /// Raises one counter to `epoch`. Returns whether it was lower.
    async fn raise_counter(&self, name: &str, epoch: u64) -> Result<bool, Error> {
        let resource = Resource::parse(name)?;
        let raised = change(&self.epochs, resource.key(), Begin::Reading, None, |current| {
            let record = decode_counter(&resource, current)?;
            if record.epoch >= epoch {
                return Ok(Step::Keep(false));
            }
            Ok(Step::Put(Write::Value(EpochRecord { epoch, ..record }.encode()), true))
        });
        raised.await.map(|(raised, _)| raised)
    }
}

/// Warns if the counter was below an epoch that a holder had been given.
///
/// Call it only after the bump is stored. Before that, `counted` may be a guess or stale.
pub(super) fn warn_if_counter_went_back(resource: &Resource, counted: u64, given: u64) {
    if counted < given {
        tracing::warn!(%resource, counted, given, "lease_counter_went_back");
    }
}

/// Decodes a counter. A resource that was never leased has the epoch 0.
pub(super) fn decode_counter<'a>(
    resource: &'a Resource,
    current: Option<&'a Version>,
) -> Result<EpochRecord<'a>, Cause> {
    let Some(version) = current else {
        return Ok(EpochRecord { resource: resource.name().into(), epoch: 0, preferred: None, newer: Map::new() });
    };
    // The engine never removes a counter. After a removal, the number that every new token must exceed is lost.
    let value = version.value.as_ref().ok_or_else(|| Cause::Undecodable("the counter was removed".into()))?;
    EpochRecord::decode(value)
}
