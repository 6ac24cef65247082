//! Which chat threads a seat follows.
//!
//! Any node may receive the next message of a thread, so all nodes share these records. Every activity in a thread renews
//! its record. The bucket deletes a record 90 days after its last write. An unfollow leaves a marker, which the age deletes
//! too.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/follows.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::record::follow::{ChatThread, value};
use coordproto::slot::FOLLOWS;

use crate::safe_default::SafeDefault;
use crate::slots::BucketSettings;
use crate::store::outcome::Row;
use crate::store::remove::{mark_current, set};
use crate::store::{Bucket, OpenError, SlotBucket, Store, operation};

/// The followed threads of a fleet. Clones share the bucket.
#[derive(Clone)]
pub struct Follows<S: Store> {
    slot: SlotBucket<S::Bucket>,
}

/// Whether a seat follows a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "it is asked for its answer"]
pub enum Following {
    /// The seat follows it.
    Yes,
    /// It does not.
    No,
}

/// Otherwise the seat would answer, at a cost, where it was not asked. At worst it misses a reply until the next mention.
impl SafeDefault for Following {
    fn safe_default(unknown: Unknown) -> Following {
        tracing::warn!(%unknown, "follow_unread");
        Following::No
    }
}

impl<S: Store> Follows<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Follows<S>, OpenError> {
        Ok(Follows::on(settings.open_slot(store, &FOLLOWS).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> Follows<S> {
        Follows { slot }
    }

    /// Follows a thread, and renews the record if it exists. A follow that is applied late never undoes a later unfollow.
    ///
    /// # Errors
    /// An incomplete or too long identity, before anything is sent. Unknown.
    pub async fn follow(&self, thread: &ChatThread<'_>) -> Result<(), Error> {
        operation::write(&self.slot, async {
            let key = thread.key()?;
            let bucket = self.slot.bucket().await?;
            let written = set(bucket, &key, value()).await;
            written.map(drop).map_err(|error| error.during("follow", key.as_str()))
        })
        .await
    }

    /// Whether a seat follows a thread. Returns `No` for an invalid identity.
    ///
    /// # Errors
    /// Unknown.
    pub async fn following(&self, thread: &ChatThread<'_>) -> Result<Following, Unknown> {
        operation::read(&self.slot, async {
            let Ok(key) = thread.key() else { return Ok(Following::No) };
            let bucket = self.slot.bucket().await?;
            let version = bucket.get(&key).await.map_err(|unknown| unknown.during("following", key.as_str()))?;
            Ok(if Row::live(version).is_some() { Following::Yes } else { Following::No })
        })
        .no_if(|following| *following == Following::No)
        .await
    }

    /// Ends a follow. Returns whether this call ended one. It always leaves a marker, so that no follow that is applied late
    /// undoes it.
    ///
    /// # Errors
    /// An incomplete or too long identity, before anything is sent. Unknown.
    pub async fn unfollow(&self, thread: &ChatThread<'_>) -> Result<bool, Error> {
        operation::write(&self.slot, async {
            let key = thread.key()?;
            let bucket = self.slot.bucket().await?;
            let (ended, _) =
                mark_current(bucket, &key).await.map_err(|unknown| unknown.during("unfollow", key.as_str()))?;
            Ok(ended)
        })
        .no_if(|is_done| !is_done)
        .await
    }
}
