//! Writes again the budget records that were stored by a leader whose clock was far behind.
//!
//! Such a record looks old. Every replica would expire it early, and its spend would be lost.
//!
//! Tests: `engine/tests/engine/clocks.rs`.

use coordproto::answer::Error;
use coordproto::clock::FAR;
use coordproto::key::KeyFilter;
use coordproto::listing::{KeyVersion, PageCursor};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use jiff::Timestamp;

use super::Budgets;
use crate::store::listing::{LIST_TIMEOUT, paced};
use crate::store::{Bucket, ExpectedRevision, Store, WriteContent, bulk, operation};

const WRITES_AT_ONCE: usize = 64;

impl<S: Store> Budgets<S> {
    /// Writes each record again, unchanged, whose time is within [`FAR`] of `wrong_time`.
    ///
    /// Returns `false`, and writes nothing, while the leader has that time. With accounts and ids, the bucket can have more
    /// records than a listing. So it is read in pages, and the next call goes on at `cursor`.
    ///
    /// # Errors
    /// Unknown: call it again.
    #[doc(hidden)]
    pub async fn restamp(&self, wrong_time: Timestamp, cursor: &mut PageCursor) -> Result<bool, Error> {
        operation::list(&self.slot, async {
            let bucket = self.slot.bucket().await?;
            let is_wrong_time = |time: Timestamp| time.duration_since(wrong_time).unsigned_abs() < FAR;
            // This listing only tells the leader's time.
            let listing =
                paced::list(bucket, &KeyFilter::only(&self.org().key), bucket.env().now() + LIST_TIMEOUT).await?;
            if is_wrong_time(listing.clock) {
                return Ok(false);
            }
            let write = |(key, version): (_, KeyVersion)| async move {
                let Some(value) = version.value else { return Ok(()) };
                if !is_wrong_time(version.written) {
                    return Ok(());
                }
                // After a conflict, a newer charge has the right time.
                bucket.put(&key, WriteContent::Value(value), ExpectedRevision::At(version.revision)).await.map(drop)
            };
            loop {
                let (entries, next) = bulk::page(bucket, cursor.clone()).await?;
                stream::iter(entries).map(Ok).try_for_each_concurrent(WRITES_AT_ONCE, write).await?;
                let Some(next) = next else { return Ok(true) };
                *cursor = next;
            }
        })
        .await
    }
}
