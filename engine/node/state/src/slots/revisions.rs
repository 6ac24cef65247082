//! What nodes keep beside the pointer to the company's active revision, in the bucket of the [activations](Activations).
//!
//! Uses [`engine::store`]. Tests: `tests/src/cases/config_kept.rs`.

pub mod kept;
mod reseal;
mod schedules;

use coordproto::slot::CONFIG;
use engine::slots::BucketSettings;
use engine::slots::config::Activations;
use engine::store::{OpenError, SlotBucket, Store};

use super::OpenSlot;

/// Copies and trials of revisions, and the starts of schedules. Clones share the bucket.
#[derive(Clone)]
pub struct Revisions<S: Store> {
    slot: SlotBucket<S::Bucket>,
    bucket: S::Bucket,
    activations: Activations<S>,
}

impl<S: Store> Revisions<S> {
    /// Opens the bucket of `activations`.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    pub async fn open(
        store: &S,
        settings: &BucketSettings,
        activations: Activations<S>,
    ) -> Result<Revisions<S>, OpenError> {
        Ok(Revisions::on(OpenSlot::open(store, settings, &CONFIG).await?, activations))
    }

    pub fn on(OpenSlot { slot, bucket }: OpenSlot<S::Bucket>, activations: Activations<S>) -> Revisions<S> {
        Revisions { slot, bucket, activations }
    }
}
