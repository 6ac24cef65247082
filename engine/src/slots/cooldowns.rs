//! Credentials that a vendor refuses for a while, shared by all nodes.
//!
//! A rate limit applies to the credential, not to the process. The refused node therefore records until when the credential
//! cools down. All nodes read the records every few seconds. A record's time only grows: the later one wins.
//!
//! A missing or unreadable row proves nothing. Readers keep what they know until its time is over.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/cooldowns.rs`.

use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::KeyFilter;
use coordproto::record::cooldown::{CooldownRecord, Credential};
use coordproto::slot::COOLDOWNS;
use jiff::Timestamp;
use tokio::sync::oneshot;

use crate::safe_default::SafeDefault;
use crate::slots::BucketSettings;
use crate::store::listing::LIST_TIMEOUT;
use crate::store::modify::{FirstRequest, ModifyStep, modify};
use crate::store::{Bucket, OpenError, ReadConsistency, SlotBucket, Store, WriteContent, operation};
use crate::tasks;

/// How long the report of a cooldown may take. The refused call is about to be retried.
pub const REPORT_WITHIN: Duration = Duration::from_secs(2);

/// The cooling credentials of a fleet. Clones share the bucket.
#[derive(Clone)]
pub struct Cooldowns<S: Store> {
    slot: SlotBucket<S::Bucket>,
}

/// A credential that is cooling down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoolingCredential {
    /// The provider entry and a hint.
    pub credential: Credential,
    /// When it may be used again.
    pub until: Timestamp,
}

impl<S: Store> Cooldowns<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Cooldowns<S>, OpenError> {
        Ok(Cooldowns::on(settings.open_slot(store, &COOLDOWNS).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> Cooldowns<S> {
        Cooldowns { slot }
    }

    /// Records that a credential cools down until `until`. A later time that is recorded already stays. Returns the recorded
    /// time. Continues for up to [`REPORT_WITHIN`] if the caller drops the future.
    ///
    /// # Errors
    /// Unknown.
    pub async fn report(&self, credential: &Credential, until: Timestamp) -> Result<Timestamp, Unknown> {
        operation::write(&self.slot, async {
            let bucket = self.slot.bucket().await?.clone();
            let about = credential.to_string();
            let credential = credential.clone();
            let (result_sender, result) = oneshot::channel();
            // The other nodes need the cooldown even if the caller gives up.
            tasks::detach(async move {
                let by = bucket.env().now() + REPORT_WITHIN;
                let reported = bucket.env().within(by, report(&bucket, &credential, until)).await;
                let timed_out = |_| Err(Unknown::in_flight("report", credential.to_string(), Cause::Timeout));
                // The caller may be gone.
                let _ = result_sender.send(reported.unwrap_or_else(timed_out));
            });
            result.await.unwrap_or_else(|_| Err(Unknown::in_flight("report", about, Cause::Disconnected)))
        })
        .await
    }

    /// Every credential that still cools down at `now`, by key. Skips expired and unreadable rows.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn active(&self, now: Timestamp) -> Result<Vec<CoolingCredential>, Unknown> {
        operation::list(&self.slot, async {
            let filter = KeyFilter::every();
            let bucket = self.slot.bucket().await?;
            let by = bucket.env().now() + LIST_TIMEOUT;
            let listing = bucket.list(&filter, &ReadConsistency::Leader, by).await;
            let listing = listing.map_err(|unknown| unknown.during("active", COOLDOWNS.name))?;
            let cooling = listing.entries.into_iter().filter_map(|(key, version)| {
                let credential = Credential::from_key(&key)?;
                let value = version.value?;
                let until = CooldownRecord::decode(&value).ok()?.until;
                (until > now).then_some(CoolingCredential { credential, until })
            });
            Ok(cooling.collect())
        })
        .await
    }
}

async fn report<B: Bucket>(bucket: &B, credential: &Credential, until: Timestamp) -> Result<Timestamp, Unknown> {
    let about = credential.to_string();
    let reported = modify(bucket, credential.key(), FirstRequest::Writing, ("report", &about), |found| {
        // Replace a record that cannot be read.
        let stored = found.and_then(|value| CooldownRecord::decode(value).ok());
        Ok(match stored {
            Some(record) if record.until >= until => ModifyStep::Keep(record.until),
            _ => ModifyStep::Put(WriteContent::Value(CooldownRecord { until }.encode()), until),
        })
    });
    reported.await.map_err(|error| match error {
        Error::Unknown(unknown) => unknown,
        // The value has a fixed size, so the caller cannot make it smaller.
        Error::BadArgument(error) => Unknown::settled("report", &*about, Cause::TooLarge(error.to_string().into())),
    })
}

/// Readers keep the cooldowns that they know.
impl SafeDefault for Vec<CoolingCredential> {
    fn safe_default(unknown: Unknown) -> Vec<CoolingCredential> {
        tracing::warn!(%unknown, "credential_cooldowns_unread");
        Vec::new()
    }
}
