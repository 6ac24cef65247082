//! The record families apart from leases, one file for each.
//!
//! Every write can fail as [`Unknown`](coordproto::answer::Unknown), which says whether the write may still be applied.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases`.

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod buckets;
pub mod budgets;
pub mod channels;
pub mod config;
pub mod cooldowns;
pub mod custody;
pub mod deliveries;
pub mod fires;
pub mod follows;
pub mod integrations;
pub mod ledger;
pub mod mailboxes;
pub mod objects;
pub mod pauses;
pub mod positions;
pub mod rate;
pub mod rebases;
pub mod sandbox_runs;
pub mod secrets;
pub mod status;
pub mod table;

use coordproto::answer::BadArgument;
use coordproto::slot::{RetentionSettings, SLOTS, Slot};

use crate::store::{BucketSpec, OpenError, SlotBucket, Store};

/// The settings of a node's buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub struct BucketSettings {
    /// The first part of every bucket's name.
    pub prefix: String,
    /// The fewest replicas that a bucket may have.
    pub replicas: u8,
    /// The durations that the ages of new buckets follow from.
    pub retention: RetentionSettings,
}

impl BucketSettings {
    /// This node's specification of a slot's bucket.
    pub fn spec(&self, slot: &Slot) -> BucketSpec {
        BucketSpec::of(slot, &self.prefix, self.retention, self.replicas)
    }

    /// Checks every bucket's specification. Sends nothing, so a node runs this before it connects.
    ///
    /// # Errors
    /// An invalid prefix, retention or number of replicas. For a retention, the error names the slot, the value, its source
    /// and the rule.
    pub fn check(&self) -> Result<(), BadArgument> {
        for slot in SLOTS {
            slot.asks_for(&self.retention)?;
            self.spec(slot).check()?;
        }
        Ok(())
    }

    /// Opens the bucket of a slot, or creates it. Logs where the existing bucket differs from the settings.
    ///
    /// # Errors
    /// A setting that no broker accepts, fewer replicas than configured, a bucket whose records would never expire, or
    /// unknown.
    pub async fn open<S: Store>(&self, store: &S, slot: &Slot) -> Result<S::Bucket, OpenError> {
        store.open_or_create(slot, &self.spec(slot)).await
    }

    /// As [`BucketSettings::open`], with the counts of the slot's operations.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    pub async fn open_slot<S: Store>(
        &self,
        store: &S,
        slot: &'static Slot,
    ) -> Result<SlotBucket<S::Bucket>, OpenError> {
        store.open_slot(slot, &self.spec(slot)).await
    }
}
