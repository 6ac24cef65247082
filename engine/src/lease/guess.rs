//! Guesses what the claim of a seat will find, so that it can skip reads.
//!
//! A node claims thousands of seats in a burst, and two reads for each would double its requests. The seats of one
//! burst are usually alike: all new, all expired or all released. So a claim expects what the last one found, or uses a
//! record that was read ahead in a batch. A wrong guess is harmless, because both writes are compare-and-sets.
//!
//! Uses batched reads of any replica. Tests: `tests/src/cases/lease_two_writes.rs`.

use std::collections::HashMap;

use coordproto::answer::Unknown;
use coordproto::key::{Key, Resource};
use coordproto::lease::LeaseRequest;
use coordproto::listing::Version;
use parking_lot::Mutex;

use super::{Leases, LeasesInner, read_from_any_replica};
use crate::priority::Priority;
use crate::store::listing::LIST_WITHIN;
use crate::store::{Bucket, Store};

/// A batched read takes two requests in a row, which is worth it from this many seats on.
const PREFETCH_FROM: usize = 16;

/// What a claim expects the store to have for its seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SeatGuess {
    /// No guess yet. The claim reads the record and the counter.
    Undecided,
    /// Neither a record nor a counter. The claim reads nothing.
    NeverClaimed,
    /// A counter, but the record has expired. The claim reads the counter.
    CounterOnly,
    /// A record, which the claim reads. A held or released record usually makes the counter's read unnecessary.
    HasRecord,
}

impl SeatGuess {
    pub(super) fn reads_record(self) -> bool {
        matches!(self, SeatGuess::Undecided | SeatGuess::HasRecord)
    }

    pub(super) fn reads_counter(self) -> bool {
        matches!(self, SeatGuess::Undecided | SeatGuess::CounterOnly)
    }
}

/// What this process expects for its next claims of seats.
#[derive(Default)]
pub(super) struct SeatGuesses {
    /// `None` before the first claim.
    next: Mutex<Option<SeatGuess>>,
    prefetched: Mutex<PrefetchedRecords>,
}

/// The result of the last [`Leases::look_ahead`], and the records that were read for a burst.
#[derive(Default)]
struct PrefetchedRecords {
    versions: HashMap<Key, Version>,
    /// How often the store had gone back to an older copy before the read.
    restarts: u64,
}

/// The seats that were read for one burst. Dropping this forgets the records that no claim has taken.
pub(super) struct PrefetchedBurst<'a> {
    guesses: &'a SeatGuesses,
    seats: Vec<Resource>,
}

impl Drop for PrefetchedBurst<'_> {
    fn drop(&mut self) {
        let mut prefetched = self.guesses.prefetched.lock();
        for seat in &self.seats {
            prefetched.versions.remove(seat.key());
        }
    }
}

impl SeatGuesses {
    /// Whether an earlier claim is still reading what will become the first guess. The first caller becomes that claim.
    pub(super) fn is_first_guess_pending(&self) -> bool {
        let mut guess = self.next.lock();
        let is_pending = *guess == Some(SeatGuess::Undecided);
        guess.get_or_insert(SeatGuess::Undecided);
        is_pending
    }

    pub(super) fn next(&self) -> SeatGuess {
        self.next.lock().unwrap_or(SeatGuess::Undecided)
    }

    /// Makes what a claim has found the guess for the next one.
    pub(super) fn learn(&self, found: SeatGuess) {
        *self.next.lock() = Some(found);
    }
}

impl<S: Store> Leases<S> {
    /// Reads the records of seats that this process will claim next, a thousand in one request. A free one then needs
    /// no read.
    ///
    /// A record that changes meanwhile costs its claim one more request. The next call replaces what this one has read.
    ///
    /// # Errors
    /// Unknown. The claims then read for themselves.
    pub async fn look_ahead(&self, seats: &[Resource]) -> Result<(), Unknown> {
        let leases = &self.inner.leases;
        let restarts = self.inner.leases.notes().restarts();
        let by = self.inner.env.now() + LIST_WITHIN;
        let found = Priority::Claim.run(read_from_any_replica(leases, seats, by)).await?;
        let prefetched = PrefetchedRecords { versions: found.into_iter().collect(), restarts };
        *self.inner.guesses.prefetched.lock() = prefetched;
        Ok(())
    }
}

impl<B: Bucket> LeasesInner<B> {
    /// Reads the records of a burst's seats together, if their claims would otherwise read many one by one.
    pub(super) async fn prefetch_for(&self, burst: &[LeaseRequest]) -> Option<PrefetchedBurst<'_>> {
        if burst.len() < PREFETCH_FROM || self.guesses.next() != SeatGuess::HasRecord {
            return None;
        }
        let unread: Vec<Resource> = {
            let prefetched = self.guesses.prefetched.lock();
            let is_unread = |seat: &&Resource| seat.class() == "seat" && !prefetched.versions.contains_key(seat.key());
            burst.iter().map(|terms| &terms.resource).filter(is_unread).cloned().collect()
        };
        if unread.len() < PREFETCH_FROM {
            return None;
        }
        let restarts = self.leases.notes().restarts();
        let read = read_from_any_replica(&self.leases, &unread, self.leases.deadline());
        match Box::pin(Priority::Claim.run(read)).await {
            Ok(found) => {
                let mut prefetched = self.guesses.prefetched.lock();
                if std::mem::replace(&mut prefetched.restarts, restarts) != restarts {
                    prefetched.versions.clear();
                }
                prefetched.versions.extend(found);
            }
            // The claims then read for themselves.
            Err(unknown) => tracing::debug!(%unknown, "claimed_seats_unread"),
        }
        Some(PrefetchedBurst { guesses: &self.guesses, seats: unread })
    }

    /// Takes a seat's prefetched record, unless the store has gone back to an older copy since it was read.
    pub(super) fn take_prefetched(&self, seat: &Resource) -> Option<Version> {
        let mut prefetched = self.guesses.prefetched.lock();
        if prefetched.versions.is_empty() {
            return None;
        }
        let version = prefetched.versions.remove(seat.key())?;
        (prefetched.restarts == self.leases.notes().restarts()).then_some(version)
    }
}
