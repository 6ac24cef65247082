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
pub struct FaultyPass<P> {
    below: P,
    bucket: String,
    script: Arc<FaultScript>,
    fault: Fault,
    delivered: usize,
    /// Deliveries to repeat once all have arrived.
    again: VecDeque<ScannedRecord>,
    replaying: bool,
    /// Whether it has reported that none are pending. Later deliveries are changes.
    followed: bool,
}

impl<P> FaultyPass<P> {
    pub(super) fn new(below: P, bucket: String, script: Arc<FaultScript>, fault: Fault) -> FaultyPass<P> {
        let again = VecDeque::new();
        FaultyPass { below, bucket, script, fault, delivered: 0, again, replaying: false, followed: false }
    }
}

impl<P: KeyScan> KeyScan for FaultyPass<P> {
    fn to_deliver(&self) -> u64 {
        if self.fault == Fault::Split(0) { 0 } else { self.below.to_deliver() }
    }

    async fn next(&mut self, by: Instant) -> Result<ScannedRecord, Unknown> {
        let lost = |cause| Unknown::settled("pass", self.bucket.as_str(), cause);
        match self.fault {
            Fault::Silent(most) if self.delivered >= most => {
                self.script.env.sleep_until(by).await;
                return Err(lost(Cause::Timeout));
            }
            Fault::Broken(most) if self.delivered >= most => {
                return Err(lost(Cause::Garbage("a delivery is missing".into())));
            }
            Fault::Slow(wait) => self.script.env.sleep(wait).await,
            _ => {}
        }
        if self.replaying
            && let Some(again) = self.again.pop_front()
        {
            return Ok(ScannedRecord { pending: self.again.len() as u64, ..again });
        }
        let mut delivery = self.below.next(by).await?;
        self.delivered += 1;
        match self.fault {
            Fault::Split(most) if self.delivered >= most => delivery.pending = 0,
            Fault::Replay => {
                self.replaying |= delivery.pending == 0;
                self.again.push_back(delivery.clone());
                delivery.pending += 1;
            }
            _ => {}
        }
        let initial = !self.followed;
        self.followed |= delivery.pending == 0;
        if let Some(key) = &delivery.key {
            let old = self.script.old(&self.bucket, key).map(|old| old.version);
            let old = old.filter(|old| old.revision < delivery.version.revision);
            if let (Fault::Stale, true, Some(old)) = (self.fault, initial, old) {
                // The member catches up, and the newer version follows as a change.
                self.again.push_back(delivery.clone());
                delivery.version = old;
            } else {
                let last = NewestVersion { version: delivery.version.clone(), trail: AttemptTrail::default() };
                self.script.remember(&self.bucket, key, Some(&last));
            }
            self.replaying |= self.fault == Fault::Stale && self.followed;
        }
        Ok(delivery)
    }

    async fn end(self, by: Instant) -> Result<(), Unknown> {
        self.below.end(by).await
    }
}
