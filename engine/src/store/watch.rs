//! The watch: a certified listing, then every change after it, from the same scan.
//!
//! A watch that may have missed a change ends with an error; open it again. It detects a dead consumer by missing heartbeats,
//! and a lost message by its number. It does not report an expiry.
//!
//! Tests: `tests/src/cases/stores.rs`.

use std::collections::HashMap;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Filter, Key};
use coordproto::listing::{Finished, Version, is_news};
use futures_util::future::try_join;
use tokio::sync::watch;

use super::listing::{certify, collect, describe, index_since, timeout};
use super::{Bucket, KeyScan, Listing, Values};
use crate::env::{Env, Instant};

/// The deadline of one wait for a change. The wait is repeated without end.
const A_DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A watched bucket.
pub struct Watch<P> {
    /// The bucket's content when the watch began.
    pub listing: Listing,
    /// The changes after the listing.
    pub changes: Changes<P>,
}

/// The changes of a watched bucket, in order.
pub struct Changes<P> {
    pass: P,
    env: Env,
    about: String,
    /// The revisions in the listing, removed keys included. The scan may still deliver these versions, or older ones from a
    /// replica that is behind.
    known: HashMap<Key, u64>,
    /// The stream's last sequence in the leader's index.
    index_seq: u64,
    told: u64,
}

impl<P: KeyScan> Changes<P> {
    /// The next change: a key and its new version.
    ///
    /// # Errors
    /// When a change may have been missed. The watch has ended; open it again.
    pub async fn next(&mut self) -> Result<(Key, Version), Unknown> {
        loop {
            let by = self.env.now() + A_DAY;
            let delivery = match self.pass.next(by).await {
                Ok(delivery) => delivery,
                // A day without a change is normal. A silent consumer causes an error long before that.
                Err(unknown) if unknown.cause == Cause::Timeout && self.env.now() >= by => continue,
                Err(unknown) => return Err(unknown.during("watch", self.about.as_str())),
            };
            let (Some(key), revision) = (delivery.key, delivery.version.revision) else { continue };
            if revision > self.told && is_news(revision, self.known.get(&key).copied(), self.index_seq) {
                self.told = revision;
                return Ok((key, delivery.version));
            }
        }
    }
}

pub(super) async fn watch<B: Bucket>(bucket: &B, filter: &Filter, by: Instant) -> Result<Watch<B::KeyScan>, Unknown> {
    watch_since(bucket, filter, 0, by).await
}

/// A watch whose listing has every key that was live at a new barrier. A cut-off leader cannot certify it.
pub(super) async fn watch_by_quorum<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    by: Instant,
) -> Result<Watch<B::KeyScan>, Unknown> {
    let barrier = bucket.barrier(by).await.map_err(|unknown| unknown.during("watch", describe(bucket, filter)))?;
    watch_since(bucket, filter, barrier.revision, by).await
}

/// A watch that begins with an index at `revision` or later.
async fn watch_since<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    revision: u64,
    by: Instant,
) -> Result<Watch<B::KeyScan>, Unknown> {
    let opening = Box::pin(async {
        let named = watch::Sender::new(None);
        let open = watch::Sender::new(false);
        let index = async {
            let index = index_since(bucket, filter, revision, by).await?;
            named.send_replace(Some(()));
            Ok(index)
        };
        let passed = collect(bucket, filter, Values::With, named.subscribe(), &open, by);
        let (index, (collected, pass)) = try_join(index, passed).await?;
        let Finished { live, gone } = certify(bucket, filter, &index, collected, by).await?;
        let mut known: HashMap<Key, u64> = gone.into_iter().collect();
        known.extend(live.iter().map(|(key, version)| (key.clone(), version.revision)));
        let listing = Listing { entries: live, clock: index.clock, last_seq: index.last_seq };
        let env = bucket.env().clone();
        let about = describe(bucket, filter);
        Ok(Watch { listing, changes: Changes { pass, env, about, known, index_seq: index.last_seq, told: 0 } })
    });
    let opened = bucket.env().within(by, opening).await.unwrap_or_else(|_| Err(timeout()));
    opened.map_err(|unknown| unknown.during("watch", describe(bucket, filter)))
}
