//! The notification valve: a limit for each time window, for the whole fleet.
//!
//! Each window of a bucket (for example a seat) has one record with a count, written by compare-and-set. No window exceeds
//! its limit, from any number of nodes. Windows start at multiples of their length since the epoch, by the caller's clock.
//! Use one window length for each bucket.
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
use crate::slots::Settings;
use crate::store::modify::{Begin, Step, modify};
use crate::store::{Bucket, OpenError, Store, Write, operation};

/// The notification valve of a fleet. Clones share the bucket.
#[derive(Clone)]
pub struct RateValve<S: Store> {
    bucket: S::Bucket,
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
    /// As [`Settings::open`].
    pub async fn open(store: &S, settings: &Settings) -> Result<RateValve<S>, OpenError> {
        Ok(RateValve { bucket: settings.open(store, &RATE).await? })
    }

    /// The longest window that can be counted: the bucket's age in force, which is three windows of the node that created
    /// it. The count of a longer window could expire too early. Unlimited for a bucket without an age.
    pub fn longest_window(&self) -> Duration {
        self.bucket.age().unwrap_or(Duration::MAX)
    }

    /// Counts one in the window of `bucket` at `now`. Takes two requests, or one if the limit is reached. A limit of 0 and
    /// a window of length 0 always refuse, without a request.
    ///
    /// # Errors
    /// An empty or too long bucket name, or a window above [`RateValve::longest_window`], before anything is sent. Unknown,
    /// also when the count cannot be read.
    pub async fn allow(&self, bucket: &str, limit: u32, window: Duration, now: Timestamp) -> Result<Permit, Error> {
        operation::write(&self.bucket, async {
            let start = rate::window_start(now, window);
            let key = rate::key(bucket, start.unwrap_or(now))?;
            let longest = self.longest_window();
            if window > longest {
                let rule = format!("at most {longest:?}, the age in force of {}", self.bucket.name());
                return Err(BadArgument::new("window", format!("{window:?} for {bucket}"), rule).into());
            }
            if limit == 0 || start.is_none() {
                return Ok(Permit::Refused);
            }
            modify(&self.bucket, &key, Begin::Reading, ("allow", bucket), |stands| {
                let record = stands.map(|value| RateRecord::decode(value)).transpose()?.unwrap_or_default();
                Ok(match record.take(limit) {
                    Some(record) => Step::Put(Write::Value(record.encode()), Permit::Allowed),
                    None => Step::Keep(Permit::Refused),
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
