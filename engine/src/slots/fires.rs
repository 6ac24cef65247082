//! Claims on scheduled dispatches, so that each one fires once.
//!
//! The scheduler moves between nodes, and the next one does not know what fired. Each dispatch is therefore claimed here
//! first, create-only. The bucket keeps a claim for seven days, longer than the scheduler's catch-up.
//!
//! A claim succeeds at most once. After a lost reply, a retry finds the dispatch taken, and it never fires.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/fires.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::record::fire::{FireRecord, key};
use coordproto::slot::FIRES;
use jiff::Timestamp;

use crate::safe_default::SafeDefault;
use crate::slots::BucketSettings;
use crate::store::create::create;
use crate::store::outcome::CreateAnswer;
use crate::store::{OpenError, SlotBucket, Store, operation};

/// The claimed dispatches of a fleet. Clones share the bucket.
#[derive(Clone)]
pub struct Fires<S: Store> {
    slot: SlotBucket<S::Bucket>,
}

/// The result of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "only the node that claimed a dispatch may fire it"]
pub enum FireClaim {
    /// This call claimed it.
    Claimed,
    /// It was claimed before.
    Taken,
}

/// A missed dispatch is better than work that is done twice.
impl SafeDefault for FireClaim {
    fn safe_default(unknown: Unknown) -> FireClaim {
        tracing::warn!(%unknown, "scheduled_fire_withheld");
        FireClaim::Taken
    }
}

impl<S: Store> Fires<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Fires<S>, OpenError> {
        Ok(Fires::on(settings.open_slot(store, &FIRES).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> Fires<S> {
        Fires { slot }
    }

    /// Claims a dispatch by its name. Of several callers, one succeeds. `at` is for operators only.
    ///
    /// # Errors
    /// An empty or too long name, before anything is sent. Unknown.
    pub async fn claim_fire(&self, fire: &str, at: Timestamp) -> Result<FireClaim, Error> {
        operation::write(&self.slot, async {
            let key = key(fire)?;
            let bucket = self.slot.bucket().await?;
            let created = create(bucket, &key, FireRecord { at }.encode()).await;
            match created.map_err(|error| error.during("claim_fire", key.as_str()))? {
                CreateAnswer::Created(_) => Ok(FireClaim::Claimed),
                CreateAnswer::Exists(_) => Ok(FireClaim::Taken),
            }
        })
        .no_if(|fire| *fire == FireClaim::Taken)
        .await
    }
}
