//! Counts the operations on leases.
//!
//! Uses [`crate::metrics`]. Tests: `engine/tests/engine/metrics.rs`.

use super::Leases;
use crate::metrics::Operations;
use crate::metrics::answers::{Answer, Answers};
use crate::metrics::counted::Counted;
use crate::metrics::histogram::Histogram;
use crate::metrics::table::LEASE_FAMILIES;
use crate::store::{Bucket, Store};

/// In the order of [`LEASE_FAMILIES`].
#[derive(Clone, Copy)]
pub(crate) enum Family {
    Claim,
    Renew,
    Release,
    Get,
    List,
}

#[derive(Default)]
pub(super) struct Counters {
    answers: [Answers; LEASE_FAMILIES.len()],
    /// The times of claims, renewals and releases.
    times: Histogram,
}

impl<S: Store> Leases<S> {
    #[inline]
    pub(super) fn counted<F: Future<Output = Result<T, E>>, T, E>(&self, family: Family, work: F) -> Counted<'_, F, T> {
        let inner = &self.inner;
        let times = match family {
            Family::Claim | Family::Renew | Family::Release => &inner.counters.times,
            Family::Get => &inner.leases.notes().counters.reads,
            Family::List => &inner.leases.notes().counters.listings,
        };
        Counted::new(&inner.env, &inner.counters.answers[family as usize], times, work)
    }

    /// Counts an operation that ended before it began to ask the store. It has no time.
    pub(crate) fn count_unsent(&self, family: Family, answer: Answer) {
        self.inner.counters.answers[family as usize].add(answer);
    }

    /// The answers of every family, and the times of the group `lease`.
    pub(crate) fn counts(&self) -> (impl Iterator<Item = Operations>, &Histogram) {
        let Counters { answers, times } = &*self.inner.counters;
        (answers.iter().zip(LEASE_FAMILIES).map(|(answers, family)| answers.snapshot(family)), times)
    }
}
