//! Claims on deliveries: whether any node has handled one already.
//!
//! A delivery is named by its source and its id there. The first claim wins until its deadline.
//! The next claimant checks the deadline with its own clock. The bucket's age must be longer than the
//! longest claim.
//!
//! Every [`DeliveryAttempt`] has an id of its own. With it, an attempt recognises and releases its own claim, also after a lost
//! reply.
//!
//! When the result is unknown, the node handles the delivery, because the source does not send it again.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/delivery_claims.rs`.

use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::key::Key;
use coordproto::record::claim::{self, ClaimRecord, DeliveryClaimState};
use coordproto::slot::CLAIMS;
use jiff::{SignedDuration, Timestamp};

use crate::safe_default::SafeDefault;
use crate::slots::BucketSettings;
use crate::store::modify::{FirstRequest, ModifyStep, modify};
use crate::store::{Bucket, OpenError, SlotBucket, Store, WriteContent, operation};

/// The claims on deliveries. Clones share the bucket.
#[derive(Clone)]
pub struct DeliveryClaims<S: Store> {
    slot: SlotBucket<S::Bucket>,
}

/// One node's handling of one delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveryAttempt {
    key: Key,
    /// The source and the id, for errors.
    about: Box<str>,
    /// The id of this attempt's claim.
    by: String,
}

/// The result of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a delivery that was seen must not be handled again"]
pub enum DeliveryClaim {
    /// This attempt has the claim: it is the first, or the earlier claim expired.
    First,
    /// Another attempt has the claim. Nothing was written.
    Seen {
        /// When that claim expires.
        until: Timestamp,
    },
}

impl<S: Store> DeliveryClaims<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<DeliveryClaims<S>, OpenError> {
        Ok(DeliveryClaims::on(settings.open_slot(store, &CLAIMS).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> DeliveryClaims<S> {
        DeliveryClaims { slot }
    }

    /// The longest possible claim: the bucket's age in force, not this build's default. Unlimited for a bucket without an
    /// age.
    ///
    /// # Errors
    /// Unknown, if this is the first use of the bucket and it does not open.
    pub async fn longest_claim(&self) -> Result<Duration, Unknown> {
        let bucket = self.slot.bucket().await?;
        Ok(bucket.age().unwrap_or(Duration::MAX))
    }

    /// Creates an attempt at the delivery `id` of `source`. Sends nothing.
    ///
    /// # Errors
    /// An empty source or id, a control character in one of them, or both too long for a key.
    pub fn attempt(&self, source: &str, id: &str) -> Result<DeliveryAttempt, BadArgument> {
        let key = claim::key(source, id)?;
        let attempt_id = format!("{:016x}", self.slot.env().random());
        Ok(DeliveryAttempt { key, about: format!("{source} {id}").into(), by: attempt_id })
    }

    /// As [`DeliveryClaims::attempt`], with an id from the caller. A later process that uses the same id recognises the
    /// claim as its own.
    ///
    /// # Errors
    /// As [`DeliveryClaims::attempt`].
    pub fn attempt_as(&self, source: &str, id: &str, by: &str) -> Result<DeliveryAttempt, BadArgument> {
        Ok(DeliveryAttempt { by: by.to_owned(), ..self.attempt(source, id)? })
    }

    /// Claims a delivery from `now` on for `ttl`. Takes one request if the delivery is new.
    ///
    /// # Errors
    /// A TTL of 0 or above [`DeliveryClaims::longest_claim`], before anything is sent. Unknown.
    pub async fn claim(
        &self,
        attempt: &DeliveryAttempt,
        ttl: Duration,
        now: Timestamp,
    ) -> Result<DeliveryClaim, Error> {
        operation::write(&self.slot, async {
            let bad_ttl = |rule| BadArgument::new("ttl", format!("{ttl:?} for {}", attempt.about), rule);
            let longest = self.longest_claim().await?;
            let bucket = self.slot.bucket().await?;
            if ttl > longest {
                return Err(bad_ttl(format!("at most {longest:?}, the age in force of {}", bucket.name())).into());
            }
            if ttl.is_zero() {
                return Err(bad_ttl("a claim lasts longer than that".to_owned()).into());
            }
            let lasts = SignedDuration::try_from(ttl).unwrap_or(SignedDuration::MAX);
            let until = now.saturating_add(lasts).unwrap_or(Timestamp::MAX);
            let value = ClaimRecord { until, by: Some(attempt.by.clone()) }.encode();
            modify(bucket, &attempt.key, FirstRequest::Writing, ("claim", &attempt.about), |found| {
                Ok(match claim::stands(found.map(|value| &value[..]), &attempt.by, now) {
                    DeliveryClaimState::Free => {
                        ModifyStep::Put(WriteContent::Value(value.clone()), DeliveryClaim::First)
                    }
                    DeliveryClaimState::Own => ModifyStep::Keep(DeliveryClaim::First),
                    DeliveryClaimState::Seen(until) => ModifyStep::Keep(DeliveryClaim::Seen { until }),
                })
            })
            .await
        })
        .no_if(|delivery| matches!(delivery, DeliveryClaim::Seen { .. }))
        .await
    }

    /// Releases the attempt's own claim, so that any node can handle the delivery again. Also works when the claim was
    /// unknown. Returns whether the attempt held a claim.
    ///
    /// # Errors
    /// Unknown. The claim expires by itself.
    pub async fn release(&self, attempt: &DeliveryAttempt) -> Result<bool, Error> {
        operation::write(&self.slot, async {
            let bucket = self.slot.bucket().await?;
            modify(bucket, &attempt.key, FirstRequest::Reading, ("release", &attempt.about), |found| {
                Ok(match found.and_then(|value| ClaimRecord::decode(value)) {
                    Some(record) if record.is_by(&attempt.by) => ModifyStep::Put(WriteContent::Removal, true),
                    _ => ModifyStep::Keep(false),
                })
            })
            .await
        })
        .no_if(|is_done| !is_done)
        .await
    }
}

/// At worst the delivery is handled twice.
impl SafeDefault for DeliveryClaim {
    fn safe_default(unknown: Unknown) -> DeliveryClaim {
        tracing::warn!(%unknown, "delivery_claim_unread");
        DeliveryClaim::First
    }
}
