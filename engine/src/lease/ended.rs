//! Releases the leases of a process that has ended, before their TTL does.
//!
//! Uses [`rollback`](super::rollback). Tests: `engine/tests/engine/elections.rs`.

use coordproto::answer::Error;
use coordproto::key::KeyClass;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::Leases;
use super::leftovers::{AbandonedWrite, RELEASES_AT_ONCE};
use super::records::ListedRecord;
use super::rollback::RollbackTarget;
use crate::store::listing::LIST_TIMEOUT;
use crate::store::{ReadConsistency, Store};

impl<S: Store> Leases<S> {
    /// Releases the records of a class that `owner` has written. Returns their number.
    pub(crate) async fn release_ended(&self, class: &KeyClass, owner: &str) -> Result<usize, Error> {
        let inner = &self.inner;
        let listed = inner.list(class, &ReadConsistency::Leader, inner.env.now() + LIST_TIMEOUT).await?;
        let own = listed.into_iter().filter_map(|ListedRecord { resource, found, .. }| {
            let record = found.record.filter(|record| record.owner.as_deref() == Some(owner))?;
            Some(AbandonedWrite::Claim(resource, Box::new(RollbackTarget::of(record, found.revision))))
        });
        let own = Vec::from_iter(own);
        let count = own.len();
        let release = |mut leftover| async move { inner.release_leftover(&mut leftover).await };
        stream::iter(own).map(Ok).try_for_each_concurrent(RELEASES_AT_ONCE, release).await?;
        Ok(count)
    }
}
