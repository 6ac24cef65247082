//! The marker sweep: purges old removal markers from buckets without an age, so that listings need not read them.
//!
//! It purges each key only up to the marker's own revision, so a record created again meanwhile stays. A sweep may be
//! incomplete, and the next one continues.
//!
//! Call it every quarter of an hour, from one node of the fleet.
//!
//! Uses a scan without values, or the pages of a large bucket. Tests: `tests/src/cases/sweeps.rs`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::StreamHead;
use coordproto::slot::{DUTY_TTL_MAX, Slot};
use futures_util::stream::{self, StreamExt};
use jiff::{SignedDuration, Timestamp};

use super::listing::key_scan::{self, SCAN_IDLE_TIMEOUT};
use super::listing::large;
use super::{Bucket, KeyScan, ScanValues};
use crate::env::Instant;

/// How old a marker must be. This is the longest lease, so every node that read the record has stopped acting on it.
pub const MARKER_RETENTION: Duration = DUTY_TTL_MAX;

/// How long the sweep of one bucket may take, so that one that hangs does not delay the others.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Concurrent purges of one sweep. Each needs a quorum.
const CONCURRENT_PURGES: usize = 16;

/// Pages include the values, and a scan does not. So pages pay only up to this mean size of a record.
const SMALL_RECORD_BYTES: u64 = 1024;

/// The result of sweeping one bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SweepResult {
    /// Markers found that were old enough.
    pub found: u64,
    /// Markers removed, as counted by the broker. Markers that were already purged or overwritten do not count.
    pub removed: u64,
    /// Markers whose purge got no reply, or was not sent before the deadline. A late purge is harmless.
    pub failed: u64,
    /// The first error, from the scan or a purge. Markers delivered before it were still swept.
    pub trouble: Option<Unknown>,
}

/// Sweeps every bucket that needs it, for markers older than `older_than`: [`MARKER_RETENTION`], except in tests. It logs and
/// returns one result for each bucket, and an error does not stop the others.
pub async fn coordination_markers<B: Bucket>(
    opened: &[(&Slot, B)],
    older_than: Duration,
) -> Vec<(String, Result<SweepResult, Unknown>)> {
    let mut results = Vec::new();
    for (_, bucket) in opened.iter().filter(|(slot, _)| slot.is_swept()) {
        let swept = sweep(bucket, older_than, bucket.env().now() + SWEEP_TIMEOUT).await;
        let name = bucket.name();
        match &swept {
            Ok(SweepResult { found, removed, failed, trouble: Some(unknown) }) => {
                tracing::warn!(bucket = name, found, removed, failed, %unknown, "coordination_markers_unswept");
            }
            Ok(SweepResult { found, removed, .. }) => {
                tracing::info!(bucket = name, found, removed, "coordination_markers_swept");
            }
            Err(unknown) => tracing::warn!(bucket = name, %unknown, "coordination_markers_unswept"),
        }
        results.push((name.to_owned(), swept));
    }
    results
}

