//! Stores which seats a node holds, and reads that back for a placer that knows nothing yet.
//!
//! The fleet's hints lie in `epochs`, and outlast any stop. A group's lie below its prefix, and expire with it.
//!
//! Uses [`coordproto::record::hints`]. Tests: `engine/node/src/tests/seats/hints.rs`, `engine/tests/engine/shards.rs`.

use std::collections::HashMap;

use coordproto::answer::{Error, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::record::hints::{HintRecord, seat_hash};

use super::{Leases, LeasesInner};
use crate::priority::Priority;
use crate::store::listing::LIST_TIMEOUT;
use crate::store::replace::purge_revision;
use crate::store::{Bucket, ExpectedRevision, ReadConsistency, Store, WriteContent};
use crate::tasks;

impl<S: Store> Leases<S> {
    /// Replaces a node's hints.
    ///
    /// # Errors
    /// A record too large for the broker, or unknown.
    pub async fn store_hints(&self, node: &str, hints: &HintRecord) -> Result<(), Error> {
        let key = HintRecord::key(node)?;
        let key = self.inner.group.as_ref().map(|group| group.prefix.key(&key)).unwrap_or(key);
        let put = self.inner.bucket_of_hints().put(&key, WriteContent::Value(hints.encode()), ExpectedRevision::Any);
        Priority::Listing.run(put).await.map(drop)
    }

    /// The node that held each of these seats last, as far as a record says. Seats are named without their class.
    ///
    /// It purges the records that place none of them, so name every seat of the fleet.
    ///
    /// # Errors
    /// Unknown, as for any listing.
    pub async fn hints<'a>(&self, seats: &[&'a str]) -> Result<Vec<(&'a str, String)>, Unknown> {
        let inner = &self.inner;
        let bucket = inner.bucket_of_hints();
        let filter = inner.filter(KeyFilter::one_segment());
        let listing = bucket.list(&filter, &ReadConsistency::Leader, inner.env.now() + LIST_TIMEOUT).await;
        let mut entries = listing.map_err(|unknown| unknown.during("hints", bucket.name()))?.entries;
        // If two records name a seat, the later one wins.
        entries.sort_unstable_by_key(|(_, version)| version.revision);

        let mut records = Vec::new();
        let mut latest_record = HashMap::new();
        for (key, version) in entries {
            let (Some(node), Some(value)) = (HintRecord::node_at(&key), version.value) else { continue };
            match HintRecord::decode(&value) {
                Ok(record) => latest_record.extend(record.seats.into_iter().map(|hash| (hash, records.len()))),
                Err(cause) => tracing::warn!(node, %cause, "placement_hint_unreadable"),
            }
            records.push(ListedHints { key, revision: version.revision, node, places_seat: false });
        }
        let mut hints = Vec::new();
        for seat in seats {
            if let Some(record) = latest_record.get(&seat_hash(seat)).map(|at| &mut records[*at]) {
                record.places_seat = true;
                hints.push((*seat, record.node.clone()));
            }
        }
        records.retain(|record| !record.places_seat);
        if !records.is_empty() {
            // The placer must not wait for the records of many departed nodes.
            tasks::detach(Priority::Listing.run(purge(bucket.clone(), records)));
        }
        Ok(hints)
    }
}

/// One node's record in a listing.
struct ListedHints {
    key: Key,
    revision: u64,
    node: String,
    places_seat: bool,
}

async fn purge<B: Bucket>(bucket: B, records: Vec<ListedHints>) {
    for ListedHints { key, revision, .. } in records {
        if let Err(unknown) = purge_revision(&bucket, &key, revision).await {
            tracing::debug!(%unknown, "placement_hints_not_purged");
            return;
        }
    }
}

impl<B: Bucket> LeasesInner<B> {
    fn bucket_of_hints(&self) -> &B {
        if self.group.is_some() { &self.duties } else { &self.epochs }
    }
}
