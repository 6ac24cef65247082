//! Counts the answers of one family of operations.
//!
//! Uses [`coordproto::answer`]. Tests: in this file.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use coordproto::answer::{Cause, Error, Unknown};

use super::table::CAUSES;

/// How an operation ended. The causes follow yes and no, in the order of [`CAUSES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationEnd {
    Yes,
    No,
    Disconnected,
    Timeout,
    NoLeader,
    Unavailable,
    Stale,
    Unreadable,
    Contended,
    TooLarge,
    /// The caller dropped the future.
    Cancelled,
}

const FIRST_CAUSE: usize = OperationEnd::Disconnected as usize;
const OPERATION_ENDS: usize = FIRST_CAUSE + CAUSES.len();

/// The error of an operation.
pub trait OperationError {
    /// `None` for a bad argument: the store was not asked, so no operation is counted.
    fn answer(&self) -> Option<OperationEnd>;
}

impl OperationError for Unknown {
    fn answer(&self) -> Option<OperationEnd> {
        Some(match self.cause {
            Cause::Disconnected => OperationEnd::Disconnected,
            Cause::Timeout => OperationEnd::Timeout,
            Cause::NoResponders | Cause::Leaderless => OperationEnd::NoLeader,
            Cause::Unavailable { .. } | Cause::BucketLost(_) | Cause::BucketUnusable(_) => OperationEnd::Unavailable,
            Cause::Stale { .. } | Cause::Refused => OperationEnd::Stale,
            Cause::Garbage(_) | Cause::Undecodable(_) | Cause::LaterProtocol(_) => OperationEnd::Unreadable,
            Cause::Contended { .. } | Cause::EarlierUnfinished | Cause::EarlierInDoubt => OperationEnd::Contended,
            Cause::TooMany { .. } | Cause::TooLarge(_) => OperationEnd::TooLarge,
        })
    }
}

impl OperationError for Error {
    fn answer(&self) -> Option<OperationEnd> {
        self.unknown()?.answer()
    }
}

/// The counters of one family.
#[derive(Debug, Default)]
pub(crate) struct AnswerCounts([AtomicU64; OPERATION_ENDS]);

impl AnswerCounts {
    pub(crate) fn add(&self, answer: OperationEnd) {
        self.0[answer as usize].fetch_add(1, Relaxed);
    }

    pub(crate) fn snapshot(&self, family: &'static str) -> Operations {
        Operations { family, counts: self.0.each_ref().map(|count| count.load(Relaxed)) }
    }
}

/// The operations of one family, by their answer. A call with a bad argument is not counted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Operations {
    family: &'static str,
    counts: [u64; OPERATION_ENDS],
}

impl Operations {
    pub(super) fn none(family: &'static str) -> Operations {
        Operations { family, counts: [0; OPERATION_ENDS] }
    }

    /// The family's name.
    pub fn family(&self) -> &'static str {
        self.family
    }

    /// Operations that were granted, stored or found, and complete listings.
    pub fn yes(&self) -> u64 {
        self.counts[OperationEnd::Yes as usize]
    }

    /// Operations with a definite no: refused, lost, already there, in conflict, or absent.
    pub fn no(&self) -> u64 {
        self.counts[OperationEnd::No as usize]
    }

    /// Operations without a trustworthy answer, for any cause.
    pub fn unknown(&self) -> u64 {
        self.counts[FIRST_CAUSE..].iter().sum()
    }

    /// The unknown operations by cause, for example `timeout`. The cause of a dropped future is `cancelled`.
    pub fn causes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        CAUSES.into_iter().zip(self.counts[FIRST_CAUSE..].iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_counts_under_its_label() {
        for (cause, label) in [
            (Cause::Disconnected, "disconnected"),
            (Cause::Timeout, "timeout"),
            (Cause::NoResponders, "no_leader"),
            (Cause::Leaderless, "no_leader"),
            (Cause::Unavailable { code: 503, err_code: 10077 }, "unavailable"),
            (Cause::Stale { answered: 1, known: 2 }, "stale"),
            (Cause::Refused, "stale"),
            (Cause::Garbage("".into()), "unreadable"),
            (Cause::Undecodable("".into()), "unreadable"),
            (Cause::Contended { rounds: 16 }, "contended"),
            (Cause::TooMany { keys: 2, most: 1 }, "too_large"),
            (Cause::TooLarge("".into()), "too_large"),
        ] {
            let answers = AnswerCounts::default();
            answers.add(Unknown::settled("get", "a", cause).answer().unwrap());
            let counted = answers.snapshot("a");
            assert_eq!(counted.causes().filter(|(_, count)| *count > 0).collect::<Vec<_>>(), [(label, 1)]);
            assert_eq!((counted.yes(), counted.no(), counted.unknown()), (0, 0, 1));
        }
    }
}
