//! Counts the operations of a slot. Each public method of a slot runs its work in [`read`], [`write()`] or [`list`].
//!
//! Uses [`crate::metrics`]. Tests: `engine/tests/engine/metrics.rs`.

use super::Bucket;
use crate::metrics::answers::Answers;
use crate::metrics::counted::Counted;
use crate::metrics::histogram::Histogram;

/// The counters of one bucket.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) answers: Answers,
    pub(crate) writes: Histogram,
    pub(crate) reads: Histogram,
    pub(crate) listings: Histogram,
}

/// An operation that reads records by their names.
#[inline]
pub(crate) fn read<F: Future<Output = Result<T, E>>, T, E>(bucket: &impl Bucket, work: F) -> Counted<'_, F, T> {
    let counters = &bucket.notes().counters;
    Counted::new(bucket.env(), &counters.answers, &counters.reads, work)
}

/// An operation that may change records by their names.
#[inline]
pub(crate) fn write<F: Future<Output = Result<T, E>>, T, E>(bucket: &impl Bucket, work: F) -> Counted<'_, F, T> {
    let counters = &bucket.notes().counters;
    Counted::new(bucket.env(), &counters.answers, &counters.writes, work)
}

/// An operation whose time grows with the number of records.
#[inline]
pub(crate) fn list<F: Future<Output = Result<T, E>>, T, E>(bucket: &impl Bucket, work: F) -> Counted<'_, F, T> {
    let counters = &bucket.notes().counters;
    Counted::new(bucket.env(), &counters.answers, &counters.listings, work)
}
