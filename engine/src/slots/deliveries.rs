//! Claims on deliveries: whether any node has handled one already.
//!
//! A delivery is named by its source and its id there. One without an id is compared with the newest body. The first claim wins
//! until its deadline. The next claimant checks the deadline with its own clock. The bucket's age must be longer than the
//! longest claim.
//!
//! Every [`Attempt`] has an id of its own. With it, an attempt recognises and releases its own claim, also after a lost
//! reply.
//!
//! When the result is unknown, the node handles the delivery, because the source does not send it again.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/delivery_claims.rs`.

use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::key::Key;
use coordproto::record::claim::{self, ClaimRecord, Stands};
use coordproto::record::newest_body::{self, Arrival};
use coordproto::slot::CLAIMS;
use jiff::{SignedDuration, Timestamp};

use crate::safe_default::SafeDefault;
use crate::slots::Settings;
use crate::store::modify::{Begin, Step, modify};
use crate::store::{Bucket, OpenError, Store, Write, operation};

/// The claims on deliveries. Clones share the bucket.
#[derive(Clone)]
pub struct DeliveryClaims<S: Store> {
    bucket: S::Bucket,
}

/// One node's handling of one delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    key: Key,
    /// The source and the id, for errors.
    about: Box<str>,
    /// The id of this attempt's claim.
    by: String,
}

/// The result of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a delivery that was seen must not be handled again"]
pub enum Delivery {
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
    /// As [`Settings::open`].
    pub async fn open(store: &S, settings: &Settings) -> Result<DeliveryClaims<S>, OpenError> {
        Ok(DeliveryClaims { bucket: settings.open(store, &CLAIMS).await? })
    }

    /// The longest possible claim: the bucket's age in force, not this build's default. Unlimited for a bucket without an
    /// age.
    pub fn longest_claim(&self) -> Duration {
        self.bucket.age().unwrap_or(Duration::MAX)
    }

    /// Creates an attempt at the delivery `id` of `source`. Sends nothing.
    ///
    /// # Errors
    /// An empty source or id, a control character in one of them, or both too long for a key.
    pub fn attempt(&self, source: &str, id: &str) -> Result<Attempt, BadArgument> {
        let key = claim::key(source, id)?;
        let by = format!("{:016x}", self.bucket.env().random());
        Ok(Attempt { key, about: format!("{source} {id}").into(), by })
    }

    /// As [`DeliveryClaims::attempt`], under an id that a later process knows, too. It then finds the claim its own.
    ///
    /// # Errors
    /// As [`DeliveryClaims::attempt`].
    pub fn attempt_as(&self, source: &str, id: &str, by: &str) -> Result<Attempt, BadArgument> {
        Ok(Attempt { by: by.to_owned(), ..self.attempt(source, id)? })
    }

    /// Claims a delivery from `now` on for `ttl`. Takes one request if the delivery is new.
    ///
    /// # Errors
    /// A TTL of 0 or above [`DeliveryClaims::longest_claim`], before anything is sent. Unknown.
    pub async fn claim(&self, attempt: &Attempt, ttl: Duration, now: Timestamp) -> Result<Delivery, Error> {
        operation::write(&self.bucket, async {
            let bad_ttl = |rule| BadArgument::new("ttl", format!("{ttl:?} for {}", attempt.about), rule);
            let longest = self.longest_claim();
            if ttl > longest {
                return Err(bad_ttl(format!("at most {longest:?}, the age in force of {}", self.bucket.name())).into());
            }
            if ttl.is_zero() {
                return Err(bad_ttl("a claim lasts longer than that".to_owned()).into());
            }
            let lasts = SignedDuration::try_from(ttl).unwrap_or(SignedDuration::MAX);
            let until = now.saturating_add(lasts).unwrap_or(Timestamp::MAX);
            let value = ClaimRecord { until, by: Some(attempt.by.clone()) }.encode();
            modify(&self.bucket, &attempt.key, Begin::Writing, ("claim", &attempt.about), |found| {
                Ok(match claim::stands(found.map(|value| &value[..]), &attempt.by, now) {
                    Stands::Free => Step::Put(Write::Value(value.clone()), Delivery::First),
                    Stands::Own => Step::Keep(Delivery::First),
                    Stands::Seen(until) => Step::Keep(Delivery::Seen { until }),
                })
            })
            .await
        })
        .no_if(|delivery| matches!(delivery, Delivery::Seen { .. }))
        .await
    }

    /// Says for each of a source's arrivals without an id whether it is new. A repeat of the newest body `within` that time is
    /// not. Takes one read and at most one write.
    ///
    /// # Errors
    /// As [`DeliveryClaims::attempt`]. Unknown: call it again with these arrivals, or the stored body may not be the newest.
    pub async fn claim_bodies(&self, source: &str, arrivals: &[Arrival], within: Duration) -> Result<Vec<bool>, Error> {
        operation::write(&self.bucket, async {
            modify(&self.bucket, &newest_body::key(source)?, Begin::Reading, ("claim", source), |found| {
                Ok(match newest_body::judge(found.map(|value| &value[..]), arrivals, within) {
                    (are_new, Some(newest)) => Step::Put(Write::Value(newest), are_new),
                    (are_new, None) => Step::Keep(are_new),
                })
            })
            .await
        })
        .no_if(|are_new| !are_new.contains(&true))
        .await
    }

    /// Releases the attempt's own claim, so that any node can handle the delivery again. Also works when the claim was
    /// unknown. Returns whether the attempt held a claim.
    ///
    /// # Errors
    /// Unknown. The claim expires by itself.
    pub async fn release(&self, attempt: &Attempt) -> Result<bool, Error> {
        operation::write(&self.bucket, async {
            modify(&self.bucket, &attempt.key, Begin::Reading, ("release", &attempt.about), |found| {
                let own =
                    found.and_then(|value| ClaimRecord::decode(value)).is_some_and(|record| record.is_by(&attempt.by));
                Ok(if own { Step::Put(Write::Removal, true) } else { Step::Keep(false) })
            })
            .await
        })
        .no_if(|is_done| !is_done)
        .await
    }
}

/// At worst the delivery is handled twice.
impl SafeDefault for Delivery {
    fn safe_default(unknown: Unknown) -> Delivery {
        tracing::warn!(%unknown, "delivery_claim_unread");
        Delivery::First
    }
}
