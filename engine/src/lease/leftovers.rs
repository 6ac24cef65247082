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
use crate::store::{Bucket, ROUNDS, Store};

/// The longest wait between two tries while the store does not answer.
const RETRY: Duration = Duration::from_secs(1);

/// How many records are released at once, and how many may wait. Further ones end by their TTL.
pub(super) const AT_ONCE: usize = 64;
const WAITING_MAX: usize = 50_000;

/// How often a release is tried while the store takes other writes.
const TRIES: u32 = 3;

/// A write in doubt whose writer has given up.
pub(super) enum AbandonedWrite {
    Tenure(Tenure),
    Claim(Resource, Box<RollbackTarget>),
}

/// The leftovers, each with its tries. `None` while no task works on them.
#[derive(Default)]
pub(super) struct AbandonedWrites(Mutex<Option<Vec<(AbandonedWrite, u32)>>>);

impl Tenure {
    /// Whether a renewal was sent that has no result.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.last().next_sent.is_some()
    }
}

impl<S: Store> Leases<S> {
    /// Ends a lease now, and releases its record when the store answers. Its work must have stopped.
    pub(crate) fn release_later(&self, lease: Tenure) {
        lease.end();
        self.inner.leave(AbandonedWrite::Tenure(lease));
    }
}

impl<B: Bucket> LeasesInner<B> {
    pub(super) fn leave(self: &Arc<Self>, leftover: AbandonedWrite) {
        let mut waiting = self.leftovers.0.lock();
        let is_first = waiting.is_none();
        let all = waiting.get_or_insert_default();
        if all.len() < WAITING_MAX || leftover.needs_release() {
            all.push((leftover, 0));
        }
        drop(waiting);
        if is_first {
            // It ends with the last leftover, or with the last handle to the leases.
            self.env.detach(release_all(Arc::downgrade(self)));
        }
    }

    /// One try for every leftover. Returns those that are still open.
    async fn release_leftovers(&self, all: Vec<(AbandonedWrite, u32)>) -> Vec<(AbandonedWrite, u32)> {
        let (by_age, by_deadline): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(leftover, _)| ends_by_age(leftover.resource().class()));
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
            let tries: Vec<_> = leftovers.into_iter().map(|(leftover, tries)| self.try_once(leftover, tries)).collect();
            let tried: Vec<_> = stream::iter(tries).buffer_unordered(AT_ONCE).collect().await;
            open.extend(tried.into_iter().flatten());
        }
        open
    }

    async fn try_once(&self, mut leftover: AbandonedWrite, tries: u32) -> Option<(AbandonedWrite, u32)> {
        let error = self.release_leftover(&mut leftover).await.err()?;
        tracing::debug!(resource = %leftover.resource(), %error, "lapsed_lease_not_released");
        (tries + 1 < TRIES || leftover.needs_release()).then_some((leftover, TRIES.min(tries + 1)))
    }

    pub(super) async fn release_leftover(&self, leftover: &mut AbandonedWrite) -> Result<(), Error> {
        match leftover {
            AbandonedWrite::Tenure(lease) => self.write_released(lease, false).await.map(drop),
            AbandonedWrite::Claim(resource, target) => {
                for _ in 0..ROUNDS {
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
        matches!(self, AbandonedWrite::Tenure(lease) if lease.needs_release())
    }

    fn resource(&self) -> &Resource {
        match self {
            AbandonedWrite::Tenure(lease) => lease.resource(),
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
        env.sleep(RETRY / 2 + env.jitter(RETRY / 2)).await;
    }
}
