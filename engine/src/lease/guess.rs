//! Guesses what the claim of a seat will find, from what the last claim of this process found.
//!
//! A right guess saves reads. Both writes are compare-and-sets, so the broker refuses a wrong one.
//!
//! Tests: `tests/src/cases/lease_two_writes.rs`.

use parking_lot::Mutex;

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
pub(super) struct Guesses(Mutex<Option<Guess>>);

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
