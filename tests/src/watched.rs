//! A store that counts sequential round trips, across all tasks. It can also add a needless read to every write, which the
//! cost checks must detect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use coordproto::key::{Filter, Key};
use coordproto::listing::{FullScan, Head, Index, StreamState, Tail};
use engine::env::{Env, Instant};
use engine::store::{Bucket, BucketSpec, Condition, Copy, Last, Notes, OpenError, Sent, Store, Values, Write};

/// A store or one of its buckets, with its counters.
#[derive(Clone)]
pub struct Watched<T> {
    below: T,
    seen: Arc<Seen>,
    wasteful: bool,
}

#[derive(Default)]
struct Seen {
    outstanding: AtomicU64,
    rounds: AtomicU64,
}

struct Call<'a>(&'a Seen);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.outstanding.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<T> Watched<T> {
    /// Counts the round trips of a store.
    pub fn new(store: T) -> Watched<T> {
        Watched { below: store, seen: Arc::default(), wasteful: false }
    }

    /// Like [`Watched::new`], but reads before every write.
    pub fn wasteful(store: T) -> Watched<T> {
        Watched { wasteful: true, ..Watched::new(store) }
    }

    /// How many calls began while no other was in progress.
    pub fn rounds(&self) -> u64 {
        self.seen.rounds.load(Ordering::Relaxed)
    }

    fn call(&self) -> Call<'_> {
        if self.seen.outstanding.fetch_add(1, Ordering::Relaxed) == 0 {
            self.seen.rounds.fetch_add(1, Ordering::Relaxed);
        }
        Call(&self.seen)
    }
}

impl<S: Store> Store for Watched<S> {
    type Bucket = Watched<S::Bucket>;

    async fn open(&self, spec: &BucketSpec) -> Result<Self::Bucket, OpenError> {
        let below = self.below.open(spec).await?;
        Ok(Watched { below, seen: self.seen.clone(), wasteful: self.wasteful })
    }
}

impl<B: Bucket> Bucket for Watched<B> {
    type KeyScan = B::KeyScan;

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

    async fn last(&self, key: &Key, at_least: u64, by: Instant) -> Result<Option<Last>, Unknown> {
        let _call = self.call();
        self.below.last(key, at_least, by).await
    }

    async fn revision(&self, key: &Key, by: Instant) -> Result<u64, Unknown> {
        let _call = self.call();
        self.below.revision(key, by).await
    }

    async fn send(&self, key: &Key, write: Write, condition: Option<Condition>, by: Instant) -> Result<Sent, Error> {
        if self.wasteful {
            self.last(key, 0, by).await?;
        }
        let _call = self.call();
        self.below.send(key, write, condition, by).await
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        let _call = self.call();
        self.below.purge(key, through).await
    }

    async fn index(&self, filter: &Filter, by: Instant) -> Result<Index, Unknown> {
        let _call = self.call();
        self.below.index(filter, by).await
    }

    async fn pass(&self, filter: &Filter, values: Values, by: Instant) -> Result<B::KeyScan, Unknown> {
        let _call = self.call();
        self.below.pass(filter, values, by).await
    }

    async fn copy(&self, names: &[&str], by: Instant) -> Result<Copy, Unknown> {
        let _call = self.call();
        self.below.copy(names, by).await
    }

    async fn drain(&self, by: Instant) -> Result<FullScan, Unknown> {
        let _call = self.call();
        self.below.drain(by).await
    }

    async fn standing(&self, by: Instant) -> Result<StreamState, Unknown> {
        let _call = self.call();
        self.below.standing(by).await
    }

    async fn head(&self, by: Instant) -> Result<Option<Head>, Unknown> {
        let _call = self.call();
        self.below.head(by).await
    }

    async fn tail(&self, filter: &Filter, after: u64, most: usize, by: Instant) -> Result<Tail, Unknown> {
        let _call = self.call();
        self.below.tail(filter, after, most, by).await
    }

    fn may_be_lost(&self, revision: u64) -> bool {
        self.below.may_be_lost(revision)
    }

    fn notes(&self) -> &Notes {
        self.below.notes()
    }
}
