//! A store decorator that counts requests by verb. For tests of costs.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Error, Unknown};
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{FullScan, KeyIndex, KeyVersion, StreamHead, StreamState, StreamTail};
use coordproto::record::token_base::TermState;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;

use super::{
    BatchRead, Bucket, BucketNotes, BucketSpec, IncomingRequest, KeyScan, NewestVersion, OpenError, ScanValues,
    SendReply, Store, WriteCondition, WriteContent,
};
use crate::broadcast::Broadcast;
use crate::bursts::Bursts;
use crate::env::{Env, Instant};
use crate::jetstream::Jetstream;

/// Requests by verb.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// Reads of one key.
    pub read: u64,
    /// Writes.
    pub put: u64,
    /// Purges.
    pub purge: u64,
    /// Index reads.
    pub index: u64,
    /// Scans opened.
    pub key_scans: u64,
    /// Batched direct gets.
    pub batches: u64,
    /// Full scans.
    pub full_scans: u64,
    /// Reads of the stream's state, the clock included.
    pub stream_states: u64,
    /// Messages to other processes.
    pub asked: u64,
}

impl RequestCounts {
    /// All verbs together.
    pub fn total(self) -> u64 {
        self.read
            + self.put
            + self.purge
            + self.index
            + self.key_scans
            + self.batches
            + self.full_scans
            + self.stream_states
            + self.asked
    }
}

#[derive(Default)]
struct RequestCounters {
    read: AtomicU64,
    put: AtomicU64,
    purge: AtomicU64,
    index: AtomicU64,
    key_scans: AtomicU64,
    batches: AtomicU64,
    full_scans: AtomicU64,
    stream_states: AtomicU64,
    asked: AtomicU64,
    /// The records and names that were read, by the first segment of their keys. A panic leaves valid counts.
    records: AssertUnwindSafe<Mutex<HashMap<String, u64>>>,
}

impl RequestCounters {
    fn count_records(&self, key: &str, count: u64) {
        let class = key.split('.').next().unwrap_or_default();
        *self.records.lock().entry(class.to_owned()).or_default() += count;
    }

    fn count_entries(&self, entries: &[(Key, KeyVersion)]) {
        for (key, _) in entries {
            self.count_records(key.as_str(), 1);
        }
    }
}

/// Counts the calls to a store and to every bucket opened through it.
#[derive(Clone)]
pub struct CountingStore<T> {
    inner: T,
    counters: Arc<RequestCounters>,
}

impl<S: Store> CountingStore<S> {
    /// Counts the requests to `store`.
    pub fn new(store: S) -> CountingStore<S> {
        CountingStore { inner: store, counters: Arc::default() }
    }

    /// How many records of a class were asked for or delivered since the last call. A name in an index counts as a record.
    pub fn take_records_read(&self, class: &str) -> u64 {
        self.counters.records.lock().remove(class).unwrap_or_default()
    }

    /// The requests since the last call.
    pub fn take(&self) -> RequestCounts {
        let take = |counter: &AtomicU64| counter.swap(0, Ordering::Relaxed);
        let counters = &self.counters;
        RequestCounts {
            read: take(&counters.read),
            put: take(&counters.put),
            purge: take(&counters.purge),
            index: take(&counters.index),
            key_scans: take(&counters.key_scans),
            batches: take(&counters.batches),
            full_scans: take(&counters.full_scans),
            stream_states: take(&counters.stream_states),
            asked: take(&counters.asked),
        }
    }
}

impl<S: Store> Store for CountingStore<S> {
    type Bucket = CountingStore<S::Bucket>;

    fn broadcast(&self) -> Broadcast {
        self.inner.broadcast()
    }

    fn bursts(&self) -> Bursts {
        self.inner.bursts()
    }

    fn connection(&self) -> Option<&Jetstream> {
        self.inner.connection()
    }

    async fn open(&self, spec: &BucketSpec) -> Result<CountingStore<S::Bucket>, OpenError> {
        Ok(CountingStore { inner: self.inner.open(spec).await?, counters: self.counters.clone() })
    }
}

impl<B: Bucket> Bucket for CountingStore<B> {
    type KeyScan = B::KeyScan;

    fn name(&self) -> &str {
        self.inner.name()
    }

    fn age(&self) -> Option<Duration> {
        self.inner.age()
    }

    fn replicas(&self) -> u8 {
        self.inner.replicas()
    }

    fn value_bytes_max(&self) -> usize {
        self.inner.value_bytes_max()
    }

    fn env(&self) -> &Env {
        self.inner.env()
    }

    fn deadline(&self) -> Instant {
        self.inner.deadline()
    }

    async fn last(&self, key: &Key, at_least: u64, by: Instant) -> Result<Option<NewestVersion>, Unknown> {
        self.counters.read.fetch_add(1, Ordering::Relaxed);
        self.counters.count_records(key.as_str(), 1);
        self.inner.last(key, at_least, by).await
    }

