//! Counts the operations on leases.
//!
//! Uses [`crate::metrics`]. Tests: `engine/tests/engine/metrics.rs`.

use super::Leases;
use crate::metrics::Operations;
use crate::metrics::answers::{AnswerCounts, OperationEnd};
use crate::metrics::counted::CountedOperation;
use crate::metrics::histogram::LatencyHistogram;
use crate::metrics::table::LEASE_FAMILIES;
use crate::store::Store;

/// In the order of [`LEASE_FAMILIES`].
#[derive(Clone, Copy)]
pub(crate) enum LeaseOperation {
    Claim,
    Renew,
    Release,
    Get,
    List,
}

#[derive(Default)]
pub(crate) struct LeaseOperationCounts {
    answers: [AnswerCounts; LEASE_FAMILIES.len()],
    /// The times of claims, renewals and releases.
    pub(crate) writes: LatencyHistogram,
    pub(crate) reads: LatencyHistogram,
    pub(crate) listings: LatencyHistogram,
}

impl LeaseOperationCounts {
    /// The answers of every family.
    pub(crate) fn operations(&self) -> impl Iterator<Item = Operations> {
        self.answers.iter().zip(LEASE_FAMILIES).map(|(answers, family)| answers.snapshot(family))
    }
}

impl<S: Store> Leases<S> {
    #[inline]
    pub(super) fn counted<F: Future<Output = Result<T, E>>, T, E>(
        &self,
        family: LeaseOperation,
        work: F,
    ) -> CountedOperation<'_, F, T> {
        let inner = &self.inner;
        let times = match family {
            LeaseOperation::Claim | LeaseOperation::Renew | LeaseOperation::Release => &inner.counters.writes,
            LeaseOperation::Get => &inner.counters.reads,
            LeaseOperation::List => &inner.counters.listings,
        };
        CountedOperation::new(&inner.env, &inner.counters.answers[family as usize], times, work)
    }

    /// Counts an operation that ended before it began to ask the store. It has no time.
    pub(crate) fn count_unsent(&self, family: LeaseOperation, answer: OperationEnd) {
        self.inner.counters.answers[family as usize].add(answer);
    }

    pub(crate) fn counts(&self) -> &LeaseOperationCounts {
        &self.inner.counters
    }
}
