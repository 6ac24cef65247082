//! The size of each bucket. A survey of the replicas reads it too, so gauges and the dashboard need no further request.
//!
//! Uses [`crewlet_state::fleet_store`]. Tests: `engine/node/tests/node/aged.rs`.

use std::cmp::Reverse;

use coordproto::answer::{Cause, Unknown};
use coordproto::slot::Slot;
use crewlet_state::fleet_store::FleetStore;
use engine::store::nats::BucketSize;
use nodeproto::api::store::{BucketView, StoreSize};

/// The sizes that the surveys have read last. `None` is unknown.
pub fn surveyed(fleet_store: &FleetStore) -> Option<Vec<(&'static Slot, BucketSize)>> {
    let Some(store) = fleet_store.nats() else { return Some(Vec::new()) };
    store.all().iter().map(|(slot, bucket)| Some((*slot, bucket.last_size()?))).collect()
}

/// As [`surveyed`], for a reply.
pub fn last(fleet_store: &FleetStore) -> Option<StoreSize> {
    let view = |(slot, BucketSize { records, bytes, max_bytes, age, .. }): (&Slot, _)| BucketView {
        name: slot.name.to_owned(),
        records,
        bytes,
        max_bytes,
        retention_seconds: age.map(|age| age.as_secs()),
    };
    let mut buckets = Vec::from_iter(surveyed(fleet_store)?.into_iter().map(view));
    buckets.sort_by_key(|bucket| Reverse(bucket.bytes));
    Some(StoreSize { buckets })
}

/// The sizes now, with one request for each bucket.
pub async fn read(fleet_store: &FleetStore) -> Result<StoreSize, Unknown> {
    if let Some(store) = fleet_store.nats() {
        store.replicas().await?;
    }
    last(fleet_store)
        .ok_or_else(|| Unknown::settled("read", "sizes", Cause::Garbage("an unreadable configuration".into())))
}