    async fn revision(&self, key: &Key, by: Instant) -> Result<u64, Unknown> {
        self.counters.read.fetch_add(1, Ordering::Relaxed);
        self.counters.count_records(key.as_str(), 1);
        self.inner.revision(key, by).await
    }

    async fn send(
        &self,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        self.counters.put.fetch_add(1, Ordering::Relaxed);
        self.inner.send(key, write, condition, by).await
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        self.counters.purge.fetch_add(1, Ordering::Relaxed);
        self.inner.purge(key, through).await
    }

    async fn purge_all(&self, filter: &KeyFilter, through: u64) -> Result<(), Unknown> {
        self.counters.purge.fetch_add(1, Ordering::Relaxed);
        self.inner.purge_all(filter, through).await
    }

    async fn raise_age(&self, ages: BucketAges) -> Result<(), Unknown> {
        self.inner.raise_age(ages).await
    }

    async fn index(&self, filter: &KeyFilter, by: Instant) -> Result<KeyIndex, Unknown> {
        self.counters.index.fetch_add(1, Ordering::Relaxed);
        self.inner
            .index(filter, by)
            .await
            .inspect(|index| self.counters.count_records(filter.as_str(), index.len() as u64))
    }

    async fn paged_index(&self, filter: &KeyFilter, by: Instant) -> Result<KeyIndex, Unknown> {
        self.counters.index.fetch_add(1, Ordering::Relaxed);
        self.inner
            .paged_index(filter, by)
            .await
            .inspect(|index| self.counters.count_records(filter.as_str(), index.len() as u64))
    }

    async fn scan_keys(&self, filter: &KeyFilter, values: ScanValues, by: Instant) -> Result<B::KeyScan, Unknown> {
        self.counters.key_scans.fetch_add(1, Ordering::Relaxed);
        self.inner
            .scan_keys(filter, values, by)
            .await
            .inspect(|scan| self.counters.count_records(filter.as_str(), scan.to_deliver()))
    }

    async fn scan_after(&self, after: u64, by: Instant) -> Result<B::KeyScan, Unknown> {
        self.counters.key_scans.fetch_add(1, Ordering::Relaxed);
        self.inner.scan_after(after, by).await.inspect(|scan| self.counters.count_records(">", scan.to_deliver()))
    }

    async fn read_batch(&self, names: &[&str], by: Instant) -> Result<BatchRead, Unknown> {
        self.counters.batches.fetch_add(1, Ordering::Relaxed);
        for name in names {
            self.counters.count_records(name, 1);
        }
        self.inner.read_batch(names, by).await
    }

    async fn scan_all(&self, by: Instant) -> Result<FullScan, Unknown> {
        self.counters.full_scans.fetch_add(1, Ordering::Relaxed);
        self.inner.scan_all(by).await.inspect(|scan| self.counters.count_entries(&scan.entries))
    }

    async fn stream_state(&self, by: Instant) -> Result<StreamState, Unknown> {
        self.counters.stream_states.fetch_add(1, Ordering::Relaxed);
        self.inner.stream_state(by).await
    }

    async fn term(&self, by: Instant) -> Result<TermState, Unknown> {
        self.counters.stream_states.fetch_add(1, Ordering::Relaxed);
        self.inner.term(by).await
    }

    fn reads_by_sequence(&self) -> bool {
        self.inner.reads_by_sequence()
    }

    async fn head(&self, by: Instant) -> Result<Option<StreamHead>, Unknown> {
        self.counters.stream_states.fetch_add(1, Ordering::Relaxed);
        self.inner.head(by).await
    }

    async fn tail(&self, filter: &KeyFilter, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        self.counters.batches.fetch_add(1, Ordering::Relaxed);
        self.inner.tail(filter, after, most, by).await.inspect(|tail| self.counters.count_entries(&tail.entries))
    }

    async fn first_pages(&self, take: &mut (dyn FnMut(StreamTail) + Send), by: Instant) {
        let mut counted = |page: StreamTail| {
            self.counters.count_entries(&page.entries);
            take(page);
        };
        self.inner.first_pages(&mut counted, by).await;
    }

    async fn page_after(&self, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        self.counters.batches.fetch_add(1, Ordering::Relaxed);
        self.inner.page_after(after, most, by).await.inspect(|tail| self.counters.count_entries(&tail.entries))
    }

    async fn ask(&self, name: &str, message: Bytes, by: Instant) -> Result<Bytes, Unknown> {
        self.counters.asked.fetch_add(1, Ordering::Relaxed);
        self.inner.ask(name, message, by).await
    }

    async fn serve(&self, name: &str) -> Result<BoxStream<'static, IncomingRequest>, Unknown> {
        self.inner.serve(name).await
    }

    fn may_be_lost(&self, revision: u64) -> bool {
        self.inner.may_be_lost(revision)
    }

    fn notes(&self) -> &BucketNotes {
        self.inner.notes()
    }
}
