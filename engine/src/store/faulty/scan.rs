//! A scan that stops, repeats itself or delivers stale versions.
//!
//! Uses the script of [`super`]. Tests: `tests/src/cases/listing_faults.rs`.

use std::collections::VecDeque;
use std::sync::Arc;

use coordproto::answer::{Cause, Unknown};
use coordproto::attempt::AttemptTrail;

use super::{Fault, FaultScript};
use crate::env::Instant;
use crate::store::{KeyScan, NewestVersion, ScannedRecord};

/// A scan with a fault.
pub struct FaultyScan<P> {
    inner: P,
    bucket: String,
    script: Arc<FaultScript>,
    fault: Fault,
    delivered: usize,
    /// Deliveries to repeat once all have arrived.
    to_repeat: VecDeque<ScannedRecord>,
    is_replaying: bool,
    /// Whether it has reported that none are pending. Later deliveries are changes.
    has_caught_up: bool,
}

impl<P> FaultyScan<P> {
    pub(super) fn new(inner: P, bucket: String, script: Arc<FaultScript>, fault: Fault) -> FaultyScan<P> {
        FaultyScan {
            inner,
            bucket,
            script,
            fault,
            delivered: 0,
            to_repeat: VecDeque::new(),
            is_replaying: false,
            has_caught_up: false,
        }
    }
}

impl<P: KeyScan> KeyScan for FaultyScan<P> {
    fn to_deliver(&self) -> u64 {
        if self.fault == Fault::Split(0) { 0 } else { self.inner.to_deliver() }
    }

    async fn next(&mut self, by: Instant) -> Result<ScannedRecord, Unknown> {
        let lost = |cause| Unknown::settled("pass", self.bucket.as_str(), cause);
        match self.fault {
            Fault::Silent(count) if self.delivered >= count => {
                self.script.env.sleep_until(by).await;
                return Err(lost(Cause::Timeout));
            }
            Fault::Broken(count) if self.delivered >= count => {
                return Err(lost(Cause::Garbage("a delivery is missing".into())));
            }
            Fault::Slow(wait) => self.script.env.sleep(wait).await,
            _ => {}
        }
        if self.is_replaying
            && let Some(repeated) = self.to_repeat.pop_front()
        {
            return Ok(ScannedRecord { pending: self.to_repeat.len() as u64, ..repeated });
        }
        let mut delivery = self.inner.next(by).await?;
        self.delivered += 1;
        match self.fault {
            Fault::Split(count) if self.delivered >= count => delivery.pending = 0,
            Fault::Replay => {
                self.is_replaying |= delivery.pending == 0;
                self.to_repeat.push_back(delivery.clone());
                delivery.pending += 1;
            }
            _ => {}
        }
        let is_snapshot = !self.has_caught_up;
        self.has_caught_up |= delivery.pending == 0;
        if let Some(key) = &delivery.key {
            if self.fault == Fault::Stale
                && is_snapshot
                && let Some(old) = self.script.stale_version(&self.bucket, key)
                && old.version.revision < delivery.version.revision
            {
                // The member catches up, and the newer version follows as a change.
                self.to_repeat.push_back(delivery.clone());
                delivery.version = old.version;
            } else {
                let last = NewestVersion { version: delivery.version.clone(), trail: AttemptTrail::default() };
                self.script.remember(&self.bucket, key, Some(&last));
            }
            self.is_replaying |= self.fault == Fault::Stale && self.has_caught_up;
        }
        Ok(delivery)
    }

    async fn end(self, by: Instant) -> Result<(), Unknown> {
        self.inner.end(by).await
    }
}
