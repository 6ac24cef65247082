//! Chooses how to list a filter, and runs that strategy.
//!
//! The mirror and the full scan are shortcuts: they are cheap for the right class, but may fail to prove their result. Each gets
//! half of the remaining time, and then [`choose`] decides again. The strategies with an index come last, and their answer is final.
//!
//! [`unfinished`](super::unfinished) is not chosen here. It leaves records out, so only a caller can ask for it.
//!
//! Uses what the bucket's [`BucketNotes`](crate::store::BucketNotes) say about earlier listings. Tests: those of [`super`].

use coordproto::answer::Unknown;

use super::{ListRequest, by_index, full_scan, mirror, paced};
use crate::store::{Barrier, Bucket, Listing};

/// The ways to list, in the order in which [`choose`] considers them.
enum ListingStrategy<'a> {
    /// Updates this process's copy of the bucket. For a class that is listed often and rarely changes.
    Mirror,
    /// The leader's index, then the values in small batches with pauses. For background work.
    PacedIndex,
    /// All records of one replica, without an index. For a class that fills a large bucket.
    FullScan,
    /// An index and batches that have both reached this barrier.
    IndexByQuorum(&'a Barrier),
    /// The leader's index, then the values in batches from replicas that have reached it.
    IndexWithBatches,
    /// The leader's index, and at the same time the values from a scan. For a bucket with one replica.
    IndexWithScan,
}

/// The shortcuts that a listing may still try.
#[derive(Clone, Copy)]
struct ListingShortcuts {
    mirror: bool,
    full_scan: bool,
}

/// Chooses the next strategy of a listing.
///
/// After a failure, a shortcut pauses for a number of listings. `is_due` counts this listing against that pause, so a listing
/// must not ask twice.
fn choose<'a, B: Bucket>(request: &ListRequest<'a, B>, allowed: ListingShortcuts) -> ListingStrategy<'a> {
    if allowed.mirror && mirror::is_due(request) {
        ListingStrategy::Mirror
    } else if request.is_paced {
        ListingStrategy::PacedIndex
    } else if allowed.full_scan && full_scan::is_due(request) {
        ListingStrategy::FullScan
    } else if let Some(barrier) = request.barrier {
        ListingStrategy::IndexByQuorum(barrier)
    } else if request.bucket.replicas() > 1 {
        // A scan could come from a stale replica, with values from before the listing.
        ListingStrategy::IndexWithBatches
    } else {
        ListingStrategy::IndexWithScan
    }
}

/// Runs strategies until one gives an answer.
pub(super) async fn run<B: Bucket>(request: &ListRequest<'_, B>) -> Result<Listing, Unknown> {
    let mut allowed = ListingShortcuts { mirror: true, full_scan: true };
    if !request.is_paced && request.bucket.notes().mirrors.is_first_listing(request.filter) {
        // No earlier listing has shown how often the class changes, or how large it is.
        allowed.mirror = false;
        full_scan::estimate_class_size(request).await;
    }
    loop {
        match choose(request, allowed) {
            ListingStrategy::Mirror => match mirror::list(request).await {
                Some(listing) => return Ok(listing),
                None => allowed.mirror = false,
            },
            ListingStrategy::FullScan => match full_scan::list(request).await {
                Some(listing) => return Ok(listing),
                None => allowed = ListingShortcuts { mirror: false, full_scan: false },
            },
            ListingStrategy::PacedIndex => return paced::list_by_index(request).await,
            ListingStrategy::IndexByQuorum(barrier) => return by_index::list_by_quorum(request, barrier).await,
            ListingStrategy::IndexWithBatches => return by_index::list_with_batches(request).await,
            ListingStrategy::IndexWithScan => return by_index::list_with_scan(request).await,
        }
    }
}
