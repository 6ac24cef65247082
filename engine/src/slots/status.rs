//! The configuration that each node applied, and the time of its last report.
//!
//! Every node overwrites its own record regularly. The bucket's age deletes the record of a node that stops. Rows that
//! cannot be read are skipped.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/status.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::key::KeyFilter;
use coordproto::record::status::{self, StatusRecord};
use coordproto::slot::STATUS;
use jiff::Timestamp;

use crate::slots::BucketSettings;
use crate::store::listing::LIST_TIMEOUT;
use crate::store::remove::overwrite;
use crate::store::{Bucket, OpenError, ReadConsistency, SlotBucket, Store, operation};

/// The reports of a fleet's nodes. Clones share the bucket.
#[derive(Clone)]
pub struct Statuses<S: Store> {
    slot: SlotBucket<S::Bucket>,
}

/// A node's last report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The node's id.
    pub node: String,
    /// What it reported.
    pub report: StatusRecord,
    /// When the broker stored it, by the broker's clock.
    pub reported_at: Timestamp,
}

/// The reports of a fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FleetStatuses {
    /// The newest first. On a tie, sorted by node id.
    pub nodes: Vec<NodeStatus>,
    /// The broker's clock during the listing. Use it to compute a report's age.
    pub clock: Timestamp,
}

impl<S: Store> Statuses<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Statuses<S>, OpenError> {
        Ok(Statuses::on(settings.open_slot(store, &STATUS).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> Statuses<S> {
        Statuses { slot }
    }

    /// Overwrites a node's report. An error longer than [`status::ERROR_BYTES_MAX`] is cut, and says so.
    ///
    /// # Errors
    /// An empty or too long node id, or a record too large, before anything is sent. Unknown.
    pub async fn record_apply(&self, node: &str, report: &StatusRecord) -> Result<(), Error> {
        operation::write(&self.slot, async {
            let bucket = self.slot.bucket().await?;
            let written = overwrite(bucket, &status::key(node)?, report.encode()).await;
            written.map(drop).map_err(|error| error.during("record_apply", node))
        })
        .await
    }

    /// The last report of every node that reported within the bucket's age.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn fleet(&self) -> Result<FleetStatuses, Unknown> {
        operation::list(&self.slot, async { self.read().await.map_err(|unknown| unknown.during("fleet", STATUS.name)) })
            .await
    }

    async fn read(&self) -> Result<FleetStatuses, Unknown> {
        let bucket = self.slot.bucket().await?;
        let by = bucket.env().now() + LIST_TIMEOUT;
        let listing = bucket.list(&KeyFilter::every(), &ReadConsistency::Leader, by).await?;
        let mut nodes = Vec::with_capacity(listing.entries.len());
        for (key, version) in listing.entries {
            // Ignore keys that name no node.
            let Some(node) = status::node(&key) else { continue };
            // Ignore removal markers.
            let Some(value) = &version.value else { continue };
            match StatusRecord::decode(value) {
                Ok(report) => nodes.push(NodeStatus { node, report, reported_at: version.written }),
                Err(cause) => tracing::debug!(bucket = bucket.name(), node, %cause, "status_row_left_out"),
            }
        }
        nodes.sort_by(|a, b| b.reported_at.cmp(&a.reported_at).then_with(|| a.node.cmp(&b.node)));
        Ok(FleetStatuses { nodes, clock: listing.clock })
    }
}
