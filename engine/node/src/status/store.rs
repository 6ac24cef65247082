//! The size of each bucket. A survey of the replicas reads it too, so gauges and the dashboard need no further request.
//!
//! Uses [`crate::plane`]. Tests: `engine/node/tests/node/aged.rs`.

use std::cmp::Reverse;

use coordproto::answer::{Cause, Unknown};
use coordproto::slot::Slot;
use engine::store::nats::BucketSize;

use crate::api::store::{BucketView, StoreSize};
use crate::plane::Plane;

/// The sizes that the surveys have read last. `None` is unknown.
pub(crate) fn surveyed(plane: &Plane) -> Option<Vec<(&'static Slot, BucketSize)>> {
    let Plane::Nats(store) = plane else { return Some(Vec::new()) };
    store.buckets().iter().map(|(slot, bucket)| Some((*slot, bucket.last_size()?))).collect()
}

/// As [`surveyed`], for a reply.
pub(crate) fn last(plane: &Plane) -> Option<StoreSize> {
    let view = |(slot, BucketSize { records, bytes, max_bytes, age, .. }): (&Slot, _)| BucketView {
        name: slot.name.to_owned(),
        records,
        bytes,
        max_bytes,
        retention_seconds: age.map(|age| age.as_secs()),
    };
    let mut buckets = Vec::from_iter(surveyed(plane)?.into_iter().map(view));
    buckets.sort_by_key(|bucket| Reverse(bucket.bytes));
    Some(StoreSize { buckets })
}

/// The sizes now, with one request for each bucket.
pub(crate) async fn read(plane: &Plane) -> Result<StoreSize, Unknown> {
    if let Plane::Nats(store) = plane {
        store.replicas().await?;
    }
    last(plane).ok_or_else(|| Unknown::settled("read", "sizes", Cause::Garbage("an unreadable configuration".into())))
}
