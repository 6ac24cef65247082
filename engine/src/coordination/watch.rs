//! Watches the leases of a class, by repeated listings. Tests: `tests/src/cases/coordination.rs`.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::{Class, Resource};

use super::Coordination;
use crate::env::Instant;
use crate::lease::LeaseView;
use crate::slots::buckets::Buckets;
use crate::store::nats::Nats;
use crate::store::{ReadConsistency, Store};

/// How often a watch lists its class.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Watches the leases of a class. Brokers do not announce an expiry, so a watch lists the class once a second.
pub struct Watch<S: Store = Buckets<Nats>> {
    pub(super) coordination: Coordination<S>,
    pub(super) class: Class,
    /// The holders in the last result.
    pub(super) seen: Option<Vec<(Resource, u64)>>,
    pub(super) at: Instant,
}

impl<S: Store> Watch<S> {
    /// Waits until the holders change, and returns all of them. The first call returns at once.
    ///
    /// # Errors
    /// Unknown. The next call lists again.
    pub async fn changed(&mut self) -> Result<Vec<LeaseView>, Unknown> {
        loop {
            self.coordination.0.env.sleep_until(self.at).await;
            self.at = self.coordination.0.env.now() + WATCH_EVERY;
            let listed = self.coordination.0.leases.list(&self.class, &ReadConsistency::Leader).await?;
            let holders: Vec<(Resource, u64)> = listed.iter().map(|view| (view.resource.clone(), view.epoch)).collect();
            if self.seen.as_ref() != Some(&holders) {
                self.seen = Some(holders);
                return Ok(listed);
            }
        }
    }
}
