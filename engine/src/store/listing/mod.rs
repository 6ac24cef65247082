//! Reads many keys of a bucket. A listing has every key that was live throughout it, or it is unknown.
//!
//! No single request gives that answer. A scan misses a key that a writer moves behind its end, and a replica that is catching
//! up lacks live keys. So every way to list compares its records with what the stream's leader reports, and the ways differ in
//! cost. Start at `strategy.rs`, which chooses among them.
//!
//! | file | job |
//! | --- | --- |
//! | `strategy.rs` | chooses the strategy of a listing, and the next one if that proves nothing |
//! | `by_index.rs` | the default: the leader's index names the keys, and a scan or batches deliver the values |
//! | `paced.rs` | the same in small batches with pauses, for background work |
//! | `full_scan.rs` | a class that fills a large bucket, without an index |
//! | `mirror.rs` | a class that is listed often and rarely changes, from a local copy of the bucket |
//! | `unfinished.rs`, `large.rs`, `names.rs` | parts of a large bucket: its unfinished records, its oldest, or a page of names |
//! | `barrier.rs`, `batches.rs`, `key_scan.rs`, `cursor.rs` | the requests that these share |
//!
//! Uses the decisions of [`coordproto::listing`]. Proofs: `docs/internals/listings.md`. Tests: in these files,
//! `tests/src/cases/listings.rs` and `tests/src/cases/listing_faults.rs`.

pub(super) mod barrier;
pub(crate) mod batches;
pub(super) mod by_index;
pub(super) mod cursor;
pub(super) mod full_scan;
pub(super) mod key_scan;
pub(crate) mod large;
pub(super) mod mirror;
pub mod names;
pub(crate) mod paced;
mod strategy;
pub(crate) mod unfinished;

use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::KeyFilter;

use super::{Barrier, Bucket, Listing, ReadConsistency};
use crate::env::Instant;
use crate::priority::Priority;

/// The deadline of a listing whose caller sets none.
pub const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Extra time for the last request. It ends within milliseconds of its deadline, with a better error than a timeout.
const DEADLINE_GRACE: Duration = Duration::from_millis(20);

/// The first wait for a replica to catch up. It is usually milliseconds behind, or seconds after a start or a freeze.
const FIRST_CATCH_UP_WAIT: Duration = Duration::from_millis(2);

/// How many replies in a row may be stale, or lack a key of the index. Another member may answer each request. The last wait
/// is a quarter to half a second.
const STALE_TRIES_MAX: u32 = 8;

/// For how many filters a bucket remembers earlier listings. A bucket has a few classes, and further filters use the index.
const REMEMBERED_FILTERS_MAX: usize = 64;

/// A listing that a caller asked for.
struct ListRequest<'a, B> {
    bucket: &'a B,
    filter: &'a KeyFilter,
    /// The write that begins a listing by a quorum. `None` for a listing by the leader.
    barrier: Option<&'a Barrier>,
    /// Whether to read in small requests with pauses.
    is_paced: bool,
    by: Instant,
}

impl<B: Bucket> ListRequest<'_, B> {
    /// The same request with half of the remaining time. If a shortcut fails, the next strategy needs the other half.
    fn with_half_of_the_time(&self) -> Self {
        let now = self.bucket.env().now();
        ListRequest { by: now + self.by.since(now) / 2, ..*self }
    }
}

/// Implements [`Bucket::list`].
pub(super) async fn list<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    consistency: &ReadConsistency,
    by: Instant,
) -> Result<Listing, Unknown> {
    // Boxed, so that the caller's future holds only a pointer.
    let listing = Box::pin(async {
        let own_barrier;
        let barrier = match consistency {
            ReadConsistency::Leader => None,
            ReadConsistency::Quorum(barrier) if *barrier.bucket == *bucket.name() => Some(barrier),
            // The barrier is from another bucket and proves nothing here, so write one.
            ReadConsistency::Quorum(_) => {
                own_barrier = barrier::write(bucket, by).await?;
                Some(&own_barrier)
            }
        };
        strategy::run(&ListRequest { bucket, filter, barrier, is_paced: false, by }).await
    });
    within_deadline(bucket, filter, by, listing).await
}

/// As [`run_until`], but [`DEADLINE_GRACE`] later, so that the last request can return its own error instead of a timeout.
fn within_deadline<B: Bucket, T>(
    bucket: &B,
    filter: &KeyFilter,
    by: Instant,
    requests: impl Future<Output = Result<T, Unknown>>,
) -> impl Future<Output = Result<T, Unknown>> {
    run_until(bucket, filter, by + DEADLINE_GRACE, requests)
}

/// Runs a listing's requests at a listing's priority, cancels them at `by`, and names the listing in their error.
async fn run_until<B: Bucket, T>(
    bucket: &B,
    filter: &KeyFilter,
    by: Instant,
    requests: impl Future<Output = Result<T, Unknown>>,
) -> Result<T, Unknown> {
    let result = bucket.env().within(by, Priority::Listing.run(requests)).await.unwrap_or_else(|_| Err(timeout()));
    result.map_err(|unknown| unknown.during("list", describe(bucket, filter)))
}

/// Gives replicas time to catch up after this many stale replies. There is no wait before the first try, and then it doubles.
async fn wait_for_catch_up<B: Bucket>(bucket: &B, stale_replies: u32) {
    if let Some(doublings) = stale_replies.checked_sub(1) {
        let wait = FIRST_CATCH_UP_WAIT * (1 << doublings);
        bucket.env().sleep(wait + bucket.env().jitter(wait)).await;
    }
}

/// The name of a listing or a watch in its errors.
pub(super) fn describe<B: Bucket>(bucket: &B, filter: &KeyFilter) -> String {
    format!("{} {filter}", bucket.name())
}

/// As [`unknown`], for a deadline that has passed.
pub(super) fn timeout() -> Unknown {
    unknown(Cause::Timeout)
}

/// An unknown whose operation and resource the caller fills in.
fn unknown(cause: Cause) -> Unknown {
    Unknown::settled("list", "", cause)
}
