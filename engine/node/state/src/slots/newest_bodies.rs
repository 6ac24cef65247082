//! Recognises the retry of a delivery that has no id, by the newest body of its source.
//!
//! The records share the bucket of the [claims on deliveries](engine::slots::deliveries). Tests: `tests/src/cases/delivery_claims.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::slot::CLAIMS;
use engine::slots::BucketSettings;
use engine::store::modify::{FirstRequest, ModifyStep, modify};
use engine::store::{OpenError, SlotBucket, Store, WriteContent, operation};
use nodeproto::record::newest_body::{self, Arrival};

use super::OpenSlot;

/// The newest body of each source. Clones share the bucket.
#[derive(Clone)]
pub struct NewestBodies<S: Store> {
    slot: SlotBucket<S::Bucket>,
    bucket: S::Bucket,
}

impl<S: Store> NewestBodies<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<NewestBodies<S>, OpenError> {
        Ok(NewestBodies::on(OpenSlot::open(store, settings, &CLAIMS).await?))
    }

    pub fn on(OpenSlot { slot, bucket }: OpenSlot<S::Bucket>) -> NewestBodies<S> {
        NewestBodies { slot, bucket }
    }

    /// Says for each of a source's arrivals without an id whether it is new. A repeat of the newest body `within` that time is
    /// not. Takes one read and at most one write.
    ///
    /// # Errors
    /// An invalid source. Unknown: call it again with these arrivals, or the stored body may not be the newest.
    pub async fn claim_bodies(&self, source: &str, arrivals: &[Arrival], within: Duration) -> Result<Vec<bool>, Error> {
        operation::write(&self.slot, async {
            modify(&self.bucket, &newest_body::key(source)?, FirstRequest::Reading, ("claim", source), |found| {
                Ok(match newest_body::judge(found.map(|value| &value[..]), arrivals, within) {
                    (are_new, Some(newest)) => ModifyStep::Put(WriteContent::Value(newest), are_new),
                    (are_new, None) => ModifyStep::Keep(are_new),
                })
            })
            .await
        })
        .no_if(|are_new| !are_new.contains(&true))
        .await
    }
}
