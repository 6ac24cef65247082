//! Releases the records that this process may have left in its own name, once the store answers again.
//!
//! A leader without a quorum keeps a write in its log, and applies it when the quorum is back. The broker then keeps the
//! record for a whole TTL, although its holder has stopped. Tests: `engine/node/src/tests/seats/late.rs`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::key::Resource;
use coordproto::lease::ends_by_age;
use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;

use super::rollback::{self, RollbackResult, RollbackTarget};
use super::{Leases, LeasesInner, Tenure};
use crate::store::{Bucket, CONFLICTS_MAX, Store};

/// The longest wait between two tries while the store does not answer.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How many records are released at once.
pub(super) const RELEASES_AT_ONCE: usize = 64;

/// How many records may wait. Further ones end by their TTL.
const WAITING_MAX: usize = 50_000;

/// How often a release is tried while the store takes other writes.
const TRIES_MAX: u32 = 3;

/// A write in doubt whose writer has given up.
pub(super) enum AbandonedWrite {
    Tenure(Tenure),
    Claim(Resource, Box<RollbackTarget>),
}

/// An abandoned write that waits for its release.
struct Leftover {
    write: AbandonedWrite,
    failed_tries: u32,
}

/// The leftovers. `None` while no task works on them.
#[derive(Default)]
pub(super) struct AbandonedWrites(Mutex<Option<Vec<Leftover>>>);

impl Tenure {
    /// Whether a renewal was sent that has no result.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.last().next_sent.is_some()
    }
}

impl<S: Store> Leases<S> {
    /// Ends a lease now, and releases its record when the store answers. Its work must have stopped.
    pub(crate) fn release_later(&self, tenure: Tenure) {
        tenure.end();
        self.inner.add_leftover(AbandonedWrite::Tenure(tenure));
    }
}

impl<B: Bucket> LeasesInner<B> {
    pub(super) fn add_leftover(self: &Arc<Self>, write: AbandonedWrite) {
        let mut waiting = self.leftovers.0.lock();
        let is_first = waiting.is_none();
        let all = waiting.get_or_insert_default();
        if all.len() < WAITING_MAX || write.needs_release() {
            all.push(Leftover { write, failed_tries: 0 });
        }
        drop(waiting);
        if is_first {
            // It ends with the last leftover, or with the last handle to the leases.
            self.env.detach(release_all(Arc::downgrade(self)));
        }
    }

    /// One try for every leftover. Returns those that are still open.
    async fn release_leftovers(&self, all: Vec<Leftover>) -> Vec<Leftover> {
        let (by_age, by_deadline): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|leftover| ends_by_age(leftover.write.resource().class()));
        let mut open = Vec::new();
        for (bucket, leftovers) in [(&self.leases, by_age), (&self.duties, by_deadline)] {
            if leftovers.is_empty() {
                continue;
            }
            // The broker applies its log in order. After the barrier, a missing record proves that no write is left in it.
            if let Err(unknown) = bucket.barrier(bucket.deadline()).await {
                tracing::debug!(%unknown, leases = leftovers.len(), "lease_leftovers_wait");
                open.extend(leftovers);
                continue;
            }
            let tries: Vec<_> = leftovers.into_iter().map(|leftover| self.try_once(leftover)).collect();
            let tried: Vec<_> = stream::iter(tries).buffer_unordered(RELEASES_AT_ONCE).collect().await;
            open.extend(tried.into_iter().flatten());
        }
        open
    }

    /// Returns the leftover if it needs another try.
    async fn try_once(&self, mut leftover: Leftover) -> Option<Leftover> {
        let Err(error) = self.release_leftover(&mut leftover.write).await else { return None };
        tracing::debug!(resource = %leftover.write.resource(), %error, "lapsed_lease_not_released");
        leftover.failed_tries = TRIES_MAX.min(leftover.failed_tries + 1);
        // A bound seat would stay held for its long TTL, so its tries have no limit.
        let tries_again = leftover.failed_tries < TRIES_MAX || leftover.write.needs_release();
        tries_again.then_some(leftover)
    }

    pub(super) async fn release_leftover(&self, leftover: &mut AbandonedWrite) -> Result<(), Error> {
        match leftover {
            AbandonedWrite::Tenure(tenure) => self.write_released(tenure, false).await.map(drop),
            AbandonedWrite::Claim(resource, target) => {
                for _ in 0..CONFLICTS_MAX {
                    if rollback::release(self, resource, target).await? == RollbackResult::Settled {
                        return Ok(());
                    }
                }
                Err(super::contended("give back", resource).into())
            }
        }
    }
}

impl AbandonedWrite {
    fn needs_release(&self) -> bool {
        matches!(self, AbandonedWrite::Tenure(tenure) if tenure.needs_release())
    }

    fn resource(&self) -> &Resource {
        match self {
            AbandonedWrite::Tenure(tenure) => tenure.resource(),
            AbandonedWrite::Claim(resource, _) => resource,
        }
    }
}

async fn release_all<B: Bucket>(leases: Weak<LeasesInner<B>>) {
    while let Some(inner) = leases.upgrade() {
        let all = inner.leftovers.0.lock().replace(Vec::new()).unwrap_or_default();
        let open = Box::pin(inner.release_leftovers(all)).await;
        {
            let mut waiting = inner.leftovers.0.lock();
            let all = waiting.get_or_insert_default();
            all.extend(open);
            if all.is_empty() {
                *waiting = None;
                return;
            }
        }
        let env = inner.env.clone();
        drop(inner);
        env.sleep(RETRY_INTERVAL / 2 + env.jitter(RETRY_INTERVAL / 2)).await;
    }
}
