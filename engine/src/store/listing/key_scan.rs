//! Reads the records of a filter from one consumer, for a listing or a watch.
//!
//! The broker's count of pending records is not exact while keys are rewritten, so a scan cannot always tell that it is over.
//! It therefore also ends when it is idle. The caller finds any missed key in the leader's index.
//!
//! Uses [`KeyScan`]. Tests: those of [`super`].

use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::KeyFilter;
use coordproto::listing::CollectedRecords;
use tokio::sync::watch;

use crate::env::Instant;
use crate::store::{Bucket, KeyScan, ScanValues};

/// A scan without a delivery for this long is over. This is the broker's own idle interval.
pub(in crate::store) const SCAN_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a reader waits for the deletion of its consumer. The broker removes an orphan by itself.
pub(in crate::store) const CONSUMER_DELETE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads a scan until no records are pending or it is idle. Returns the records, and the scan, which is still open.
///
/// The idle time counts only once `index` has a value. `has_consumer` becomes true when the broker has created the consumer.
pub(in crate::store) async fn collect<B: Bucket, I>(
    bucket: &B,
    filter: &KeyFilter,
    mut index: watch::Receiver<Option<I>>,
    has_consumer: &watch::Sender<bool>,
    by: Instant,
) -> Result<(CollectedRecords, B::KeyScan), Unknown> {
    let env = bucket.env();
    let mut scan = bucket.scan_keys(filter, ScanValues::With, by).await?;
    has_consumer.send_replace(true);
    let mut collected = CollectedRecords::default();
    let mut pending = scan.to_deliver();
    let mut has_index = index.borrow().is_some();
    let mut idle_since = env.now();
    while pending > 0 {
        let delivery = if has_index {
            let idle_at = idle_since + SCAN_IDLE_TIMEOUT;
            match scan.next(by.min(idle_at)).await {
                Err(unknown) if unknown.cause == Cause::Timeout && idle_at < by && env.now() >= idle_at => break,
                delivery => delivery?,
            }
        } else {
            tokio::select! {
                biased;
                // If the index fails, the listing ends and cancels this scan.
                Ok(()) = index.changed() => {
                    has_index = true;
                    idle_since = env.now();
                    continue;
                }
                delivery = scan.next(by) => delivery?,
            }
        };
        idle_since = env.now();
        pending = delivery.pending;
        if let Some(key) = delivery.key {
            collected.take(key, delivery.version);
        }
    }
    Ok((collected, scan))
}

/// Ends a scan, and waits a moment for the deletion of its consumer.
pub(in crate::store) async fn end<B: Bucket>(bucket: &B, scan: B::KeyScan, by: Instant) {
    let by = by.min(bucket.env().now() + CONSUMER_DELETE_TIMEOUT);
    if let Err(unknown) = scan.end(by).await {
        // The delivered records stay valid, and the broker removes the consumer by itself.
        tracing::debug!(target: "engine::store::listing", %unknown, "scan_consumer_left_to_its_timeout");
    }
}
