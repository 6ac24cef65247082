//! The records that only nodes keep. They lie in the buckets of the engine's table of slots, so backups and metrics cover them.
//!
//! Uses [`engine::store`] and [`engine::slots::table`]. Tests: `tests/src/cases`.

pub mod brakes;
pub mod changes;
pub mod conversations;
pub mod histories;
pub mod inbox;
pub mod keys;
pub mod newest_bodies;
pub mod outcomes;
pub mod revisions;
#[cfg(test)]
mod tests;

use coordproto::slot::Slot;
use engine::slots::BucketSettings;
use engine::slots::table::Table;
use engine::store::{Bucket, OpenError, SlotBucket, Store};
use nodeproto::record::chain::Chain;
use nodeproto::record::registration::Registration;

/// The chains, which count the asks that follow from one turn. They share the bucket of the channels.
pub type Chains<S> = Table<S, Chain>;

/// The states that the nodes' reconcile loop keeps. They share the bucket of the integrations, whose table does not list them.
pub type Registrations<S> = Table<S, Registration>;

/// A slot whose bucket is open, as each one is in a node.
#[derive(Clone)]
pub struct OpenSlot<B> {
    /// Counts the operations.
    slot: SlotBucket<B>,
    bucket: B,
}

impl<B: Bucket> OpenSlot<B> {
    /// The bucket of `slot` must be open.
    pub fn of(slot: SlotBucket<B>) -> OpenSlot<B> {
        let bucket = slot.opened().expect("a node opens every bucket at its start").clone();
        OpenSlot { slot, bucket }
    }

    async fn open<S: Store<Bucket = B>>(
        store: &S,
        settings: &BucketSettings,
        slot: &'static Slot,
    ) -> Result<Self, OpenError> {
        Ok(OpenSlot::of(settings.open_slot(store, slot).await?))
    }
}
