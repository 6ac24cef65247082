//! A store whose requests pass a test's hooks, which count them or falsify their answers.

use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{FullScan, KeyIndex, KeyVersion, StreamHead, StreamState, StreamTail};
use coordproto::record::token_base::TermState;
use engine::env::{Env, Instant};
use engine::store::{
    BatchRead, Bucket, BucketNotes, BucketSpec, KeyScan, NewestVersion, OpenError, ScanValues, ScannedRecord,
    SendReply, Store, WriteCondition, WriteContent,
};

/// Each method is named after a request of [`Bucket`], and changes nothing by default.
pub trait Hooks: Send + Sync + 'static {
    /// Whether the hooks change answers. The bucket then offers no shortcut around them.
    const LIES: bool = true;

    /// The result lives as long as a request runs. A write has only the hook `send`.
    fn call(&self) -> impl Send {}

    fn last(&self, _bucket: &str, _key: &Key, last: Option<NewestVersion>) -> Option<NewestVersion> {
        last
    }

    fn index(&self, _bucket: &str, index: KeyIndex) -> KeyIndex {
        index
    }

    fn read_batch(&self, _bucket: &str, _entries: &mut Vec<(Key, KeyVersion)>) {}

    fn scan_all(&self, scan: FullScan) -> FullScan {
        scan
    }

    /// Also for `page_after`.
    fn tail(&self, tail: StreamTail) -> StreamTail {
        tail
    }

    /// Whether a scan skips this record.
    fn skips(&self, _delivery: &ScannedRecord) -> bool {
        false
    }

    fn term(&self, _bucket: &str, state: TermState) -> TermState {
        state
    }

    fn send(
        &self,
        below: &impl Bucket,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> impl Future<Output = Result<SendReply, Error>> + Send {
        below.send(key, write, condition, by)
    }
}

/// A store, one of its buckets, or a scan.
pub struct Hooked<T, H> {
    below: T,
    pub hooks: Arc<H>,
}

impl<T, H> Hooked<T, H> {
    pub fn new(below: T, hooks: H) -> Self {
        Hooked { below, hooks: hooks.into() }
    }
}

impl<T: Clone, H> Clone for Hooked<T, H> {
    fn clone(&self) -> Self {
        Hooked { below: self.below.clone(), hooks: self.hooks.clone() }
    }
}

impl<S: Store, H: Hooks> Store for Hooked<S, H> {
    type Bucket = Hooked<S::Bucket, H>;

    async fn open(&self, spec: &BucketSpec) -> Result<Self::Bucket, OpenError> {
        Ok(Hooked { below: self.below.open(spec).await?, hooks: self.hooks.clone() })
    }
}

impl<B: Bucket, H: Hooks> Bucket for Hooked<B, H> {
    type KeyScan = Hooked<B::KeyScan, H>;

    fn name(&self) -> &str {
        self.below.name()
    }

    fn age(&self) -> Option<Duration> {
        self.below.age()
    }

    fn replicas(&self) -> u8 {
        self.below.replicas()
    }

    fn value_bytes_max(&self) -> usize {
        self.below.value_bytes_max()
    }

    fn env(&self) -> &Env {
        self.below.env()
    }

    fn deadline(&self) -> Instant {
        self.below.deadline()
    }

    async fn last(&self, key: &Key, at_least: u64, by: Instant) -> Result<Option<NewestVersion>, Unknown> {
        let _call = self.hooks.call();
        Ok(self.hooks.last(self.name(), key, self.below.last(key, at_least, by).await?))
    }

    async fn revision(&self, key: &Key, by: Instant) -> Result<u64, Unknown> {
        if H::LIES {
            return Ok(self.last(key, 0, by).await?.map_or(0, |last| last.version.revision));
        }
        let _call = self.hooks.call();
        self.below.revision(key, by).await
    }

    async fn send(
        &self,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        self.hooks.send(&self.below, key, write, condition, by).await
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        let _call = self.hooks.call();
        self.below.purge(key, through).await
    }

    async fn index(&self, filter: &KeyFilter, by: Instant) -> Result<KeyIndex, Unknown> {
        let _call = self.hooks.call();
        Ok(self.hooks.index(self.name(), self.below.index(filter, by).await?))
    }

    async fn scan_keys(&self, filter: &KeyFilter, values: ScanValues, by: Instant) -> Result<Self::KeyScan, Unknown> {
        let _call = self.hooks.call();
        Ok(Hooked { below: self.below.scan_keys(filter, values, by).await?, hooks: self.hooks.clone() })
    }

    async fn scan_after(&self, after: u64, by: Instant) -> Result<Self::KeyScan, Unknown> {
        let _call = self.hooks.call();
        Ok(Hooked { below: self.below.scan_after(after, by).await?, hooks: self.hooks.clone() })
    }

    async fn read_batch(&self, names: &[&str], by: Instant) -> Result<BatchRead, Unknown> {
        let _call = self.hooks.call();
        let mut copy = self.below.read_batch(names, by).await?;
        if let BatchRead::Whole(held) = &mut copy {
            self.hooks.read_batch(self.name(), &mut held.entries);
        }
        Ok(copy)
    }

    async fn scan_all(&self, by: Instant) -> Result<FullScan, Unknown> {
        let _call = self.hooks.call();
        Ok(self.hooks.scan_all(self.below.scan_all(by).await?))
    }

    async fn stream_state(&self, by: Instant) -> Result<StreamState, Unknown> {
        let _call = self.hooks.call();
        self.below.stream_state(by).await
    }

    async fn term(&self, by: Instant) -> Result<TermState, Unknown> {
        let _call = self.hooks.call();
        Ok(self.hooks.term(self.name(), self.below.term(by).await?))
    }

    fn reads_by_sequence(&self) -> bool {
        !H::LIES && self.below.reads_by_sequence()
    }

    async fn head(&self, by: Instant) -> Result<Option<StreamHead>, Unknown> {
        let _call = self.hooks.call();
        if H::LIES { Ok(None) } else { self.below.head(by).await }
    }

    async fn tail(&self, filter: &KeyFilter, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        let _call = self.hooks.call();
        Ok(self.hooks.tail(self.below.tail(filter, after, most, by).await?))
    }

    async fn page_after(&self, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        let _call = self.hooks.call();
        Ok(self.hooks.tail(self.below.page_after(after, most, by).await?))
    }

    fn may_be_lost(&self, revision: u64) -> bool {
        self.below.may_be_lost(revision)
    }

    fn notes(&self) -> &BucketNotes {
        self.below.notes()
    }
}

impl<S: KeyScan, H: Hooks> KeyScan for Hooked<S, H> {
    fn to_deliver(&self) -> u64 {
        self.below.to_deliver()
    }

    async fn next(&mut self, by: Instant) -> Result<ScannedRecord, Unknown> {
        loop {
            let delivery = self.below.next(by).await?;
            if !self.hooks.skips(&delivery) {
                return Ok(delivery);
            }
        }
    }

    async fn end(self, by: Instant) -> Result<(), Unknown> {
        self.below.end(by).await
    }
}
