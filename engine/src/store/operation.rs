//! Counts the operations of a slot. Each public method of a slot runs its work in [`read`], [`write()`] or [`list`].
//!
//! Uses [`crate::metrics`]. Tests: `engine/tests/engine/metrics.rs`.

use super::{Bucket, SlotBucket};
use crate::metrics::answers::AnswerCounts;
use crate::metrics::counted::CountedOperation;
use crate::metrics::histogram::LatencyHistogram;

/// The answers and the times of one slot's operations.
#[derive(Debug, Default)]
pub(crate) struct OperationCounts {
    pub(crate) answers: AnswerCounts,
    pub(crate) writes: LatencyHistogram,
    pub(crate) reads: LatencyHistogram,
    pub(crate) listings: LatencyHistogram,
}

/// An operation that reads records by their names.
#[inline]
pub fn read<F: Future<Output = Result<T, E>>, T, E>(
    slot: &SlotBucket<impl Bucket>,
    work: F,
) -> CountedOperation<'_, F, T> {
    let counts = slot.counts();
    CountedOperation::new(slot.env(), &counts.answers, &counts.reads, work)
}

/// An operation that may change records by their names.
#[inline]
pub fn write<F: Future<Output = Result<T, E>>, T, E>(
    slot: &SlotBucket<impl Bucket>,
    work: F,
) -> CountedOperation<'_, F, T> {
    let counts = slot.counts();
    CountedOperation::new(slot.env(), &counts.answers, &counts.writes, work)
}

/// An operation whose time grows with the number of records.
#[inline]
pub fn list<F: Future<Output = Result<T, E>>, T, E>(
    slot: &SlotBucket<impl Bucket>,
    work: F,
) -> CountedOperation<'_, F, T> {
    let counts = slot.counts();
    CountedOperation::new(slot.env(), &counts.answers, &counts.listings, work)
}
