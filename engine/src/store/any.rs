//! One type for all stores, so that a program compiles the engine once instead of once for each store.
//!
//! Each request costs an allocation, so the library's own handle uses its store directly. Tests: `tests/tests/contract.rs`.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Error, Unknown};
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{FullScan, KeyIndex, StreamHead, StreamState, StreamTail};
use coordproto::record::token_base::TermState;
use coordproto::slot::Slot;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

use super::{
    BatchRead, Bucket, BucketNotes, BucketSpec, IncomingRequest, KeyScan, NewestVersion, OpenError, ScanValues,
    ScannedRecord, SendReply, Store, WriteCondition, WriteContent,
};
use crate::broadcast::Broadcast;
use crate::bursts::Bursts;
use crate::env::{Env, Instant};
use crate::jetstream::Jetstream;

/// Any [`Store`].
#[derive(Clone)]
pub struct AnyStore(Arc<dyn DynStore>);

impl AnyStore {
    /// Hides the type of `store`.
    pub fn new(store: impl Store) -> AnyStore {
        AnyStore(Arc::new(store))
    }
}

type BucketOpening<'a> = BoxFuture<'a, Result<AnyBucket, OpenError>>;

trait DynStore: Send + Sync {
    fn open<'a>(&'a self, spec: &'a BucketSpec) -> BucketOpening<'a>;
    fn open_or_create<'a>(&'a self, slot: &'a Slot, spec: &'a BucketSpec) -> BucketOpening<'a>;
    fn broadcast(&self) -> Broadcast;
    fn bursts(&self) -> Bursts;
    fn connection(&self) -> Option<&Jetstream>;
}

impl<S: Store> DynStore for S {
    fn open<'a>(&'a self, spec: &'a BucketSpec) -> BucketOpening<'a> {
        Box::pin(async move { Ok(AnyBucket(Arc::new(Store::open(self, spec).await?))) })
    }

    fn open_or_create<'a>(&'a self, slot: &'a Slot, spec: &'a BucketSpec) -> BucketOpening<'a> {
        Box::pin(async move { Ok(AnyBucket(Arc::new(Store::open_or_create(self, slot, spec).await?))) })
    }

    fn broadcast(&self) -> Broadcast {
        Store::broadcast(self)
    }

    fn bursts(&self) -> Bursts {
        Store::bursts(self)
    }

    fn connection(&self) -> Option<&Jetstream> {
        Store::connection(self)
    }
}

impl Store for AnyStore {
    type Bucket = AnyBucket;

    async fn open(&self, spec: &BucketSpec) -> Result<AnyBucket, OpenError> {
        self.0.open(spec).await
    }

    async fn open_or_create(&self, slot: &Slot, spec: &BucketSpec) -> Result<AnyBucket, OpenError> {
        self.0.open_or_create(slot, spec).await
    }

    fn broadcast(&self) -> Broadcast {
        self.0.broadcast()
    }

    fn bursts(&self) -> Bursts {
        self.0.bursts()
    }

    fn connection(&self) -> Option<&Jetstream> {
        self.0.connection()
    }
}

/// A bucket of an [`AnyStore`].
#[derive(Clone)]
pub struct AnyBucket(Arc<dyn DynBucket>);

impl AnyBucket {
    /// The bucket inside, if it is a `B`.
    pub fn downcast<B: Bucket>(&self) -> Option<&B> {
        let inner: &dyn Any = &*self.0;
        inner.downcast_ref()
    }
}

