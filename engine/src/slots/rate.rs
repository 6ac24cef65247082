//! The notification valve: a limit for each time window, for the whole fleet.
//!
//! Each window of a name (for example a seat) has one record with a count, written by compare-and-set. No window exceeds
//! its limit, from any number of nodes. Windows start at multiples of their length since the epoch, by the caller's clock.
//! Use one window length for each name.
//!
//! Two windows in a row can let through twice the limit within a moment. Nodes whose clocks differ may count in different
//! windows.
//!
//! When the result is unknown, the valve refuses. Counts never go down. The bucket's age deletes old windows.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/rate.rs`.

use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::record::rate::{self, RateRecord};
use coordproto::slot::RATE;
use jiff::Timestamp;

use crate::safe_default::SafeDefault;
use crate::slots::BucketSettings;
use crate::store::modify::{FirstRequest, ModifyStep, modify};
use crate::store::{Bucket, OpenError, SlotBucket, Store, WriteContent, operation};

/// The notification valve of a fleet. Clones share the bucket.
#[derive(Clone)]
pub struct RateValve<S: Store> {
    slot: SlotBucket<S::Bucket>,
}

/// The result of [`RateValve::allow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "what is refused must not happen"]
pub enum Permit {
    /// Below the limit. It is counted.
    Allowed,
    /// The window has reached its limit. Nothing was written.
    Refused,
}

impl<S: Store> RateValve<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<RateValve<S>, OpenError> {
        Ok(RateValve::on(settings.open_slot(store, &RATE).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> RateValve<S> {
        RateValve { slot }
    }

    /// The longest window that can be counted: the bucket's age in force, which is three windows of the node that created
    /// it. The count of a longer window could expire too early. Unlimited for a bucket without an age.
    ///
    /// # Errors
    /// Unknown, if this is the first use of the bucket and it does not open.
    pub async fn longest_window(&self) -> Result<Duration, Unknown> {
        let bucket = self.slot.bucket().await?;
        Ok(bucket.age().unwrap_or(Duration::MAX))
    }

    /// Counts one in the window of `name` at `now`. Takes two requests, or one if the limit is reached. A limit of 0 and
    /// a window of length 0 always refuse, and send nothing once the bucket is open.
    ///
    /// # Errors
    /// An empty or too long name, or a window above [`RateValve::longest_window`], before anything is sent. Unknown,
    /// also when the count cannot be read.
    pub async fn allow(&self, name: &str, limit: u32, window: Duration, now: Timestamp) -> Result<Permit, Error> {
        operation::write(&self.slot, async {
            let start = rate::window_start(now, window);
            let key = rate::key(name, start.unwrap_or(now))?;
            let longest = self.longest_window().await?;
            let bucket = self.slot.bucket().await?;
            if window > longest {
                let rule = format!("at most {longest:?}, the age in force of {}", bucket.name());
                return Err(BadArgument::new("window", format!("{window:?} for {name}"), rule).into());
            }
            if limit == 0 || start.is_none() {
                return Ok(Permit::Refused);
            }
            modify(bucket, &key, FirstRequest::Reading, ("allow", name), |stored| {
                let record = stored.map(|value| RateRecord::decode(value)).transpose()?.unwrap_or_default();
                Ok(match record.take(limit) {
                    Some(record) => ModifyStep::Put(WriteContent::Value(record.encode()), Permit::Allowed),
                    None => ModifyStep::Keep(Permit::Refused),
                })
            })
            .await
        })
        .no_if(|permit| *permit == Permit::Refused)
        .await
    }
}

/// At worst a notification is late.
impl SafeDefault for Permit {
    fn safe_default(unknown: Unknown) -> Permit {
        tracing::warn!(%unknown, "rate_valve_closed_unread");
        Permit::Refused
    }
}
