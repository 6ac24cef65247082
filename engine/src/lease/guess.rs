//! Guesses what the claim of a seat will find, from a look ahead or from what the last claim of this process found.
//!
//! A right guess saves reads. Both writes are compare-and-sets, so the broker refuses a wrong one.
//!
//! Tests: `tests/src/cases/lease_two_writes.rs`.

use std::collections::HashMap;

use coordproto::answer::Unknown;
use coordproto::key::{Key, Resource};
use coordproto::listing::Version;
use parking_lot::Mutex;

use super::{Inner, Leases, from_any_replica};
use crate::priority::Priority;
use crate::store::{Bucket, Store};

/// What a claim expects of its seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guess {
    /// No guess: it reads the record and the counter.
    Open,
    /// Neither a record nor a counter: it reads nothing.
    Fresh,
    /// A counter without a record: it reads the counter.
    Lapsed,
    /// A record: it reads that. A held or released record usually makes the counter's read needless.
    Recorded,
}

impl Guess {
    pub(super) fn reads_record(self) -> bool {
        matches!(self, Guess::Open | Guess::Recorded)
    }

    pub(super) fn reads_counter(self) -> bool {
        matches!(self, Guess::Open | Guess::Lapsed)
    }
}

/// The guess for the next claim of this process.
#[derive(Default)]
pub(super) struct Guesses(Mutex<Option<Guess>>, Mutex<Ahead>);

/// The records of the last look ahead, and how often the store had gone back to an older copy before it.
type Ahead = (HashMap<Key, Version>, u64);

impl Guesses {
    /// Whether an earlier claim is still finding the first guess. The first caller becomes that claim.
    pub(super) fn is_awaited(&self) -> bool {
        let mut guess = self.0.lock();
        let is_awaited = *guess == Some(Guess::Open);
        guess.get_or_insert(Guess::Open);
        is_awaited
    }

    pub(super) fn next(&self) -> Guess {
        self.0.lock().unwrap_or(Guess::Open)
    }

    pub(super) fn learn(&self, found: Guess) {
        *self.0.lock() = Some(found);
    }
}

impl<S: Store> Leases<S> {
    /// Reads the records of seats that this process will claim next, a thousand in one request. A free one then needs no read.
    ///
    /// A record that changes meanwhile costs its claim one more request. The next call replaces what this one has read.
    ///
    /// # Errors
    /// Unknown. The claims then read for themselves.
    pub async fn look_ahead(&self, seats: &[Resource]) -> Result<(), Unknown> {
        let leases = &self.inner.leases;
        let restarts = self.inner.leases.notes().restarts();
        let found = Priority::Claim.run(from_any_replica(leases, seats)).await?;
        *self.inner.guesses.1.lock() = (found.into_iter().collect(), restarts);
        Ok(())
    }
}

impl<B: Bucket> Inner<B> {
    /// Takes the record that the last look ahead has read.
    pub(super) fn seen_ahead(&self, seat: &Resource) -> Option<Version> {
        let (found, restarts) = &mut *self.guesses.1.lock();
        if found.is_empty() {
            return None;
        }
        found.remove(seat.key()).filter(|_| *restarts == self.leases.notes().restarts())
    }
}