/// Declares `DynBucket` with these methods of [`Bucket`], implements it for every bucket, and forwards [`AnyBucket`] to it.
macro_rules! forward_bucket {
    (
        getters { $(fn $getter:ident($($input:ident: $input_type:ty),*) -> $value:ty;)* }
        requests { $(fn $request:ident($($borrowed:ident: &$borrowed_type:ty),*; $($owned:ident: $owned_type:ty),*) -> $reply:ty;)* }
    ) => {
        trait DynBucket: Any + Send + Sync {
            $(fn $getter(&self, $($input: $input_type),*) -> $value;)*
            $(fn $request<'a>(&'a self, $($borrowed: &'a $borrowed_type,)* $($owned: $owned_type),*) -> BoxFuture<'a, $reply>;)*
            fn scan_keys<'a>(&'a self, filter: &'a KeyFilter, values: ScanValues, by: Instant) -> BoxFuture<'a, Result<AnyScan, Unknown>>;
            fn scan_after(&self, after: u64, by: Instant) -> BoxFuture<'_, Result<AnyScan, Unknown>>;
            fn read_batch<'a>(&'a self, names: &'a [&'a str], by: Instant) -> BoxFuture<'a, Result<BatchRead, Unknown>>;
            fn first_pages<'a>(&'a self, take: &'a mut (dyn FnMut(StreamTail) + Send), by: Instant) -> BoxFuture<'a, ()>;
        }

        impl<B: Bucket> DynBucket for B {
            $(fn $getter(&self, $($input: $input_type),*) -> $value {
                Bucket::$getter(self, $($input),*)
            })*

            $(fn $request<'a>(&'a self, $($borrowed: &'a $borrowed_type,)* $($owned: $owned_type),*) -> BoxFuture<'a, $reply> {
                Box::pin(Bucket::$request(self, $($borrowed,)* $($owned),*))
            })*

            fn scan_keys<'a>(&'a self, filter: &'a KeyFilter, values: ScanValues, by: Instant) -> BoxFuture<'a, Result<AnyScan, Unknown>> {
                Box::pin(async move { Ok(AnyScan(Box::new(Bucket::scan_keys(self, filter, values, by).await?))) })
            }

            fn scan_after(&self, after: u64, by: Instant) -> BoxFuture<'_, Result<AnyScan, Unknown>> {
                Box::pin(async move { Ok(AnyScan(Box::new(Bucket::scan_after(self, after, by).await?))) })
            }

            fn read_batch<'a>(&'a self, names: &'a [&'a str], by: Instant) -> BoxFuture<'a, Result<BatchRead, Unknown>> {
                Box::pin(Bucket::read_batch(self, names, by))
            }

            fn first_pages<'a>(&'a self, take: &'a mut (dyn FnMut(StreamTail) + Send), by: Instant) -> BoxFuture<'a, ()> {
                Box::pin(Bucket::first_pages(self, take, by))
            }
        }

        impl Bucket for AnyBucket {
            type KeyScan = AnyScan;

            $(fn $getter(&self, $($input: $input_type),*) -> $value {
                self.0.$getter($($input),*)
            })*

            $(async fn $request(&self, $($borrowed: &$borrowed_type,)* $($owned: $owned_type),*) -> $reply {
                self.0.$request($($borrowed,)* $($owned),*).await
            })*

            async fn scan_keys(&self, filter: &KeyFilter, values: ScanValues, by: Instant) -> Result<AnyScan, Unknown> {
                self.0.scan_keys(filter, values, by).await
            }

            async fn scan_after(&self, after: u64, by: Instant) -> Result<AnyScan, Unknown> {
                self.0.scan_after(after, by).await
            }

            async fn read_batch(&self, names: &[&str], by: Instant) -> Result<BatchRead, Unknown> {
                self.0.read_batch(names, by).await
            }

            async fn first_pages(&self, take: &mut (dyn FnMut(StreamTail) + Send), by: Instant) {
                self.0.first_pages(take, by).await;
            }
        }
    };
}

// Every method that a store implements itself must be here. The others, such as `list`, are built from these.
// A semicolon separates a request's borrowed arguments from the others.
forward_bucket! {
    getters {
        fn name() -> &str;
        fn age() -> Option<Duration>;
        fn replicas() -> u8;
        fn value_bytes_max() -> usize;
        fn env() -> &Env;
        fn deadline() -> Instant;
        fn may_be_lost(revision: u64) -> bool;
        fn reads_by_sequence() -> bool;
        fn notes() -> &BucketNotes;
    }
    requests {
        fn last(key: &Key; at_least: u64, by: Instant) -> Result<Option<NewestVersion>, Unknown>;
        fn revision(key: &Key; by: Instant) -> Result<u64, Unknown>;
        fn send(key: &Key; write: WriteContent, condition: Option<WriteCondition>, by: Instant) -> Result<SendReply, Error>;
        fn purge(key: &Key; through: u64) -> Result<u64, Unknown>;
        fn purge_all(filter: &KeyFilter; through: u64) -> Result<(), Unknown>;
        fn raise_age(; ages: BucketAges) -> Result<(), Unknown>;
        fn index(filter: &KeyFilter; by: Instant) -> Result<KeyIndex, Unknown>;
        fn paged_index(filter: &KeyFilter; by: Instant) -> Result<KeyIndex, Unknown>;
        fn scan_all(; by: Instant) -> Result<FullScan, Unknown>;
        fn stream_state(; by: Instant) -> Result<StreamState, Unknown>;
        fn term(; by: Instant) -> Result<TermState, Unknown>;
        fn step_down(;) -> Result<(), Unknown>;
        fn head(; by: Instant) -> Result<Option<StreamHead>, Unknown>;
        fn tail(filter: &KeyFilter; after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown>;
        fn page_after(; after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown>;
        fn tail_through(; after: u64, last: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown>;
        fn ask(name: &str; message: Bytes, by: Instant) -> Result<Bytes, Unknown>;
        fn serve(name: &str;) -> Result<BoxStream<'static, IncomingRequest>, Unknown>;
    }
}

/// A scan of an [`AnyBucket`].
pub struct AnyScan(Box<dyn DynScan>);

trait DynScan: Send {
    fn to_deliver(&self) -> u64;
    fn next(&mut self, by: Instant) -> BoxFuture<'_, Result<ScannedRecord, Unknown>>;
    fn end(self: Box<Self>, by: Instant) -> BoxFuture<'static, Result<(), Unknown>>;
}

impl<S: KeyScan> DynScan for S {
    fn to_deliver(&self) -> u64 {
        KeyScan::to_deliver(self)
    }

    fn next(&mut self, by: Instant) -> BoxFuture<'_, Result<ScannedRecord, Unknown>> {
        Box::pin(KeyScan::next(self, by))
    }

    fn end(self: Box<Self>, by: Instant) -> BoxFuture<'static, Result<(), Unknown>> {
        Box::pin(KeyScan::end(*self, by))
    }
}

impl KeyScan for AnyScan {
    fn to_deliver(&self) -> u64 {
        self.0.to_deliver()
    }

    async fn next(&mut self, by: Instant) -> Result<ScannedRecord, Unknown> {
        self.0.next(by).await
    }

    async fn end(self, by: Instant) -> Result<(), Unknown> {
        self.0.end(by).await
    }
}