/// Purges the markers of `bucket` that are at least `older_than` old on the broker's clock. The sweep ends at `by`.
///
/// # Errors
/// Unknown without a clock or a scan. Nothing was removed then.
pub async fn sweep<B: Bucket>(bucket: &B, older_than: Duration, by: Instant) -> Result<SweepResult, Unknown> {
    let env = bucket.env();
    let timeout = || Unknown::settled("sweep", bucket.name(), Cause::Timeout);
    let clock_and_head = env.within(by, async {
        // Read the clock first: an early time makes markers look younger, never older.
        let clock = bucket.clock().await?;
        let head = large::head_if(bucket, large::has_pages).await?;
        Ok((clock, head.filter(|head| head.bytes <= head.stream.records * SMALL_RECORD_BYTES)))
    });
    let during_sweep = |unknown: Unknown| unknown.during("sweep", bucket.name());
    let (clock, head) = clock_and_head.await.unwrap_or_else(|_| Err(timeout())).map_err(during_sweep)?;
    let paged = match &head {
        Some(head) => Box::pin(markers_from_pages(bucket, older_than, head, by)).await,
        None => None,
    };
    let FoundMarkers { markers, mut trouble } = if let Some(paged) = paged {
        paged
    } else {
        let scan = env.within(by, bucket.scan_keys(&KeyFilter::every(), ScanValues::Without, by)).await;
        let scan = scan.unwrap_or_else(|_| Err(timeout())).map_err(during_sweep)?;
        markers_from_scan(bucket, scan, clock, older_than, by).await
    };

    let found = markers.len() as u64;
    let mut removed = 0;
    let mut failed = 0;
    let mut purges = stream::iter(markers)
        .map(async |(key, revision)| {
            if env.now() >= by {
                return Err(timeout());
            }
            let in_flight = || Unknown::in_flight("sweep", bucket.name(), Cause::Timeout);
            let purged = env.within(by, bucket.purge(&key, revision)).await.unwrap_or_else(|_| Err(in_flight()));
            purged.map_err(|unknown| unknown.during("sweep", format!("{} {key}", bucket.name())))
        })
        .buffer_unordered(CONCURRENT_PURGES);
    while let Some(purged) = purges.next().await {
        match purged {
            Ok(gone) => removed += gone,
            Err(unknown) => {
                failed += 1;
                trouble.get_or_insert(unknown);
            }
        }
    }
    drop(purges);
    Ok(SweepResult { found, removed, failed, trouble })
}

/// The markers that are old enough to purge.
struct FoundMarkers {
    /// Each with its revision.
    markers: Vec<(Key, u64)>,
    /// The error that ended the search. The markers found before it are kept.
    trouble: Option<Unknown>,
}

/// Finds the markers among the bucket's oldest records. `None` if the bucket needs a scan instead.
///
/// In a large bucket, it begins where this process's last sweep found its first marker, or ended. That marker's purge may have
/// failed, so no sweep begins behind it.
async fn markers_from_pages<B: Bucket>(
    bucket: &B,
    older_than: Duration,
    head: &StreamHead,
    by: Instant,
) -> Option<FoundMarkers> {
    let swept_through = &bucket.notes().swept_through;
    let mut markers = Vec::new();
    if !large::is_large(bucket) {
        swept_through.store(0, Ordering::Relaxed);
    }
    let scan = large::scan_old(bucket, swept_through.load(Ordering::Relaxed), older_than, head, |key, version| {
        if version.value.is_none() {
            markers.push((key, version.revision));
        } else if markers.is_empty() {
            swept_through.store(version.revision, Ordering::Relaxed);
        }
    });
    let scanned = bucket.env().within(by, scan).await.unwrap_or_else(|_| Err(super::listing::timeout()));
    if large::needs_listing(bucket, &scanned) {
        return None;
    }
    let trouble = scanned.err().map(|unknown| unknown.during("sweep", bucket.name()));
    Some(FoundMarkers { markers, trouble })
}

/// Finds the markers in a scan of all keys, and ends the scan.
async fn markers_from_scan<B: Bucket>(
    bucket: &B,
    mut scan: B::KeyScan,
    clock: Timestamp,
    older_than: Duration,
    by: Instant,
) -> FoundMarkers {
    let older_than = SignedDuration::try_from(older_than).unwrap_or(SignedDuration::MAX);
    let mut markers = Vec::new();
    let mut pending = scan.to_deliver();
    let mut trouble = None;
    while pending > 0 {
        let idle_at = bucket.env().now() + SCAN_IDLE_TIMEOUT;
        match bucket.env().within(idle_at, scan.next(by)).await {
            // There is no index to wait for, so the idle time starts at once.
            Err(_idle) => break,
            Ok(Err(unknown)) => {
                trouble = Some(unknown.during("sweep", bucket.name()));
                break;
            }
            Ok(Ok(delivery)) => {
                pending = delivery.pending;
                let version = delivery.version;
                let is_old_marker = version.value.is_none() && version.written.duration_until(clock) >= older_than;
                // A key that does not decode belongs to another writer, and so does its marker.
                if is_old_marker && let Some(key) = delivery.key {
                    markers.push((key, version.revision));
                }
            }
        }
    }
    key_scan::end(bucket, scan, by).await;
    FoundMarkers { markers, trouble }
}
